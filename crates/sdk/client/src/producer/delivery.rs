//! Reports the result of a batch to its records, through one cell per batch. A cell is a oneshot
//! channel whose receiver all records of the batch share.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::future::Shared;
use quipu_types::{Effect, TimestampMs};
use tokio::sync::oneshot;

use crate::record::Receipt;
use crate::{Error, Result};

/// The result of a batch that was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stored {
    pub(crate) base_offset: Option<u64>,
    pub(crate) is_duplicate: bool,
    pub(crate) log_append_time: Option<TimestampMs>,
}

/// The result of every record of a batch.
#[derive(Clone, Debug)]
pub(crate) struct BatchResult {
    /// The result of the records that are not in `removed`.
    pub(crate) outcome: Result<Stored>,
    /// The records that were removed from the batch, each with its original index, in order.
    pub(crate) removed: Option<Arc<[(u64, Error)]>>,
}

impl BatchResult {
    /// The result of the record with this original index, with its own offset as the base offset.
    fn of_record(&self, index: u64) -> Result<Stored> {
        let removed = self.removed.as_deref().unwrap_or_default();
        match removed.binary_search_by_key(&index, |(index, _)| *index) {
            Ok(position) => {
                let (_, error) = &removed[position];
                Err(error.clone())
            }
            Err(removed_before) => {
                let stored = self.outcome.clone()?;
                let stored_index = index - removed_before as u64;
                Ok(Stored {
                    base_offset: stored.base_offset.map(|base| base + stored_index),
                    ..stored
                })
            }
        }
    }

    /// The failure that is reported for the batch as a whole.
    pub(crate) fn first_error(&self) -> Option<&Error> {
        let removed = self.removed.as_deref().unwrap_or_default();
        self.outcome.as_ref().err().or_else(|| removed.first().map(|(_, error)| error))
    }
}

/// The receiving end, which many callers may await.
pub(crate) type BatchResultReceiver = Shared<oneshot::Receiver<BatchResult>>;
/// The sending end, which is used once.
pub(crate) type BatchResultSender = oneshot::Sender<BatchResult>;

/// Creates both ends of a cell.
pub(crate) fn cell() -> (BatchResultSender, BatchResultReceiver) {
    let (sender, receiver) = oneshot::channel();
    (sender, receiver.shared())
}

/// Awaits the result of a batch, and returns its first error. If the sender ended without a result,
/// the effect is unknown.
pub(crate) async fn batch_result(receiver: BatchResultReceiver) -> Result<()> {
    let result = receiver.await.map_err(|_| abandoned())?;
    result.first_error().cloned().map_or(Ok(()), Err)
}

/// Adapts an error that applies to all batches of a partition to the effect of one batch.
pub(crate) fn with_effect(error: Error, effect: Effect) -> Error {
    match effect {
        Effect::None => error,
        Effect::Unknown => error.with_unknown_effect(),
    }
}

fn abandoned() -> Error {
    Error::stream_ended("deliver by", "the producer", "its runtime was shut down")
}

/// Resolves when the record is stored, or is known not to be.
///
/// Dropping it does not cancel the record.
#[derive(Clone, Debug)]
#[must_use = "await it to know whether the record is stored"]
pub struct Delivery {
    pub(super) batch: BatchResultReceiver,
    /// Index of the record in its batch.
    pub(super) index: u64,
    pub(super) topic: Arc<str>,
    pub(super) partition: u32,
    pub(super) timestamp: TimestampMs,
}

impl Delivery {
    /// The delivery of a record that is already stored.
    pub(super) fn ready(receipt: Receipt) -> Self {
        let Receipt { topic, partition, offset, timestamp, is_duplicate } = receipt;
        let (sender, batch) = cell();
        let outcome = Ok(Stored { base_offset: offset, is_duplicate, log_append_time: None });
        sender.send(BatchResult { outcome, removed: None }).expect("the receiver exists");
        Self { batch, index: 0, topic, partition, timestamp }
    }

    /// The partition the record goes to.
    #[must_use]
    pub const fn partition(&self) -> u32 {
        self.partition
    }

    /// Waits up to `timeout` for the result. `None` means that the delivery is still in progress:
    /// call this again instead of publishing the event again, which would store it twice.
    /// [`crate::ProducerBuilder::delivery_timeout`] limits the delivery itself.
    ///
    /// ```no_run
    /// # async fn example(client: quipu_client::Client) -> quipu_client::Result<()> {
    /// # use std::time::Duration;
    /// let delivery = client.enqueue(quipu_client::NewRecord::new("fees", "pay 120 once")).await?;
    /// let receipt = loop {
    ///     match delivery.wait(Duration::from_secs(1)).await {
    ///         Some(result) => break result?,
    ///         None => println!("not stored yet"),
    ///     }
    /// };
    /// # Ok(())
    /// # }
    /// ```
    pub async fn wait(&self, timeout: Duration) -> Option<Result<Receipt>> {
        tokio::time::timeout(timeout, self.clone()).await.ok()
    }

    fn receipt(&self, stored: Stored) -> Receipt {
        Receipt {
            topic: self.topic.clone(),
            partition: self.partition,
            offset: stored.base_offset,
            timestamp: stored.log_append_time.unwrap_or(self.timestamp),
            is_duplicate: stored.is_duplicate,
        }
    }
}

impl Future for Delivery {
    type Output = Result<Receipt>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.batch.poll_unpin(context).map(|result| {
            let stored = result.map_err(|_| abandoned())?.of_record(self.index)?;
            Ok(self.receipt(stored))
        })
    }
}
