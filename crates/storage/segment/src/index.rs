//! An in-memory sparse index. It maps offsets and timestamps to file positions, and offsets to
//! leader epochs.

use quipu_types::{LeaderEpoch, Offset, TimestampMs};

const BEFORE_ALL: TimestampMs = TimestampMs::new(i64::MIN);

/// The position of a stored batch, and the fields that the index needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BatchPlacement {
    pub(crate) offset: Offset,
    pub(crate) position: u64,
    pub(crate) epoch: LeaderEpoch,
    pub(crate) max_timestamp: TimestampMs,
}

/// An index entry. One batch per interval is indexed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IndexEntry {
    pub(crate) offset: Offset,
    pub(crate) position: u64,
    /// The largest timestamp of all earlier batches in the segment. Unlike the batches' own
    /// timestamps it is monotonic, which allows a binary search.
    pub(crate) max_timestamp_before: TimestampMs,
}

/// The start of a leader epoch: from this offset on, batches were stored under this epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EpochStart {
    pub(crate) start: Offset,
    pub(crate) epoch: LeaderEpoch,
}

/// The index of one segment, or of a suffix of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SparseIndex {
    pub(crate) entries: Vec<IndexEntry>,
    pub(crate) epochs: Vec<EpochStart>,
    pub(crate) max_timestamp: Option<TimestampMs>,
}

impl SparseIndex {
    /// Adds the next batch.
    pub(crate) fn push(&mut self, placement: BatchPlacement, interval: u64) {
        let BatchPlacement { offset, position, epoch, max_timestamp } = placement;
        let is_due = self.entries.last().is_none_or(|last| position - last.position >= interval);
        if is_due {
            let max_timestamp_before = self.max_timestamp.unwrap_or(BEFORE_ALL);
            self.entries.push(IndexEntry { offset, position, max_timestamp_before });
        }
        if self.epochs.last().is_none_or(|last| last.epoch != epoch) {
            self.epochs.push(EpochStart { start: offset, epoch });
        }
        self.max_timestamp = self.max_timestamp.max(Some(max_timestamp));
    }

    /// Appends the index of the data that follows.
    pub(crate) fn extend(&mut self, later: &Self) {
        let max_so_far = self.max_timestamp.unwrap_or(BEFORE_ALL);
        self.entries.extend(later.entries.iter().map(|entry| IndexEntry {
            max_timestamp_before: entry.max_timestamp_before.max(max_so_far),
            ..*entry
        }));

        // An epoch that continues across the boundary keeps its earlier start.
        let mut new_epochs = later.epochs.as_slice();
        if let Some(last) = self.epochs.last()
            && let [first, rest @ ..] = new_epochs
            && first.epoch == last.epoch
        {
            new_epochs = rest;
        }
        self.epochs.extend(new_epochs);

        self.max_timestamp = self.max_timestamp.max(later.max_timestamp);
    }

    /// The last entry at or before an offset.
    pub(crate) fn floor(&self, offset: Offset) -> Option<IndexEntry> {
        let after = self.entries.partition_point(|entry| entry.offset <= offset);
        after.checked_sub(1).map(|index| self.entries[index])
    }

    /// The last entry at or before a file position.
    pub(crate) fn floor_of_position(&self, position: u64) -> Option<IndexEntry> {
        let after = self.entries.partition_point(|entry| entry.position <= position);
        after.checked_sub(1).map(|index| self.entries[index])
    }

    /// The last entry such that all batches before it have timestamps below `timestamp`.
    pub(crate) fn floor_of_time(&self, timestamp: TimestampMs) -> Option<IndexEntry> {
        let after = self.entries.partition_point(|entry| entry.max_timestamp_before < timestamp);
        self.entries.get(after.saturating_sub(1)).copied()
    }

    /// The epoch a batch was stored under.
    pub(crate) fn epoch_of(&self, offset: Offset) -> Option<LeaderEpoch> {
        let after = self.epochs.partition_point(|epoch| epoch.start <= offset);
        after.checked_sub(1).map(|index| self.epochs[index].epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn placement(n: u64, epoch: i32, max_timestamp: i64) -> BatchPlacement {
        BatchPlacement {
            offset: Offset::new(n * 10),
            position: n * 100,
            epoch: LeaderEpoch::new(epoch),
            max_timestamp: TimestampMs::new(max_timestamp),
        }
    }

    fn index(places: &[BatchPlacement]) -> SparseIndex {
        let mut index = SparseIndex::default();
        for placement in places {
            index.push(*placement, 200);
        }
        index
    }

    #[test]
    fn every_second_batch_has_an_entry_and_offsets_find_the_one_before() {
        let index = index(&[
            placement(0, 1, 5),
            placement(1, 1, 9),
            placement(2, 2, 7),
            placement(3, 2, 8),
        ]);
        let positions: Vec<u64> = index.entries.iter().map(|entry| entry.position).collect();
        assert_eq!(positions, [0, 200]);
        assert_eq!(index.floor(Offset::new(19)).unwrap().position, 0);
        assert_eq!(index.floor(Offset::new(20)).unwrap().position, 200);
        assert_eq!(index.epoch_of(Offset::new(19)), Some(LeaderEpoch::new(1)));
        assert_eq!(index.epoch_of(Offset::new(20)), Some(LeaderEpoch::new(2)));
    }

    #[test]
    fn times_are_found_although_they_are_not_monotone() {
        let times = [50, 10, 20, 90, 30, 40];
        let places: Vec<BatchPlacement> =
            (0..).zip(times).map(|(n, time)| placement(n, 1, time)).collect();
        let index = index(&places);
        for at in 0..100 {
            let at = TimestampMs::new(at);
            let from = index.floor_of_time(at).unwrap().position;
            let skipped = places.iter().filter(|placement| placement.position < from);
            assert!(skipped.clone().all(|placement| placement.max_timestamp < at), "{at}");
        }
        assert_eq!(index.floor_of_time(TimestampMs::new(91)).unwrap().position, 400);
    }

    #[test]
    fn two_halves_make_the_index_of_the_whole() {
        let places =
            [placement(0, 1, 50), placement(1, 1, 10), placement(2, 1, 20), placement(3, 2, 90)];
        let mut whole = index(&places[..2]);
        whole.extend(&index(&places[2..]));
        assert_eq!(whole, index(&places));
    }
}
