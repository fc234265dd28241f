//! Compares random histories with a reference that keeps the fate of every record.
//!
//! Jobs are interrupted and read an index that lags. Commands are applied late, twice and out of
//! order, and the time goes back. `PROPTEST_CASES` raises the number of histories.

use std::collections::BTreeMap;

use proptest::prelude::ProptestConfig;
use quipu_types::queue::ReviseOutcome;

use super::partition::{Event, LOCK_MS, Partition};
use super::*;
use crate::bounds::Bounds;
use crate::command::Source;
use crate::position::REPLAYS_KEPT;

const STEPS: usize = 600;
const SMALL: Bounds = Bounds {
    entries: 14,
    reserved: 2,
    operators: 2,
    admitted: 5,
    per_key: 2,
    blocked: 2,
    changed_keys: 2,
    crowded: 3,
    postponed_min: 1,
    long_pause_ms: 50,
};

/// One record in one queue.
#[derive(Debug, Default)]
struct Fate {
    event: Event,
    /// The key by which this queue orders it.
    key: Option<u64>,
    lock: Option<(Delivery, TimestampMs)>,
    paused_until: TimestampMs,
    is_delivered: bool,
    is_settled: bool,
    is_dropped: bool,
    is_cancelled: bool,
    /// It may still get an entry, which the leader settles when it cannot read the record.
    is_erased: bool,
    is_run: bool,
    is_replayed: bool,
    /// It was locked during a reset, so it may be replayed after its ack.
    may_repeat: bool,
}

impl Fate {
    fn must_arrive(&self) -> bool {
        let is_recalled = self.is_cancelled && (!self.is_run || self.is_replayed);
        !self.is_settled && !self.is_dropped && !self.is_erased && !is_recalled
    }

    fn may_arrive(&self) -> bool {
        let is_open = !self.is_settled || self.may_repeat;
        is_open && !self.is_dropped && (!self.is_cancelled || self.is_run)
    }

    fn settle(&mut self) {
        self.is_settled = true;
        self.lock = None;
    }
}

struct History {
    random: u64,
    /// Only a history without resets, purges and rebuilt indexes checks the count of lost records.
    has_resets: bool,
    partition: Partition,
    latest: TimestampMs,
    old_index: MemoryIndex,
    admissions: BTreeMap<QueueId, Admission>,
    census: Option<Census>,
    proposed: Vec<Command>,
    fates: BTreeMap<(QueueId, Offset), Fate>,
    /// The unsettled records that were trimmed.
    lost: BTreeMap<(QueueId, Offset), Fate>,
    /// The offsets that trims have taken from parked keys.
    trimmed_parked: u64,
    /// The due times of the cancelled tickets.
    cancelled: BTreeSet<TimestampMs>,
    seen: BTreeSet<&'static str>,
}

impl History {
    fn new(seed: u64) -> Self {
        let mut partition = Partition::new();
        partition.queues.bounds = SMALL;
        Self {
            random: seed,
            has_resets: seed.is_multiple_of(2),
            latest: partition.now,
            partition,
            old_index: MemoryIndex::default(),
            admissions: BTreeMap::new(),
            census: None,
            proposed: Vec::new(),
            fates: BTreeMap::new(),
            lost: BTreeMap::new(),
            trimmed_parked: 0,
            cancelled: BTreeSet::new(),
            seen: BTreeSet::new(),
        }
    }

