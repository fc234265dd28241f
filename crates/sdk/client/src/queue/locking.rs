//! One `Receive` call. It runs in a task that outlives its receiver, and defers the records that
//! the application does not collect, so that they do not use up a delivery.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_proto::v1;
use quipu_types::queue::SettleOutcome;
use quipu_types::record::RecordHeader;
use quipu_types::{NodeId, TimestampMs};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::calls::Queues;
use super::settle::Receipt;
use crate::channels::Class;
use crate::{Record, Result};

/// How long locked records wait for the application to take them, before they are deferred. It is
/// well below the shortest lock time, so that their locks are still valid then.
const OFFER_TIME: Duration = Duration::from_millis(200);
/// How long the records of a late response wait for the renewal of their locks.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);

/// A record that a queue has locked for this receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Locked {
    /// The record.
    pub record: Record,
    /// The receipt with which it is settled.
    pub receipt: Receipt,
    /// How often the record has been delivered, from 1. This delivery counts, unless
    /// `is_exhausted`.
    pub deliveries: u32,
    /// Whether the record becomes a dead letter if this delivery fails.
    pub is_last_delivery: bool,
    /// Whether the record has no deliveries left. The receiver must then not handle it, but store
    /// its dead letter and ack it.
    pub is_exhausted: bool,
    /// The record may have crashed earlier receivers, so handle it while nothing else is handled.
    pub is_alone: bool,
    /// How long the lock lasts unless it is renewed.
    pub lock_time: Duration,
    /// The queue's template for the name of the dead-letter topic.
    pub dead_letters: Arc<str>,
}

/// The records of a response. They are deferred when it is dropped, or after [`OFFER_TIME`].
#[derive(Debug)]
pub(super) struct Offer {
    records: Arc<Mutex<Vec<Locked>>>,
    pub(super) has_more: bool,
    /// Dropping it wakes the task that defers the remaining records.
    _drop_signal: oneshot::Sender<()>,
}

impl Offer {
    pub(super) fn take(self, max: usize) -> Vec<Locked> {
        let mut records = self.records.lock();
        let count = max.min(records.len());
        records.drain(..count).collect()
    }
}

impl Queues {
    /// Makes one attempt, and resolves when each record has been taken or deferred.
    pub(super) async fn lock(
        &self,
        node: NodeId,
        topic: Arc<str>,
        request: v1::ReceiveRequest,
        reply: oneshot::Sender<Result<Offer>>,
    ) {
        let queue = request.queue.clone().unwrap_or_default().name;
        let (records, has_more) = match self.request_locks(node, &topic, request).await {
            Ok(received) => received,
            Err(error) => {
                // The receiver may have been dropped.
                let _ = reply.send(Err(error));
                return;
            }
        };

        let records = Arc::new(Mutex::new(records));
        let (drop_signal, offer_dropped) = oneshot::channel();
        let offer = Offer { records: Arc::clone(&records), has_more, _drop_signal: drop_signal };
        // Whether the offer is taken, dropped or times out, the records that remain are deferred.
        let _ = reply.send(Ok(offer));
        let _ = timeout(OFFER_TIME, offer_dropped).await;

        let deferrals: Vec<_> =
            records.lock().drain(..).map(|it| it.receipt.defer(Duration::ZERO)).collect();
        let results = self.settle(&deferrals).await;
        if let Some(error) = results.into_iter().find_map(Result::err) {
            tracing::warn!(%topic, %queue, %error, "unused records stay locked until their lock ends");
        }
    }

    /// Returns the locked records, and whether more records are ready.
    async fn request_locks(
        &self,
        node: NodeId,
        topic: &Arc<str>,
        request: v1::ReceiveRequest,
    ) -> Result<(Vec<Locked>, bool)> {
        let queue = request.queue.clone().unwrap_or_default();
        let partition = request.partition;
        let requested_at = Instant::now();
        let response = self.shared.once_on(Class::Fetch, node, request).await?;
        self.shared.note_leader(topic, partition, node);

        let has_more = response.has_more;
        let lock_time = Duration::from_millis(response.lock_ms.into());
        let mut records = decode(topic, &queue.name.into(), queue.queue_id, partition, response);

        // The locks of a late response may have ended, or may end before the caller renews them.
        if requested_at.elapsed() > lock_time / 2 {
            self.remove_lost(&mut records).await;
        }
        Ok((records, has_more))
    }

    /// Renews the locks, and removes the records that another receiver has got in the meantime.
    ///
    /// A record stays if the outcome is unknown. Otherwise, slow commits would use up its deliveries
    /// before any handler has seen it.
    async fn remove_lost(&self, records: &mut Vec<Locked>) {
        let renewals = Vec::from_iter(records.iter().map(|it| it.receipt.renew()));
        let renewing = Box::pin(self.settle(&renewals));
        let mut outcomes = timeout(RENEWAL_TIMEOUT, renewing).await.unwrap_or_default().into_iter();

        records.retain(|_| {
            !matches!(
                outcomes.next(),
                Some(Ok(SettleOutcome::LockLost | SettleOutcome::AlreadySettled))
            )
        });
    }
}

pub(super) fn decode(
    topic: &Arc<str>,
    queue: &Arc<str>,
    queue_id: u64,
    partition: u32,
    response: v1::ReceiveResponse,
) -> Vec<Locked> {
    let dead_letters = Arc::from(response.dead_letters);
    let max_deliveries = response.max_deliveries;
    let records = response.records.into_iter().map(|record| Locked {
        record: Record {
            topic: Arc::clone(topic),
            partition,
            offset: record.offset,
            timestamp: TimestampMs::new(record.timestamp_ms),
            key: record.key,
            value: record.value,
            headers: record
                .headers
                .into_iter()
                .map(|header| RecordHeader::new(header.name, header.value))
                .collect(),
            is_in_store: response.is_store,
        },
        receipt: Receipt {
            topic: Arc::clone(topic),
            queue: Arc::clone(queue),
            queue_id,
            partition,
            offset: record.offset,
            lock: record.lock,
        },
        deliveries: record.deliveries,
        is_last_delivery: max_deliveries.is_some_and(|max| record.deliveries >= max),
        is_exhausted: record.is_exhausted,
        is_alone: record.is_alone,
        lock_time: Duration::from_millis(response.lock_ms.into()),
        dead_letters: Arc::clone(&dead_letters),
    });
    records.collect()
}
