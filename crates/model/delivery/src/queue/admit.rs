//! Applies the commands that the leader proposes by itself.

use std::collections::BTreeSet;

use quipu_types::{Offset, Progress, TimestampMs};

use super::Queue;
use crate::command::{Admit, Admitted, Counted, DueStep, NO_KEY, Reply};
use crate::counts::Counts;
use crate::entry::Entry;
use crate::marker::{Mark, Payload};
use crate::record::to_seconds;
use crate::waiting::{Delays, DueKey};

impl Queue {
    pub(crate) fn admit(&mut self, admit: &Admit, capacity: usize, log: Progress) -> Reply {
        if !self.accepts(admit, log) {
            return Reply::Stale;
        }
        if self.growth(admit) > capacity {
            return Reply::Full;
        }

        self.raise_version();
        if self.since == 0 {
            self.since = to_seconds(admit.now);
        }

        for admitted in &admit.entries {
            if admitted.offset < log.log_start() {
                // Only the due cursor finds trimmed records. A census may have dealt with them since.
                let is_uncounted = self.position.is_among_delays(admitted.offset);
                self.lost_delays = self.lost_delays.saturating_add(u64::from(is_uncounted));
            } else if !self.entries.all().contains_key(&admitted.offset) {
                // A record that was locked during a reset may still have its entry.
                self.entries.put(admitted.offset, self.new_entry(admitted, admit.now));
            }
        }
        for &(key_hash, parked) in &admit.parked {
            self.entries.set_parked(key_hash, parked);
        }
        self.count_lost(admit.lost);

        self.position.cursor = admit.to;
        if let Some(step) = admit.due {
            self.follow(step, log);
        }
        if let Some(passed) = admit.passed {
            passed.add_to(&mut self.position.delays);
        }
        self.ledger.book(admit.balance);
        if self.position.delays.is_none() {
            self.restart_counts();
        }
        Reply::Done
    }

    fn accepts(&self, admit: &Admit, log: Progress) -> bool {
        let mut parked = admit.parked.iter().filter_map(|(_, parked)| *parked);
        admit.version == self.version
            && (self.cursor()..=log.high_watermark()).contains(&admit.to)
            && admit.entries.iter().all(|entry| entry.offset < admit.to)
            && parked.all(|parked| (log.log_start()..=admit.to).contains(&parked.next))
            && admit.due.is_none_or(|step| step.cursor.time <= self.position.fence)
    }

    /// An upper bound on the weight that a command adds.
    fn growth(&self, admit: &Admit) -> usize {
        let is_parked = |key_hash: u32| self.entries.parked().contains_key(&key_hash);
        let mut growth = admit.entries.len();

        // The keys that are parked now or afterwards, and have the capacity for a first entry.
        let mut unfilled = BTreeSet::new();
        let mut note = |key_hash: u32| {
            !self.entries.key_counts().contains_key(&key_hash) && unfilled.insert(key_hash)
        };
        for &(key_hash, parked) in &admit.parked {
            let is_unfilled = (parked.is_some() || is_parked(key_hash)) && note(key_hash);
            if parked.is_some() && !is_parked(key_hash) {
                growth += 1 + usize::from(is_unfilled);
            }
        }

        for entry in &admit.entries {
            if entry.key_hash != NO_KEY && unfilled.remove(&entry.key_hash) {
                growth -= 1;
            }
        }
        growth
    }

    pub(super) fn new_entry(&self, admitted: &Admitted, now: TimestampMs) -> Entry {
        let since = admitted.since.max(self.since).min(to_seconds(now));
        Entry::new(&Admitted { since, ..*admitted })
    }

    fn follow(&mut self, step: DueStep, log: Progress) {
        self.position.due_cursor = step.cursor;
        let delays = self.position.delays.map(|delays| Delays { next: step.next, ..delays });
        // If delays may have been trimmed, the bounds stay for the census that counts them.
        self.position.delays =
            delays.filter(|delays| delays.next != DueKey::END || delays.from < log.log_start());
    }

    pub(crate) fn postpone(&mut self, offsets: &[Offset], log: Progress) -> Payload {
        let mut marks = Vec::with_capacity(offsets.len());
        for &offset in offsets {
            let Some(entry) = self.entries.remove(offset) else { continue };
            let Entry { visible_at: until, bytes, since, deliveries, .. } = entry;
            marks.push((offset, Mark::Postponed { until, bytes, since, deliveries }));
            Delays::of(DueKey { time: until, offset }).add_to(&mut self.position.delays);
            self.ledger.book(Counts::POSTPONED);
        }

        self.raise_version();
        self.position.mark(marks, log.high_watermark())
    }

    pub(crate) fn recount(&mut self, counted: &Counted) {
        // If the delays start later by now, rows may have been pruned during the census.
        let is_outdated = self.position.delays.is_none_or(|delays| delays.from > counted.old_from);
        if counted.epoch != self.epoch || is_outdated {
            return;
        }

        if !counted.has_delays && counted.version == self.version {
            self.position.delays = None;
        } else if let Some(delays) = &mut self.position.delays {
            delays.from = delays.from.max(counted.from);
        }

        self.ledger.correction = counted.correction;
        self.ledger.is_incomplete = false;

        // The due cursor may have counted some of the same records during the census.
        self.lost_delays = self.lost_delays.max(counted.lost_delays);
    }
}
