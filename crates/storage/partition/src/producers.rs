//! A partition's producer state, which is used to recognize retries (KIP-98, KAFKA-5494).
//!
//! The producer table is part of the replicated state: the same batches in the same order produce
//! the same table on every replica. This holds across snapshots, and after the segments with those
//! batches are deleted.

use std::collections::{BTreeMap, VecDeque};

use quipu_types::record::BatchHeader;
use quipu_types::{Offset, ProducerEpoch, ProducerId, Sequence, TimestampMs, limits};

use crate::error::AppendRefused;
use crate::metrics;

/// Half of the sequence space, which wraps around. A sequence that is less than this far ahead of
/// the expected sequence indicates a gap. A sequence that is less than this far behind indicates a
/// duplicate.
const HALF_SEQUENCE_SPACE: i64 = 1 << 30;
const SEQUENCE_SPACE: i64 = 1 << 31;

/// The producer table of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Producers {
    by_id: BTreeMap<ProducerId, Producer>,
    /// Producers by the offset of their last batch, which is unique. The first entry has been idle
    /// longest.
    by_last_offset: BTreeMap<Offset, ProducerId>,
    producers_max: usize,
}

/// One producer's epoch and its most recent batches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Producer {
    pub(crate) epoch: ProducerEpoch,
    /// The batches in order. There is at least one, and at most [`limits::PRODUCER_BATCHES_KEPT`].
    pub(crate) batches: VecDeque<KeptBatch>,
}

/// A recent batch and the offset that it was assigned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeptBatch {
    pub(crate) base_sequence: Sequence,
    pub(crate) record_count: u32,
    pub(crate) base_offset: Offset,
    pub(crate) max_timestamp: TimestampMs,
}

/// What to do with a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SequenceCheck {
    /// The batch is new.
    Append,
    /// The batch is a duplicate of this earlier batch.
    Duplicate(KeptBatch),
}

impl Default for Producers {
    fn default() -> Self {
        Self::with_max(limits::PARTITION_PRODUCERS_MAX)
    }
}

impl Producers {
    pub(crate) fn with_max(producers_max: usize) -> Self {
        Self { by_id: BTreeMap::new(), by_last_offset: BTreeMap::new(), producers_max }
    }

    /// Checks a batch's epoch and sequence. Batches without a producer id are always new.
    pub(crate) fn check(&self, header: &BatchHeader) -> Result<SequenceCheck, AppendRefused> {
        if !header.is_idempotent() {
            return Ok(SequenceCheck::Append);
        }

        let is_first = header.base_sequence == Sequence::new(0);
        match self.by_id.get(&header.producer_id) {
            None if is_first
                || quipu_failpoint::is_planted("plant.dedupe.lost-at-leader-change") =>
            {
                Ok(SequenceCheck::Append)
            }
            None => Err(AppendRefused::UnknownProducer),
            Some(producer) => producer.check(header),
        }
    }

    /// Remembers a batch that was appended.
    pub(crate) fn record(&mut self, header: &BatchHeader, base_offset: Offset) {
        if !header.is_idempotent() {
            return;
        }
        debug_assert!(
            self.by_last_offset.last_key_value().is_none_or(|(last, _)| *last < base_offset),
            "batches are recorded in offset order"
        );

        let batch = KeptBatch {
            base_sequence: header.base_sequence,
            record_count: u32::try_from(header.record_count)
                .expect("the record count was validated to be positive"),
            base_offset,
            max_timestamp: header.max_timestamp,
        };

        let mut producer = self
            .remove(header.producer_id)
            .unwrap_or_else(|| Producer { epoch: header.producer_epoch, batches: VecDeque::new() });
        producer.push(header.producer_epoch, batch, batches_kept(self.by_id.len() + 1));
        debug_assert!(producer.is_valid(), "the kept batches have consecutive sequences");
        self.put(header.producer_id, producer);
        self.evict_idle();

        debug_assert_eq!(
            self.by_id.len(),
            self.by_last_offset.len(),
            "both maps have every producer"
        );
        debug_assert!(self.by_id.len() <= self.producers_max, "the producer table is bounded");
    }

    fn remove(&mut self, id: ProducerId) -> Option<Producer> {
        let producer = self.by_id.remove(&id)?;
        self.by_last_offset.remove(&producer.last().base_offset);
        Some(producer)
    }

    fn put(&mut self, id: ProducerId, producer: Producer) {
        self.by_last_offset.insert(producer.last().base_offset, id);
        self.by_id.insert(id, producer);
    }

