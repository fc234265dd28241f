//! Partitions that move between shards.

use bytes::BytesMut;
use quipu_delivery::{Admitted, Command as QueueCommand, Rules};
use quipu_partition::{AppendRefused, Slot, SlotCheck};
use quipu_types::LeaderEpoch;
use quipu_types::limits::PARTITION_PRODUCERS_MAX;
use quipu_types::queue::{QueueId, QueueSettings};
use quipu_types::record::ValidatedBatch;

use super::*;

/// A random step of a random move, usually at the wrong time.
pub(super) fn random(rng: &mut Rng, index: u32) -> Command {
    let by = MoveId::new(1 + rng.below(4));
    let log_start = Offset::new(rng.below(4));
    match rng.below(9) {
        8 => cut(index),
        0 | 1 => receive(index, by, rng.below(4) == 0),
        2..5 => import(index, by, log_start, at(rng.below(6), &batch(2, 9))),
        5 => seal(index, by),
        6 if rng.below(2) == 0 => unseal(index, by),
        6 => Command::Control(PartitionControl::Close {
            partition: partition(index),
            arrived_by: Some(by),
        }),
        _ => {
            let end = Offset::new(rng.below(8));
            let state = PartitionCheckpoint::bare(Progress::new(log_start.min(end), end));
            adopt(index, by, 3, state.encode())
        }
    }
}

pub(super) fn receive(index: u32, by: MoveId, is_restart: bool) -> Command {
    let partition = partition(index);
    Command::Control(PartitionControl::Receive { partition, by, is_restart, config: small() })
}

fn import(index: u32, by: MoveId, log_start: Offset, batch: ValidatedBatch) -> Command {
    Command::Import { partition: partition(index), by, log_start, batch }
}

fn cut(index: u32) -> Command {
    Command::Control(PartitionControl::Cut { partition: partition(index) })
}

fn take_over(index: u32, by: MoveId, progress: Progress) -> Command {
    Command::Control(PartitionControl::TakeOver { partition: partition(index), by, progress })
}

fn seal(index: u32, by: MoveId) -> Command {
    Command::Control(PartitionControl::Seal { partition: partition(index), by })
}

fn unseal(index: u32, by: MoveId) -> Command {
    Command::Control(PartitionControl::Unseal { partition: partition(index), by })
}

pub(super) fn adopt(index: u32, by: MoveId, epoch: i32, state: Bytes) -> Command {
    let epoch_after = LeaderEpoch::new(epoch);
    let partition = partition(index);
    Command::Control(PartitionControl::Adopt { partition, by, epoch_after, state })
}

/// A batch as it is stored at an offset.
fn at(base: u64, batch: &ValidatedBatch) -> ValidatedBatch {
    let mut bytes = BytesMut::from(&batch.bytes()[..]);
    bytes[..8].copy_from_slice(&base.to_be_bytes());
    ValidatedBatch::parse(bytes.freeze()).unwrap()
}

pub(super) const BY: MoveId = MoveId::new(5);

/// The batches of a partition that a replica stores, starting at an offset.
fn stored(replica: &mut Replica, index: u32, from: Offset) -> Vec<ValidatedBatch> {
    let row = replica.machine().env.table.row(partition(index)).unwrap();
    let mut bytes: Bytes =
        row.handle.copy_range(from, Offset::new(u64::MAX), 1 << 30).unwrap().concat().into();
    let mut batches = Vec::new();
    while !bytes.is_empty() {
        batches.push(ValidatedBatch::split_first(&mut bytes).unwrap());
    }
    batches
}

/// Copies the available batches, as the leader of the target shard does.
pub(super) fn bring(from: &mut Replica, to: &mut Replica, index: u32) {
    let row = to.machine().env.table.row(partition(index)).unwrap();
    let log_start = from.machine().env.table.row(partition(index)).unwrap().handle.progress();
    let log_start = log_start.log_start();
    let next = row.handle.progress().high_watermark().max(log_start);
    for batch in stored(from, index, next) {
        let outcomes = to.apply(vec![import(index, BY, log_start, batch)]);
        assert!(matches!(outcomes[0], Outcome::Imported(_)), "{outcomes:?}");
    }
}

fn idempotent(sequence: i32) -> Command {
    Command::Append { partition: partition(0), batch: batch_of((7, 0, sequence), 1, 5, 0) }
}

pub(super) fn sealed(replica: &mut Replica, term: u64) -> (LeaderEpoch, Bytes) {
    let outcomes = replica.apply_in(term, vec![seal(0, BY)]);
    let Outcome::Sealed { epoch, state } = outcomes[0].clone() else { panic!("{outcomes:?}") };
    (epoch, state)
}

