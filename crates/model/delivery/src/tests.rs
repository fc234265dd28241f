use std::collections::BTreeSet;

use quipu_types::dead_letters::REDRIVE_GROUP;
use quipu_types::queue::{
    DUE_HEADER, Handling, QueueId, QueueSettings, SettleOutcome, TYPE_HEADER, Verdict,
};
use quipu_types::record::{Record, RecordHeader};
use quipu_types::{Offset, OffsetGaps, Progress, TimestampMs};

use super::*;

mod finality;
mod late_acks;
mod model;
mod partition;
mod sources;
mod waits;

const A: QueueId = QueueId::new(1);
const B: QueueId = QueueId::new(2);
const END: Offset = Offset::new(100_000);

fn log() -> Progress {
    Progress::new(Offset::ZERO, END)
}

fn record(headers: &[(&str, &'static str)]) -> Record {
    let headers = headers.iter().map(|&(key, value)| RecordHeader::new(key, Some(value.into())));
    Record {
        timestamp: TimestampMs::new(0),
        key: Some("key".into()),
        value: None,
        headers: headers.collect(),
    }
}

/// A partition with the queues `A` and `B`.
struct Rig {
    queues: Queues,
    settings: QueueSettings,
    now: TimestampMs,
}

impl Rig {
    fn new(settings: &[(&str, &str)]) -> Self {
        let texts = settings.iter().map(|&(key, value)| (key.into(), value.into())).collect();
        let mut queues = Queues::default();
        queues.apply(
            &Command::Sync { counter: 0, queues: vec![(A, Offset::ZERO), (B, Offset::ZERO)] },
            log(),
        );
        Self { queues, settings: QueueSettings::parse(&texts).unwrap(), now: TimestampMs::new(1) }
    }

    fn wait(&mut self, ms: i64) {
        self.now = TimestampMs::new(self.now.get() + ms);
    }

    fn plan(&self, id: QueueId, end: Offset, record: &Record) -> Option<Command> {
        let subject = Subject { id, name: "billing", settings: &self.settings };
        let log = Progress::new(Offset::ZERO, end);
        let mut admission = self.queues.admission(subject, self.now, log, usize::MAX)?;
        while let Err(need) = admission.run(&mut |_| Some(Slot::Record(record.clone())), None) {
            assert_eq!(need, Need::Pause, "nothing is due, so no index is needed");
        }
        admission.into_command()
    }

    /// Admits copies of a record as a leader does, while the log ends at `end`.
    fn admit(&mut self, id: QueueId, end: u64, record: &Record) -> Summary {
        while let Some(command) = self.plan(id, Offset::new(end), record) {
            assert_eq!(self.queues.apply(&command, log()).reply, Reply::Done);
        }
        self.queues.describe(id, self.now, Offset::new(end), usize::MAX, &OffsetGaps::NONE).unwrap()
    }

    fn receive(&mut self) -> Vec<Delivery> {
        let (now, rules) = (self.now, Rules::from(&self.settings));
        let command = Command::Receive { queue: A, now, rules, records_max: 100, bytes_max: 9_999 };
        let Reply::Received(records) = self.queues.apply(&command, log()).reply else { panic!() };
        records
    }

    fn settle(&mut self, Delivery { offset, lock, .. }: Delivery, verdict: Verdict) {
        let (now, rules) = (self.now, Rules::from(&self.settings));
        let settlements = vec![Settlement { offset, lock, verdict, pause_ms: None }];
        self.queues.apply(&Command::Settle { queue: A, now, rules, settlements }, log());
    }

    fn handling(&self, id: QueueId, offset: u64) -> Handling {
        self.queues.handling(id, Offset::new(offset)).unwrap()
    }
}

#[test]
fn admission_obeys_types_redrives_keys_and_due_times() {
    let mut rig = Rig::new(&[("order", "key"), ("types", "Fee")]);
    let fee = (TYPE_HEADER, "Fee");
    let cases = [
        (record(&[]), None),
        (record(&[(TYPE_HEADER, "Other")]), None),
        (record(&[fee, (REDRIVE_GROUP, "sms")]), None),
        (record(&[fee, (DUE_HEADER, "50")]), None),
        (record(&[fee, (DUE_HEADER, "1.1")]), None),
        (record(&[fee, (DUE_HEADER, " 1.8E12")]), None),
        (record(&[fee, (REDRIVE_GROUP, "billing")]), Some(EntryState::Ready)),
        (record(&[fee, (DUE_HEADER, "soon")]), Some(EntryState::Blocked)),
        (Record { key: None, ..record(&[fee]) }, Some(EntryState::Ready)),
    ];
    for (offset, (record, state)) in (0..).zip(cases) {
        rig.admit(A, offset + 1, &record);
        let mut entries = rig.queues.get(A).unwrap().entries(rig.now);
        assert_eq!(
            entries.find(|it| it.offset.get() == offset).map(|it| it.state),
            state,
            "{record:?}"
        );
    }
}

#[test]
fn only_the_record_that_crashes_its_receiver_is_exhausted() {
    for limit in [2, 3, 5] {
        let mut rig = Rig::new(&[("max-deliveries", &limit.to_string())]);
        rig.admit(A, 20, &record(&[]));
        let mut crashes = 0;
        for _ in 0..40 {
            let records = rig.receive();
            if records.iter().any(|it| it.offset.get() == 7 && !it.is_exhausted) {
                crashes += 1;
                rig.wait(30_000);
            } else {
                records.into_iter().for_each(|it| rig.settle(it, Verdict::Ack));
            }
        }
        let unhandled = (0..20).filter(|offset| rig.handling(A, *offset) != Handling::Handled);
        assert_eq!((crashes, unhandled.collect()), (limit, vec![7]));
    }
}

#[test]
fn only_an_exhausted_record_that_is_deferred_counts_as_unstored() {
    let mut rig = Rig::new(&[]);
    rig.admit(A, 2, &record(&[]));
    let records = rig.receive();
    for (index, verdict, unstored) in
        [(0, Verdict::Defer, 0), (1, Verdict::Reject, 0), (1, Verdict::Defer, 1)]
    {
        rig.settle(records[index], verdict);
        assert_eq!(rig.admit(A, 2, &record(&[])).unstored, unstored);
    }
}

#[test]
fn pauses_double_up_to_the_longest_and_differ_between_records() {
    let mut rig = Rig::new(&[("max-deliveries", "unlimited"), ("longest-pause", "5s")]);
    rig.admit(A, 50, &record(&[]));
    for seconds in [1, 2, 4].into_iter().chain([5; 70]) {
        rig.receive().into_iter().for_each(|it| rig.settle(it, Verdict::Nack));
        let entries = rig.queues.get(A).unwrap().entries(rig.now);
        let pauses: BTreeSet<_> = entries.map(|it| it.visible_at.get() - rig.now.get()).collect();
        assert!(pauses.len() > 25, "{pauses:?}");
        assert!(pauses.iter().all(|ms| (seconds * 800..=seconds * 1_200).contains(ms)));
        rig.wait(6_000);
    }
}

#[test]
fn a_backlog_a_hot_key_and_delays_use_few_entries() {
    let mut rig = Rig::new(&[]);
    assert_eq!(rig.admit(A, 50_000, &record(&[])).ready, 1_000);

    rig = Rig::new(&[("order", "key")]);
    let hot = rig.admit(A, 50_000, &record(&[]));
    assert_eq!((hot.ready, hot.blocked, hot.backlog), (1, 49_999, 0));
    let delayed = rig.admit(B, 50_000, &record(&[(DUE_HEADER, "50")]));
    assert_eq!((delayed.backlog, delayed.floor), (0, Offset::ZERO));
    assert_eq!(rig.queues.entry_count(), 32 + 1);
}

#[test]
fn a_queue_that_locks_all_it_can_leaves_entries_to_its_neighbour() {
    let mut rig = Rig::new(&[]);
    rig.queues.bounds.entries = 1_000;
    rig.admit(A, 5_000, &record(&[]));
    while !rig.receive().is_empty() {}

    let full = rig.admit(A, 5_000, &record(&[]));
    assert_eq!((full.locked, full.is_full), (800, true));
    assert_eq!(rig.admit(B, 5_000, &record(&[])).ready, 160);
}

#[test]
fn a_queue_starts_within_the_log_and_loses_only_its_own_records() {
    let log = Progress::new(Offset::new(10), Offset::new(30));
    let starts = [0, 20, 99].map(|start| (QueueId::new(start + 1), Offset::new(start)));
    let mut queues = Queues::default();
    queues.apply(&Command::Sync { counter: 0, queues: starts.to_vec() }, log);
    queues.trim(Offset::new(15), &OffsetGaps::NONE);
    let found = starts.map(|(id, _)| queues.get(id).unwrap());
    assert_eq!(found.map(|it| (it.cursor().get(), it.lost())), [(15, 5), (20, 0), (30, 0)]);
    assert_eq!(queues.handling(starts[1].0, Offset::new(19)), Some(Handling::Unknown));
    let shorter = Progress::new(Offset::new(15), Offset::new(29));
    assert_eq!(Queues::decode(&queues.encode(), shorter), Err(Undecodable::Inconsistent));
    assert_eq!(
        queues.apply(&Command::Sync { counter: 0, queues: vec![] }, log).reply,
        Reply::Stale
    );
    queues.apply(&Command::Sync { counter: 1, queues: vec![starts[1]] }, log);
    assert!(queues.ids().eq([starts[1].0]));
}

#[test]
fn the_largest_entry_has_the_size_that_the_bound_assumes() {
    let (offset, visible_at) = (Offset::new(u64::MAX), TimestampMs::new(i64::MAX));
    let mut entry = entry::Entry::new(&Admitted {
        offset,
        visible_at,
        key_hash: !0,
        bytes: !0,
        since: !0,
        deliveries: !0,
    });
    entry.lock = !0;
    assert_eq!(command::encode(&(offset, entry)).len(), entry::ENTRY_BYTES_MAX);

    let parked = waiting::Parked { next: offset, end: offset, count: !0, trimmed: !0, since: !0 };
    assert!(command::encode(&(u32::MAX, parked)).len() <= entry::ENTRY_BYTES_MAX);
}

#[test]
fn the_bytes_are_those_of_the_documentation() {
    let blocks: Vec<_> = include_str!("../../../../docs/formats/queues.md").split("```").collect();
    let hex = |text: &str| -> Vec<u8> {
        let digits = text.lines().flat_map(|it| it.split('#').next().unwrap().split_whitespace());
        digits.map(|byte| u8::from_str_radix(byte, 16).unwrap()).collect()
    };
    let mut queues = Queues::default();
    for bytes in blocks[1].split("\n\n").map(hex) {
        let command = Command::decode(&bytes).unwrap();
        assert!((0..bytes.len()).all(|end| Command::decode(&bytes[..end]).is_err()));
        assert_eq!((command.encoded_bytes(), command.encode()), (bytes.len(), bytes));
        queues.apply(&command, log());
    }
    assert_eq!(queues.encode(), hex(blocks[3]));
    let verdicts = [Verdict::Ack, Verdict::Nack, Verdict::Defer, Verdict::Renew, Verdict::Reject];
    assert_eq!(command::encode(&verdicts), [0, 1, 2, 3, 4]);
}
