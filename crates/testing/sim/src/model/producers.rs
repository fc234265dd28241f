//! Models the producer state that a partition must keep.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Buf, BufMut};
use quipu_partition::AppendRefused;
use quipu_types::record::BatchHeader;
use quipu_types::{ProducerEpoch, Sequence, TimestampMs};

/// Number of batches remembered per producer.
const KEPT: usize = 32;

/// A stored batch and the offset that it was assigned.
#[derive(Clone, Copy, Debug)]
pub(super) struct KnownBatch {
    sequence: i32,
    count: i32,
    pub(super) base_offset: u64,
    pub(super) max_timestamp: TimestampMs,
}

/// The epoch and sequence number that a producer would use next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct NextSequence {
    pub(crate) epoch: i16,
    pub(crate) sequence: i32,
}

/// Each producer's epoch and most recent batches. Runs are short, so sequence numbers never wrap.
#[derive(Clone, Debug, Default)]
pub(super) struct Producers {
    known: BTreeMap<i64, (i16, VecDeque<KnownBatch>)>,
}

impl KnownBatch {
    pub(super) fn new(header: &BatchHeader, base_offset: u64) -> Self {
        let (sequence, count) = (header.base_sequence.get(), header.record_count);
        Self { sequence, count, base_offset, max_timestamp: header.max_timestamp }
    }
}

impl Producers {
    pub(super) fn count(&self) -> usize {
        self.known.len()
    }

    /// Writes the rows of a partition checkpoint.
    pub(super) fn encode(&self, into: &mut Vec<u8>) {
        for (id, (epoch, batches)) in &self.known {
            into.put_i64(*id);
            into.put_i16(*epoch);
            into.put_uint(batches.len() as u64, 2);
            for batch in batches {
                into.put_i32(batch.sequence);
                into.put_i32(batch.count);
                into.put_u64(batch.base_offset);
                into.put_i64(batch.max_timestamp.get());
            }
        }
    }

    pub(super) fn decode(count: u32, bytes: &mut &[u8]) -> Self {
        let row = |_| {
            let (id, epoch) = (bytes.get_i64(), bytes.get_i16());
            let batches = (0..bytes.get_u16()).map(|_| KnownBatch {
                sequence: bytes.get_i32(),
                count: bytes.get_i32(),
                base_offset: bytes.get_u64(),
                max_timestamp: TimestampMs::new(bytes.get_i64()),
            });
            (id, (epoch, batches.collect()))
        };
        Self { known: (0..count).map(row).collect() }
    }

    pub(super) fn next_sequence(&self, producer: i64) -> NextSequence {
        self.known.get(&producer).map_or_else(NextSequence::default, |(epoch, batches)| {
            NextSequence { epoch: *epoch, sequence: next(batches) }
        })
    }

    /// Returns the original batch for a duplicate, `None` for a new batch, or the reason for
    /// rejecting it.
    pub(super) fn check(&self, header: &BatchHeader) -> Result<Option<KnownBatch>, AppendRefused> {
        let (id, found) = (header.producer_id.get(), header.base_sequence.get());
        if id < 0 {
            return Ok(None);
        }
        let Some((epoch, batches)) = self.known.get(&id) else {
            return if found == 0 { Ok(None) } else { Err(AppendRefused::UnknownProducer) };
        };
        if header.producer_epoch.get() < *epoch {
            return Err(AppendRefused::ProducerFenced { current: ProducerEpoch::new(*epoch) });
        }
        let is_new_life = header.producer_epoch.get() > *epoch;
        let expected = if is_new_life { 0 } else { next(batches) };
        if found == expected {
            return Ok(None);
        }
        let same =
            |known: &&KnownBatch| known.sequence == found && known.count == header.record_count;
        if !is_new_life {
            if let Some(known) = batches.iter().find(same) {
                return Ok(Some(*known));
            }
            if found + header.record_count <= expected {
                return Err(AppendRefused::DuplicateSequence);
            }
        }
        let (expected, found) = (Sequence::new(expected), Sequence::new(found));
        Err(AppendRefused::OutOfOrderSequence { expected, found })
    }

    pub(super) fn record(&mut self, header: &BatchHeader, batch: KnownBatch) {
        if header.producer_id.get() < 0 {
            return;
        }
        let epoch = header.producer_epoch.get();
        let known = self.known.entry(header.producer_id.get());
        let (known_epoch, batches) = known.or_insert_with(|| (epoch, VecDeque::new()));
        if *known_epoch != epoch {
            *known_epoch = epoch;
            batches.clear();
        }
        if batches.len() == KEPT {
            batches.pop_front();
        }
        batches.push_back(batch);
    }
}

fn next(batches: &VecDeque<KnownBatch>) -> i32 {
    batches.back().map_or(0, |last| last.sequence + last.count)
}
