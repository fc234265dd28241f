//! One `Receive` call. It runs in a task that outlives its receiver, and defers the records that
//! the application does not collect, so that they do not use up a delivery.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_proto::v1;
use quipu_types::record::RecordHeader;
use quipu_types::{NodeId, TimestampMs};
use tokio::sync::oneshot;

use super::calls::Queues;
use super::settle::Receipt;
use crate::channels::Class;
use crate::{Record, Result};

/// How long locked records wait for the application. It is well below the shortest lock.
const OFFER_TIME: Duration = Duration::from_millis(200);

/// A record that a queue has locked for this receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Locked {
    /// The record.
    pub record: Record,
    /// The receipt with which it is settled.
    pub receipt: Receipt,
    /// Counts from 1, and includes this delivery unless the record is exhausted.
    pub deliveries: u32,
    /// The receiver must not handle the record, but store its dead letter and then ack it.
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
    _held: oneshot::Sender<()>,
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
        let queue = request.queue.clone().unwrap_or_default();
        let partition = request.partition;
        let response = match self.shared.once_on(Class::Fetch, node, request).await {
            Ok(response) => response,
            Err(error) => return drop(reply.send(Err(error))),
        };
        self.shared.note_leader(&topic, partition, node);

        let queue_id = queue.queue_id;
        let queue = queue.name.into();
        let receipt = Receipt { topic, queue, queue_id, partition, offset: 0, lock: 0 };
        let has_more = response.has_more;
        let records = Arc::new(Mutex::new(decode(&receipt, response)));

        let (held, dropped) = oneshot::channel();
        drop(reply.send(Ok(Offer { records: Arc::clone(&records), has_more, _held: held })));
        let _ = tokio::time::timeout(OFFER_TIME, dropped).await;

        let rest: Vec<_> =
            records.lock().drain(..).map(|it| it.receipt.defer(Duration::ZERO)).collect();
        if let Some(error) = self.settle(&rest).await.into_iter().find_map(Result::err) {
            let Receipt { topic, queue, .. } = receipt;
            tracing::warn!(%topic, %queue, %error, "unused records stay locked until their lock ends");
        }
    }
}

fn decode(source: &Receipt, response: v1::ReceiveResponse) -> Vec<Locked> {
    let dead_letters = Arc::from(response.dead_letters);
    let records = response.records.into_iter().map(|it| Locked {
        record: Record {
            topic: Arc::clone(&source.topic),
            partition: source.partition,
            offset: it.offset,
            timestamp: TimestampMs::new(it.timestamp_ms),
            key: it.key,
            value: it.value,
            headers: it
                .headers
                .into_iter()
                .map(|it| RecordHeader::new(it.name, it.value))
                .collect(),
        },
        receipt: Receipt { offset: it.offset, lock: it.lock, ..source.clone() },
        deliveries: it.deliveries,
        is_exhausted: it.is_exhausted,
        is_alone: it.is_alone,
        lock_time: Duration::from_millis(response.lock_ms.into()),
        dead_letters: Arc::clone(&dead_letters),
    });
    records.collect()
}
