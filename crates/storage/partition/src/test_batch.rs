//! Batches and seeds for tests.

use bytes::Bytes;
use quipu_types::record::{BatchBuilder, Record, ValidatedBatch};
use quipu_types::{ProducerEpoch, ProducerId, Sequence, TimestampMs};

/// A batch of plain records with these timestamps.
pub(crate) fn batch(timestamps: &[i64], value_bytes: usize) -> ValidatedBatch {
    let mut builder = BatchBuilder::new(TimestampMs::new(timestamps[0]));
    for (n, timestamp) in (0_u8..).zip(timestamps) {
        let value = Some(Bytes::from(vec![n; value_bytes]));
        let timestamp = TimestampMs::new(*timestamp);
        builder.push(&Record { timestamp, value, ..Record::default() }).unwrap();
    }
    builder.finish_plain()
}

/// The batch of an idempotent producer.
pub(crate) fn from_producer(
    mut batch: ValidatedBatch,
    id: i64,
    epoch: i16,
    sequence: i32,
) -> ValidatedBatch {
    let id = ProducerId::new(id);
    let epoch = ProducerEpoch::new(epoch);
    batch.set_producer(id, epoch, Sequence::new(sequence)).unwrap();
    batch
}
