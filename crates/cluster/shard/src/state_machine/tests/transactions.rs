//! Transactions in a partition, compared with a model.

use quipu_partition::PartitionHandle;
use quipu_types::limits::PARTICIPANT_TRANSACTIONS_MAX;
use quipu_types::record::ValidatedBatch;
use quipu_types::transaction::ParticipantCommand::{self, End, Enlist};
use quipu_types::transaction::TransactionResult::{Abort, Commit};
use quipu_types::transaction::{Enlistment, TransactionKey};
use quipu_types::{ProducerEpoch, ProducerId, Sequence};

use super::*;

/// A record, as its offset and its key.
type Seen = (u64, u8);

/// A replica, and what its committed readers must see.
struct Model {
    replica: Replica,
    end: u64,
    open: BTreeMap<ProducerId, (Enlistment, Vec<Seen>)>,
    committed: BTreeSet<Seen>,
    aborts: usize,
    sequences: BTreeMap<(ProducerId, ProducerEpoch), i32>,
}

fn enlistment(producer: u64, number: u64) -> Enlistment {
    let key = TransactionKey { producer: ProducerId::new(producer.cast_signed()), number };
    let epoch = ProducerEpoch::new(i16::try_from(number / 10).unwrap());
    Enlistment { key, epoch, coordinator: SHARD }
}

pub(super) fn handle(replica: &mut Replica) -> PartitionHandle {
    replica.machine().env.table.handle(partition(0)).unwrap()
}

/// What a committed reader sees from an offset on.
fn read(replica: &mut Replica, from: u64) -> Vec<Seen> {
    let (handle, mut at, mut seen) = (handle(replica), Offset::new(from), Vec::new());
    while at < handle.last_stable() {
        for stored in handle.read_committed(at, 5_000).unwrap() {
            let batch = ValidatedBatch::parse(stored).unwrap();
            assert!(batch.header().base_offset <= at, "offsets are dense");
            at = batch.header().end_offset();
            let records = batch.records().unwrap().filter(|_| !batch.header().is_control());
            seen.extend(records.flatten().map(|(at, it)| (at.get(), it.key.unwrap()[3])));
        }
    }
    assert_eq!(handle.read_committed(at, 5_000).unwrap(), Vec::<Bytes>::new());
    seen
}

pub(super) fn compact(replica: &mut Replica) -> u64 {
    let (until, now) = (Offset::new(u64::MAX), TimestampMs::new(1));
    let (lag_min_ms, lag_max_ms, tombstone_ms) = (0, 0, 0);
    let rule = CompactionRule {
        until,
        now,
        lag_min_ms,
        lag_max_ms,
        tombstone_ms,
        keys_max: 100,
        joins: true,
    };
    handle(replica).compact(rule).unwrap().records
}

impl Model {
    fn new() -> Self {
        let mut replica = Replica::new();
        replica.apply(vec![open_with(0, small())]);
        let (open, committed, sequences) = Default::default();
        Self { replica, end: 0, open, committed, aborts: 0, sequences }
    }

    fn send(&mut self, command: ParticipantCommand) {
        let (Enlist(Enlistment { key, .. }) | End(key, _)) = command;
        let old = self.open.get(&key.producer).map(|(it, _)| it.key);
        let ended = match command {
            Enlist(new) if old < Some(key) => self.open.insert(key.producer, (new, Vec::new())),
            End(..) if old == Some(key) => self.open.remove(&key.producer),
            Enlist(_) | End(..) => None,
        };
        if let Some((_, records)) = ended.filter(|(_, records)| !records.is_empty()) {
            self.end += 1;
            if command == End(key, Commit) {
                self.committed.extend(records);
            } else {
                self.aborts += 1;
            }
        }
        let is_accepted = matches!(command, End(..)) || old <= Some(key);
        let command = Command::Transaction { partition: partition(0), command };
        assert_eq!(self.replica.apply(vec![command]), [Outcome::Transaction { is_accepted }]);
    }

    /// The keys 0 and 1 have the same bytes as the keys of markers.
    fn write(&mut self, by: Option<Enlistment>, key: u8) {
        let mut builder = BatchBuilder::new(TimestampMs::new(0));
        let (bytes, value) = (Some(vec![0, 0, 0, key].into()), Some("value".into()));
        builder.push(&Record { key: bytes, value, ..Record::default() }).unwrap();
        let (mut batch, seen) = (builder.finish_plain(), (self.end, key));
        let mut is_stored = true;
        if let Some(Enlistment { key: TransactionKey { producer, .. }, epoch, .. }) = by {
            let sequence = self.sequences.entry((producer, epoch)).or_default();
            batch.set_producer(producer, epoch, Sequence::new(*sequence)).unwrap();
            batch.set_transactional();
            let open = self.open.get_mut(&producer).filter(|(it, _)| it.epoch == epoch);
            is_stored = open.map(|(_, records)| records.push(seen)).is_some();
            *sequence += i32::from(is_stored);
        } else {
            self.committed.insert(seen);
        }
        let outcomes = self.replica.apply(vec![Command::Append { partition: partition(0), batch }]);
        if is_stored {
            assert_eq!(base_offset(&outcomes[0]), self.end);
            self.end += 1;
        } else {
            assert_eq!(outcomes, [Outcome::Refused(AppendRefused::NotInTransaction)]);
        }
    }

    fn last_stable(&self) -> u64 {
        self.open.values().filter_map(|(_, it)| Some(it.first()?.0)).fold(self.end, u64::min)
    }

    fn visible(&self, from: u64) -> Vec<Seen> {
        self.committed.range((from, 0)..(self.last_stable(), 0)).copied().collect()
    }

