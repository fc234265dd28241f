//! Batches and a model of a log, for tests.

use bytes::Bytes;
use quipu_runtime::Rng;
use quipu_types::record::{BatchBuilder, Codec, Record, ValidatedBatch};
use quipu_types::{LeaderEpoch, Offset, TimestampMs};

/// A batch of plain records with these timestamps, each with a value of `value_bytes`.
pub(crate) fn batch(timestamps: &[i64], value_bytes: usize) -> ValidatedBatch {
    builder(timestamps, value_bytes).finish_plain()
}

/// A batch that is marked as compressed. Its contents do not matter to a log.
pub(crate) fn compressed(timestamps: &[i64], bytes: usize) -> ValidatedBatch {
    let body = Bytes::from(vec![0xC0; bytes]);
    let built = builder(timestamps, bytes * 2);
    built.finish(Codec::Zstd, |_| Ok::<_, !>(body)).unwrap()
}

/// Plain records with these timestamps, each with a value of `value_bytes`.
pub(crate) fn builder(timestamps: &[i64], value_bytes: usize) -> BatchBuilder {
    let mut builder = BatchBuilder::new(TimestampMs::new(timestamps[0]));
    for (n, timestamp) in (0_u8..).zip(timestamps) {
        let value = Bytes::from(vec![n; value_bytes]);
        let timestamp = TimestampMs::new(*timestamp);
        builder.push(&Record { timestamp, value: Some(value), ..Record::default() }).unwrap();
    }
    builder
}

/// One to four records with timestamps near `time`, sometimes compressed.
pub(crate) fn random_batch(rng: &mut Rng, time: i64) -> ValidatedBatch {
    let count = 1 + rng.below(4);
    let timestamps: Vec<i64> =
        (0..count).map(|_| time + i64::try_from(rng.below(50)).unwrap()).collect();
    let bytes = usize::try_from(rng.below(90)).unwrap();
    if rng.below(5) == 0 { compressed(&timestamps, bytes + 1) } else { batch(&timestamps, bytes) }
}

/// The expected contents of a log.
#[derive(Clone, Debug, Default)]
pub(crate) struct Model {
    pub(crate) batches: Vec<ModelBatch>,
}

#[derive(Clone, Debug)]
pub(crate) struct ModelBatch {
    pub(crate) base: Offset,
    pub(crate) next: Offset,
    pub(crate) epoch: LeaderEpoch,
    pub(crate) batch: ValidatedBatch,
    pub(crate) stored: Bytes,
}

impl Model {
    pub(crate) fn next(&self) -> Offset {
        self.batches.last().map_or(Offset::ZERO, |last| last.next)
    }

    /// Adds a batch under `epoch`.
    pub(crate) fn push(&mut self, batch: ValidatedBatch, epoch: i32) -> &ModelBatch {
        let base = self.next();
        let epoch = LeaderEpoch::new(epoch);
        let stored = [&batch.stamped_prefix(base, epoch)[..], &batch.bytes()[16..]].concat();
        let next = base.plus(batch.record_count().into());
        self.batches.push(ModelBatch { base, next, epoch, batch, stored: stored.into() });
        self.batches.last().unwrap()
    }

    /// Batches with an offset in `[from, until)`.
    pub(crate) fn range(&self, from: Offset, until: Offset) -> &[ModelBatch] {
        let start = self.batches.partition_point(|batch| batch.next <= from);
        let end = self.batches.partition_point(|batch| batch.base < until);
        &self.batches[start.min(end)..end]
    }

    pub(crate) fn checksum(&self, from: Offset, until: Offset) -> u32 {
        let stored = self.range(from, until).iter();
        stored
            .map(|batch| crate::without_trimmed(batch.stored.clone(), from))
            .fold(0, |crc, batch| crc32c::crc32c_append(crc, &batch))
    }

    /// Reference implementation of the timestamp lookup, record by record.
    pub(crate) fn offset_for_timestamp(
        &self,
        at: i64,
        from: Offset,
        until: Offset,
    ) -> Option<(Offset, TimestampMs)> {
        self.range(from, until).iter().find_map(|batch| {
            let max = batch.batch.header().max_timestamp;
            match batch.batch.records() {
                Err(_) => (max.get() >= at).then(|| (batch.base.max(from), max)),
                Ok(records) => records.map(Result::unwrap).find_map(|(delta, record)| {
                    let offset = batch.base.plus(delta.get());
                    let is_hit = offset >= from && record.timestamp.get() >= at;
                    is_hit.then_some((offset, record.timestamp))
                }),
            }
        })
    }
}
