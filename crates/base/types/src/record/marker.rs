//! The batches of transactions: their records, and the *marker* that ends them in a partition, which
//! is Kafka's control batch (KIP-98).

use bytes::Bytes;

use super::header::{BATCH_IS_CONTROL, BATCH_IS_TRANSACTIONAL, BatchHeader};
use super::{BatchBuilder, Record, ValidatedBatch};
use crate::transaction::{Enlistment, TransactionResult};
use crate::{Sequence, TimestampMs};

/// Kafka's value of a marker: version 0 and coordinator epoch 0. Clients ignore what follows.
const VALUE_PREFIX: [u8; 6] = [0; 6];

impl ValidatedBatch {
    /// The marker that ends a transaction. `page` is stored after Kafka's value, and may be empty.
    ///
    /// # Panics
    /// Panics if `page` is larger than a record may be.
    #[must_use]
    pub fn marker(of: Enlistment, result: TransactionResult, at: TimestampMs, page: &[u8]) -> Self {
        let timestamp = at.max(TimestampMs::new(0));
        let key = Bytes::from(vec![0, 0, 0, u8::from(result == TransactionResult::Commit)]);
        let value = Bytes::from([&VALUE_PREFIX, page].concat());
        let record = Record { timestamp, key: Some(key), value: Some(value), headers: Vec::new() };
        let mut builder = BatchBuilder::new(timestamp);
        builder.push(&record).expect("a page has a bounded number of ranges");

        let mut marker = builder.finish_plain();
        marker.rewrite(BatchHeader {
            attributes: BATCH_IS_TRANSACTIONAL | BATCH_IS_CONTROL,
            producer_id: of.key.producer,
            producer_epoch: of.epoch,
            base_sequence: Sequence::new(0),
            ..*marker.header()
        });
        marker
    }

    /// The page of a marker. `None` for a marker without one, and for any other batch.
    #[must_use]
    pub fn page(&self) -> Option<Bytes> {
        if !self.header().is_control() {
            return None;
        }
        let value = self.records_of(self.section()).next()?.ok()?.1.value?;
        (value.len() > VALUE_PREFIX.len()).then(|| value.slice(VALUE_PREFIX.len()..))
    }

    /// Marks the batch as part of its producer's open transaction. A partition accepts it only with
    /// a producer id ([`Self::set_producer`]).
    pub fn set_transactional(&mut self) {
        let attributes = self.header().attributes | BATCH_IS_TRANSACTIONAL;
        self.rewrite(BatchHeader { attributes, ..*self.header() });
    }
}
