//! Calls a handler for each message, preserving the order per key, and acknowledges the message on
//! success.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::task::ready;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, MissedTickBehavior};

use super::Consumer;
use super::message::{Handle, Message};
use crate::Error;
use crate::error::RunError;

/// Maximum number of messages in progress for each unit of concurrency. At most one of these
/// messages is in its handler, and the rest are waiting for a retry. In an outage, this many
/// messages may become dead letters at the same time.
const IN_PROGRESS_MAX: usize = 16;
/// The total size of the messages in progress from which `Config::retry_window` does not apply.
const RETRY_WINDOW_BYTES_MAX: usize = 64 << 20;
/// Maximum number of messages that wait for an earlier message with the same key.
const WAITING_MAX: usize = 1_000;
/// Maximum total size of the messages that wait for an earlier message with the same key.
const WAITING_BYTES_MAX: usize = 16 << 20;
/// Interval for dropping waiting messages whose partitions now belong to other members.
const PRUNE_INTERVAL: Duration = Duration::from_secs(1);
/// How long handlers may keep running after their messages were lost to the processing timeout.
const LOST_HANDLERS_GRACE: Duration = Duration::from_secs(5);

impl Consumer {
    /// Calls `handler` for each message until the consumer is closed or an error occurs. A message
    /// is acknowledged after its handler returns `Ok`, and committed at the next commit interval.
    ///
    /// - With [`super::ConsumerBuilder::concurrency`], several handlers run concurrently in this
    ///   task. Messages with the same key, and the keyless messages of one partition, are always
    ///   handled one at a time and in order.
    /// - The processing timeout of a message starts when its handler is called.
    /// - Events that a handler publishes carry the trace and the correlation id of its message
    ///   ([`crate::TraceContext::scope`]).
    /// - Dropping the future drops the running handlers. Their messages stay unacknowledged.
    /// - A handler that keeps running long after the processing timeout is dropped too, because its
    ///   message has gone to another member.
    ///
    /// ```no_run
    /// # async fn example(mut consumer: quipu_client::Consumer) -> Result<(), Box<dyn std::error::Error>> {
    /// use quipu_client::Message;
    ///
    /// consumer
    ///     .run(|message: Message| async move {
    ///         println!("{}@{}", message.partition, message.offset);
    ///         Ok::<(), std::io::Error>(())
    ///     })
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`RunError::Handler`] with the first error of a handler. Running handlers are then completed
    /// and their messages acknowledged, and waiting messages are not handled.
    /// [`RunError::Consumer`] for an error of the stream.
    pub async fn run<E, F>(&mut self, handler: impl Fn(Message) -> F) -> Result<(), RunError<E>>
    where
        F: Future<Output = Result<(), E>>,
    {
        self.run_until(handler, std::future::pending::<()>()).await
    }

    /// Like [`Self::run`], but stops when `stop` resolves. Running handlers are completed and their
    /// messages acknowledged, unless they exceed the processing timeout. Call [`Self::shutdown`]
    /// afterwards to commit and leave the group.
    ///
    /// # Errors
    /// As [`Self::run`].
    pub async fn run_until<E, F, T>(
        &mut self,
        handler: impl Fn(Message) -> F,
        stop: impl Future<Output = T>,
    ) -> Result<(), RunError<E>>
    where
        F: Future<Output = Result<(), E>>,
    {
        let timeout = self.config.processing_timeout;
        self.work_until(|message| handle(message, &handler), stop, timeout, || ()).await
    }

    /// Runs `work` for each message until `stop` resolves or an error occurs. It then calls
    /// `on_ending` and waits up to `timeout` for the work that is still running.
    #[doc(hidden)]
    pub async fn work_until<E, F, T>(
        &mut self,
        work: impl Fn(Message) -> F,
        stop: impl Future<Output = T>,
        timeout: Duration,
        on_ending: impl Fn(),
    ) -> Result<(), RunError<E>>
    where
        F: Future<Output = Result<(), RunError<E>>>,
    {
        let table = Arc::clone(&self.table);
        let mut waiting = Waiting::default();
        let mut running = FuturesUnordered::new();
        let mut running_bytes = 0_usize;
        let start = |key, message: Message| {
            let bytes = bytes_of(&message);
            let handling = work(message);
            async move { (key, bytes, handling.await) }
        };
        // The result of the run, once it is ending.
        let mut outcome: Option<Result<(), RunError<E>>> = None;
        // The deadline for the handlers that are still running.
        let mut deadline: Option<Instant> = None;
        let mut stop = std::pin::pin!(stop);
        let mut prune = tokio::time::interval(PRUNE_INTERVAL);
        prune.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            if outcome.is_some() {
                on_ending();
                if running.is_empty() {
                    break;
                }
                if deadline.is_none() {
                    let are_messages_lost = matches!(
                        outcome,
                        Some(Err(RunError::Consumer(Error::ProcessingTimeout(_))))
                    );
                    let wait = if are_messages_lost { LOST_HANDLERS_GRACE } else { timeout };
                    deadline = Some(Instant::now() + wait);
                }
            }

            let is_at_limit = self.is_at_limit(running.len(), running_bytes);
            let has_room = outcome.is_none() && !is_at_limit && waiting.has_room();
            // Take a message only if a permit is free. The exception is a member that holds no
            // partitions: hung handlers keep their permits, but the error that ended the membership
            // must still be read from the stream.
            let may_take = has_room
                && (table.handler_permits.available_permits() > 0 || table.holds_nothing());

            let deadline_passed = tokio::time::sleep_until(deadline.unwrap_or_else(Instant::now));
            let is_running = !running.is_empty();
            // After a pause of the process, no handler may start before the membership is confirmed.
            let next_finished = poll_fn(|context| {
                ready!(table.lease.poll_unexpired(context));
                running.poll_next_unpin(context)
            });

            tokio::select! {
                biased;
                _ = &mut stop, if outcome.is_none() => outcome = Some(Ok(())),
                // The select is biased, so pruning must precede the branches below. They are always
                // ready while there is a backlog, and would starve it.
                _ = prune.tick(), if outcome.is_none() => waiting.forget_leaving(),
                Some((key, bytes, result)) = next_finished, if is_running => {
                    running_bytes -= bytes;
                    // The first error is the result of the run.
                    if let Err(error) = result && !matches!(outcome, Some(Err(_))) {
                        outcome = Some(Err(error));
                    }
                    if outcome.is_none() && let Some(message) = waiting.next(key) {
                        running_bytes += bytes_of(&message);
                        running.push(start(key, message));
                    }
                    // A handler may have blocked the thread. Yield, so that heartbeats can run.
                    tokio::task::yield_now().await;
                }
                item = self.next(), if may_take => match item {
                    Some(Ok(message)) => {
                        let key = key_of(&message);
                        if let Some(message) = waiting.admit(key, message) {
                            running_bytes += bytes_of(&message);
                            running.push(start(key, message));
                        }
                    }
                    Some(Err(error)) => outcome = Some(Err(RunError::Consumer(error))),
                    None => outcome = Some(Ok(())),
                },
                // A permit became free: a handler finished, or its message is waiting for a retry.
                permit = table.handler_permits.acquire(), if has_room && !may_take => drop(permit),
                () = deadline_passed, if deadline.is_some() => {
                    tracing::warn!(handlers = running.len(), "dropping handlers that did not finish in time");
                    break;
                }
            }
        }
        outcome.unwrap_or(Ok(()))
    }

    /// Whether so much is in progress that no further message is taken.
    fn is_at_limit(&self, messages: usize, bytes: usize) -> bool {
        let is_in_window = messages < self.config.retry_window && bytes < RETRY_WINDOW_BYTES_MAX;
        !is_in_window && messages >= IN_PROGRESS_MAX * self.config.concurrency
    }
}