    fn below(&mut self, end: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) % end.max(1)
    }

    fn recent_offset(&mut self) -> Offset {
        let age = 1 + self.below(25);
        Offset::new(self.partition.end().get().saturating_sub(age))
    }

    /// Few due times are possible, so that records and cancellations share them.
    fn due(&mut self) -> TimestampMs {
        let step = self.below(10).cast_signed() - 2;
        TimestampMs::new((self.partition.now.get() / 200 + step) * 200)
    }

    fn note(&mut self, case: &'static str, has_occurred: bool) {
        if has_occurred {
            self.seen.insert(case);
        }
    }

    fn fates_of(&mut self, id: QueueId, start: Offset) -> impl Iterator<Item = &mut Fate> {
        self.fates.range_mut((id, start)..(id, END)).map(|(_, fate)| fate)
    }

    fn step(&mut self) {
        let elapsed_ms = if self.below(100) == 0 { -300 } else { self.below(40).cast_signed() };
        self.partition.now = self.partition.after(elapsed_ms);
        self.latest = self.latest.max(self.partition.now);

        let id = if self.below(2) == 0 { A } else { B };
        match self.below(104) {
            0..14 => self.publish(),
            14..40 => self.admit(id),
            40..52 => self.receive(id),
            52..68 => self.settle(id),
            68..73 => self.old_index = self.partition.index.clone(),
            73..78 => self.propose(self.partition.postponement(id)),
            78..81 => self.cancel(),
            81..87 => self.revise(id),
            87..92 => self.count(),
            92 => self.trim(),
            93 if self.has_resets => self.reset_or_purge(id),
            94 if self.has_resets => self.partition.prune(self.partition.index.log_start),
            95 => self.partition.abort(3),
            96 => self.erase(),
            97 => self.publish_undecodable(),
            _ => self.apply_earlier(),
        }
    }

    fn publish(&mut self) {
        let key = self.below(5).checked_sub(1).map(|key| key.min(2));
        let due = if self.below(3) == 0 { Some(self.due()) } else { None };
        let is_cancelled = due.is_some_and(|due| self.cancelled.contains(&due));
        self.note("late copy", is_cancelled);

        let event = Event { key, due, is_other_type: self.below(4) == 0 };
        let offset = self.partition.publish(event);
        let key = key.filter(|_| due.is_none());
        self.fates.insert((A, offset), Fate { event, key, is_cancelled, ..Fate::default() });
        if !event.is_other_type {
            self.fates.insert((B, offset), Fate { event, is_cancelled, ..Fate::default() });
        }
    }

    fn publish_undecodable(&mut self) {
        let offset = self.partition.end();
        self.partition.append(Slot::Undecodable);
        self.fates.extend([A, B].map(|id| ((id, offset), Fate::default())));
    }

    fn erase(&mut self) {
        let offset = self.recent_offset();
        for id in [A, B] {
            if let Some(fate) = self.fates.get_mut(&(id, offset)) {
                fate.is_erased = true;
                self.partition.erase(offset);
            }
        }
    }

    fn admit(&mut self, id: QueueId) {
        let started = self.admissions.remove(&id).or_else(|| self.partition.admission(id));
        let Some(mut admission) = started else { return };
        if !admission.is_urgent() {
            admission.extend(self.partition.now, self.partition.end());
        }
        loop {
            let reads = self.below(12);
            if self.partition.step(&mut admission, &self.old_index, reads).is_ok() {
                break;
            }
            match self.below(4) {
                0 => {
                    self.admissions.insert(id, admission);
                    return;
                }
                1 => self.old_index = self.partition.index.clone(),
                _ => admission.end_source(),
            }
        }
        self.propose(admission.into_command());
    }

    fn count(&mut self) {
        match self.census.take() {
            Some(census) => self.propose(self.partition.finish(census).command()),
            None => self.census = self.partition.census(),
        }
    }

    fn cancel(&mut self) {
        let command = if self.below(2) == 0 {
            let due = self.due();
            Some(self.partition.cancel(due))
        } else {
            let start = self.recent_offset();
            let partition = &self.partition;
            let job =
                partition.queues.cancellation(partition.now, partition.log(), start..start.plus(5));
            partition.finish(job).command()
        };
        self.propose(command);
    }

    fn revise(&mut self, id: QueueId) {
        let verb = match self.below(3) {
            0 => Verb::Drop,
            1 => Verb::DeadLetter,
            _ => Verb::Run,
        };
        let offset = self.recent_offset();
        if offset < self.partition.end() {
            self.propose(Some(self.partition.revision(id, verb, offset)));
        }
    }

    fn propose(&mut self, command: Option<Command>) {
        let Some(command) = command else { return };
        if self.below(4) > 0 {
            self.apply(&command);
        }
        self.proposed.push(command);
    }

    fn apply_earlier(&mut self) {
        let age = usize::try_from(self.below(4)).unwrap();
        let command = self.proposed.iter().rev().nth(age).cloned();
        if let Some(command) = command {
            self.apply(&command);
        }
    }

    fn apply(&mut self, command: &Command) {
        match (command, self.partition.apply(command)) {
            (Command::Cancel { targets, .. }, Reply::Done) => {
                for &(due, target) in targets {
                    self.on_cancelled(due, target);
                }
            }
            (Command::Revise(revise), Reply::Revised { outcomes, locked }) => {
                self.on_revised(revise, outcomes[0]);
                for delivery in locked {
                    assert!(delivery.is_exhausted);
                    self.partition.settle(revise.queue, delivery, None);
                }
            }
            (Command::Admit(admit), Reply::Done) => {
                self.note("unparked", admit.parked.iter().any(|(_, parked)| parked.is_none()));
                self.note(
                    "postponed and admitted",
                    admit.entries.iter().any(|it| it.deliveries > 0),
                );
            }
            (_, reply) => self.note("stale", reply == Reply::Stale),
        }
    }

    fn on_cancelled(&mut self, due: TimestampMs, target: Target) {
        let is_ticket = matches!(target, Target::Ticket(_));
        if is_ticket {
            self.cancelled.insert(due);
        }
        for ((_, offset), fate) in self.fates.iter_mut().chain(&mut self.lost) {
            if fate.event.due == Some(due) && (is_ticket || target == Target::Offset(*offset)) {
                assert!(fate.is_run || !fate.is_delivered, "{offset} was cancelled too late");
                fate.is_cancelled = true;
            }
        }
    }

    fn on_revised(&mut self, revise: &Revise, outcome: ReviseOutcome) {
        let (record, source) = revise.records[0];
        let fate = self.fates.get_mut(&(revise.queue, record.offset));
        if outcome != ReviseOutcome::Done {
            let is_open = fate.is_some_and(|fate| fate.must_arrive());
            assert!(outcome != ReviseOutcome::AlreadySettled || !is_open, "{revise:?}");
            return;
        }

        let fate = fate.unwrap();
        fate.is_dropped |= revise.verb == Verb::Drop;
        if revise.verb == Verb::Run {
            fate.is_run = true;
            fate.paused_until = TimestampMs::default();
        } else {
            fate.settle();
        }
        self.note("revised while parked", source == Some(Source::Sweep));
        self.note("revised while delayed", source == Some(Source::Due));
    }

    fn receive(&mut self, id: QueueId) {
        let lock_end = self.partition.after(LOCK_MS);
        for delivery in self.partition.receive(id, 3) {
            self.check_delivery(id, delivery.offset);
            let fate = self.fates.get_mut(&(id, delivery.offset)).unwrap();
            fate.lock = Some((delivery, lock_end));
            fate.is_delivered = true;
        }
    }

    fn check_delivery(&self, id: QueueId, offset: Offset) {
        let now = self.partition.now;
        let fate = &self.fates[&(id, offset)];
        assert!(fate.may_arrive(), "{offset} has returned: {fate:?}");
        // The time may have gone back since an earlier delivery.
        let due_by = if fate.is_delivered { self.latest.max(now) } else { now };
        assert!(fate.is_run || fate.event.due <= Some(due_by), "{offset} is early: {fate:?}");
        assert!(fate.may_repeat || fate.paused_until <= now, "{offset} is paused: {fate:?}");

        for (&(_, at), other) in self.fates.range((id, Offset::ZERO)..(id, END)) {
            if at == offset || (fate.key.is_some() && other.key == fate.key) {
                assert!(other.lock.is_none_or(|(_, end)| end <= now), "{at} is locked");
                let is_overtaken = at < offset && other.must_arrive();
                assert!(fate.may_repeat || !is_overtaken, "{offset} has overtaken {at}");
            }
        }
    }

    fn settle(&mut self, id: QueueId) {
        for _ in 0..2 {
            let pause_ms = if self.below(3) == 0 { Some(self.below(2_000)) } else { None };
            self.settle_first(id, pause_ms);
        }
    }

    /// Returns false if no record is locked.
    fn settle_first(&mut self, id: QueueId, pause_ms: Option<u64>) -> bool {
        let paused_until = pause_ms.map(|ms| self.partition.after(ms.cast_signed()));
        let locked = self.fates_of(id, Offset::ZERO).find(|fate| fate.lock.is_some());
        let Some(fate) = locked else { return false };
        let (delivery, _) = fate.lock.take().unwrap();
        match paused_until {
            Some(time) => fate.paused_until = time,
            None => fate.settle(),
        }
        self.partition.settle(id, delivery, pause_ms);
        true
    }

    fn reset_or_purge(&mut self, queue: QueueId) {
        if self.below(4) == 0 {
            return self.purge(queue);
        }

        let now = self.partition.now;
        let to = self.recent_offset().max(self.partition.index.log_start);
        let state = self.partition.queue(queue);
        if to >= state.cursor() || state.position.replays.len() == REPLAYS_KEPT {
            return;
        }
        let command = Command::Reset { queue, epoch: state.epoch(), now, to };
        assert_eq!(self.partition.apply(&command), Reply::Done);
        self.proposed.push(command);

        let mut has_lock = false;
        for fate in self.fates_of(queue, to) {
            fate.lock = fate.lock.filter(|(_, end)| *end > now);
            fate.may_repeat |= fate.lock.is_some();
            fate.is_settled = false;
            fate.is_replayed = true;
            fate.paused_until = TimestampMs::default();
            has_lock |= fate.lock.is_some();
        }
        self.note("reset with a lock", has_lock);
    }

    fn purge(&mut self, queue: QueueId) {
        let due_by = if self.below(3) == 0 { None } else { Some(self.latest) };
        let epoch = self.partition.queue(queue).epoch();
        let command = Command::Purge { queue, epoch, end: self.partition.end(), due_by };
        assert_eq!(self.partition.apply(&command), Reply::Done);
        self.proposed.push(command);

        for fate in self.fates_of(queue, Offset::ZERO) {
            if due_by.is_none() || fate.event.due <= due_by || fate.is_run {
                fate.settle();
                // The reset may have given the record its delay back.
                fate.may_repeat |= fate.is_run && fate.is_replayed;
            }
        }
        self.seen.insert("purged");
    }

    fn trim(&mut self) {
        let mut start =
            self.partition.index.log_start.plus(self.below(20)).min(self.partition.end());
        if !self.has_resets {
            // Beyond a cursor, every offset would count as lost.
            start =
                start.min(self.partition.queue(A).cursor()).min(self.partition.queue(B).cursor());
        }
        for (_, parked) in self.partition.queue(A).entries.parked_in(..start) {
            self.trimmed_parked += start.get() - parked.next.get();
        }
        self.partition.trim(start);
        self.old_index = self.partition.index.clone();

        for ((id, offset), fate) in std::mem::take(&mut self.fates) {
            if offset >= start {
                self.fates.insert((id, offset), fate);
            } else if fate.must_arrive() || (fate.is_erased && fate.may_arrive()) {
                self.lost.insert((id, offset), fate);
            }
        }
    }

    fn compare(&mut self, id: QueueId) {
        let partition = &self.partition;
        let mut restarted = Queues::decode(&partition.queues.encode(), partition.log()).unwrap();
        restarted.bounds = SMALL;
        assert_eq!(restarted, partition.queues);

        let listed: BTreeSet<_> = partition.list(id).iter().map(|record| record.offset).collect();
        for &offset in &listed {
            assert!(self.fates[&(id, offset)].may_arrive(), "{offset} is listed");
            assert!(partition.queue(id).floor() <= offset);
        }
        for ((_, offset), fate) in self.fates.range((id, Offset::ZERO)..(id, END)) {
            assert!(
                listed.contains(offset) || !fate.must_arrive(),
                "{offset} is missing: {fate:?}"
            );
        }

        let is_full = partition.queues.capacity(partition.queue(id), usize::MAX) == 0;
        self.note("full", is_full);
    }

    /// Handles all records, and checks that none is left.
    fn drain(&mut self, id: QueueId) {
        self.partition.now = self.partition.after(60_000);
        loop {
            self.partition.admit(id);
            self.receive(id);
            if !self.settle_first(id, None) {
                break;
            }
        }
        let left = self.fates_of(id, Offset::ZERO).find(|fate| fate.must_arrive());
        assert!(left.is_none(), "{left:?} was not delivered");

        self.partition.recount();
        self.partition.admit(id);
        assert_eq!(self.partition.queue(id).floor(), self.partition.end());

        if !self.has_resets {
            let reported = self.partition.queue(id).lost();
            // An erased record counts only in place of a trimmed offset of a parked key.
            let erased = self.fates_of(id, Offset::ZERO).filter(|fate| fate.is_erased);
            let unfound = erased.filter(|fate| fate.key.is_some() && fate.may_arrive()).count();
            let unfound = self.trimmed_parked.min(unfound as u64);
            let mut lost = self.lost.range((id, Offset::ZERO)..(id, END));
            assert!(reported <= lost.clone().count() as u64 + unfound, "a false alarm");
            assert!(reported > 0 || !lost.any(|(_, fate)| fate.must_arrive()), "a silent loss");
            self.note("lost", reported > 0);
        }
    }
}

#[test]
fn no_record_is_early_lost_out_of_order_or_delivered_after_its_withdrawal() {
    let mut seen = BTreeSet::new();
    for seed in 0..u64::from(ProptestConfig::default().cases / 4).max(64) {
        println!("seed {seed}");
        let mut history = History::new(seed);
        for step in 0..STEPS {
            history.step();
            if step.is_multiple_of(10) {
                history.compare(A);
                history.compare(B);
            }
        }
        history.drain(A);
        history.drain(B);
        seen.append(&mut history.seen);
    }

    let cases = [
        "full",
        "late copy",
        "lost",
        "postponed and admitted",
        "purged",
        "reset with a lock",
        "revised while delayed",
        "revised while parked",
        "stale",
        "unparked",
    ];
    assert_eq!(seen, BTreeSet::from(cases));
}
