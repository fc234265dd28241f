//! The batches of transactions: their records, and the *marker* that ends them in a partition, which
//! is Kafka's control batch (KIP-98).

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
        let timestamp = now.max(TimestampMs::new(0));
        let key = Bytes::from_static(match result {
            TransactionResult::Abort => ABORT_KEY,
            TransactionResult::Commit => COMMIT_KEY,
        });
        let value = Bytes::from([&VALUE_PREFIX, page].concat());
        let record = Record { timestamp, key: Some(key), value: Some(value), headers: Vec::new() };
        let mut builder = BatchBuilder::new(timestamp);
        builder.push(&record).expect("a page has a bounded number of ranges");

        let mut marker = builder.finish_plain();
        marker.rewrite(BatchHeader {
            attributes: BATCH_IS_TRANSACTIONAL | BATCH_IS_CONTROL,
            producer_id: enlistment.key.producer,
            producer_epoch: enlistment.epoch,
            base_sequence: Sequence::new(0),
            ..*marker.header()
        });
        marker
    }

    /// The page of aborted ranges that a transaction marker stores. `None` if the marker has no
    /// page, or the batch is not a marker.
    #[must_use]
    pub fn page(&self) -> Option<Bytes> {
        if !self.header().is_control() {
            return None;
        }

        let (_, record) = self.records_of(self.section()).next()?.ok()?;
        let value = record.value?;
        if value.len() <= VALUE_PREFIX.len() {
            return None;
        }
        Some(value.slice(VALUE_PREFIX.len()..))
    }

    /// Marks the batch as part of its producer's open transaction. A partition accepts it only with
    /// a producer id ([`Self::set_producer`]).
    pub fn set_transactional(&mut self) {
        let attributes = self.header().attributes | BATCH_IS_TRANSACTIONAL;
        self.rewrite(BatchHeader { attributes, ..*self.header() });
    }
}