/// Calls the handler once and acknowledges its success.
async fn handle<E, F>(message: Message, handler: &impl Fn(Message) -> F) -> Result<(), RunError<E>>
where
    F: Future<Output = Result<(), E>>,
{
    let handle: Arc<Handle> = message.handle.clone();
    let topic = message.topic.clone();
    let partition = message.partition;
    let context = message.trace_context();
    let _permit = handle.acquire_permits(1).await;
    // The next owner of the partition may have handled this message and later ones of its key.
    if handle.is_lost() {
        return Ok(());
    }

    // The processing timeout starts when the handler is called.
    handle.set_processing_start(Some(Instant::now()));
    match handle.measure(context.scope(async { handler(message).await })).await {
        Ok(()) => {
            handle.ack_later();
            Ok(())
        }
        Err(error) => {
            handle.count_error();
            Err(RunError::Handler { error, topic, partition, offset: handle.offset })
        }
    }
}

impl Handle {
    /// Waits for a permit to handle this message, either concurrently with others or, with
    /// `is_alone`, while no other message is handled.
    pub async fn turn(&self, is_alone: bool) -> SemaphorePermit<'_> {
        let permits = if is_alone { self.table.concurrency } else { 1 };
        self.acquire_permits(u32::try_from(permits).unwrap_or(u32::MAX)).await
    }

    async fn acquire_permits(&self, permits: u32) -> SemaphorePermit<'_> {
        self.table
            .handler_permits
            .acquire_many(permits)
            .await
            .expect("the semaphore is never closed")
    }

    /// Counts a call of the handler that failed.
    pub fn count_error(&self) {
        self.metrics.errors.increment(1);
    }

    /// Awaits a call of the handler and records its duration.
    pub async fn measure<T>(&self, call: impl Future<Output = T>) -> T {
        let started_at = Instant::now();
        let result = call.await;
        self.metrics.seconds.record(started_at.elapsed().as_secs_f64());
        result
    }
}

