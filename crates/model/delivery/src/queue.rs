//! One queue in one partition.

use std::collections::BTreeSet;

use quipu_types::limits::QUEUE_CALL_ITEMS_MAX;
use quipu_types::queue::{Handling, SettleOutcome, Verdict};
use quipu_types::{Offset, Progress, TimestampMs};
use serde::{Deserialize, Serialize};

use crate::command::{Admitted, Delivery, Reply, Rules, Settlement};
use crate::entries::Entries;
use crate::entry::{Entry, Phase};

/// Number of dead-lettered and cancelled records that a queue remembers.
pub(crate) const UNHANDLED_KEPT: usize = 64;

/// The state of a queue in one partition. The order of fields is persisted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queue {
    cursor: Offset,
    last_lock: u32,
    /// The latest time of a delivery. A record that is due after it has not been delivered.
    delivered_until: TimestampMs,
    lost: u64,
    pub(crate) entries: Entries,
    /// The cancelled records that the cursor has not passed yet.
    pub(crate) cancelled: BTreeSet<Offset>,
    /// The highest offsets that left without a handler's ack.
    unhandled: BTreeSet<Offset>,
    /// The offset from which `unhandled` is complete.
    known_from: Offset,
}

impl Queue {
    pub(crate) fn starting_at(start: Offset) -> Self {
        Self { cursor: start, known_from: start, ..Self::default() }
    }

    /// The first record that has been neither admitted nor skipped.
    #[must_use]
    pub fn cursor(&self) -> Offset {
        self.cursor
    }

    /// The lowest offset that the queue still needs.
    #[must_use]
    pub fn floor(&self) -> Offset {
        self.entries.all().keys().next().copied().unwrap_or(self.cursor)
    }

    /// The number of records that were trimmed before they were settled or skipped.
    #[must_use]
    pub fn lost(&self) -> u64 {
        self.lost
    }

    /// Counts the ready records, and stops at `at_most`.
    #[must_use]
    pub fn ready(&self, now: TimestampMs, at_most: usize) -> usize {
        self.entries.ready_times(now).take(at_most).count()
    }

    /// The first time after `now` at which a record becomes ready without a command.
    #[must_use]
    pub fn next_ready_at(&self, now: TimestampMs) -> Option<TimestampMs> {
        self.entries.next_ready_at(now)
    }

    /// What has become of a record, provided that the queue [`delivers`](crate::delivers) it.
    #[must_use]
    pub fn handling(&self, offset: Offset) -> Handling {
        if self.unhandled.contains(&offset) || self.cancelled.contains(&offset) {
            Handling::NotHandled
        } else if offset >= self.cursor || self.entries.all().contains_key(&offset) {
            Handling::Pending
        } else if offset < self.known_from {
            Handling::Unknown
        } else {
            Handling::Handled
        }
    }

    pub(crate) fn admit(
        &mut self,
        from: Offset,
        to: Offset,
        entries: &[Admitted],
        capacity: usize,
    ) -> Reply {
        let is_valid = entries.is_sorted_by(|a, b| a.offset < b.offset)
            && entries.iter().all(|entry| (from..to).contains(&entry.offset));
        if from != self.cursor || to <= from || !is_valid {
            return Reply::Stale;
        }

        let mut uncancelled =
            entries.iter().filter(|entry| !self.cancelled.contains(&entry.offset));
        for admitted in uncancelled.by_ref().take(capacity) {
            self.entries.put(admitted.offset, Entry::new(admitted));
        }

        let end = uncancelled.next().map_or(to, |excess| excess.offset);
        self.advance_to(end);
        if end == from { Reply::Full } else { Reply::Done }
    }

    /// Moves the cursor forward. Returns the number of records it passed that were not cancelled.
    fn advance_to(&mut self, end: Offset) -> u64 {
        debug_assert!(
            self.cancelled.first().is_none_or(|first| *first >= self.cursor),
            "the cursor has not passed a cancellation"
        );

        let mut passed_count = end.get().saturating_sub(self.cursor.get());
        self.cursor = self.cursor.max(end);
        while let Some(&offset) = self.cancelled.first().filter(|first| **first < end) {
            self.cancelled.remove(&offset);
            self.note_unhandled(offset);
            passed_count -= 1;
        }
        passed_count
    }

