//! A *fence* ends a producer id in a partition: no batch that is still in flight is stored after it.
//! It is a batch with the highest epoch, so the producer table needs no rule for it. Format:
//! `docs/formats/record-batch.md`.

use super::{BatchHeader, ValidatedBatch};
use crate::ProducerEpoch;

/// The producer epoch of a fence.
pub const FENCE_EPOCH: ProducerEpoch = ProducerEpoch::new(i16::MAX);
/// The key of the only record of a fence. The epoch alone would not do, because a Kafka producer
/// can reach it.
pub const FENCE_KEY: &str = "quipu-fence";

impl ValidatedBatch {
    /// Whether this is a fence, as a producer sends it.
    #[must_use]
    pub fn is_fence(&self) -> bool {
        let header = self.header();
        let is_single = header.record_count == 1;
        if header.producer_epoch != FENCE_EPOCH || header.is_transactional() || !is_single {
            return false;
        }

        let Ok(mut records) = self.records() else { return false };
        let Some(Ok((_, record))) = records.next() else { return false };
        record.value.is_none() && record.key.is_some_and(|key| key == FENCE_KEY)
    }

    /// The form in which a fence is stored: with its producer, and without its record.
    #[must_use]
    pub fn to_stored_fence(&self) -> Self {
        let BatchHeader { producer_id, producer_epoch, base_sequence, .. } = *self.header();
        let mut stored = Self::emptied(self.header());
        let header = BatchHeader { producer_id, producer_epoch, base_sequence, ..*stored.header() };
        stored.rewrite(header);
        stored
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::record::{BatchBuilder, Record};
    use crate::{ProducerId, Sequence, TimestampMs};

    #[test]
    fn no_other_batch_is_taken_for_a_fence() {
        let fence = Record { key: Some(Bytes::from(FENCE_KEY)), ..Record::default() };
        let with_value = Record { value: Some(Bytes::new()), ..fence.clone() };
        let other_key = Record { key: Some(Bytes::from("k")), ..Record::default() };
        let cases = [
            (FENCE_EPOCH, vec![&fence], true),
            (ProducerEpoch::new(0), vec![&fence], false),
            (FENCE_EPOCH, vec![&with_value], false),
            (FENCE_EPOCH, vec![&other_key], false),
            (FENCE_EPOCH, vec![&fence, &other_key], false),
        ];

        for (epoch, records, expected) in cases {
            let mut builder = BatchBuilder::new(TimestampMs::new(0));
            for record in &records {
                builder.push(record).unwrap();
            }
            let mut batch = builder.finish_plain();
            batch.set_producer(ProducerId::new(7), epoch, Sequence::new(0)).unwrap();
            assert_eq!(batch.is_fence(), expected, "{epoch:?}: {records:?}");
        }
    }
}
