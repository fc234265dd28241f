//! Compares locks and verdicts with a model that keeps every record forever and has no index.

use proptest::prelude::*;

use super::*;

const RECORDS: u64 = 24;
const LOCK_MS: i64 = 1_000;
const LIMIT: u32 = 4;

#[derive(Default)]
struct Row {
    visible_at: i64,
    count: u32,
    expiries: u32,
    lock: Option<u64>,
    ended_by: Option<Verdict>,
    is_exhausted: bool,
    /// How it left the queue. `Unknown` stands for a trim.
    fate: Option<Handling>,
}

impl Row {
    fn leave(&mut self, fate: Handling) {
        assert_eq!(self.fate.replace(fate), None, "a record is settled once");
    }

    fn next_expiries(&self) -> u32 {
        self.expiries + u32::from(self.lock.is_some() && self.ended_by.is_none())
    }

    fn is_next_alone(&self) -> bool {
        let needed = if self.count + 1 == LIMIT { 1 } else { 2 };
        !self.is_exhausted && self.count < LIMIT && self.next_expiries() >= needed
    }

    fn settle(&mut self, it: Settlement, now: i64) -> SettleOutcome {
        if self.lock != Some(it.lock) || self.ended_by.is_some_and(|by| by != it.verdict) {
            return SettleOutcome::LockLost;
        }
        let is_last = self.is_exhausted || self.count == LIMIT;
        match if it.verdict == Verdict::Nack && is_last { Verdict::Reject } else { it.verdict } {
            _ if self.ended_by.is_some() => {}
            Verdict::Ack if self.is_exhausted => self.leave(Handling::NotHandled),
            Verdict::Ack => self.leave(Handling::Handled),
            verdict @ (Verdict::Renew | Verdict::Reject) => {
                self.visible_at = self.visible_at.max(now + LOCK_MS);
                if verdict == Verdict::Reject {
                    self.is_exhausted = true;
                    return SettleOutcome::Exhausted;
                }
            }
            verdict @ (Verdict::Nack | Verdict::Defer) => {
                self.ended_by = Some(verdict);
                self.visible_at = now + it.pause_ms.unwrap().cast_signed();
                if verdict == Verdict::Nack {
                    self.expiries = 0;
                } else if !self.is_exhausted {
                    self.count -= 1;
                }
            }
        }
        SettleOutcome::Done
    }
}

/// Every third record is delayed, and the others have one of two keys.
fn admitted(at: u64) -> Admitted {
    let key_hash = u32::try_from(at % 3).unwrap();
    let visible_at = TimestampMs::new(if key_hash == 0 { at.cast_signed() * 700 } else { 0 });
    Admitted { offset: Offset::new(at), visible_at, key_hash, bytes: 10, ..Admitted::default() }
}

#[derive(Default)]
struct Model {
    rows: std::collections::BTreeMap<u64, Row>,
    cursor: u64,
    version: u64,
    log_start: u64,
    locks: u64,
    delivered: Vec<Delivery>,
}

impl Model {
    fn row(&mut self, at: u64) -> &mut Row {
        self.rows.get_mut(&at).unwrap()
    }

    fn ready(&self, now: i64) -> Vec<u64> {
        let mut keys = BTreeSet::new();
        let open = (0..self.cursor).filter(|at| self.rows[at].fate.is_none());
        let first = open.filter(|at| at % 3 == 0 || keys.insert(at % 3));
        first.filter(|at| self.rows[at].visible_at <= now).collect()
    }

    fn receive(&mut self, now: i64, records_max: u32, bytes_max: u32) -> Vec<Delivery> {
        let fitting = (bytes_max / 10).max(1) as usize;
        let mut ready = self.ready(now);
        ready.sort_by_key(|at| self.rows[at].visible_at);
        ready.truncate((fitting + 1).min(records_max as usize));
        let alone = ready.iter().copied().find(|at| self.rows[at].is_next_alone());
        ready.truncate(fitting);
        ready.sort_unstable();
        self.locks += u64::from(!ready.is_empty());
        let (lock, before) = (self.locks, self.delivered.len());
        for at in alone.map_or(ready, |at| vec![at]) {
            let row = self.row(at);
            row.expiries = row.next_expiries();
            row.is_exhausted |= row.count == LIMIT;
            row.count += u32::from(!row.is_exhausted);
            (row.lock, row.ended_by, row.visible_at) = (Some(lock), None, now + LOCK_MS);
            let (offset, is_alone) = (Offset::new(at), alone.is_some());
            let (deliveries, is_exhausted) = (row.count, row.is_exhausted);
            self.delivered.push(Delivery { offset, lock, deliveries, is_exhausted, is_alone });
        }
        self.delivered[before..].to_vec()
    }

    fn settle(&mut self, it: Settlement, now: i64) -> SettleOutcome {
        let at = it.offset.get();
        let outcome = self.row(at).settle(it, now);
        if (it.verdict, outcome) == (Verdict::Ack, SettleOutcome::Done)
            && !at.is_multiple_of(3)
            && let Some(next) = (at..self.cursor).step_by(3).find(|at| self.rows[at].fate.is_none())
        {
            // The next record of the key waits for a receiver only from now on.
            self.row(next).visible_at = now;
        }
        outcome
    }

