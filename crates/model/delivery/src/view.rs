//! What operators see of a queue.

use quipu_types::queue::{EntryState, QueueId};
use quipu_types::{Offset, TimestampMs};

use crate::entry::Phase;
use crate::queue::Queue;
use crate::queues::Queues;

/// An entry at a given time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryView {
    pub offset: Offset,
    pub state: EntryState,
    pub visible_at: TimestampMs,
    pub deliveries: u32,
    /// The lock of its last delivery, or 0.
    pub lock: u64,
    pub is_exhausted: bool,
}

/// A queue in one partition at a given time, with the number of entries in each [`EntryState`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    pub cursor: Offset,
    /// The records from the cursor on, including those that the queue will skip.
    pub backlog: u64,
    pub ready: u64,
    pub locked: u64,
    pub delayed: u64,
    pub retrying: u64,
    pub blocked: u64,
    /// The ready or retrying entries that were deferred while exhausted, which a receiver does
    /// when it cannot store the dead letter.
    pub unstored: u64,
    pub lost: u64,
    /// The longest time for which a ready entry has been visible.
    pub oldest_ready_ms: u64,
    /// Nothing is ready, and a bound keeps the backlog from being admitted.
    pub is_full: bool,
}

impl Queue {
    /// The entries, by offset.
    pub fn entries(&self, now: TimestampMs) -> impl Iterator<Item = EntryView> {
        self.entries.all().iter().map(move |(&offset, entry)| EntryView {
            offset,
            state: match entry.phase {
                _ if self.entries.is_blocked(offset, entry) => EntryState::Blocked,
                _ if entry.visible_at <= now => EntryState::Ready,
                Phase::Admitted => EntryState::Delayed,
                Phase::Locked => EntryState::Locked,
                Phase::Nacked | Phase::Deferred => EntryState::Retrying,
            },
            visible_at: entry.visible_at,
            deliveries: entry.deliveries.into(),
            lock: entry.lock.into(),
            is_exhausted: entry.is_exhausted(),
        })
    }
}

impl Queues {
    /// Scans the entries of a queue. The parameters are those of [`Self::admission`].
    #[must_use]
    pub fn describe(
        &self,
        id: QueueId,
        now: TimestampMs,
        high_watermark: Offset,
        shard_capacity: usize,
    ) -> Option<Summary> {
        let queue = self.get(id)?;
        let backlog = high_watermark.get().saturating_sub(queue.cursor().get());
        let oldest_ready_at = queue.entries.ready_times(now).next();
        let deferred_entries =
            queue.entries.all().values().filter(|it| it.phase == Phase::Deferred);

        let mut summary = Summary {
            cursor: queue.cursor(),
            backlog,
            unstored: deferred_entries.filter(|it| it.is_exhausted()).count() as u64,
            lost: queue.lost(),
            oldest_ready_ms: oldest_ready_at.map_or(0, |since| now.get().abs_diff(since.get())),
            is_full: backlog > 0
                && oldest_ready_at.is_none()
                && self.admissible_entries(queue, shard_capacity) == 0,
            ..Summary::default()
        };

        for entry in queue.entries(now) {
            match entry.state {
                EntryState::Ready => summary.ready += 1,
                EntryState::Locked => summary.locked += 1,
                EntryState::Delayed => summary.delayed += 1,
                EntryState::Retrying => summary.retrying += 1,
                EntryState::Blocked => summary.blocked += 1,
            }
        }
        Some(summary)
    }
}
