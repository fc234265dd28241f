//! Messages and their acknowledgement.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use quipu_types::PartitionId;
use tokio::time::Instant;

use super::table::{LossReason, Table};

use crate::error::{AckError, Corrupt};
use crate::metrics::Consuming;
use crate::reader::cursor::Undecodable;
use crate::record::Record;
use crate::{Error, Result, clock};

/// An event that was delivered to this member. It dereferences to its [`Record`].
///
/// A message that is dropped without an acknowledgement stays unacknowledged. It keeps the position
/// of its partition from advancing, and is delivered again after the partition is reassigned, the
/// member restarts, or the processing timeout expires. [`crate::Consumer::nack`] has it delivered
/// again immediately.
///
/// ```no_run
/// # async fn example(mut consumer: quipu_client::Consumer) -> quipu_client::Result<()> {
/// while let Some(message) = consumer.next().await {
///     let message = message?;
///     println!("{}/{}@{}", message.topic, message.partition, message.offset);
///     message.ack().await?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Message {
    record: Record,
    deliveries: u32,
    #[doc(hidden)]
    pub handle: Arc<Handle>,
    /// Set if the message has no event, only the location of events that cannot be decoded. Only
    /// workers receive such messages.
    #[doc(hidden)]
    pub undecodable: Option<Undecodable>,
}

impl Message {
    pub(super) fn new(record: Record, handle: Handle) -> Self {
        Self { record, deliveries: 1, handle: Arc::new(handle), undecodable: None }
    }

    pub(super) fn undecodable(undecodable: Undecodable, handle: Handle) -> Self {
        let Corrupt { topic, partition, offset, .. } = Corrupt::clone(&undecodable.corrupt);
        let timestamp = clock::wall();
        let headers = Vec::new();
        let record = Record {
            topic,
            partition,
            offset,
            timestamp,
            key: None,
            value: None,
            headers,
            is_in_store: false,
        };
        Self { undecodable: Some(undecodable), ..Self::new(record, handle) }
    }

    pub(super) fn redelivered(self) -> Self {
        self.report_progress();
        Self { deliveries: self.deliveries.saturating_add(1), ..self }
    }

    /// How often this consumer has delivered the message: 1, plus one for each
    /// [`crate::Consumer::nack`]. Servers do not count deliveries, so the count starts again when
    /// the message is fetched again, for example after a restart.
    #[must_use]
    pub const fn deliveries(&self) -> u32 {
        self.deliveries
    }

    /// Restarts the message's processing timeout, because it is still being processed.
    pub fn report_progress(&self) {
        self.handle.set_processing_start(Some(Instant::now()));
    }

    /// Acknowledges the message, and resolves once a position that covers it is committed. This
    /// requires all earlier messages of its partition to be acknowledged too. The call therefore
    /// waits forever if the same task holds an earlier, unacknowledged message. [`Self::ack_later`]
    /// does not wait.
    ///
    /// Dropping the future does not undo the acknowledgement.
    ///
    /// # Errors
    /// [`AckError`]: the message will be delivered again. Fails immediately with
    /// [`AckError::HeldBack`] if an earlier message was dropped without an acknowledgement.
    pub async fn ack(&self) -> Result<(), AckError> {
        self.handle.ack().await
    }

    /// Acknowledges the message without waiting. The position is committed at the next commit
    /// interval.
    pub fn ack_later(&self) {
        self.handle.ack_later();
    }

    /// Returns the record. Unless the message was already acknowledged, this has the same effect as
    /// dropping it.
    #[must_use]
    pub fn into_record(self) -> Record {
        self.record
    }
}

impl Deref for Message {
    type Target = Record;

    fn deref(&self) -> &Record {
        &self.record
    }
}

/// The acknowledgement state of a message, which can outlive its record.
#[derive(Debug)]
pub struct Handle {
    pub(super) table: Arc<Table>,
    pub(super) id: PartitionId,
    pub(super) offset: u64,
    pub(super) fetched_at: Instant,
    pub(super) loss_reason: LossReason,
    pub(super) metrics: Consuming,
}

