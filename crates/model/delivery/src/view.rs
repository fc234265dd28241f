//! What operators see of a queue.

use std::ops::Range;

use quipu_types::queue::{EntryState, QueueId};
use quipu_types::{Offset, OffsetGaps, TimestampMs};

use crate::entry::{Entry, Phase};
use crate::queue::Queue;
use crate::queues::Queues;
use crate::record::from_seconds;

/// An entry at a given time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryView {
    pub offset: Offset,
    pub state: EntryState,
    pub visible_at: TimestampMs,
    /// The time from which its age counts.
    pub since: TimestampMs,
    pub deliveries: u32,
    /// The lock of its last delivery, or 0.
    pub lock: u64,
    pub is_exhausted: bool,
}

/// A queue in one partition at a given time, with the number of entries in each [`EntryState`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    pub cursor: Offset,
    pub floor: Offset,
    /// Below this offset, a reset, a deleted queue or a restore may have lost counts of deliveries.
    pub replayed_end: Offset,
    /// The records from the cursor on, including those that the queue will skip.
    pub backlog: u64,
    pub ready: u64,
    pub locked: u64,
    pub delayed: u64,
    pub retrying: u64,
    /// It includes the records of parked keys.
    pub blocked: u64,
    pub parked_keys: u64,
    /// The ready or retrying entries that were deferred while exhausted, which a receiver does
    /// when it cannot store the dead letter.
    pub unstored: u64,
    pub lost: u64,
    /// The longest time for which a ready entry has been visible.
    pub oldest_ready_ms: u64,
    /// The age of the oldest unsettled record. A record that is not due has no age.
    pub unsettled_age_ms: u64,
    /// Nothing is ready, and a bound keeps records from being admitted.
    pub is_full: bool,
    /// The due cursor or the sweep has work, so records below the cursor may soon be ready.
    pub is_refilling: bool,
    /// The counts of delays may be far off until a census ends.
    pub is_counting: bool,
}

/// The figures of a [`Summary`] that need no scan of the entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The records in all states.
    pub unsettled: u64,
    pub lost: u64,
    pub oldest_ready_ms: u64,
}

/// What only a census knows about the delays of a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Waiting {
    /// Whether a record is not due yet.
    pub has_undue: bool,
    /// The records that are due, and have no entry yet.
    pub(crate) due: u64,
    /// The earliest time from which the age of a due or postponed record counts.
    pub(crate) oldest_since: Option<TimestampMs>,
}

impl Summary {
    /// Adds the delays of `queue`. `waiting` is the result of the last census, if there was one.
    pub fn add_delays(
        &mut self,
        queue: &Queue,
        waiting: Option<Waiting>,
        now: TimestampMs,
        log_start: Offset,
    ) {
        let Some(delays) = queue.position.delays else { return };
        let has_due = queue.position.has_due(now);
        self.is_counting =
            queue.ledger.is_incomplete || delays.from < log_start || (has_due && waiting.is_none());

        let waiting = waiting.unwrap_or_default();
        let counts = queue.ledger.counts();
        let due = if has_due { waiting.due.min(counts.published()) } else { 0 };
        self.delayed += counts.published() - due;
        self.backlog += due;
        self.retrying += counts.postponed();
        if let Some(since) = waiting.oldest_since.filter(|_| due + counts.postponed() > 0) {
            self.note_age(since, now);
        }
    }

    /// Adds the age of a record that has waited for its admission to `queue` since a time.
    pub fn add_unadmitted(&mut self, queue: &Queue, since: TimestampMs, now: TimestampMs) {
        self.note_age(since.max(from_seconds(queue.since)), now);
    }

    fn note_age(&mut self, since: TimestampMs, now: TimestampMs) {
        let age_ms = now.get().abs_diff(since.min(now).get());
        self.unsettled_age_ms = self.unsettled_age_ms.max(age_ms);
    }
}

