//! *Markers*, which are Kafka's control batches (KIP-98). A transaction marker ends a transaction in
//! a partition. A queue marker stores a decision of the partition's queues.

use bytes::Bytes;

use super::header::{BATCH_IS_CONTROL, BATCH_IS_TRANSACTIONAL, BatchHeader};
use super::{BatchBuilder, Record, ValidatedBatch};
use crate::transaction::{Enlistment, TransactionResult};
use crate::{Sequence, TimestampMs};

/// Kafka's keys of markers: version 0 and the type, with 16 bits each.
const ABORT_KEY: &[u8] = &[0, 0, 0, 0];
const COMMIT_KEY: &[u8] = &[0, 0, 0, 1];
/// Kafka's value of a marker: version 0 and coordinator epoch 0. Clients ignore what follows.
const VALUE_PREFIX: [u8; 6] = [0; 6];

impl ValidatedBatch {
    /// The marker that ends a transaction. `page` is stored after Kafka's value, and may be empty.
    ///
    /// # Panics
    /// Panics if `page` is larger than a record may be.
    #[must_use]
    pub fn marker(
        enlistment: Enlistment,
        result: TransactionResult,
        now: TimestampMs,
        page: &[u8],
    ) -> Self {
        let key = match result {
            TransactionResult::Abort => ABORT_KEY,
            TransactionResult::Commit => COMMIT_KEY,
        };
        let mut marker = Self::with_marker_record(key, now, page);
        marker.rewrite(BatchHeader {
            attributes: BATCH_IS_TRANSACTIONAL | BATCH_IS_CONTROL,
            producer_id: enlistment.key.producer,
            producer_epoch: enlistment.epoch,
            base_sequence: Sequence::new(0),
            ..*marker.header()
        });
        marker
    }

    /// The marker in which queues store a withdrawal or a postponement. It has no producer and
    /// belongs to no transaction.
    ///
    /// # Panics
    /// Panics if `payload` is larger than a record may be.
    #[must_use]
    pub fn queue_marker(now: TimestampMs, payload: &[u8]) -> Self {
        let mut marker = Self::with_marker_record(COMMIT_KEY, now, payload);
        marker.rewrite(BatchHeader { attributes: BATCH_IS_CONTROL, ..*marker.header() });
        marker
    }

    /// An ordinary batch with the only record of a marker.
    fn with_marker_record(key: &'static [u8], now: TimestampMs, data: &[u8]) -> Self {
        let timestamp = now.max(TimestampMs::new(0));
        let key = Bytes::from_static(key);
        let value = Bytes::from([&VALUE_PREFIX, data].concat());
        let record = Record { timestamp, key: Some(key), value: Some(value), headers: Vec::new() };
        let mut builder = BatchBuilder::new(timestamp);
        builder.push(&record).expect("the data of a marker has a bounded size");
        builder.finish_plain()
    }

    /// The page of aborted ranges that a transaction marker stores. `None` if the marker has no
    /// page, or the batch is not a transaction marker.
    #[must_use]
    pub fn page(&self) -> Option<Bytes> {
        if !self.header().is_control() || self.header().is_queue_marker() {
            return None;
        }
        self.marker_data().filter(|page| !page.is_empty())
    }

    /// The payload of a queue marker. `None` for any other batch.
    #[must_use]
    pub fn queue_payload(&self) -> Option<Bytes> {
        if self.header().is_queue_marker() { self.marker_data() } else { None }
    }

    /// The bytes after Kafka's value.
    fn marker_data(&self) -> Option<Bytes> {
        let (_, record) = self.records_of(self.section()).next()?.ok()?;
        let value = record.value.filter(|value| value.len() >= VALUE_PREFIX.len())?;
        Some(value.slice(VALUE_PREFIX.len()..))
    }

    /// Marks the batch as part of its producer's open transaction. A partition accepts it only with
    /// a producer id ([`Self::set_producer`]).
    pub fn set_transactional(&mut self) {
        let attributes = self.header().attributes | BATCH_IS_TRANSACTIONAL;
        self.rewrite(BatchHeader { attributes, ..*self.header() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::InvalidBatch;
    use crate::transaction::TransactionKey;
    use crate::{ProducerEpoch, ProducerId, ShardId};

    const NOW: TimestampMs = TimestampMs::new(5);

    #[test]
    fn a_producer_can_forge_neither_a_page_nor_a_queue_payload() {
        let key = TransactionKey { producer: ProducerId::new(i64::MAX), number: 0 };
        let enlistment =
            Enlistment { key, epoch: ProducerEpoch::new(0), coordinator: ShardId::new(0) };
        let data = Bytes::from_static(b"data");
        let commit = ValidatedBatch::marker(enlistment, TransactionResult::Commit, NOW, &data);
        let withdrawal = ValidatedBatch::queue_marker(NOW, &data);
        let imitation = ValidatedBatch::with_marker_record(COMMIT_KEY, NOW, &data);

        for (built, page, payload, from_producer) in [
            (commit, Some(&data), None, Err(InvalidBatch::NotAllowed)),
            (withdrawal, None, Some(&data), Err(InvalidBatch::NotAllowed)),
            (imitation, None, None, Ok(())),
        ] {
            let batch = ValidatedBatch::parse(built.bytes().clone()).unwrap();
            assert_eq!(batch.page().as_ref(), page);
            assert_eq!(batch.queue_payload().as_ref(), payload);
            assert_eq!(batch.check_from_producer(NOW, 0), from_producer);
        }
    }
}