/// Moves partition 0, which was never trimmed.
pub(super) fn move_whole(from: &mut Replica, to: &mut Replica) {
    to.apply(vec![receive(0, BY, false)]);
    let batches = stored(from, 0, Offset::ZERO).into_iter();
    to.apply(batches.map(|it| import(0, BY, Offset::ZERO, it)).collect());
    let (epoch, state) = sealed(from, 1);
    to.apply(vec![adopt(0, BY, epoch.get(), state)]);
}

/// A shard with a partition that has a producer, and was trimmed.
fn source() -> Replica {
    let mut source = Replica::new();
    source.apply_in(4, vec![open_with(0, small())]);
    for n in 0..30 {
        source.apply_in(4, vec![append_large(0, 1), idempotent(n)]);
    }
    source.apply_in(4, vec![trim(0, 21)]);
    source
}

#[test]
fn a_partition_continues_in_another_shard_where_it_was_sealed() {
    let (mut from, mut to) = (source(), Replica::new());
    assert_eq!(to.apply(vec![receive(0, BY, false)]), [Outcome::Opened { is_new: true }]);
    bring(&mut from, &mut to, 0);
    // The source is written to during the move.
    from.apply_in(4, vec![idempotent(30), append(0, 3, 9)]);
    assert!(
        to.machine().env.table.handle(partition(0)).is_none(),
        "the partition is not visible yet"
    );
    assert_eq!(to.apply(vec![append(0, 1, 1)]), [Outcome::UnknownPartition]);
    let (epoch, state) = sealed(&mut from, 4);
    let early = to.apply(vec![adopt(0, BY, epoch.get(), state.clone())]);
    assert_eq!(early, [Outcome::Misplaced], "the last records are missing");
    let refused = from.apply_in(4, vec![idempotent(31), trim(0, 40)]);
    assert_eq!(refused, [Outcome::UnknownPartition, Outcome::UnknownPartition]);
    assert!(
        from.machine().env.table.handle(partition(0)).is_none(),
        "the partition is no longer visible"
    );
    assert_eq!(
        sealed(&mut from, 6).1,
        state,
        "sealing again in a later term returns the same state"
    );
    bring(&mut from, &mut to, 0);
    let adopted = to.apply(vec![adopt(0, BY, epoch.get(), state.clone())]);
    assert_eq!(adopted, [Outcome::Opened { is_new: true }]);
    let again = to.apply(vec![adopt(0, BY, epoch.get(), state), receive(0, BY, true)]);
    assert_eq!(again, [Outcome::Opened { is_new: false }, Outcome::Opened { is_new: false }]);

    let before = from.machine().hosted[&partition(0)].partition.progress();
    let handle = to.machine().env.table.handle(partition(0)).unwrap();
    assert_eq!(handle.progress(), before);
    let bytes = |batches: Vec<ValidatedBatch>| -> Vec<Bytes> {
        batches.iter().map(|batch| batch.bytes().clone()).collect()
    };
    let start = before.log_start();
    let (old, new) = (stored(&mut from, 0, start), stored(&mut to, 0, start));
    assert_eq!(bytes(old), bytes(new));
    let outcomes = to.apply(vec![idempotent(30), idempotent(31)]);
    let Outcome::Appended(retried) = &outcomes[0] else { panic!("{outcomes:?}") };
    assert!(retried.is_duplicate && retried.base_offset == Offset::new(60), "{retried:?}");
    assert_eq!(base_offset(&outcomes[1]), before.high_watermark().get());
    let last = stored(&mut to, 0, before.high_watermark());
    assert!(last[0].header().leader_epoch > epoch, "the leader epoch increases across a move");
}

#[test]
fn a_stale_check_is_refused_after_a_restart_a_snapshot_and_a_move() {
    let stores = |replica: &mut Replica, stream, checked_at| {
        let check = SlotCheck { slot: Slot::of(stream), checked_at: Offset::new(checked_at) };
        let batch = batch_of((-1, -1, -1), 2, 5, 0);
        let outcomes =
            replica.apply(vec![Command::AppendIf { partition: partition(0), check, batch }]);
        outcomes != [Outcome::Refused(AppendRefused::SlotChanged)]
    };
    let (mut from, mut follower, mut to) = (Replica::new(), Replica::new(), Replica::new());
    from.apply(vec![open(0)]);
    assert!(stores(&mut from, "a", 0) && stores(&mut from, "b", 0));
    from.checkpoint();
    from.restart();
    send(&mut from, &mut follower);
    move_whole(&mut from, &mut to);
    for replica in [&mut follower, &mut to] {
        assert_eq!([1, 5, 2, 4].map(|at| stores(replica, "a", at)), [false, false, true, false]);
    }
}