impl Queue {
    /// The totals for a log with these offsets, or `None` until a census has counted the delays.
    #[must_use]
    pub fn totals(
        &self,
        now: TimestampMs,
        log: Range<Offset>,
        gaps: &OffsetGaps,
    ) -> Option<Totals> {
        let backlog = gaps.count(self.cursor().get()..log.end.get());
        let parked: u64 = self.entries.parked().values().map(|it| u64::from(it.count)).sum();
        let mut unsettled = backlog + parked + self.entries.all().len() as u64;
        if let Some(delays) = self.position.delays {
            if self.ledger.is_incomplete || delays.from < log.start {
                return None;
            }
            let counts = self.ledger.counts();
            unsettled += counts.published() + counts.postponed();
        }

        let oldest_ready = self.entries.ready(now).next();
        let oldest_ready_ms = oldest_ready.map_or(0, |(since, _)| now.get().abs_diff(since.get()));
        Some(Totals { unsettled, lost: self.lost(), oldest_ready_ms })
    }

    /// The entries, by offset.
    pub fn entries(&self, now: TimestampMs) -> impl Iterator<Item = EntryView> {
        self.entries.all().iter().map(move |(&offset, entry)| self.view(offset, entry, now))
    }

    pub(crate) fn view(&self, offset: Offset, entry: &Entry, now: TimestampMs) -> EntryView {
        EntryView {
            offset,
            state: match entry.phase {
                _ if self.entries.is_blocked(offset, entry) => EntryState::Blocked,
                _ if entry.visible_at <= now => EntryState::Ready,
                Phase::Admitted => EntryState::Delayed,
                Phase::Locked => EntryState::Locked,
                Phase::Nacked | Phase::Deferred => EntryState::Retrying,
            },
            visible_at: entry.visible_at,
            since: from_seconds(entry.since),
            deliveries: entry.deliveries.into(),
            lock: entry.lock.into(),
            is_exhausted: entry.is_exhausted(),
        }
    }
}

impl Queues {
    /// Scans the entries of a queue. For the parameters, see [`Self::wants_admission`].
    #[must_use]
    pub fn describe(
        &self,
        id: QueueId,
        now: TimestampMs,
        high_watermark: Offset,
        shard_capacity: usize,
        gaps: &OffsetGaps,
    ) -> Option<Summary> {
        let queue = self.get(id)?;
        let backlog = gaps.count(queue.cursor().get()..high_watermark.get());
        let oldest_ready_at = queue.entries.ready(now).next().map(|(time, _)| time);
        let parked = queue.entries.parked();
        let deferred_entries =
            queue.entries.all().values().filter(|it| it.phase == Phase::Deferred);

        let mut summary = Summary {
            cursor: queue.cursor(),
            floor: queue.floor(),
            replayed_end: queue.replayed_end(),
            backlog,
            blocked: parked.values().map(|it| u64::from(it.count)).sum(),
            parked_keys: parked.len() as u64,
            unstored: deferred_entries.filter(|it| it.is_exhausted()).count() as u64,
            lost: queue.lost(),
            oldest_ready_ms: oldest_ready_at.map_or(0, |since| now.get().abs_diff(since.get())),
            is_full: (backlog > 0 || queue.position.has_due(now))
                && oldest_ready_at.is_none()
                && self.capacity(queue, shard_capacity) == 0,
            is_refilling: self.wants_admission(id, now, Offset::ZERO, shard_capacity),
            ..Summary::default()
        };

        // Unlike the census, this does not need the index.
        if let Some(due) = queue.next_due_at() {
            summary.add_unadmitted(queue, due, now);
        }
        for (key_hash, parked) in &**parked {
            if !queue.entries.key_counts().contains_key(key_hash) {
                summary.add_unadmitted(queue, from_seconds(parked.since), now);
            }
        }
        for entry in queue.entries(now) {
            summary.note_age(entry.since, now);
            match entry.state {
                EntryState::Ready => summary.ready += 1,
                EntryState::Locked => summary.locked += 1,
                EntryState::Delayed => summary.delayed += 1,
                EntryState::Retrying => summary.retrying += 1,
                EntryState::Blocked => summary.blocked += 1,
                EntryState::Backlog => summary.backlog += 1,
            }
        }
        Some(summary)
    }
}
