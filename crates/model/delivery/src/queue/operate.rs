//! Applies the commands of operators.

use quipu_types::limits::QUEUE_CALL_ITEMS_MAX;
use quipu_types::queue::{ReviseOutcome, Verb};
use quipu_types::{Offset, Progress, TimestampMs};

use super::Queue;
use crate::command::{Admitted, NO_KEY, Reply, Revise, Source};
use crate::marker::{Applied, Mark};
use crate::record::to_seconds;
use crate::waiting::{Delays, Parked};

impl Queue {
    pub(crate) fn revise(&mut self, revise: &Revise, capacity: usize, log: Progress) -> Applied {
        let is_valid = (1..=QUEUE_CALL_ITEMS_MAX).contains(&revise.records.len())
            && revise.offsets().all(|offset| offset < log.high_watermark());
        if revise.version != self.version || !is_valid {
            return Reply::Stale.into();
        }

        let weight_max = self.entries.weight() + capacity;
        let mut outcomes = Vec::new();
        let mut locked = Vec::new();
        let mut marks = Vec::new();
        for &(record, source) in &revise.records {
            let offset = record.offset;
            let source = source.filter(|_| offset >= log.log_start());
            let outcome = self.outcome(revise, offset, source);
            if outcome == ReviseOutcome::Done {
                if self.needs_capacity(revise.verb, offset) && self.entries.weight() >= weight_max {
                    break;
                }
                if let Some(mark) = self.change(revise, record, source) {
                    marks.push((offset, mark));
                }
                if revise.verb == Verb::DeadLetter {
                    locked.push(self.entries.all()[&offset].to_delivery(offset, revise.rules));
                }
            }
            outcomes.push(outcome);
        }
        if outcomes.is_empty() {
            return Reply::Full.into();
        }

        self.raise_version();
        if !locked.is_empty() {
            self.last_lock = self.next_lock();
        }
        let reply = Reply::Revised { outcomes, locked };
        if marks.is_empty() {
            return reply.into();
        }
        Applied::marked(reply, revise.now, &self.position.mark(marks, log.high_watermark()))
    }

    fn outcome(&self, revise: &Revise, offset: Offset, source: Option<Source>) -> ReviseOutcome {
        let Some(entry) = self.entries.all().get(&offset) else {
            return match (source, revise.verb) {
                (None, _) => ReviseOutcome::AlreadySettled,
                (Some(Source::Sweep | Source::Cursor), Verb::Run) => ReviseOutcome::NotWaiting,
                (Some(_), _) => ReviseOutcome::Done,
            };
        };

        let may_end_lock = match revise.verb {
            Verb::Drop => revise.includes_locked,
            // The exhausted lock may be the caller's own, from an attempt whose response was lost.
            Verb::DeadLetter => revise.includes_locked || entry.is_exhausted(),
            Verb::Run => false,
        };
        let is_waiting = entry.visible_at > revise.now && !self.entries.is_blocked(offset, entry);
        if entry.is_locked(revise.now) && !may_end_lock {
            ReviseOutcome::Locked
        } else if revise.verb == Verb::Run && !is_waiting {
            ReviseOutcome::NotWaiting
        } else {
            ReviseOutcome::Done
        }
    }

    fn needs_capacity(&self, verb: Verb, offset: Offset) -> bool {
        match self.entries.all().get(&offset) {
            // The entry leaves its key, which keeps the capacity for another if it is parked.
            Some(entry) => {
                verb == Verb::DeadLetter && self.entries.parked().contains_key(&entry.key_hash)
            }
            None => verb != Verb::Drop,
        }
    }

    /// Applies the verb to one record. Returns the mark that keeps the sources from admitting it.
    fn change(
        &mut self,
        revise: &Revise,
        record: Admitted,
        source: Option<Source>,
    ) -> Option<Mark> {
        let Revise { now, rules, verb, .. } = *revise;
        if source == Some(Source::Sweep)
            && let Some(&parked) = self.entries.parked().get(&record.key_hash)
        {
            let count = parked.count.saturating_sub(1);
            self.entries.set_parked(record.key_hash, Some(Parked { count, ..parked }));
        }

        let old_entry = self.entries.all().get(&record.offset).copied();
        let was_first = old_entry.is_some_and(|it| !self.entries.is_blocked(record.offset, &it));
        self.entries.remove(record.offset);

        let mut entry = old_entry.unwrap_or_else(|| self.new_entry(&record, now));
        if was_first {
            self.entries.note_unblocked(entry.key_hash, now);
        }
        match verb {
            Verb::Drop => return Some(Mark::Dropped),
            Verb::DeadLetter => entry = entry.dead_lettered(self.next_lock(), now, rules),
            Verb::Run => entry.visible_at = now,
        }
        self.entries.put(record.offset, entry);
        old_entry.is_none().then_some(Mark::Taken)
    }

    pub(crate) fn reset(
        &mut self,
        epoch: u64,
        now: TimestampMs,
        to: Offset,
        log: Progress,
    ) -> Reply {
        if epoch != self.epoch {
            return Reply::Stale;
        }
        let to = to.max(log.log_start());
        if to >= self.cursor() {
            return Reply::Done;
        }

        // The cursor will find these records again. Their entries could fill the queue before that.
        self.entries.remove_in(to.., |entry| entry.is_locked(now));
        for (key_hash, _) in self.entries.parked_in(to..) {
            self.entries.set_parked(key_hash, None);
        }
        self.position.replay(to..log.high_watermark());

        self.unhandled.retain(|offset| *offset < to);
        self.known_from = self.known_from.min(to);
        self.since = to_seconds(now);
        self.raise_epoch();
        Reply::Done
    }

    pub(crate) fn purge(
        &mut self,
        epoch: u64,
        end: Offset,
        due_by: Option<TimestampMs>,
        log: Progress,
    ) -> Reply {
        if epoch != self.epoch || end > log.high_watermark() {
            return Reply::Stale;
        }

        // The records stay that have become due since the operator saw the counts.
        let since_max = due_by.map_or(u32::MAX, to_seconds).max(self.since);
        self.entries.remove_in(..end, |entry| entry.key_hash == NO_KEY && entry.since > since_max);
        for (key_hash, parked) in self.entries.parked_in(..end) {
            self.entries.set_parked(key_hash, parked.advanced_to(end));
        }

        let position = &mut self.position;
        if let Some(due_by) = due_by {
            position.purged.end = position.purged.end.max(end);
            position.purged.due_by = position.purged.due_by.max(due_by);
            position.purged.markers_end = position.markers_end;
            if position.cursor < end {
                // The backlog may have delays, which the index will show.
                let unread = Delays { from: position.cursor, next: position.due_cursor };
                unread.add_to(&mut position.delays);
            }
        } else if position.cursor <= end {
            position.delays = None;
        } else if let Some(delays) = &mut position.delays {
            delays.from = delays.from.max(end);
        }
        position.cursor = position.cursor.max(end);

        self.known_from = self.known_from.max(end);
        self.raise_epoch();
        Reply::Done
    }

    fn raise_epoch(&mut self) {
        self.epoch = self.epoch.wrapping_add(1);
        self.restart_counts();
        self.raise_version();
    }
}
