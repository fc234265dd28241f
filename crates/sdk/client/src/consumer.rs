//! Reading as a member of a consumer group. The members share the partitions, and the positions
//! belong to the group.
//!
//! Each consumer has two tasks. The [`member`] task maintains the membership, commits offsets and
//! releases partitions. The fetcher task, the same one that a reader uses, fetches according to the
//! plan in the [`table`]. The table tracks the assigned partitions and the messages that were
//! delivered and acknowledged.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::{Stream, StreamExt};
use quipu_types::{OffsetGaps, PartitionId};
use tokio::sync::{mpsc, oneshot, watch};

use crate::copies::Copies;
use crate::error::OffsetOutOfRange;
use crate::metrics::{self, LastPoll};
use crate::position::{End, Start};
use crate::reader::bounds::{self, RequestedRange};
use crate::reader::cursor::{Cursor, Turns, Undecodable};
use crate::reader::fetcher::Observer;
use crate::record::TopicPartition;
use crate::shared::Shared;
use crate::{Error, Result, clock};

mod builder;
mod config;
mod erased;
mod events;
mod lease;
mod letters;
mod member;
mod message;
mod pattern;
mod pipe;
mod run;
mod table;
mod tracker;

pub use builder::ConsumerBuilder;
use config::Config;
pub use config::{Assignor, QueueSubscription, StartAt};
pub use erased::{ErasureCheck, Held};
pub use events::{ConsumerEvent, ConsumerState, Rebalance};
use member::Command;
pub use message::{Batch, Handle, Message};
pub use pipe::Pipe;
use table::Table;

/// A member of a group. It is a [`Stream`] of messages, in order within each partition.
///
/// - Delivery is at least once. After a crash, a lost partition or an unacknowledged message,
///   reading resumes at the group's position, which is the lowest unacknowledged offset.
/// - Partitions take turns, so the backlog of one does not block the others. A member that resumes
///   at its group's positions starts with a random partition.
/// - An error in one partition (damaged records, a position out of range) is an item of the stream.
///   The other partitions continue. The failed partition continues after [`Self::seek`] or when it
///   is assigned again.
/// - Events that no reader can decode are skipped. This is reported by a warning in the log, the
///   counter `events_skipped_total` and [`ConsumerEvent::Undecodable`].
/// - Processing timeout: if a message stays unacknowledged for longer than this timeout, the stream
///   yields [`Error::ProcessingTimeout`] once, the member leaves its group, and acknowledgements
///   return [`crate::AckError::Expired`]. The next call of [`Self::next`] rejoins the group.
/// - Any other membership error (another member took the instance id, the group is full) is the
///   last item of the stream.
/// - Dropping the consumer never blocks: a background task commits the acknowledged messages and
///   leaves the group. Prefer [`Self::shutdown`], which waits until both are done.
///
/// ```no_run
/// # async fn example(client: quipu_client::Client) -> quipu_client::Result<()> {
/// use std::time::Duration;
///
/// let mut consumer = client.subscribe(["fees"]).group("sms-service").join().await?;
/// while let Some(message) = consumer.next().await {
///     let message = message?;
///     message.ack().await?;
/// #   break;
/// }
/// consumer.shutdown(Duration::from_secs(10)).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Consumer {
    client: Arc<Shared>,
    config: Arc<Config>,
    table: Arc<Table>,
    member_id: String,
    commands: mpsc::Sender<Command>,
    state: watch::Receiver<ConsumerState>,
    last_poll: LastPoll,
    cursor: Option<Cursor>,
    copies: Copies,
    turns: Turns,
    /// Messages that are delivered again before any other: see [`Self::nack`].
    nacked: VecDeque<Message>,
    /// An error that arrived while a batch was being collected.
    pending_error: Option<Error>,
    must_rejoin: bool,
    has_ended: bool,
}