fn to_queues(command: QueueCommand) -> Command {
    Command::Queue { partition: partition(0), command }
}

/// A shard whose partition has the most producers, queues and entries. Only queue commands follow
/// its last checkpoint.
fn full_source() -> Replica {
    let mut source = Replica::new();
    source.apply(vec![open(0)]);
    for sequence in 0..5 {
        let batches = (0..).map(|id| batch_of((id, 0, sequence), 1, 5, 0));
        let appends = batches.map(|batch| Command::Append { partition: partition(0), batch });
        source.apply(appends.take(PARTITION_PRODUCERS_MAX).collect());
    }
    source.checkpoint();
    let queues: Vec<_> = (1..=100).map(|id| (QueueId::new(id), Offset::ZERO)).collect();
    source.apply(vec![to_queues(QueueCommand::Sync { counter: 0, queues: queues.clone() })]);
    for (queue, _) in queues {
        let count: u32 = if queue.get() == 1 { 32_000 } else { 100 };
        let entry = |at: u32| Admitted {
            offset: Offset::new(at.into()),
            visible_at: TimestampMs::new(0),
            key_hash: at % 5_000,
            bytes: 8,
            ..Admitted::default()
        };
        let (to, entries) = (Offset::new(count.into()), (0..count).map(entry).collect());
        source.apply(vec![to_queues(QueueCommand::admit(
            queue,
            0,
            TimestampMs::new(0),
            to,
            entries,
        ))]);
    }
    source
}

#[test]
fn full_producer_and_queue_tables_survive_a_restart_a_snapshot_and_a_move() {
    let state_of = |it: &mut Replica| it.machine().hosted[&partition(0)].partition.handover();
    let lock = vec![to_queues(QueueCommand::Receive {
        queue: QueueId::new(1),
        now: TimestampMs::new(1),
        rules: Rules::from(&QueueSettings::default()),
        records_max: 1_000,
        bytes_max: u32::MAX,
    })];
    let (mut from, mut follower, mut to) = (full_source(), Replica::new(), Replica::new());
    let first = from.apply(lock.clone());
    let before = state_of(&mut from);
    assert_eq!(before.producer_count(), PARTITION_PRODUCERS_MAX);
    from.checkpoint();
    from.restart();
    assert!(state_of(&mut from) == before, "after a restart");
    send(&mut from, &mut follower);
    assert!(state_of(&mut follower) == before, "after a snapshot");

    to.apply(vec![receive(0, BY, false)]);
    for batches in stored(&mut from, 0, Offset::ZERO).chunks(10_000) {
        to.apply(batches.iter().map(|it| import(0, BY, Offset::ZERO, it.clone())).collect());
    }
    let (epoch, state) = sealed(&mut from, 1);
    for replica in [&mut from, &mut to] {
        assert_eq!(replica.apply(lock.clone()), [Outcome::UnknownPartition]);
    }
    to.apply(vec![adopt(0, BY, epoch.get(), state)]);
    assert!(state_of(&mut to) == before, "after a move");
    let second = to.apply(lock.clone());
    assert!(second == follower.apply(lock) && second != first, "locks continue");

    let handle = to.machine().env.table.handle(partition(0)).unwrap();
    assert_eq!(handle.queues().borrow().entry_count(), 32_000 + 99 * 100);
    to.apply(vec![trim(0, 100)]);
    assert_eq!(handle.queues().borrow().entry_count(), 31_900);
}

#[test]
fn a_tally_ignores_the_commands_that_apply_ignores() {
    let mut replica = Replica::new();
    replica.apply(vec![open(0), append(0, 3, 1), seal(0, BY)]);
    replica.checkpoint();
    let mut tally = crate::Tally::open(&replica.machine().env.kv, SHARD).unwrap();

    let back = MoveId::new(8);
    let away = MoveId::new(9);
    let state = PartitionCheckpoint::bare(Progress::new(Offset::new(7), Offset::new(7))).encode();
    let close_returned =
        PartitionControl::Close { partition: partition(0), arrived_by: Some(back) };
    for (step, commands) in [
        ("sealed in the checkpoint", vec![append(0, 1, 1)]),
        ("moved back", vec![receive(0, back, false), adopt(0, back, 9, state.clone())]),
        ("late commands", vec![close(0), seal(0, BY), receive(0, BY, true), append(0, 1, 1)]),
        ("adopted twice", vec![adopt(0, back, 9, state)]),
        ("sealed", vec![seal(0, away), unseal(0, BY), append(0, 1, 1)]),
        ("unsealed", vec![unseal(0, away), append(0, 1, 1)]),
        ("closed", vec![Command::Control(close_returned)]),
    ] {
        let bundle = Bundle { commands, ..Bundle::default() };
        tally.follow(bundle.encode()).unwrap();
        replica.apply(bundle.commands);

        let mut applied_ends = Vec::new();
        for (id, hosted) in &replica.machine().hosted {
            applied_ends.push((*id, hosted.partition.progress().high_watermark()));
        }
        assert_eq!(Vec::from_iter(tally.ends()), applied_ends, "{step}");
    }
}