/// Messages that wait for an earlier message with the same key. The keyless messages of a partition
/// count as having one key.
#[derive(Debug, Default)]
struct Waiting {
    /// One entry for each key that has a message being handled, with the messages queued behind it.
    keys: HashMap<u64, VecDeque<Message>>,
    messages: usize,
    bytes: usize,
}

impl Waiting {
    fn has_room(&self) -> bool {
        self.messages < WAITING_MAX && self.bytes < WAITING_BYTES_MAX
    }

    /// Returns the message if it can be handled now. Its key is then busy until [`Self::next`].
    fn admit(&mut self, key: u64, message: Message) -> Option<Message> {
        // The message's processing timeout starts only when its handler is called.
        message.handle.set_processing_start(None);
        match self.keys.entry(key) {
            Entry::Vacant(idle) => {
                idle.insert(VecDeque::new());
                Some(message)
            }
            Entry::Occupied(mut busy) => {
                self.messages += 1;
                self.bytes += bytes_of(&message);
                busy.get_mut().push_back(message);
                None
            }
        }
    }

    /// The next message of a key, after one was handled.
    fn next(&mut self, key: u64) -> Option<Message> {
        let Entry::Occupied(mut busy) = self.keys.entry(key) else { return None };
        while let Some(message) = busy.get_mut().pop_front() {
            self.messages -= 1;
            self.bytes -= bytes_of(&message);
            // Drop the message if its partition is being released: the next owner handles it. The
            // previous message of the key may have been left to that owner too, and this one must
            // not overtake it.
            if !message.handle.is_leaving() {
                return Some(message);
            }
        }
        busy.remove();
        None
    }

    /// Drops messages that another member is handling or soon will.
    fn forget_leaving(&mut self) {
        for messages in self.keys.values_mut() {
            messages.retain(|message| !message.handle.is_leaving());
        }
        self.messages = self.keys.values().map(VecDeque::len).sum();
        self.bytes = self.keys.values().flatten().map(bytes_of).sum();
    }
}

fn bytes_of(message: &Message) -> usize {
    let mut bytes: usize = message.key.iter().chain(&message.value).map(Bytes::len).sum();
    for header in &message.headers {
        bytes += header.key().len() + header.value().map_or(0, Bytes::len);
    }
    bytes
}

/// The hash that groups the messages that must be handled in order. A collision only makes two keys
/// wait for each other unnecessarily.
fn key_of(message: &Message) -> u64 {
    let mut hasher = DefaultHasher::new();
    match &message.key {
        Some(key) => key.hash(&mut hasher),
        None => (&message.topic, message.partition).hash(&mut hasher),
    }
    hasher.finish()
}