impl Consumer {
    fn new(
        client: Arc<Shared>,
        config: Arc<Config>,
        table: Arc<Table>,
        member_id: String,
        commands: mpsc::Sender<Command>,
        state: watch::Receiver<ConsumerState>,
    ) -> Self {
        let last_poll = metrics::last_poll(&client.service, &config.group);
        Self {
            client,
            last_poll,
            copies: Copies::ForGroup(Arc::clone(&config.group)),
            config,
            table,
            member_id,
            commands,
            state,
            cursor: None,
            turns: Turns::default(),
            nacked: VecDeque::new(),
            pending_error: None,
            must_rejoin: false,
            has_ended: false,
        }
    }

    /// Returns the next message, or `None` once the consumer is closed. Cancel-safe: dropping the
    /// future loses no message.
    pub async fn next(&mut self) -> Option<Result<Message>> {
        StreamExt::next(self).await
    }

    /// Returns up to `max` messages, as soon as that many are available or after `wait`. The batch
    /// is empty if no message arrived.
    ///
    /// # Errors
    /// The same errors as the stream's items. Messages that arrived before an error are returned
    /// first.
    pub async fn next_batch(&mut self, max: usize, wait: Duration) -> Result<Batch> {
        let deadline = tokio::time::Instant::now() + wait.min(clock::FOREVER);
        let mut batch = Batch::default();
        while batch.messages.len() < max {
            let Ok(Some(item)) = tokio::time::timeout_at(deadline, self.next()).await else {
                // The time is up, or the consumer is closed.
                break;
            };
            match item {
                Ok(message) => batch.messages.push(message),
                Err(error) if batch.messages.is_empty() => return Err(error),
                Err(error) => {
                    self.pending_error = Some(error);
                    break;
                }
            }
        }
        Ok(batch)
    }

    /// Returns a message that could not be processed. The stream yields it again before any other
    /// message, even if its partition is paused, unless the partition has moved to another member.
    /// It does so immediately, so sleep first. [`Message::deliveries`] counts the deliveries, and
    /// each has its own processing timeout.
    ///
    /// For retries that do not block other keys, and for dead letters, use `quipu_worker::Worker`.
    ///
    /// ```no_run
    /// # async fn handle(_: &quipu_client::Record) -> std::io::Result<()> { Ok(()) }
    /// # async fn example(mut consumer: quipu_client::Consumer) -> quipu_client::Result<()> {
    /// while let Some(message) = consumer.next().await {
    ///     let message = message?;
    ///     if handle(&message).await.is_err() && message.deliveries() < 5 {
    ///         tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    ///         consumer.nack(message);
    ///     } else {
    ///         message.ack().await?;
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn nack(&mut self, message: Message) {
        // Keep the messages of a partition in offset order. `Message::ack` waits for all earlier
        // messages, so it would hang if a later message were delivered first.
        let is_later = |other: &Message| {
            other.offset > message.offset
                && other.partition == message.partition
                && other.topic == message.topic
        };
        let index = self.nacked.iter().position(is_later).unwrap_or(self.nacked.len());
        self.nacked.insert(index, message);
    }

    /// The group.
    #[must_use]
    pub fn group(&self) -> &str {
        &self.config.group
    }

    /// See [`ConsumerBuilder::processing_timeout`].
    #[doc(hidden)]
    pub fn processing_timeout(&self) -> Duration {
        self.config.processing_timeout
    }

    /// This member's id in its group.
    #[must_use]
    pub fn member_id(&self) -> &str {
        &self.member_id
    }

    /// The partitions that are currently assigned to this member.
    #[must_use]
    pub fn assignment(&self) -> Vec<TopicPartition> {
        self.table.assignment()
    }

    /// The position of each partition: the lowest offset that is not acknowledged.
    #[must_use]
    pub fn positions(&self) -> BTreeMap<TopicPartition, u64> {
        self.table.positions()
    }

    /// Watches the state of the consumer's membership.
    #[must_use]
    pub fn state(&self) -> watch::Receiver<ConsumerState> {
        self.state.clone()
    }