    pub(crate) fn receive(
        &mut self,
        now: TimestampMs,
        rules: Rules,
        records_max: u32,
        bytes_max: u32,
    ) -> Vec<Delivery> {
        // Locks wrap around to 1, because 0 is the lock of an entry that was never delivered.
        let lock = self.last_lock.checked_add(1).unwrap_or(1);
        let count_max = QUEUE_CALL_ITEMS_MAX.min(records_max as usize);

        self.entries.move_horizon(now);
        let mut chosen_entries = Vec::new();
        let mut chosen_bytes = 0;
        for (offset, entry) in self.entries.ready().take(count_max) {
            let entry = entry.delivered(lock, now, rules);
            if entry.is_alone(rules) {
                // Deliver this record now, instead of those chosen so far. If it waited until it is
                // the first ready record, retries of lower offsets could delay it, and all later
                // records, for ever.
                chosen_entries = vec![(offset, entry)];
                break;
            }
            chosen_bytes += u64::from(entry.bytes);
            if chosen_bytes > u64::from(bytes_max) && !chosen_entries.is_empty() {
                break;
            }
            chosen_entries.push((offset, entry));
        }

        if !chosen_entries.is_empty() {
            self.last_lock = lock;
            self.delivered_until = self.delivered_until.max(now);
        }

        let mut deliveries = Vec::with_capacity(chosen_entries.len());
        for (offset, entry) in chosen_entries {
            self.entries.put(offset, entry);
            deliveries.push(Delivery {
                offset,
                lock: lock.into(),
                deliveries: entry.deliveries.into(),
                is_exhausted: entry.is_exhausted(),
                is_alone: entry.is_alone(rules),
            });
        }
        deliveries
    }

    pub(crate) fn settle(
        &mut self,
        settlement: Settlement,
        now: TimestampMs,
        rules: Rules,
    ) -> SettleOutcome {
        let offset = settlement.offset;
        let mut entry = match self.entries.all().get(&offset) {
            Some(entry) => *entry,
            None if offset < self.cursor => return SettleOutcome::AlreadySettled,
            None => return SettleOutcome::LockLost,
        };

        let outcome = entry.settle(settlement, now, rules);
        if settlement.verdict == Verdict::Ack && outcome == SettleOutcome::Done {
            self.entries.remove(offset);
            self.entries.note_unblocked(entry.key_hash, now);
            if entry.is_exhausted() {
                self.note_unhandled(offset);
            }
        } else {
            self.entries.put(offset, entry);
        }
        outcome
    }

    /// Whether a record with this due time has certainly never been delivered.
    pub(crate) fn is_undelivered(&self, offset: Offset, due: TimestampMs) -> bool {
        match self.entries.all().get(&offset) {
            Some(entry) => entry.phase == Phase::Admitted,
            None => offset >= self.cursor || due > self.delivered_until,
        }
    }

    pub(crate) fn cancel(&mut self, offset: Offset) {
        if offset >= self.cursor {
            self.cancelled.insert(offset);
            return;
        }

        let had_entry = self.entries.remove(offset);
        if had_entry {
            self.note_unhandled(offset);
        }
    }

    pub(crate) fn trim(&mut self, log_start: Offset) {
        let mut lost_count = self.advance_to(log_start);
        while let Some((&offset, _)) = self.entries.all().range(..log_start).next() {
            self.entries.remove(offset);
            lost_count += 1;
        }

        if lost_count > 0 {
            self.lost = self.lost.saturating_add(lost_count);
            self.known_from = self.known_from.max(log_start);
        }
    }

    fn note_unhandled(&mut self, offset: Offset) {
        self.unhandled.insert(offset);
        if self.unhandled.len() > UNHANDLED_KEPT
            && let Some(evicted) = self.unhandled.pop_first()
        {
            self.known_from = self.known_from.max(evicted.plus(1));
        }
    }

    pub(crate) fn is_consistent(&self, log: Progress) -> bool {
        let start = log.log_start();
        let end = log.high_watermark();
        (start..=end).contains(&self.cursor)
            && self.entries.all().keys().all(|offset| (start..self.cursor).contains(offset))
            && self.cancelled.iter().all(|offset| (self.cursor..end).contains(offset))
            && self.unhandled.len() <= UNHANDLED_KEPT
    }
}
