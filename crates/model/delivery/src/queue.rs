//! One queue in one partition.

mod admit;
mod operate;

use std::collections::BTreeSet;

use quipu_types::limits::QUEUE_CALL_ITEMS_MAX;
use quipu_types::queue::{Handling, QueueId, SettleOutcome, Verdict};
use quipu_types::{Offset, OffsetGaps, Progress, TimestampMs};
use serde::{Deserialize, Serialize};

use crate::command::{Delivery, Rules, Settlement};
use crate::counts::{Counts, Ledger};
use crate::entries::Entries;
use crate::position::Position;

/// Number of dead-lettered records that a queue remembers.
pub(crate) const UNHANDLED_KEPT: usize = 64;

/// The state of a queue in one partition. The order of fields is persisted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queue {
    pub(crate) position: Position,
    version: u64,
    epoch: u64,
    last_lock: u32,
    /// The time of the first admission or the last reset, in seconds. No age counts from earlier.
    pub(crate) since: u32,
    /// The trimmed records other than `lost_delays`.
    lost: u64,
    pub(crate) lost_delays: u64,
    pub(crate) ledger: Ledger,
    pub(crate) entries: Entries,
    /// The highest offsets that left without a handler's ack.
    unhandled: BTreeSet<Offset>,
    /// The offset from which `unhandled` is complete.
    known_from: Offset,
    /// The records below this offset may have had deliveries that this queue has not counted: from
    /// a deleted queue, or after the backup from which it was restored.
    pub(crate) uncounted_end: Offset,
}

impl Queue {
    pub(crate) fn starting_at(first_id: QueueId, start: Offset, uncounted_end: Offset) -> Self {
        let position = Position { first_id, cursor: start, ..Position::default() };
        Self { position, known_from: start, uncounted_end, ..Self::default() }
    }

    /// The first record that has been neither admitted nor passed over.
    #[must_use]
    pub fn cursor(&self) -> Offset {
        self.position.cursor
    }

    /// Increases whenever the set of records that wait without an entry changes.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Increases with each reset and purge.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// All records below this offset are settled. After a trim, it can be below the log start until
    /// the next census.
    #[must_use]
    pub fn floor(&self) -> Offset {
        self.entries.first().into_iter().fold(self.waiting_from(), Offset::min)
    }

    /// No record below this offset waits without an entry.
    pub(crate) fn waiting_from(&self) -> Offset {
        let parked = self.entries.parked().values().map(|parked| parked.next);
        parked.fold(self.unparked_from(), Offset::min)
    }

    /// Below this offset, every unsettled record has an entry or is parked.
    pub(crate) fn unparked_from(&self) -> Offset {
        let cursor = self.cursor();
        self.position.delays.map_or(cursor, |delays| delays.from.min(cursor))
    }

    /// No delay below the cursor ends before this time. `None` if there is no such delay.
    #[must_use]
    pub fn next_due_at(&self) -> Option<TimestampMs> {
        self.position.delays.map(|delays| delays.next.time)
    }

    /// An upper bound on the number of settled records from `start` on, which a reset replays.
    #[must_use]
    pub fn settled_max(&self, start: Offset, gaps: &OffsetGaps) -> u64 {
        let end = self.cursor().max(start);
        let unsettled = self.entries.all().range(start..end).count() as u64;
        gaps.count(start.get()..end.get()).saturating_sub(unsettled)
    }

    /// The records from this offset on have a complete count of deliveries.
    pub(crate) fn replayed_end(&self) -> Offset {
        let reset_end = self.position.replays.last().map_or(Offset::ZERO, |it| it.end);
        reset_end.max(self.uncounted_end)
    }

    /// The number of records that were trimmed before they were settled or skipped.
    #[must_use]
    pub fn lost(&self) -> u64 {
        self.lost.saturating_add(self.lost_delays)
    }