    /// Stops delivering messages of these partitions until [`Self::resume`]; they stay assigned.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a partition that is not assigned. The other partitions are still
    /// paused.
    pub fn pause(&self, partitions: impl IntoIterator<Item = TopicPartition>) -> Result<()> {
        self.for_each_assigned(partitions, |id| self.table.pause(id))
    }

    /// Resumes delivering messages of these partitions, starting at the first one that was not
    /// delivered.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a partition that is not assigned. The other partitions are still
    /// resumed.
    pub fn resume(&self, partitions: impl IntoIterator<Item = TopicPartition>) -> Result<()> {
        self.for_each_assigned(partitions, |id| self.table.resume(id))
    }

    /// Calls `action` for each partition that is assigned, and then fails if any other was given.
    fn for_each_assigned(
        &self,
        partitions: impl IntoIterator<Item = TopicPartition>,
        action: impl Fn(PartitionId),
    ) -> Result<()> {
        let mut result = Ok(());
        for name in partitions {
            match self.table.find(&name) {
                Some(id) => action(id),
                None => result = Err(not_assigned(&name)),
            }
        }
        result
    }

    /// Continues reading one partition at `to`. Records that were fetched earlier are discarded,
    /// and acknowledging a message that was delivered earlier returns
    /// [`crate::AckError::AssignmentLost`]. The new position is committed at the next commit
    /// interval.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a partition that is not assigned, and any error from looking up the
    /// offset.
    pub async fn seek(&mut self, topic: &str, partition: u32, to: Start) -> Result<()> {
        let name = TopicPartition::new(topic, partition);
        let id = self.table.find(&name).ok_or_else(|| not_assigned(&name))?;
        let offset = if let Start::Offset(offset) = to {
            offset
        } else {
            let topic = self.client.topic(topic).await?;
            let range = RequestedRange { start: to, end: End::Never, now: clock::wall() };
            let ranges = BTreeMap::from([(partition, range)]);
            let bounds = bounds::find(&self.client, &topic, ranges).await?;
            bounds.get(&partition).map_or(0, |bounds| bounds.start)
        };

        let is_assigned = self.table.seek(id, offset);
        if is_assigned { Ok(()) } else { Err(not_assigned(&name)) }
    }

    /// Stops fetching, waits until the delivered messages are settled (acknowledged or dropped),
    /// commits the positions, and leaves the group. A static member leaves only temporarily: its
    /// partitions are reserved for it until the session timeout.
    ///
    /// If the member's partitions have already been reassigned, nothing can be committed, and the
    /// new owners receive the most recently acknowledged messages again.
    ///
    /// # Errors
    /// [`Error::Timeout`] if messages were not settled, or positions not committed, within
    /// `deadline`. The acknowledged messages are still committed if a coordinator responds, which
    /// may take up to 20 s longer if its commits are slow.
    pub async fn shutdown(mut self, deadline: Duration) -> Result<()> {
        self.close(deadline).await
    }

    async fn close(&mut self, deadline: Duration) -> Result<()> {
        self.nacked.clear();
        let (done, closed) = oneshot::channel();
        let command = Command::Shutdown { deadline, done };
        // Both channels fail only if the membership task has ended, so nothing is left to close.
        if self.commands.send(command).await.is_err() {
            return Ok(());
        }
        closed.await.unwrap_or(Ok(()))
    }

    /// The next message to deliver again, or else the next record of the chunk that is being read.
    fn take_message(&mut self) -> Option<Result<Message>> {
        while let Some(message) = self.nacked.pop_front() {
            if !message.handle.is_leaving() {
                return Some(Ok(message.redelivered()));
            }
        }

        let cursor = self.cursor.as_mut()?;
        let id = cursor.chunk.id;
        let generation = cursor.chunk.generation;
        match cursor.find(|item| !item.as_ref().is_ok_and(|record| self.copies.skips(record))) {
            Some(Ok(record)) => {
                let Some(handle) = self.hand_out(id, generation, record.offset) else {
                    self.cursor = None;
                    return None;
                };
                Some(Ok(Message::new(record, handle)))
            }
            Some(Err(undecodable)) => self.skip_undecodable(id, generation, undecodable),
            None => {
                self.table.end_chunk(id, generation, cursor.chunk.next);
                self.cursor = None;
                None
            }
        }
    }