    /// Returns the expected reply, or `None` if the command has no effect whatever its reply.
    fn apply(&mut self, command: &Command) -> Option<Reply> {
        Some(match *command {
            Command::Sync { .. } => return None,
            Command::Admit(ref it) if it.version == self.version && it.to.get() <= RECORDS => {
                self.cursor = it.to.get();
                self.version += 1;
                Reply::Done
            }
            Command::Admit(_) => Reply::Stale,
            Command::Receive { now, records_max, bytes_max, .. } => {
                Reply::Received(self.receive(now.get(), records_max, bytes_max))
            }
            Command::Settle { now, ref settlements, .. } => {
                let at = settlements[0].offset.get();
                Reply::Settled(vec![if at < self.cursor && self.rows[&at].fate.is_some() {
                    SettleOutcome::AlreadySettled
                } else {
                    self.settle(settlements[0], now.get())
                }])
            }
            Command::Cancel { .. }
            | Command::Revise(_)
            | Command::Postpone { .. }
            | Command::Reset { .. }
            | Command::Purge { .. }
            | Command::Renew(_)
            | Command::Recount(_) => unreachable!("`sources.rs` tests these"),
        })
    }

    fn command(&self, (kind, a, b): (u8, u8, u8), rig: &Rig) -> Command {
        let (queue, now, rules) = (A, rig.now, Rules::from(&rig.settings));
        let offset = Offset::new(u64::from(a) % RECORDS);
        match kind % 16 {
            0 => Command::Sync { counter: rig.queues.counter(), queues: vec![(A, offset)] },
            1..4 => {
                let (from, to) = (self.cursor, self.cursor + 1 + u64::from(a % 5));
                let entries = (from..to).map(admitted).collect();
                Command::admit(queue, self.version, now, Offset::new(to), entries)
            }
            4..9 => {
                let (records_max, bytes_max) = ((a % 6).into(), (b % 60).into());
                Command::Receive { queue, now, rules, records_max, bytes_max }
            }
            _ => {
                use Verdict::{Ack, Defer, Nack, Reject, Renew};
                let recent = self.delivered.iter().rev().take(5).nth((a % 6).into());
                let (offset, lock) = recent.map_or((offset, 0), |it| (it.offset, it.lock));
                let verdict = [Ack, Ack, Nack, Nack, Defer, Renew, Reject][usize::from(b % 7)];
                let settlement = Settlement { offset, lock, verdict, pause_ms: Some(b.into()) };
                Command::Settle { queue, now, rules, settlements: vec![settlement] }
            }
        }
    }

    fn trim_one(&mut self) {
        self.row(self.log_start).fate.get_or_insert(Handling::Unknown);
        self.log_start += 1;
        self.version += u64::from(self.cursor < self.log_start);
        self.cursor = self.cursor.max(self.log_start);
    }

    fn compare(&self, queues: &Queues, now: TimestampMs) {
        let queue = queues.get(A).unwrap();
        let open = self.rows.range(..self.cursor).filter(|(_, row)| row.fate.is_none());
        let found =
            queue.entries(now).map(|it| (it.offset.get(), it.deliveries, it.visible_at.get()));
        assert_eq!(
            Vec::from_iter(found),
            Vec::from_iter(open.map(|(at, row)| (*at, row.count, row.visible_at)))
        );
        assert_eq!(queue.ready(now, usize::MAX), self.ready(now.get()).len());
        let times = self.ready(i64::MAX).into_iter().map(|at| self.rows[&at].visible_at);
        let next = times.filter(|time| *time > now.get()).min();
        assert_eq!(queue.next_ready_at(now), next.map(TimestampMs::new));
        let lost = self.rows.values().filter(|row| row.fate == Some(Handling::Unknown));
        assert_eq!(queue.lost(), lost.count() as u64);
        for (&at, row) in &self.rows {
            let found = queues.handling(A, Offset::new(at)).unwrap();
            if at >= self.log_start || found != Handling::Unknown {
                assert_eq!(found, row.fate.unwrap_or(Handling::Pending), "offset {at}");
            }
        }
    }
}

proptest! {
    #[test]
    fn repeated_stale_and_reordered_commands_settle_each_record_at_most_once(
        steps in prop::collection::vec(any::<((u8, u8, u8), u8, u8)>(), 1..400),
    ) {
        let mut rig = Rig::new(&[("lock", "1s"), ("max-deliveries", &LIMIT.to_string())]);
        let row = |at| (at, Row { visible_at: admitted(at).visible_at.get(), ..Row::default() });
        let mut model = Model { rows: (0..RECORDS).map(row).collect(), ..Model::default() };
        rig.queues.by_id.remove(&B);
        let mut proposed = Vec::new();
        for (choice, fault, pause) in steps {
            rig.wait(pause.into());
            if fault < 5 && model.log_start < RECORDS {
                model.trim_one();
                rig.queues.trim(Offset::new(model.log_start), &OffsetGaps::NONE);
            }
            proposed.push(model.command(choice, &rig));
            // An earlier command, applied already or not, takes the place of the new one.
            let age = if fault < 80 { usize::from(fault % 16) } else { 0 };
            let command = &proposed[proposed.len().saturating_sub(age + 1)];
            let log = Progress::new(Offset::new(model.log_start), Offset::new(RECORDS));
            let mut restarted = Queues::decode(&rig.queues.encode(), log).unwrap();
            let reply = rig.queues.apply(command, log).reply;
            assert_eq!(restarted.apply(command, log).reply, reply);
            assert_eq!(restarted, rig.queues);
            if let Some(expected) = model.apply(command) {
                assert_eq!(reply, expected, "{command:?}");
            }
            model.compare(&rig.queues, rig.now);
        }
    }
}
