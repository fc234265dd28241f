//! The entries of one queue, indexed so that no command scans them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};

use quipu_types::{Offset, TimestampMs};
use serde::{Deserialize, Serialize, Serializer};

use crate::command::NO_KEY;
use crate::entry::Entry;

const OFFSET_MAX: Offset = Offset::new(u64::MAX);

/// The entries of a queue, with their indexes. Only `by_offset` is replicated, and the other fields
/// are derived from it. `horizon`, the time up to which `ready` is filled, may differ between
/// replicas, so no result may depend on it.
#[derive(Clone, Debug, Default, Eq, Deserialize)]
#[serde(from = "BTreeMap<Offset, Entry>")]
pub(crate) struct Entries {
    by_offset: BTreeMap<Offset, Entry>,
    /// The entries that have a key. The first of each key blocks the others.
    by_key: BTreeSet<(u32, Offset)>,
    /// The entries that no earlier record of their key blocks, by the time at which they become
    /// visible.
    by_time: BTreeSet<(TimestampMs, Offset)>,
    /// The entries of `by_time` up to `horizon`.
    ready: BTreeSet<Offset>,
    horizon: TimestampMs,
}

impl Entries {
    pub(crate) fn all(&self) -> &BTreeMap<Offset, Entry> {
        &self.by_offset
    }

    pub(crate) fn blocked_count(&self) -> usize {
        self.by_offset.len() - self.by_time.len()
    }

    pub(crate) fn is_blocked(&self, offset: Offset, entry: &Entry) -> bool {
        entry.key_hash != NO_KEY && self.first_with_key(entry.key_hash) != Some(offset)
    }

    /// The times at which the entries that are ready at `now` became visible, earliest first.
    pub(crate) fn ready_times(&self, now: TimestampMs) -> impl Iterator<Item = TimestampMs> {
        self.by_time.range(..=(now, OFFSET_MAX)).map(|(time, _)| *time)
    }

    pub(crate) fn next_ready_at(&self, now: TimestampMs) -> Option<TimestampMs> {
        self.by_time.range((Excluded((now, OFFSET_MAX)), Unbounded)).next().map(|(time, _)| *time)
    }

    /// Updates the index of ready entries to `now`, which may be earlier than in the last call.
    pub(crate) fn move_horizon(&mut self, now: TimestampMs) {
        let start = Excluded((self.horizon.min(now), OFFSET_MAX));
        let end = Included((self.horizon.max(now), OFFSET_MAX));
        for (time, offset) in self.by_time.range((start, end)) {
            if *time <= now {
                self.ready.insert(*offset);
            } else {
                self.ready.remove(offset);
            }
        }

        self.horizon = now;
    }

    /// The entries that are ready at the horizon, by offset.
    pub(crate) fn ready(&self) -> impl Iterator<Item = (Offset, Entry)> {
        self.ready.iter().map(|offset| (*offset, self.by_offset[offset]))
    }

    /// Replaces an entry with one of the same key, or adds one above all others.
    pub(crate) fn put(&mut self, offset: Offset, entry: Entry) {
        if let Some(old) = self.by_offset.insert(offset, entry) {
            self.unschedule(offset, old.visible_at);
        } else if entry.key_hash != NO_KEY {
            self.by_key.insert((entry.key_hash, offset));
        }
        if !self.is_blocked(offset, &entry) {
            self.schedule(offset, entry.visible_at);
        }
    }

    /// Returns whether the entry existed.
    pub(crate) fn remove(&mut self, offset: Offset) -> bool {
        let Some(entry) = self.by_offset.remove(&offset) else { return false };
        self.unschedule(offset, entry.visible_at);

        let had_key = self.by_key.remove(&(entry.key_hash, offset));
        if had_key && let Some(next) = self.first_with_key(entry.key_hash) {
            self.schedule(next, self.by_offset[&next].visible_at);
        }
        true
    }

    /// Notes that the first entry of a key was blocked until `now`, so that this time does not count
    /// as a wait for a receiver.
    pub(crate) fn note_unblocked(&mut self, key_hash: u32, now: TimestampMs) {
        if let Some(first) = self.first_with_key(key_hash) {
            self.put(first, self.by_offset[&first].hidden_until(now));
        }
    }

    fn first_with_key(&self, key_hash: u32) -> Option<Offset> {
        self.by_key
            .range((key_hash, Offset::ZERO)..=(key_hash, OFFSET_MAX))
            .next()
            .map(|(_, first)| *first)
    }

    fn schedule(&mut self, offset: Offset, time: TimestampMs) {
        self.by_time.insert((time, offset));
        if time <= self.horizon {
            self.ready.insert(offset);
        }
    }

    fn unschedule(&mut self, offset: Offset, time: TimestampMs) {
        self.by_time.remove(&(time, offset));
        self.ready.remove(&offset);
    }
}

impl From<BTreeMap<Offset, Entry>> for Entries {
    fn from(stored: BTreeMap<Offset, Entry>) -> Self {
        let mut entries = Self::default();
        for (offset, entry) in stored {
            entries.put(offset, entry);
        }
        entries
    }
}

impl Serialize for Entries {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.by_offset.serialize(serializer)
    }
}

impl PartialEq for Entries {
    fn eq(&self, other: &Self) -> bool {
        self.by_offset == other.by_offset
    }
}