    /// Skips events that cannot be decoded, so that they do not permanently stop every member of
    /// the group at their offset. A worker receives the skipped events as one message without
    /// content, and stores a dead letter for it.
    fn skip_undecodable(
        &mut self,
        id: PartitionId,
        generation: u64,
        undecodable: Undecodable,
    ) -> Option<Result<Message>> {
        undecodable.report_skipped(&self.client.service);
        if let Some(listener) = &self.config.on_event {
            listener(ConsumerEvent::undecodable(&undecodable));
        }

        if !self.config.is_worker {
            return None;
        }
        let Some(handle) = self.hand_out(id, generation, undecodable.corrupt.offset) else {
            self.cursor = None;
            return None;
        };
        Some(Ok(Message::undecodable(undecodable, handle)))
    }

    /// Records the delivery of a message. Returns `None` if its chunk is stale.
    fn hand_out(&self, id: PartitionId, generation: u64, offset: u64) -> Option<Handle> {
        let (loss_reason, metrics) = self.table.hand_out(id, generation, offset)?;
        let fetched_at = self.cursor.as_ref().expect("the offset is from a chunk").chunk.fetched_at;
        Some(Handle { table: self.table.clone(), id, offset, fetched_at, loss_reason, metrics })
    }
}

impl Stream for Consumer {
    type Item = Result<Message>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.last_poll.record_poll();
        if let Some(error) = self.pending_error.take() {
            return Poll::Ready(Some(Err(error)));
        }

        if self.must_rejoin {
            // If the channel is full, `must_rejoin` stays set, and the next poll retries.
            let is_sent = self.commands.try_send(Command::Rejoin).is_ok();
            self.must_rejoin = !is_sent;
        }

        ready!(self.table.lease.poll_unexpired(context));
        // Buffered messages may keep this stream ready for a long time. Yield, so that heartbeats
        // and commits on this thread can run.
        let budget = ready!(tokio::task::coop::poll_proceed(context));
        let this = &mut *self;
        this.turns.rotate(&mut this.cursor, &this.table.output);

        while !self.has_ended {
            if let Some(item) = self.take_message() {
                budget.made_progress();
                return Poll::Ready(Some(item));
            }
            if self.cursor.is_some() {
                continue;
            }
            match ready!(self.table.output.poll_take(context)) {
                Some(Ok(chunk)) => {
                    let is_current = self.table.begin_chunk(chunk.id, chunk.generation, chunk.from);
                    if is_current {
                        self.cursor = Some(Cursor::new(chunk));
                    }
                }
                Some(Err(error)) => {
                    self.must_rejoin = matches!(error, Error::ProcessingTimeout(_));
                    return Poll::Ready(Some(Err(error)));
                }
                None => self.has_ended = true,
            }
        }
        Poll::Ready(None)
    }
}

/// Receives notifications from the fetcher. It notifies the table when a partition was read to its
/// end, and the application when a position was out of range.
struct Watcher {
    table: Arc<Table>,
    config: Arc<Config>,
}

impl Observer for Watcher {
    fn on_high_watermark(
        &self,
        id: PartitionId,
        generation: u64,
        high_watermark: u64,
        gaps: OffsetGaps,
    ) {
        self.table.set_high_watermark(id, generation, high_watermark, gaps);
    }

    fn on_out_of_range(&self, reason: &OffsetOutOfRange) {
        if let Some(listener) = &self.config.on_event {
            listener(ConsumerEvent::out_of_range(reason));
        }
    }
}

fn not_assigned(name: &TopicPartition) -> Error {
    Error::invalid(format!("{name} is not assigned to this member"))
}
