//! The offset ranges that callers published, read and committed in the current interval.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;
use std::ops::Range;

use quipu_audit::{OffsetRange, Record};

/// The number of offset ranges in memory at which they are written out before their interval ends.
/// At twice this number, further ranges are lost, and counted.
const RANGES_MAX: usize = 100_000;
/// The approximate memory of an [`Entry`] without its ranges, in units of one range. It counts
/// toward [`RANGES_MAX`].
const ENTRY_WEIGHT: usize = 32;

/// Ranges by a key that stands for a caller, a topic and an action.
#[derive(Debug)]
pub(super) struct Traffic<K> {
    entries: HashMap<K, Entry>,
    /// The estimated memory, in ranges.
    weight: usize,
    lost_ranges: u64,
}

#[derive(Debug)]
struct Entry {
    record: Record,
    partitions: BTreeMap<u32, Vec<Range<u64>>>,
}

impl Entry {
    fn into_record(self) -> Record {
        let Self { mut record, partitions } = self;
        for (partition, mut ranges) in partitions {
            ranges.sort_unstable_by_key(|range| range.start);
            ranges.dedup_by(|next, last| try_merge(last, next));
            for Range { start, end } in ranges {
                record.ranges.push(OffsetRange { partition, start, end });
            }
        }
        record
    }
}

/// The events of one partition that a request published, read or committed.
#[derive(Clone, Debug)]
pub(super) enum Events {
    /// Events whose offsets are known.
    At { partition: u32, offsets: Range<u64> },
    /// A number of events whose offsets are not known.
    Counted(u64),
}

impl<K> Default for Traffic<K> {
    fn default() -> Self {
        Self { entries: HashMap::new(), weight: 0, lost_ranges: 0 }
    }
}

impl<K: Eq + Hash> Traffic<K> {
    /// Adds events. `describe` returns the fields of the record, and runs once per key and interval.
    pub(super) fn add(&mut self, key: K, events: Events, describe: impl FnOnce() -> Record) {
        if self.weight >= 2 * RANGES_MAX {
            self.lost_ranges += 1;
            return;
        }

        let entry = self.entries.entry(key).or_insert_with(|| {
            self.weight += ENTRY_WEIGHT;
            Entry { record: describe(), partitions: BTreeMap::new() }
        });
        match events {
            Events::At { partition, offsets } => {
                let ranges = entry.partitions.entry(partition).or_default();
                let is_merged = ranges.last_mut().is_some_and(|last| try_merge(last, &offsets));
                if !is_merged {
                    ranges.push(offsets);
                    self.weight += 1;
                }
            }
            Events::Counted(count) => *entry.record.count.get_or_insert(0) += count,
        }
    }

    /// Whether the interval should end now, to free memory.
    pub(super) const fn is_large(&self) -> bool {
        self.weight >= RANGES_MAX
    }

    /// One record per key with its ranges in order, and the number of ranges that were lost.
    pub(super) fn into_records(self) -> (Vec<Record>, u64) {
        (self.entries.into_values().map(Entry::into_record).collect(), self.lost_ranges)
    }
}

/// Extends `last` by `next` if the two overlap or are adjacent, and returns whether it did.
fn try_merge(last: &mut Range<u64>, next: &Range<u64>) -> bool {
    let touches = next.start <= last.end && last.start <= next.end;
    if touches {
        *last = last.start.min(next.start)..last.end.max(next.end);
    }
    touches
}

#[cfg(test)]
mod tests {
    use quipu_audit::{Kind, Outcome};
    use quipu_types::TimestampMs;

    use super::*;

    fn record() -> Record {
        Record::new(TimestampMs::new(0), Kind::Read, Outcome::Ok)
    }

    #[test]
    fn ranges_are_joined_only_where_they_touch() {
        let mut traffic = Traffic::default();
        for (partition, range) in
            [(1, 7..9), (0, 5..6), (1, 0..3), (1, 20..21), (1, 3..7), (1, 1..2)]
        {
            traffic.add((), Events::At { partition, offsets: range }, record);
        }
        let (records, lost) = traffic.into_records();
        let ranges = records[0].ranges.iter().map(|it| (it.partition, it.start, it.end));
        assert_eq!(
            (ranges.collect::<Vec<_>>(), lost),
            (vec![(0, 5, 6), (1, 0, 9), (1, 20, 21)], 0)
        );
    }

    #[test]
    fn sequential_reading_takes_no_memory_and_scattered_reading_is_bounded() {
        let mut traffic = Traffic::default();
        (0..300_000).for_each(|at| {
            traffic.add((), Events::At { partition: 0, offsets: at..at + 1 }, record)
        });
        assert_eq!(traffic.weight, ENTRY_WEIGHT + 1);
        (0..300_000).for_each(|at| {
            traffic.add((), Events::At { partition: 1, offsets: 2 * at..2 * at + 1 }, record)
        });
        assert!(traffic.is_large() && traffic.weight == 2 * RANGES_MAX);
        let (records, lost) = traffic.into_records();
        assert_eq!(records[0].ranges.len() + usize::try_from(lost).unwrap(), 300_001);
    }
}