    /// Four producers, whose commands also arrive late or twice.
    fn run(&mut self, rng: &mut Rng, numbers: &mut [u64; 4], aborts: usize) {
        while self.aborts < aborts {
            let producer = rng.below(4);
            let number = &mut numbers[usize::try_from(producer).unwrap()];
            let current = enlistment(producer, *number);
            let earlier = enlistment(producer, number.saturating_sub(rng.below(3)));
            let key = u8::try_from(rng.below(40)).unwrap();
            match rng.below(16) {
                0..4 => {
                    *number += 1;
                    self.send(Enlist(enlistment(producer, *number)));
                }
                4..10 => self.write(Some(current), key),
                10 => self.write(None, key),
                11 => self.send(End(current.key, Commit)),
                12 => self.send(End(current.key, Abort)),
                13 => self.send(Enlist(earlier)),
                _ => self.send(End(earlier.key, if key < 20 { Commit } else { Abort })),
            }
            assert_eq!(handle(&mut self.replica).last_stable().get(), self.last_stable());
        }
    }
}

#[test]
fn committed_reads_are_equal_after_a_restart_a_snapshot_a_move_a_trim_and_compaction() {
    let (mut model, mut rng, mut numbers) = (Model::new(), Rng::seeded(1), [0; 4]);
    // One transaction begins before the first page, and is aborted after the second.
    let (long, last) = (enlistment(8, 1), enlistment(9, 1));
    model.send(Enlist(long));
    model.write(Some(long), 77);
    model.run(&mut rng, &mut numbers, 2_100);
    model.send(End(long.key, Abort));
    model.run(&mut rng, &mut numbers, 3_100);
    model.send(Enlist(last));
    model.write(Some(last), 78);

    let (mut follower, mut target) = (Replica::new(), Replica::new());
    model.replica.checkpoint();
    model.replica.restart();
    assert_eq!(read(&mut model.replica, 0), model.visible(0));
    send(&mut model.replica, &mut follower);
    moves::move_whole(&mut model.replica, &mut target);
    let middle = model.end / 2;
    follower.apply(vec![trim(0, middle)]);
    follower.checkpoint();
    assert_eq!(read(&mut follower, middle), model.visible(middle));
    assert_eq!(read(&mut target, 0), model.visible(0));

    let newest =
        |all: Vec<Seen>| all.into_iter().map(|(at, key)| (key, at)).collect::<BTreeMap<_, _>>();
    let checksum = handle(&mut target).key_checksum(100).unwrap();
    target.checkpoint();
    assert!(compact(&mut target) > 5_000);
    target.restart();
    let left = read(&mut target, 0);
    assert!(left.len() < 200 && left.iter().all(|it| model.committed.contains(it)), "{left:?}");
    assert_eq!(newest(left), newest(model.visible(0)));
    assert_eq!(handle(&mut target).key_checksum(100).unwrap(), checksum);
}

#[test]
fn a_damaged_page_fails_the_reads_that_need_it_and_is_named_for_repair() {
    let mut model = Model::new();
    for number in 1..=1_001 {
        model.send(Enlist(enlistment(1, number)));
        model.write(Some(enlistment(1, number)), 5);
    }
    model.replica.checkpoint();
    let page = Offset::new(1_999);
    let base = handle(&mut model.replica).extent_of(page).unwrap().base.get();
    let file = model.replica.directory(partition(0)).join(format!("{base:020}.log"));
    let mut bytes = std::fs::read(&file).unwrap();
    let stored = handle(&mut model.replica).read(page, 1).unwrap().remove(0);
    let start = bytes.windows(61).position(|it| it == &stored[..61]).unwrap();
    bytes[start + 1_000] ^= 1;
    std::fs::write(file, bytes).unwrap();
    model.replica.restart();
    let handle = handle(&mut model.replica);
    let read = handle.read_committed(Offset::ZERO, 1);
    assert!(matches!(read, Err(quipu_partition::ReadError::Corrupt(_))), "{read:?}");
    assert_eq!(handle.take_damaged_page(), Some(page));
}

#[test]
fn compaction_waits_until_a_commit_is_in_the_durable_checkpoint() {
    let (mut model, by) = (Model::new(), enlistment(1, 1));
    let cut = || vec![Command::Control(PartitionControl::Cut { partition: partition(0) })];
    model.write(None, 5);
    model.send(Enlist(by));
    model.write(Some(by), 5);
    model.replica.apply(cut());
    model.replica.checkpoint();
    model.send(End(by.key, Commit));
    assert_eq!(compact(&mut model.replica), 0);
    model.replica.checkpoint();
    assert_eq!(compact(&mut model.replica), 1);
    assert_eq!(read(&mut model.replica, 0), [(1, 5)]);
}

/// As after its topic was created again.
#[test]
fn a_producer_that_continues_in_a_new_partition_is_unknown_and_not_fenced() {
    let (mut model, mut batch) = (Model::new(), batch_of((7, 0, 5), 1, 5, 0));
    batch.set_transactional();
    let outcomes = model.replica.apply(vec![Command::Append { partition: partition(0), batch }]);
    assert_eq!(outcomes, [Outcome::Refused(AppendRefused::UnknownProducer)]);
}

#[test]
fn a_full_partition_enlists_only_the_producers_that_it_has() {
    let (mut model, count) = (Model::new(), PARTICIPANT_TRANSACTIONS_MAX as u64);
    let enlist = |it| Command::Transaction { partition: partition(0), command: Enlist(it) };
    model.replica.apply((0..count).map(|it| enlist(enlistment(it, 1))).collect());
    model.replica.checkpoint();
    model.replica.restart();
    let outcomes = model.replica.apply([enlistment(count, 1), enlistment(0, 2)].map(enlist).into());
    assert_eq!(outcomes, [false, true].map(|is_accepted| Outcome::Transaction { is_accepted }));
}