impl Handle {
    async fn ack(&self) -> Result<(), AckError> {
        let committed = self.table.ack(self.id, &self.loss_reason, self.offset)?;
        committed.await.unwrap_or(Err(AckError::Failed(Error::Closed)))
    }

    /// See [`Message::ack_later`].
    pub fn ack_later(&self) {
        self.table.ack_later(self.id, &self.loss_reason, self.offset);
    }

    /// Records that the message's dead letter is stored. The next commit tells later owners.
    pub fn note_dead_letter(&self) {
        self.table.with_letters(self.id, &self.loss_reason, |it| it.add(self.offset));
    }

    /// Whether the message's dead letter is known to be stored.
    pub fn has_dead_letter(&self) -> bool {
        self.table
            .with_letters(self.id, &self.loss_reason, |it| it.contains(self.offset))
            .unwrap_or(false)
    }

    /// The time since the message was fetched.
    pub fn age(&self) -> Duration {
        self.fetched_at.elapsed()
    }

    /// Whether the message can no longer be acknowledged.
    pub(super) fn is_lost(&self) -> bool {
        self.loss_reason.get().is_some()
    }

    /// Whether the message should be left to the next owner, because its partition is being
    /// released.
    pub fn is_leaving(&self) -> bool {
        self.table.is_leaving(self.id, &self.loss_reason)
    }

    /// Records that the message is about to be handled, and waits until the resulting crash note is
    /// stored. Returns false if the message no longer belongs to this member.
    pub async fn begin(&self, is_alone: bool) -> bool {
        let note_result = self.table.begin(self.id, &self.loss_reason, self.offset, is_alone);
        if let Ok(Some(stored)) = note_result {
            // Handle the message even if the crash note could not be stored.
            let _ = stored.await;
        }
        !self.is_lost()
    }

    /// Records that the process survived handling the message in isolation.
    pub async fn end(&self) {
        if let Ok(Some(stored)) = self.table.end(self.id, &self.loss_reason) {
            // As in `begin`, ignore a failure to store the crash note.
            let _ = stored.await;
        }
    }

    /// Whether the message may crash the process, in which case no other message may be handled at
    /// the same time.
    pub fn is_suspect(&self) -> bool {
        self.table.is_suspect(self.id, &self.loss_reason, self.offset)
    }

    /// How often a process crashed while it handled this message in isolation.
    pub fn crash_count(&self) -> u32 {
        self.table.crash_count(self.id, &self.loss_reason, self.offset)
    }

    /// Sets when processing of the message started. `None` means that it has not started.
    pub(super) fn set_processing_start(&self, since: Option<Instant>) {
        self.table.set_processing_start(self.id, &self.loss_reason, self.offset, since);
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.table.record_drop(self.id, &self.loss_reason, self.offset);
    }
}

/// Messages that were delivered together.
///
/// ```no_run
/// # async fn example(mut consumer: quipu_client::Consumer) -> quipu_client::Result<()> {
/// use std::time::Duration;
///
/// let batch = consumer.next_batch(100, Duration::from_secs(5)).await?;
/// for message in batch.iter() {
///     println!("{}@{}", message.partition, message.offset);
/// }
/// batch.ack().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Default)]
pub struct Batch {
    pub(super) messages: Vec<Message>,
}

impl Batch {
    /// Acknowledges all messages, and resolves once positions that cover all of them are committed.
    ///
    /// # Errors
    /// The first [`AckError`], if there is one. The other messages are still acknowledged.
    pub async fn ack(&self) -> Result<(), AckError> {
        let acks = self.messages.iter().map(Message::ack);
        futures::future::join_all(acks).await.into_iter().collect()
    }

    /// Acknowledges all messages without waiting. The positions are committed at the next commit
    /// interval.
    pub fn ack_later(&self) {
        for message in &self.messages {
            message.ack_later();
        }
    }
}

impl Deref for Batch {
    type Target = [Message];

    fn deref(&self) -> &[Message] {
        &self.messages
    }
}

impl IntoIterator for Batch {
    type Item = Message;
    type IntoIter = std::vec::IntoIter<Message>;

    fn into_iter(self) -> Self::IntoIter {
        self.messages.into_iter()
    }
}
