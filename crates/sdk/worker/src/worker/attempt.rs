//! One call of a handler, as the handler sees it.

use std::ops::Deref;
use std::sync::Arc;

use quipu_client::Record;
use tokio::sync::Notify;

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
/// #     timestamp: TimestampMs::new(0), headers: vec![] };
/// // A handler is tested without a cluster.
/// let handled = on_fee(Attempt::new(fee));
/// # drop(handled);
/// ```
#[derive(Clone, Debug)]
pub struct Attempt {
    record: Record,
    number: u32,
    /// Notified by [`Self::report_progress`].
    pub(super) progress: Arc<Notify>,
}

impl Attempt {
    /// Creates the first attempt at an event, for testing handlers.
    #[must_use]
    pub fn new(record: Record) -> Self {
        Self::numbered(record, 1)
    }

    pub(super) fn numbered(record: Record, number: u32) -> Self {
        Self { record, number, progress: Arc::default() }
    }

    /// Restarts the processing timeout of this attempt, because the handler is still working.
    pub fn report_progress(&self) {
        self.progress.notify_one();
    }

    /// The attempt number, which is 1 for the first attempt since the service started working on
    /// the event.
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
