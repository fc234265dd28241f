//! The entries and parked keys of one queue, indexed so that frequent commands do not scan them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::ops::RangeBounds;
use std::sync::Arc;

use quipu_types::{Offset, TimestampMs};
use serde::{Deserialize, Serialize, Serializer};

use crate::command::NO_KEY;
use crate::entry::{Entry, Phase};
use crate::waiting::Parked;

const OFFSET_MAX: Offset = Offset::new(u64::MAX);

type Stored = (BTreeMap<Offset, Entry>, BTreeMap<u32, Parked>);

/// Only `by_offset` and `parked` are replicated. The other fields are derived from them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "Stored")]
pub(crate) struct Entries {
    by_offset: BTreeMap<Offset, Entry>,
    /// Jobs share this map and `key_counts`.
    parked: Arc<BTreeMap<u32, Parked>>,
    /// The entries that have a key, by [`rank`]. The first of each key blocks the others.
    by_key: BTreeSet<(u32, bool, Offset)>,
    /// The entries that are not blocked, by the time at which they become visible.
    by_time: BTreeSet<(TimestampMs, Offset)>,
    /// The entries of `by_time` that can be postponed.
    paused: BTreeSet<(TimestampMs, Offset)>,
    /// The number of entries of each key that has some.
    key_counts: Arc<BTreeMap<u32, usize>>,
    /// For each number of entries, how many parked keys have it.
    parked_counts: BTreeMap<usize, usize>,
}

impl Entries {
    pub(crate) fn all(&self) -> &BTreeMap<Offset, Entry> {
        &self.by_offset
    }

    pub(crate) fn first(&self) -> Option<Offset> {
        self.by_offset.keys().next().copied()
    }

    pub(crate) fn parked(&self) -> &Arc<BTreeMap<u32, Parked>> {
        &self.parked
    }

    /// The parked keys whose next offset is in a range.
    pub(crate) fn parked_in(&self, offsets: impl RangeBounds<Offset>) -> Vec<(u32, Parked)> {
        let all = self.parked.iter().map(|(key_hash, parked)| (*key_hash, *parked));
        all.filter(|(_, parked)| offsets.contains(&parked.next)).collect()
    }

    pub(crate) fn key_counts(&self) -> &Arc<BTreeMap<u32, usize>> {
        &self.key_counts
    }

    /// What counts against the bounds. A parked key without entries keeps the capacity for one, so
    /// that it makes progress in a full partition.
    pub(crate) fn weight(&self) -> usize {
        self.by_offset.len() + self.parked.len() + count_of(&self.parked_counts, 0)
    }

    /// Whether a parked key has at most this many entries.
    pub(crate) fn has_parked_with(&self, entries_max: usize) -> bool {
        self.parked_counts.keys().next().is_some_and(|fewest| *fewest <= entries_max)
    }

    pub(crate) fn blocked_count(&self) -> usize {
        self.by_offset.len() - self.by_time.len()
    }

    pub(crate) fn is_blocked(&self, offset: Offset, entry: &Entry) -> bool {
        !self.by_time.contains(&(entry.visible_at, offset))
    }

    /// The entries that are ready at `now`, by the time at which they became visible.
    pub(crate) fn ready(&self, now: TimestampMs) -> impl Iterator<Item = (TimestampMs, Offset)> {
        self.by_time.range(..=(now, OFFSET_MAX)).copied()
    }

    pub(crate) fn next_ready_at(&self, now: TimestampMs) -> Option<TimestampMs> {
        self.by_time.range((Excluded((now, OFFSET_MAX)), Unbounded)).next().map(|(time, _)| *time)
    }

    /// The entries that can be postponed and whose pause ends after `time`, latest first.
    pub(crate) fn paused_beyond(&self, time: TimestampMs) -> impl Iterator<Item = Offset> {
        let paused = self.paused.range((Excluded((time, OFFSET_MAX)), Unbounded));
        paused.rev().map(|(_, offset)| *offset)
    }

    /// Adds an entry, or replaces one of the same key.
    pub(crate) fn put(&mut self, offset: Offset, entry: Entry) {
        let key_hash = entry.key_hash;
        self.unschedule(self.first_with_key(key_hash).unwrap_or(offset));

        let old = self.by_offset.insert(offset, entry);
        debug_assert!(old.is_none_or(|old| old.key_hash == key_hash));
        if key_hash != NO_KEY {
            if let Some(old) = old {
                self.by_key.remove(&rank(offset, old));
            } else {
                self.count_entry(key_hash, 1);
            }
            self.by_key.insert(rank(offset, entry));
        }

        self.schedule(self.first_with_key(key_hash).unwrap_or(offset));
    }

