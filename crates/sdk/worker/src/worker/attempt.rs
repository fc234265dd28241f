//! One call of a handler, as the handler sees it.

use std::ops::Deref;
use std::sync::Arc;

use parking_lot::Mutex;
use quipu_client::queue::Receipt;
use quipu_client::{Client, Error, Record, Result};
use quipu_types::dead_letters::TOPIC_SUFFIX;
use quipu_types::queue::SettleOutcome;
use tokio::sync::Notify;

use crate::dead_letters::{DeadLetterWriter, Failure};

/// An event that is passed to a handler. It dereferences to its [`Record`].
///
/// ```
/// use quipu_client::{Record, TimestampMs};
/// use quipu_worker::{Attempt, Nack};
///
/// async fn on_fee(fee: Attempt) -> Result<(), Nack> {
///     if fee.number() > 1 {
///         println!("{}@{} once more", fee.partition, fee.offset);
///     }
///     Ok(())
/// }
/// # let fee = Record { topic: "fees".into(), partition: 0, offset: 0, key: None, value: None,
/// #     timestamp: TimestampMs::new(0), headers: vec![], is_in_store: false };
/// // A handler is tested without a cluster.
/// let handled = on_fee(Attempt::new(fee));
/// # drop(handled);
/// ```
#[derive(Clone, Debug)]
pub struct Attempt {
    record: Record,
    number: u32,
    /// The state shared with the worker. `None` for an attempt that [`Attempt::new`] created.
    call: Option<Arc<Call>>,
}

/// What a handler and its worker share during one attempt.
#[derive(Debug)]
pub(super) struct Call {
    /// Notified by [`Attempt::report_progress`].
    pub(super) progress: Notify,
    pub(super) writer: Arc<DeadLetterWriter>,
    /// The name of the group or queue.
    pub(super) reader: Arc<str>,
    /// The template for the dead-letter topic.
    pub(super) letter_template: Arc<str>,
    /// The receipt of the record's lock. `None` in a group.
    pub(super) receipt: Option<Receipt>,
    pub(super) explicit_letter: Mutex<Option<ExplicitLetter>>,
}

/// The progress of [`Attempt::dead_letter`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ExplicitLetter {
    Requested(Failure),
    Stored,
}

impl Attempt {
    /// Creates the first attempt at an event, for testing handlers.
    #[must_use]
    pub fn new(record: Record) -> Self {
        Self { record, number: 1, call: None }
    }

    pub(super) const fn of_worker(record: Record, number: u32, call: Arc<Call>) -> Self {
        Self { record, number, call: Some(call) }
    }

    /// Restarts the processing timeout of this attempt, because the handler is still working.
    pub fn report_progress(&self) {
        if let Some(call) = &self.call {
            call.progress.notify_one();
        }
    }

    /// `Bus::dead_letter` of `quipu-events`. `client` is used only if no worker made the attempt.
    #[doc(hidden)]
    pub async fn dead_letter(&self, client: &Client, failure: Failure) -> Result<()> {
        let Some(Call { writer, reader, letter_template, receipt, explicit_letter, .. }) =
            self.call.as_deref()
        else {
            let writer = DeadLetterWriter::new(client)?;
            let letter_template = format!("{{topic}}{TOPIC_SUFFIX}");
            return writer.store(self, None, self.number, &failure, &letter_template).await;
        };

        {
            let mut state = explicit_letter.lock();
            match *state {
                Some(ExplicitLetter::Stored) => return Ok(()),
                Some(ExplicitLetter::Requested(_)) => {}
                None => *state = Some(ExplicitLetter::Requested(failure.clone())),
            }
        }

        // Reject the record first, so that no other handler gets a record that has a dead letter.
        if let Some(receipt) = receipt {
            let outcome = writer.client.queues().settle_one(receipt.reject()).await?;
            if outcome != SettleOutcome::Exhausted {
                let Record { topic, partition, offset, .. } = &self.record;
                return Err(Error::invalid(format!(
                    "cannot dead-letter {topic}/{partition}@{offset}, because this attempt no \
                     longer holds its lock in queue {reader:?}"
                )));
            }
        }

        writer.store(self, Some(reader), self.number, &failure, letter_template).await?;
        *explicit_letter.lock() = Some(ExplicitLetter::Stored);
        Ok(())
    }

    /// The attempt number, from 1. In a group it counts since this process started working on the
    /// event. In a queue it is the broker's count of deliveries.
    #[must_use]
    pub const fn number(&self) -> u32 {
        self.number
    }

    /// Returns the record.
    #[must_use]
    pub fn into_record(self) -> Record {
        self.record
    }
}

impl Deref for Attempt {
    type Target = Record;

    fn deref(&self) -> &Record {
        &self.record
    }
}
