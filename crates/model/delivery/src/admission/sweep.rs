//! The sweep: reads the log again, and refills the parked keys on its way.

use std::collections::{BTreeSet, VecDeque};

use quipu_types::Offset;

use super::Draft;
use crate::command::Admitted;
use crate::index::Index;
use crate::job::{Log, Need, Slot};
use crate::place::Place;
use crate::record::key_hash;

#[derive(Debug, Default)]
pub(super) struct Sweep {
    /// The offset to read next.
    offset: Offset,
    /// The keys that can take entries, each with its next offset, in the order of the sweep.
    waiting: VecDeque<(Offset, u32)>,
    /// The keys that have no parked record below `offset`, each with the offset at which it ends.
    served: BTreeSet<(Offset, u32)>,
    /// Whether the sweep has started with capacity. Otherwise it serves only keys without entries.
    has_capacity: bool,
}

impl Sweep {
    pub(super) fn new(draft: &Draft) -> Self {
        let mut sweep = Self { has_capacity: draft.capacity > 0, ..Self::default() };
        let parked = draft.placer.parked.unchanged();
        let keys = parked.iter().map(|(key_hash, parked)| (parked.next, *key_hash));
        let mut waiting: Vec<_> = keys.filter(|(_, key_hash)| can_take(draft, *key_hash)).collect();
        waiting.sort_unstable();

        // Half of the sweeps start at the lowest key, so that keys catch up with each other and
        // share their reads. The others start at any key, so that none waits for a long scan.
        let draw = draft.draw() >> 8;
        if !waiting.is_empty() && draw.is_multiple_of(2) {
            let (start, _) = waiting[draw / 2 % waiting.len()];
            let lower_count = waiting.partition_point(|(next, _)| *next < start);
            waiting.rotate_left(lower_count);
        }
        sweep.waiting = waiting.into();
        sweep
    }

    pub(super) fn run(
        &mut self,
        draft: &mut Draft,
        log: Log<'_>,
        index: Option<&dyn Index>,
    ) -> Result<(), Need> {
        while draft.capacity > 0 || !self.has_capacity {
            if self.served.is_empty() && !self.jump(draft) {
                break;
            }
            self.join(draft);
            self.release_ended(draft);
            if self.served.is_empty() {
                continue;
            }

            let slot = draft.meter.read(log, self.offset)?;
            if let Slot::Record(record) = &slot
                && let Some(key) = served_key(draft, key_hash(record, draft.placer.settings.order))
                && self.served.contains(&key)
                && let Place::Parked(record) = draft.placer.place(index, self.offset, &slot)?
            {
                self.refill(draft, key, record);
            }

            // Do not skip the offset at which the next key joins.
            let joins_at =
                self.waiting.front().map(|(next, _)| *next).filter(|next| *next > self.offset);
            self.offset = joins_at.into_iter().fold(slot.end(self.offset), Offset::min);
        }
        Ok(())
    }

    /// Moves to the next key of which half of the entries have left. Returns false if there is none.
    fn jump(&mut self, draft: &Draft) -> bool {
        let is_half_empty = |key_hash: u32| draft.entries_of(key_hash) <= draft.key_limit / 2;
        let Some(&(start, _)) = self.waiting.iter().find(|(_, key_hash)| is_half_empty(*key_hash))
        else {
            return false;
        };
        while self.waiting.front().is_some_and(|(next, _)| *next != start) {
            self.waiting.pop_front();
        }
        self.offset = start;
        draft.can_change_keys()
    }

    /// Starts to serve the keys whose next offset the sweep has reached.
    fn join(&mut self, draft: &Draft) {
        while let Some(&(next, key_hash)) = self.waiting.front()
            && next == self.offset
        {
            self.waiting.pop_front();
            if draft.changed_keys.len() + self.served.len() < draft.changed_keys_max
                && let Some(key) = served_key(draft, key_hash)
            {
                self.served.insert(key);
            }
        }
    }

    fn refill(&mut self, draft: &mut Draft, key: (Offset, u32), record: Admitted) {
        if !quipu_failpoint::is_planted("plant.queues.sweep-skips") {
            draft.push(record);
        }
        if let Some(parked) = draft.placer.parked.get_mut(record.key_hash) {
            parked.count = parked.count.saturating_sub(1);
            parked.since = record.since;
        }
        if !can_take(draft, record.key_hash) {
            self.served.remove(&key);
            release(draft, key, self.offset.plus(1));
        }
    }

    fn release_ended(&mut self, draft: &mut Draft) {
        while let Some(&key) = self.served.first()
            && key.0 <= self.offset
        {
            self.served.remove(&key);
            release(draft, key, self.offset);
        }
    }

    /// Stores how far the served keys have come.
    pub(super) fn stop(&mut self, draft: &mut Draft) {
        while let Some(key) = self.served.pop_first() {
            release(draft, key, self.offset);
        }
    }
}

/// Whether a parked key can get another entry. It always has the capacity for its first.
fn can_take(draft: &Draft, key_hash: u32) -> bool {
    let count = draft.entries_of(key_hash);
    count == 0 || (count < draft.key_limit && draft.capacity > 0)
}

/// The element of [`Sweep::served`] for a key that is parked.
fn served_key(draft: &Draft, key_hash: u32) -> Option<(Offset, u32)> {
    let parked = draft.placer.parked.get(key_hash)?;
    Some((parked.end.min(draft.placer.position.cursor), key_hash))
}

/// Moves a key to `next`. At its end, it is no longer parked.
fn release(draft: &mut Draft, (end, key_hash): (Offset, u32), next: Offset) {
    let Some(parked) = draft.placer.parked.get_mut(key_hash) else { return };
    if next >= end {
        draft.admit.lost += parked.lost();
        draft.placer.parked.set(key_hash, None);
        draft.changed_keys.insert(key_hash);
    } else if next > parked.next {
        parked.next = next;
        draft.changed_keys.insert(key_hash);
    }
}