    /// Counts the ready records, and stops at `at_most`.
    #[must_use]
    pub fn ready(&self, now: TimestampMs, at_most: usize) -> usize {
        self.entries.ready(now).take(at_most).count()
    }

    /// The first time after `now` at which a record becomes ready without a command.
    #[must_use]
    pub fn next_ready_at(&self, now: TimestampMs) -> Option<TimestampMs> {
        self.entries.next_ready_at(now)
    }

    /// What has become of a record that is settled, and was not withdrawn.
    pub(crate) fn settled_as(&self, offset: Offset) -> Handling {
        if self.unhandled.contains(&offset) {
            Handling::NotHandled
        } else if offset < self.known_from {
            Handling::Unknown
        } else {
            Handling::Handled
        }
    }

    /// Makes the commands stale that were built from the state so far.
    pub(crate) fn raise_version(&mut self) {
        self.version = self.version.wrapping_add(1);
    }

    /// Counts the delays from 0 again. Only a census can count those that are left.
    fn restart_counts(&mut self) {
        self.ledger.correction = Counts::default() - self.ledger.balance;
        self.ledger.is_incomplete = self.position.delays.is_some();
    }

    /// Locks wrap around to 1, because 0 is the lock of an entry that was never delivered.
    fn next_lock(&self) -> u32 {
        self.last_lock.checked_add(1).unwrap_or(1)
    }

    pub(crate) fn receive(
        &mut self,
        now: TimestampMs,
        rules: Rules,
        records_max: u32,
        bytes_max: u32,
    ) -> Vec<Delivery> {
        let lock = self.next_lock();
        let count_max = QUEUE_CALL_ITEMS_MAX.min(records_max as usize);

        let mut chosen_entries = Vec::new();
        let mut chosen_bytes = 0;
        for (_, offset) in self.entries.ready(now).take(count_max) {
            let entry = self.entries.all()[&offset].delivered(lock, now, rules);
            if entry.is_alone(rules) {
                // The records chosen so far stay first in line for the next call.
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
        }

        chosen_entries.sort_unstable_by_key(|(offset, _)| *offset);
        let mut deliveries = Vec::with_capacity(chosen_entries.len());
        for (offset, entry) in chosen_entries {
            self.entries.put(offset, entry);
            deliveries.push(entry.to_delivery(offset, rules));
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
            None if self.position.may_be_postponed(offset) => return SettleOutcome::LockLost,
            None if offset < self.cursor() => return SettleOutcome::AlreadySettled,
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

    /// Counts the trimmed entries and backlog as lost. The state does not tell how many delayed and
    /// parked records were trimmed, so the census and the sweep count those.
    pub(crate) fn trim(&mut self, log_start: Offset, gaps: &OffsetGaps) {
        if self.floor() >= log_start {
            return;
        }
        self.known_from = self.known_from.max(log_start);

        let cursor = self.cursor();
        while let Some(offset) = self.entries.first().filter(|first| *first < log_start) {
            self.entries.remove(offset);
            if offset < cursor {
                self.count_lost(1);
            }
        }

        if cursor < log_start {
            self.count_lost(gaps.count(cursor.get()..log_start.get()));
            self.position.cursor = log_start;
            self.raise_version();
        }

        for (key_hash, parked) in self.entries.parked_in(..log_start) {
            let parked = parked.trimmed_to(log_start);
            let rest = parked.advanced_to(log_start);
            if rest.is_none() {
                self.count_lost(parked.lost());
            }
            self.entries.set_parked(key_hash, rest);
            self.raise_version();
        }
    }

    fn count_lost(&mut self, count: u64) {
        self.lost = self.lost.saturating_add(count);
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
        (start..=end).contains(&self.cursor())
            && self.entries.all().keys().all(|offset| (start..end).contains(offset))
            && self.entries.parked().values().all(|it| (start..=self.cursor()).contains(&it.next))
            && self.position.is_consistent(end)
            && self.unhandled.len() <= UNHANDLED_KEPT
    }
}
