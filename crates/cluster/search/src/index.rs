//! Bloom filters of the ids in ranges of offsets. Searches build them from the records that they read.
//!
//! A filter never becomes wrong: a committed offset keeps its record or loses it, and a topic that is
//! created again has a new id. Only `quipu recover` assigns an offset again, and it needs stopped nodes.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hasher};
use std::ops::Range;

use quipu_types::PartitionId;
use quipu_types::limits::BATCH_RECORDS_MAX;

/// The number of offsets per filter. A search reads this many records for each range with a match.
pub(crate) const RANGE_OFFSETS: u64 = 1_024;
/// The size of one filter: three bytes for each of its [`RANGE_OFFSETS`] records. With two ids per
/// record and eight probes, the expected share of false positives is 0.3 %.
const FILTER_BYTES: usize = 3 << 10;
const PROBES: u64 = 8;
/// The estimated memory of a filter without its bits.
const ENTRY_BYTES: usize = 192;
/// Maximum memory of a node's filters, which is enough for 20 million records with ids.
const INDEX_BYTES_MAX: usize = 64 << 20;

/// The hash of an id.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IdHash(u64);

impl IdHash {
    /// The hash needs no secret key, because a collision only causes a range to be read.
    pub(crate) fn of(id: &str) -> Self {
        let mut hasher = DefaultHasher::new();
        hasher.write(id.as_bytes());
        Self(hasher.finish())
    }

    /// The index of the byte and the mask of each of the id's bits in a filter, by double hashing.
    fn bits(self) -> impl Iterator<Item = (usize, u8)> {
        let first = self.0 >> 32;
        let step = (self.0 & 0xffff_ffff) | 1;
        (0..PROBES).map(move |probe| {
            let bit = (first + probe * step) % (FILTER_BYTES as u64 * 8);
            (usize::try_from(bit / 8).expect("below FILTER_BYTES"), 1 << (bit % 8))
        })
    }
}

/// The ids in a part of one range.
#[derive(Debug)]
struct Filter {
    /// The offsets whose ids have all been added.
    covered: Range<u64>,
    /// Empty until the first id is added, so that records without ids need little memory.
    bits: Vec<u8>,
}

impl Filter {
    fn may_contain(&self, id: IdHash) -> bool {
        !self.bits.is_empty() && id.bits().all(|(byte, mask)| self.bits[byte] & mask != 0)
    }

    /// Adds all ids of the offsets in `part`.
    fn add(&mut self, part: Range<u64>, ids: &[(u64, IdHash)]) {
        // A filter covers consecutive offsets, so it starts over if `part` would leave a gap.
        if part.start > self.covered.end || part.end < self.covered.start {
            self.covered = part.start..part.start;
            self.bits.fill(0);
        }
        for (_, id) in ids {
            self.bits.resize(FILTER_BYTES, 0);
            for (byte, mask) in id.bits() {
                self.bits[byte] |= mask;
            }
        }
        self.covered = self.covered.start.min(part.start)..self.covered.end.max(part.end);
    }
}

/// A partition, and an offset divided by [`RANGE_OFFSETS`].
type RangeId = (PartitionId, u64);

/// A node's filters. When they exceed the memory limit, the oldest filters are removed.
#[derive(Debug)]
pub(crate) struct Index {
    filters: BTreeMap<RangeId, Filter>,
    by_age: VecDeque<RangeId>,
    bytes: usize,
    bytes_max: usize,
}

impl Default for Index {
    fn default() -> Self {
        Self::with_limit(INDEX_BYTES_MAX)
    }
}

impl Index {
    pub(crate) const fn with_limit(bytes_max: usize) -> Self {
        Self { filters: BTreeMap::new(), by_age: VecDeque::new(), bytes: 0, bytes_max }
    }

    /// The first of `offsets` at which a record may have the id, or else their end.
    pub(crate) fn first_candidate(
        &self,
        partition: PartitionId,
        offsets: Range<u64>,
        id: IdHash,
    ) -> u64 {
        let mut offset = offsets.start;
        while offset < offsets.end
            && let Some(filter) = self.filters.get(&(partition, offset / RANGE_OFFSETS))
            && filter.covered.contains(&offset)
            && !filter.may_contain(id)
        {
            offset = filter.covered.end;
        }
        offset.min(offsets.end)
    }

    /// Records that `ids`, which are sorted by offset, are all ids at these offsets of one batch.
    pub(crate) fn add(
        &mut self,
        partition: PartitionId,
        offsets: Range<u64>,
        mut ids: &[(u64, IdHash)],
    ) {
        // Only an empty batch, which compaction leaves, covers more than `BATCH_RECORDS_MAX`
        // offsets. Reading it again is cheaper than creating filters for all its ranges.
        if offsets.end - offsets.start > u64::from(BATCH_RECORDS_MAX) {
            return;
        }

        let mut start = offsets.start;
        while start < offsets.end {
            let range = start / RANGE_OFFSETS;
            let end = offsets.end.min((range + 1) * RANGE_OFFSETS);
            let (range_ids, later_ids) =
                ids.split_at(ids.partition_point(|(offset, _)| *offset < end));
            let filter = self.filters.entry((partition, range)).or_insert_with(|| {
                self.by_age.push_back((partition, range));
                self.bytes += ENTRY_BYTES;
                Filter { covered: start..start, bits: Vec::new() }
            });

            let bytes_before = filter.bits.len();
            filter.add(start..end, range_ids);
            self.bytes += filter.bits.len() - bytes_before;
            start = end;
            ids = later_ids;
        }

        self.evict_oldest();
    }

    /// Removes filters until the index is within its memory limit.
    fn evict_oldest(&mut self) {
        while self.bytes > self.bytes_max {
            let Some(oldest) = self.by_age.pop_front() else { break };
            if let Some(filter) = self.filters.remove(&oldest) {
                self.bytes -= ENTRY_BYTES + filter.bits.len();
            }
        }
    }
}