    /// Evicts the longest-idle producers while the table is over its size limit. Producers never
    /// expire by time, because that would need a clock.
    fn evict_idle(&mut self) {
        while self.by_id.len() > self.producers_max {
            let Some((_, id)) = self.by_last_offset.pop_first() else { break };
            self.by_id.remove(&id);
            metrics::count_forgotten();
        }
    }

    /// Every producer, in order of id.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (ProducerId, &Producer)> {
        self.by_id.iter().map(|(id, producer)| (*id, producer))
    }

    /// Restores a producer. Returns `None` if the row violates the table's invariants.
    pub(crate) fn restore(&mut self, id: ProducerId, producer: Producer) -> Option<()> {
        let is_after_last = self.by_id.last_key_value().is_none_or(|(last, _)| *last < id);
        let is_offset_unique = producer
            .batches
            .back()
            .is_some_and(|last| !self.by_last_offset.contains_key(&last.base_offset));
        if !is_after_last
            || !is_offset_unique
            || !producer.is_valid()
            || self.by_id.len() >= self.producers_max
        {
            return None;
        }
        self.put(id, producer);
        Some(())
    }
}

impl Producer {
    fn check(&self, header: &BatchHeader) -> Result<SequenceCheck, AppendRefused> {
        if header.producer_epoch < self.epoch
            && !quipu_failpoint::is_planted("plant.producer.stale-epoch")
        {
            return Err(AppendRefused::ProducerFenced { current: self.epoch });
        }

        let found = header.base_sequence;
        if header.producer_epoch > self.epoch {
            let expected = Sequence::new(0);
            return if found == expected {
                Ok(SequenceCheck::Append)
            } else {
                Err(AppendRefused::OutOfOrderSequence { expected, found })
            };
        }

        let count = u32::try_from(header.record_count)
            .expect("the record count was validated to be positive");
        let original = self
            .batches
            .iter()
            .find(|batch| batch.base_sequence == found && batch.record_count == count);
        if let Some(original) = original {
            return Ok(SequenceCheck::Duplicate(*original));
        }
        self.check_new(found, count)
    }

    fn check_new(&self, found: Sequence, count: u32) -> Result<SequenceCheck, AppendRefused> {
        let expected = self.next_sequence();
        let sequences_behind = distance(found, expected);
        if sequences_behind == 0 {
            Ok(SequenceCheck::Append)
        } else if sequences_behind < HALF_SEQUENCE_SPACE && i64::from(count) <= sequences_behind {
            Err(AppendRefused::DuplicateSequence)
        } else {
            // A gap, or a batch that is partly new. Neither may be reported as stored.
            Err(AppendRefused::OutOfOrderSequence { expected, found })
        }
    }

    fn push(&mut self, epoch: ProducerEpoch, batch: KeptBatch, batches_max: usize) {
        debug_assert!(batches_max > 0, "the newest batch is always kept");
        debug_assert!(
            epoch >= self.epoch || quipu_failpoint::is_planted("plant.producer.stale-epoch"),
            "a producer epoch never falls"
        );

        if epoch != self.epoch {
            self.epoch = epoch;
            self.batches.clear();
        }
        while self.batches.len() >= batches_max {
            self.batches.pop_front();
        }
        self.batches.push_back(batch);
    }

    fn last(&self) -> &KeptBatch {
        self.batches.back().expect("every producer in the table has at least one batch")
    }

    fn next_sequence(&self) -> Sequence {
        self.last().next_sequence()
    }

    fn is_valid(&self) -> bool {
        let has_valid_count = (1..=limits::PRODUCER_BATCHES_KEPT).contains(&self.batches.len());
        has_valid_count
            && self.batches.iter().all(|batch| batch.record_count > 0)
            && self.batches.iter().is_sorted_by(|earlier, later| {
                earlier.next_sequence() == later.base_sequence
                    && earlier.base_offset < later.base_offset
            })
    }
}

impl KeptBatch {
    fn next_sequence(&self) -> Sequence {
        self.base_sequence.advance(self.record_count)
    }
}

/// How many batches to keep per producer when the table has this many producers. A retry of an
/// evicted batch is still recognized as a duplicate, but its offset is unknown.
fn batches_kept(producers: usize) -> usize {
    let share = limits::PARTITION_BATCHES_KEPT / producers;
    share.clamp(limits::PRODUCER_BATCHES_KEPT_MIN, limits::PRODUCER_BATCHES_KEPT)
}

/// How far `later` is ahead of `earlier`, modulo the sequence space.
fn distance(earlier: Sequence, later: Sequence) -> i64 {
    (i64::from(later.get()) - i64::from(earlier.get())).rem_euclid(SEQUENCE_SPACE)
}

#[cfg(test)]
mod tests;