#[test]
fn a_move_that_was_called_off_leaves_the_partition_where_it_was() {
    let (mut from, mut to) = (source(), Replica::new());
    to.apply(vec![receive(0, BY, false)]);
    bring(&mut from, &mut to, 0);
    sealed(&mut from, 4);
    let late = MoveId::new(4);
    assert_eq!(
        from.apply_in(4, vec![unseal(0, late)]),
        [Outcome::Misplaced],
        "the command belongs to another move"
    );
    assert_eq!(from.apply_in(4, vec![unseal(0, BY)]), [Outcome::Opened { is_new: false }]);
    assert_eq!(base_offset(&from.apply_in(4, vec![idempotent(30)])[0]), 60);
    let wrong = Command::Control(PartitionControl::Close {
        partition: partition(0),
        arrived_by: Some(late),
    });
    assert_eq!(to.apply(vec![wrong, close(0)]), [Outcome::Misplaced, Outcome::Misplaced]);
    let right =
        Command::Control(PartitionControl::Close { partition: partition(0), arrived_by: Some(BY) });
    assert_eq!(to.apply(vec![right]), [Outcome::Closed]);
    assert!(to.view().is_empty());
}

#[test]
fn a_partition_that_moves_back_replaces_its_old_copy_and_late_commands_have_no_effect() {
    let mut home = source();
    let (_, state) = sealed(&mut home, 4);
    let back = MoveId::new(8);
    assert_eq!(home.apply(vec![receive(0, MoveId::new(3), false)]), [Outcome::Misplaced]);
    assert_eq!(home.apply(vec![receive(0, back, false)]), [Outcome::Opened { is_new: true }]);
    let late = home.apply(vec![close(0), seal(0, BY), unseal(0, BY), receive(0, BY, true)]);
    assert_eq!(late, vec![Outcome::Misplaced; 4]);
    let empty = Progress::new(Offset::new(63), Offset::new(63));
    let whole = PartitionCheckpoint::bare(empty).encode();
    let adopted = home.apply(vec![adopt(0, BY, 9, state), adopt(0, back, 9, whole)]);
    assert_eq!(adopted, [Outcome::Misplaced, Outcome::Opened { is_new: true }]);
    assert_eq!(base_offset(&home.apply(vec![append(0, 1, 1)])[0]), 63);
    home.checkpoint();
    home.restart();
    assert_eq!(home.view()[&partition(0)].0, Progress::new(Offset::new(63), Offset::new(64)));
}

/// Hands all current data over between the replicas of two shards on one node. Returns the takeover
/// command.
fn hand_over(from: &mut Replica, to: &mut Replica) -> Command {
    let outcomes = from.apply_in(4, vec![cut(0)]);
    let [Outcome::Cut(progress)] = outcomes[..] else { panic!("{outcomes:?}") };
    from.checkpoint();
    to.checkpoint();
    let handle =
        |replica: &mut Replica| replica.machine().env.table.row(partition(0)).unwrap().handle;
    let until = progress.high_watermark();
    let start = handle(from).hand_over(&handle(to), until).unwrap();
    take_over(0, BY, Progress::new(start, until))
}