    pub(crate) fn remove(&mut self, offset: Offset) -> Option<Entry> {
        self.unschedule(offset);
        let entry = self.by_offset.remove(&offset)?;

        if self.by_key.remove(&rank(offset, entry)) {
            self.count_entry(entry.key_hash, -1);
        }
        if let Some(next) = self.first_with_key(entry.key_hash) {
            self.schedule(next);
        }
        Some(entry)
    }

    /// Removes the entries in a range, except those that `is_kept` accepts.
    pub(crate) fn remove_in(
        &mut self,
        offsets: impl RangeBounds<Offset>,
        is_kept: impl Fn(Entry) -> bool,
    ) {
        let removed = self.by_offset.range(offsets).filter(|(_, entry)| !is_kept(**entry));
        let removed: Vec<_> = removed.map(|(offset, _)| *offset).collect();
        for offset in removed {
            self.remove(offset);
        }
    }

    pub(crate) fn set_parked(&mut self, key_hash: u32, parked: Option<Parked>) {
        let entry_count = count_of(&self.key_counts, key_hash);
        if Arc::make_mut(&mut self.parked).remove(&key_hash).is_some() {
            add(&mut self.parked_counts, entry_count, -1);
        }
        if let Some(parked) = parked {
            Arc::make_mut(&mut self.parked).insert(key_hash, parked);
            add(&mut self.parked_counts, entry_count, 1);
        }
    }

    /// Notes that the first entry of a key was blocked until `now`. That time does not count as a
    /// wait for a receiver, so keys take turns.
    pub(crate) fn note_unblocked(&mut self, key_hash: u32, now: TimestampMs) {
        if let Some(first) = self.first_with_key(key_hash) {
            self.put(first, self.by_offset[&first].hidden_until(now));
        }
    }

    fn count_entry(&mut self, key_hash: u32, change: isize) {
        let count = add(Arc::make_mut(&mut self.key_counts), key_hash, change);
        if self.parked.contains_key(&key_hash) {
            add(&mut self.parked_counts, count.saturating_add_signed(-change), -1);
            add(&mut self.parked_counts, count, 1);
        }
    }

    fn first_with_key(&self, key_hash: u32) -> Option<Offset> {
        let ranks = (key_hash, false, Offset::ZERO)..=(key_hash, true, OFFSET_MAX);
        self.by_key.range(ranks).next().map(|(_, _, first)| *first)
    }

    fn schedule(&mut self, offset: Offset) {
        let entry = self.by_offset[&offset];
        self.by_time.insert((entry.visible_at, offset));
        if entry.is_postponable() {
            self.paused.insert((entry.visible_at, offset));
        }
    }

    fn unschedule(&mut self, offset: Offset) {
        if let Some(entry) = self.by_offset.get(&offset) {
            self.by_time.remove(&(entry.visible_at, offset));
            self.paused.remove(&(entry.visible_at, offset));
        }
    }
}

/// Orders the entries of a key. A locked one stays first when a reset admits lower offsets, so that
/// a key never has two locks.
fn rank(offset: Offset, entry: Entry) -> (u32, bool, Offset) {
    (entry.key_hash, entry.phase != Phase::Locked, offset)
}

fn count_of<K: Ord + Copy>(counts: &BTreeMap<K, usize>, key: K) -> usize {
    counts.get(&key).copied().unwrap_or(0)
}

/// Changes a count, and returns its new value. A count of 0 is not stored.
fn add<K: Ord + Copy>(counts: &mut BTreeMap<K, usize>, key: K, change: isize) -> usize {
    let count = count_of(counts, key).saturating_add_signed(change);
    if count == 0 {
        counts.remove(&key);
    } else {
        counts.insert(key, count);
    }
    count
}

impl From<Stored> for Entries {
    fn from((by_offset, parked): Stored) -> Self {
        let mut entries = Self::default();
        for (offset, entry) in by_offset {
            entries.put(offset, entry);
        }
        for (key_hash, parked) in parked {
            entries.set_parked(key_hash, Some(parked));
        }
        entries
    }
}

impl Serialize for Entries {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (&self.by_offset, &*self.parked).serialize(serializer)
    }
}