#[test]
fn taking_over_files_gives_the_same_state_as_copying_batches() {
    let (mut from, mut to, mut copy) = (source(), Replica::new(), Replica::new());
    for each in [&mut to, &mut copy] {
        each.apply(vec![receive(0, BY, false)]);
    }
    let files = hand_over(&mut from, &mut to);
    let taken = to.apply(vec![files.clone()]);
    let [Outcome::Imported(has)] = taken[..] else { panic!("{taken:?}") };
    assert_eq!(has, Progress::new(Offset::new(21), Offset::new(60)));
    assert!(
        to.machine().env.table.handle(partition(0)).is_none(),
        "the partition is not visible yet"
    );
    bring(&mut from, &mut copy, 0);
    // The source is written to and trimmed during the move.
    from.apply_in(4, vec![idempotent(30), append(0, 3, 9), trim(0, 25)]);
    let (epoch, state) = sealed(&mut from, 4);
    let mut rest = Vec::new();
    for batch in stored(&mut from, 0, has.high_watermark()) {
        rest.push(import(0, BY, Offset::new(25), batch));
    }
    rest.push(adopt(0, BY, epoch.get(), state));
    for each in [&mut to, &mut copy] {
        let outcomes = each.apply(rest.clone());
        assert_eq!(outcomes.last(), Some(&Outcome::Opened { is_new: true }), "{outcomes:?}");
    }
    assert_eq!(to.view(), copy.view());
    // The node dies before a checkpoint covers the takeover, and the source shard drops the
    // partition.
    from.apply_in(4, vec![close(0)]);
    from.checkpoint();
    to.restart();
    assert_eq!(to.applied, 1);
    for bundle in [vec![files], rest] {
        to.apply(bundle);
    }
    assert_eq!(to.view(), copy.view());
    to.checkpoint();
    to.restart();
    assert_eq!(to.view(), copy.view());
    let mut fresh = Replica::new();
    send(&mut to, &mut fresh);
    assert_eq!(fresh.view(), copy.view());
}

#[test]
fn files_are_taken_over_only_by_an_empty_incoming_partition() {
    let (mut from, mut to) = (source(), Replica::new());
    let early = take_over(0, BY, Progress::new(Offset::new(0), Offset::new(9)));
    assert_eq!(
        to.apply(vec![early.clone()]),
        [Outcome::Misplaced],
        "the shard is not receiving the partition"
    );
    to.apply(vec![receive(0, BY, false)]);
    let files = hand_over(&mut from, &mut to);
    let late = take_over(0, MoveId::new(4), Progress::new(Offset::new(0), Offset::new(60)));
    assert_eq!(to.apply(vec![late]), [Outcome::Misplaced], "the command belongs to another move");
    to.apply(vec![files.clone()]);
    let has = Outcome::Imported(Progress::new(Offset::new(21), Offset::new(60)));
    assert_eq!(
        to.apply(vec![files, early]),
        [has.clone(), has],
        "a repeated takeover has no effect"
    );
    let more = take_over(0, BY, Progress::new(Offset::new(21), Offset::new(70)));
    assert_eq!(to.apply(vec![more]), [Outcome::Misplaced]);
}

/// A node may host both shards, and neither may touch the other's files.
#[test]
fn a_moved_partition_has_its_own_directory() {
    let mut to = Replica::new();
    to.apply(vec![receive(0, BY, false)]);
    let first = Offset::new(0);
    to.apply(vec![import(0, BY, first, at(0, &batch(2, 9)))]);
    to.checkpoint();
    assert!(!to.directory(partition(0)).exists());
    let generation = Ownership::first_generation(Some(BY));
    let root = generation_root(&to.dir.path().join("partitions"), SHARD, generation);
    assert!(root.join(partition(0).to_string()).exists());
    to.restart();
    let row = to.machine().env.table.row(partition(0)).unwrap();
    assert!(!row.ownership.is_open());
    assert_eq!(row.handle.progress().high_watermark(), Offset::new(2));
}

#[test]
fn a_snapshot_carries_partitions_on_the_move() {
    let (mut from, mut to) = (source(), Replica::new());
    to.apply(vec![receive(0, BY, false), open(1)]);
    bring(&mut from, &mut to, 0);
    sealed(&mut from, 4);
    for leader in [&mut from, &mut to] {
        let mut fresh = Replica::new();
        send(leader, &mut fresh);
        assert_eq!(fresh.view(), leader.view());
        fresh.restart();
        assert_eq!(fresh.view(), leader.view());
    }
}

#[test]
fn readers_see_a_seal_at_the_end_of_the_round_together_with_the_final_offsets() {
    let mut replica = Replica::new();
    replica.apply(vec![open(0)]);
    let by = MoveId::new(7);
    let seal = Command::Control(PartitionControl::Seal { partition: partition(0), by });
    let bytes = Bundle { commands: vec![append(0, 3, 1), seal], ..Bundle::default() }.encode();
    let machine = replica.machine();
    let seen = |machine: &ShardStateMachine| {
        let row = machine.env.table.row(partition(0)).unwrap();
        (row.ownership.is_open(), row.handle.progress().high_watermark())
    };
    machine.apply(EntryId::new(Term::new(1), LogIndex::new(2)), Payload::Command(bytes)).unwrap();
    assert_eq!(seen(machine), (true, Offset::ZERO));
    machine.end_of_round();
    assert_eq!(seen(machine), (false, Offset::new(3)));
}
