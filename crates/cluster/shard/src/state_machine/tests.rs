//! The state machine on a real disk, driven as consensus drives it.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_consensus::SnapshotCursor;
use quipu_disk::{DirEntry, Disk, DiskFile, Faults, FaultyDisk, LockGuard, OpenMode, Space};
use quipu_partition::{AppendRefused, CompactionRule};
use quipu_runtime::{Rng, seeds};
use quipu_types::record::{BatchBuilder, Record};
use quipu_types::{LogIndex, Offset, Progress, Term};

use super::*;
use crate::test_batch::{batch, batch_of, partition};

mod archives;
mod moves;
mod queue_markers;
mod transactions;

const SHARD: ShardId = ShardId::new(3);

/// A replica's state machine and the entries it applied.
struct Replica {
    dir: tempfile::TempDir,
    disk: Arc<dyn Disk>,
    machine: Option<ShardStateMachine>,
    applied: u64,
}

/// The state on which two replicas must agree if they applied the same entries.
type View = BTreeMap<PartitionId, (Progress, u32, i32, Ownership)>;

impl Replica {
    fn new() -> Self {
        Self::on(quipu_disk::real())
    }

    /// A replica whose partitions are on `disk`. Its table is always on the real disk.
    fn on(disk: Arc<dyn Disk>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut own = Self { dir, disk, machine: None, applied: 0 };
        own.start();
        own
    }

    /// Opens the state as of the last checkpoint.
    fn start(&mut self) {
        let machine = ShardStateMachine::open(env(self.dir.path(), &self.disk), SHARD).unwrap();
        self.applied = machine.applied_state().applied.map_or(0, |id| id.index.get());
        self.machine = Some(machine);
    }

    /// Simulates a process crash: the page cache survives, process memory does not.
    fn restart(&mut self) {
        self.machine = None;
        self.start();
    }

    fn machine(&mut self) -> &mut ShardStateMachine {
        self.machine.as_mut().expect("started")
    }

    fn apply(&mut self, commands: Vec<Command>) -> Vec<Outcome> {
        self.apply_in(1, commands)
    }

    fn apply_in(&mut self, term: u64, commands: Vec<Command>) -> Vec<Outcome> {
        self.try_apply(term, commands).unwrap()
    }

    fn try_apply(
        &mut self,
        term: u64,
        commands: Vec<Command>,
    ) -> Result<Vec<Outcome>, StateMachineError> {
        self.applied += 1;
        let id = EntryId::new(Term::new(term), LogIndex::new(self.applied));
        let bytes = Bundle { commands, ..Bundle::default() }.encode();
        let reply = self.machine().apply(id, Payload::Command(bytes))?;
        self.machine().end_of_round();
        Ok(reply::decode(&reply.0).unwrap())
    }

    fn state(&self) -> AppliedState {
        let applied = Some(EntryId::new(Term::new(1), LogIndex::new(self.applied)));
        AppliedState { applied, membership: Bytes::from_static(b"three members") }
    }

    fn checkpoint(&mut self) {
        self.try_checkpoint().unwrap();
    }

    fn begin_checkpoint(&mut self) -> CheckpointJob {
        let state = self.state();
        self.machine().begin_checkpoint(state).unwrap()
    }

    fn try_checkpoint(&mut self) -> Result<(), StateMachineError> {
        let state = self.state();
        self.machine().checkpoint(state)
    }

    fn view(&mut self) -> View {
        let hosted = &self.machine().hosted;
        let row = |hosted: &PartitionEntry| {
            let (progress, checksum) = hosted.partition.handle().checksum().unwrap();
            (progress, checksum, hosted.epoch_base, hosted.ownership)
        };
        hosted.iter().map(|(id, hosted)| (*id, row(hosted))).collect()
    }

    fn directory(&self, partition: PartitionId) -> PathBuf {
        self.dir.path().join("partitions").join(partition.to_string())
    }

    fn stages(&self) -> usize {
        std::fs::read_dir(self.dir.path().join("snapshots")).map_or(0, Iterator::count)
    }
}

fn env(dir: &Path, disk: &Arc<dyn Disk>) -> StateMachineEnv {
    StateMachineEnv {
        kv: Store::open(&dir.join("meta")).unwrap(),
        partitions: PartitionEnv {
            disk: Arc::clone(disk),
            root_dir: dir.join("partitions"),
            segment: quipu_segment::Config::default(),
        },
        snapshot_dir: dir.join("snapshots"),
        table: Arc::default(),
        groups: Arc::default(),
        debt: Arc::default(),
        metrics: ShardMetrics::new(SHARD),
    }
}

fn open(index: u32) -> Command {
    open_with(index, PartitionConfig::default())
}

fn open_with(index: u32, config: PartitionConfig) -> Command {
    let partition = partition(index);
    Command::Control(PartitionControl::Open { partition, epoch_base: 0, config })
}

fn close(index: u32) -> Command {
    Command::Control(PartitionControl::Close { partition: partition(index), arrived_by: None })
}

fn trim(index: u32, to: u64) -> Command {
    let to = Offset::new(to);
    Command::Control(PartitionControl::Trim { partition: partition(index), to })
}

fn append(index: u32, count: i32, fill: u8) -> Command {
    Command::Append { partition: partition(index), batch: batch(count, fill) }
}

fn append_large(index: u32, fill: u8) -> Command {
    Command::Append { partition: partition(index), batch: batch_of((-1, -1, -1), 1, fill, 3000) }
}

/// Small segments, so that a trim removes files.
fn small() -> PartitionConfig {
    PartitionConfig { segment_bytes: 16 << 10, segment_age_ms: 0 }
}

fn base_offset(outcome: &Outcome) -> u64 {
    let Outcome::Appended(appended) = outcome else { panic!("{outcome:?}") };
    appended.base_offset.get()
}

/// A bundle of random commands, valid or not.
fn random_bundle(rng: &mut Rng) -> Vec<Command> {
    let pick = |rng: &mut Rng, bound: u64| u32::try_from(rng.below(bound)).unwrap();
    (0..1 + rng.below(8))
        .map(|_| {
            let index = pick(rng, 6);
            match rng.below(26) {
                20.. => moves::random(rng, index),
                0 => open_with(index, small()),
                1 => close(index),
                2 | 3 => trim(index, rng.below(300)),
                4..12 => append(index, 1 + i32::try_from(rng.below(5)).unwrap(), 1),
                12 => append_large(index, 2),
                _ => {
                    let producer = (
                        i64::from(pick(rng, 3)),
                        i16::try_from(rng.below(2)).unwrap(),
                        i32::try_from(rng.below(6)).unwrap(),
                    );
                    let batch = batch_of(producer, 1, 3, 0);
                    Command::Append { partition: partition(index), batch }
                }
            }
        })
        .collect()
}

#[test]
fn offsets_are_assigned_at_apply_dense_per_partition() {
    let mut replica = Replica::new();
    let outcomes = replica.apply(vec![open(1), open(2)]);
    assert_eq!(outcomes, [Outcome::Opened { is_new: true }, Outcome::Opened { is_new: true }]);
    let outcomes = replica.apply(vec![append(1, 3, 1), append(2, 1, 1), append(1, 2, 1)]);
    assert_eq!(outcomes.iter().map(base_offset).collect::<Vec<_>>(), [0, 0, 3]);
    assert_eq!(replica.apply(vec![append(9, 1, 1)]), [Outcome::UnknownPartition]);
    assert_eq!(base_offset(&replica.apply(vec![append(1, 1, 1)])[0]), 5);
}

#[test]
fn the_leader_epoch_of_a_stored_batch_is_base_plus_term() {
    let mut replica = Replica::new();
    let command = PartitionControl::Open {
        partition: partition(1),
        epoch_base: 10,
        config: PartitionConfig::default(),
    };
    replica.apply_in(4, vec![Command::Control(command), append(1, 1, 1)]);
    let handle = replica.machine().env.table.handle(partition(1)).unwrap();
    let stored = handle.read(Offset::ZERO, 1 << 20).unwrap();
    let header = quipu_types::record::BatchHeader::decode(&stored[0]).unwrap();
    assert_eq!(header.leader_epoch.get(), 14);
}

#[test]
fn a_retry_gets_its_first_offset_and_a_gap_its_reason() {
    let mut replica = Replica::new();
    replica.apply(vec![open(1)]);
    let of = |sequence| Command::Append {
        partition: partition(1),
        batch: batch_of((7, 0, sequence), 1, 1, 0),
    };
    replica.apply(vec![append(1, 4, 1), of(0)]);
    let outcomes = replica.apply(vec![of(0), of(5)]);
    let Outcome::Appended(again) = &outcomes[0] else { panic!("{outcomes:?}") };
    assert!(again.is_duplicate);
    assert_eq!(again.base_offset, Offset::new(4));
    assert!(
        matches!(&outcomes[1], Outcome::Refused(AppendRefused::OutOfOrderSequence { .. })),
        "{outcomes:?}"
    );
}

/// Two replicas with different checkpoints and restarts produce the same outcomes and hold the same
/// bytes.
#[test]
fn the_same_entries_give_the_same_outcomes_and_bytes_whatever_happens_to_a_replica() {
    compare_steady_and_shaken(0..6);
}

#[test]
#[ignore = "long: a wide range of seeds"]
fn the_same_entries_give_the_same_outcomes_and_bytes_in_a_wide_range_of_seeds() {
    compare_steady_and_shaken(6..24);
}

fn compare_steady_and_shaken(offsets: std::ops::Range<u64>) {
    for seed in seeds(offsets) {
        let mut rng = Rng::seeded(seed);
        let (mut steady, mut shaken) = (Replica::new(), Replica::new());
        let mut log: Vec<Vec<Command>> = Vec::new();
        let mut in_progress: Option<CheckpointJob> = None;
        for _ in 0..60 {
            let bundle = random_bundle(&mut rng);
            log.push(bundle.clone());
            let outcomes = steady.apply(bundle.clone());
            assert_eq!(shaken.apply(bundle), outcomes, "seed {seed}, entry {}", log.len());
            match rng.below(12) {
                0 if in_progress.is_none() => shaken.checkpoint(),
                2 if in_progress.is_none() => in_progress = Some(shaken.begin_checkpoint()),
                3 | 4 => {
                    if let Some(job) = in_progress.take() {
                        job().unwrap();
                        shaken.machine().end_checkpoint();
                    }
                }
                1 => {
                    // The pending checkpoint may or may not become durable. The state machine never
                    // learns which.
                    if let Some(job) = in_progress.take().filter(|_| rng.below(2) == 0) {
                        job().unwrap();
                    }
                    shaken.restart();
                    let done = usize::try_from(shaken.applied).unwrap();
                    for bundle in &log[done..] {
                        shaken.apply(bundle.clone());
                    }
                }
                _ => {}
            }
            assert_eq!(shaken.view(), steady.view(), "seed {seed}, entry {}", log.len());
        }
    }
}

/// Entries applied during a checkpoint belong to the next one, even if they remove data.
#[test]
fn a_checkpoint_captures_the_state_at_its_start() {
    let mut replica = Replica::new();
    replica.apply(vec![open(1), open(2), append(1, 3, 1), append(2, 3, 1)]);
    let before = replica.view();
    let job = replica.begin_checkpoint();
    let trim = PartitionControl::Trim { partition: partition(1), to: Offset::new(3) };
    let close = PartitionControl::Close { partition: partition(2), arrived_by: None };
    replica.apply(vec![append(1, 2, 2), Command::Control(trim), Command::Control(close)]);
    replica.apply(vec![open(2), append(2, 1, 7)]);
    let after = replica.view();
    assert!(replica.machine().env.debt.bytes() > 0);
    job().unwrap();
    replica.machine().end_checkpoint();
    assert!(
        replica.machine().env.debt.is_dirty(),
        "the last two entries are not covered by the checkpoint"
    );
    assert_eq!(replica.view(), after);

    replica.restart();
    assert_eq!((replica.applied, replica.view()), (1, before));
}

#[test]
fn a_restart_comes_back_at_the_checkpoint_and_applies_the_rest_again() {
    let mut replica = Replica::new();
    replica.apply(vec![open(1), append(1, 2, 1)]);
    replica.checkpoint();
    let at_checkpoint = replica.view();
    replica.apply(vec![append(1, 2, 2), open(2), append(2, 1, 1)]);
    let at_end = replica.view();
    replica.restart();
    assert_eq!(replica.applied, 1);
    assert_eq!(replica.machine().applied_state().membership, "three members");
    assert_eq!(replica.view(), at_checkpoint);
    replica.apply(vec![append(1, 2, 2), open(2), append(2, 1, 1)]);
    assert_eq!(replica.view(), at_end);
}

#[test]
fn a_closed_partition_keeps_its_directory_until_the_checkpoint_that_forgets_it() {
    let mut replica = Replica::new();
    replica.apply(vec![open(1), append(1, 2, 1)]);
    replica.checkpoint();
    let before = replica.view();
    assert_eq!(
        replica.apply(vec![close(1), close(1)]),
        [Outcome::Closed, Outcome::UnknownPartition]
    );
    assert!(replica.view().is_empty());
    assert!(replica.directory(partition(1)).exists());
    replica.restart();
    assert_eq!(replica.view(), before, "the close was not durable");
    replica.apply(vec![close(1)]);
    replica.checkpoint();
    assert!(!replica.directory(partition(1)).exists());
    replica.restart();
    assert!(replica.view().is_empty());
}

#[test]
fn a_start_finishes_the_removal_that_a_crash_cut_short() {
    let mut replica = Replica::new();
    replica.apply(vec![open(1), append(1, 2, 1)]);
    replica.checkpoint();
    replica.apply(vec![close(1)]);
    replica.checkpoint();
    // As if the process had died between the checkpoint and the removal.
    std::fs::create_dir_all(replica.directory(partition(1))).unwrap();
    replica.restart();
    assert!(!replica.directory(partition(1)).exists());
}

#[test]
fn a_partition_opened_again_before_a_checkpoint_starts_empty_and_spares_the_old_files() {
    let mut replica = Replica::new();
    replica.apply(vec![open(1), append(1, 7, 1)]);
    replica.checkpoint();
    let before = replica.view();
    let again = vec![close(1), open(1), append(1, 1, 9)];
    assert_eq!(base_offset(&replica.apply(again.clone())[2]), 0);
    let after = replica.view();
    replica.restart();
    assert_eq!(replica.view(), before);
    replica.apply(again);
    replica.checkpoint();
    assert_eq!(replica.view(), after);
    assert!(
        !replica.directory(partition(1)).exists(),
        "the files of the first instance are deleted"
    );
    replica.restart();
    assert_eq!(replica.view(), after);
}

#[test]
fn opening_again_only_raises_the_epoch_base() {
    let mut replica = Replica::new();
    replica.apply(vec![open(1), append(1, 1, 1)]);
    for (epoch_base, expected) in [(5, 5), (3, 5)] {
        let config = PartitionConfig::default();
        let partition = partition(1);
        let command = PartitionControl::Open { partition, epoch_base, config };
        let outcomes = replica.apply(vec![Command::Control(command)]);
        assert_eq!(outcomes, [Outcome::Opened { is_new: false }]);
        assert_eq!(replica.view()[&partition].2, expected);
    }
    replica.checkpoint();
    replica.restart();
    assert_eq!(replica.view()[&partition(1)].2, 5);
}

#[test]
fn an_entry_that_cannot_be_read_stops_the_replica() {
    let mut replica = Replica::new();
    let id = EntryId::new(Term::new(1), LogIndex::new(1));
    let garbage = Payload::Command(Bytes::from_static(b"\x09not a bundle"));
    let error = replica.machine().apply(id, garbage).unwrap_err();
    assert!(error.to_string().contains("bundle version 9"), "{error}");
}

#[test]
fn thousands_of_empty_partitions_open_quickly() {
    let mut replica = Replica::new();
    for first in (0..3000).step_by(1000) {
        replica.apply((first..first + 1000).map(open).collect());
    }
    replica.checkpoint();
    // One start may be slow because the machine is busy; ten slow starts in a row are a real
    // problem.
    let mut took = Vec::new();
    let is_quick = (0..10).any(|_| {
        replica.machine = None;
        let started = quipu_runtime::Clock::thread_instant();
        replica.start();
        let elapsed = started.elapsed();
        took.push(elapsed);
        elapsed.as_millis() < 1500
    });
    assert_eq!(replica.machine().hosted.len(), 3000);
    assert!(is_quick, "opening took {took:?}");
}

// --- snapshots ---

/// Sends a snapshot and returns the number of bytes transferred.
fn transfer(
    source: &dyn SnapshotSource,
    receiver: &mut dyn SnapshotReceiver,
) -> Result<usize, StateMachineError> {
    let (have, mut cursor, mut bytes) = (receiver.have(), SnapshotCursor::default(), 0);
    while let Some(chunk) = source.chunk(&have, &mut cursor)? {
        bytes += chunk.len();
        receiver.write(chunk)?;
    }
    receiver.finish()?;
    Ok(bytes)
}

fn send(leader: &mut Replica, follower: &mut Replica) -> usize {
    try_send(leader, follower).unwrap()
}

fn try_send(leader: &mut Replica, follower: &mut Replica) -> Result<usize, StateMachineError> {
    let source = leader.machine().snapshot()?;
    let mut receiver = follower.machine().receiver(source.manifest())?;
    let bytes = transfer(&*source, &mut *receiver)?;
    follower.machine().install(leader.state(), receiver)?;
    follower.applied = leader.applied;
    Ok(bytes)
}

/// A leader with closed, trimmed, empty and non-empty partitions, and with idempotent producers.
fn busy_leader() -> Replica {
    let mut leader = Replica::new();
    leader.apply((0..5).map(|index| open_with(index, small())).collect());
    for n in 0..40 {
        let batch = batch_of((7, 0, n), 1, 5, 0);
        let idempotent = Command::Append { partition: partition(2), batch };
        leader.apply(vec![append_large(0, 1), append(1, 3, 2), idempotent]);
    }
    leader.apply(vec![trim(0, 30), close(4)]);
    leader
}

#[test]
fn a_snapshot_makes_a_fresh_replica_equal() {
    let mut leader = busy_leader();
    let mut follower = Replica::new();
    send(&mut leader, &mut follower);
    assert_eq!(follower.view(), leader.view());
    // The producer state was transferred too, so a retry is recognized.
    let retry = Command::Append { partition: partition(2), batch: batch_of((7, 0, 39), 1, 5, 0) };
    let outcomes = leader.apply(vec![retry.clone(), append(0, 1, 1)]);
    assert_eq!(follower.apply(vec![retry, append(0, 1, 1)]), outcomes);
    assert!(matches!(&outcomes[0], Outcome::Appended(appended) if appended.is_duplicate));
    // The installed snapshot is durable.
    follower.restart();
    assert_eq!(follower.stages(), 0, "the stage is removed");
    follower.apply(vec![append(0, 1, 1)]);
    assert_eq!(follower.view()[&partition(0)], leader.view()[&partition(0)]);
}

#[test]
fn a_snapshot_carries_only_what_the_follower_lacks() {
    let (mut leader, mut follower) = (Replica::new(), Replica::new());
    for replica in [&mut leader, &mut follower] {
        replica.apply(vec![open(1), open(2)]);
        for _ in 0..100 {
            replica.apply(vec![append_large(1, 1)]);
        }
    }
    leader.apply(vec![append(1, 1, 9), append(2, 1, 9)]);
    let bytes = send(&mut leader, &mut follower);
    assert!(bytes < 1000, "{bytes} bytes for two small batches");
    assert_eq!(follower.view(), leader.view());
}

#[test]
fn a_partition_behind_the_leaders_log_start_starts_empty() {
    let (mut leader, mut follower) = (Replica::new(), Replica::new());
    for replica in [&mut leader, &mut follower] {
        replica.apply(vec![open_with(1, small()), append_large(1, 1)]);
    }
    follower.checkpoint();
    let before = follower.view();
    for n in 0..40 {
        leader.apply(vec![append_large(1, n)]);
    }
    leader.apply(vec![trim(1, 30)]);
    // The install is complete except for the checkpoint, so a crash restores the old state.
    let source = leader.machine().snapshot().unwrap();
    let mut receiver = follower.machine().receiver(source.manifest()).unwrap();
    transfer(&*source, &mut *receiver).unwrap();
    install_without_checkpoint(&mut follower, receiver);
    follower.restart();
    assert_eq!(follower.view(), before);
    send(&mut leader, &mut follower);
    assert_eq!(follower.view(), leader.view());
    follower.restart();
    assert_eq!(follower.view(), leader.view());
    let files = std::fs::read_dir(follower.directory(partition(1))).unwrap();
    let total: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
    assert!(total < 16 * 3200, "{total} bytes on disk: the discarded segments should be deleted");
}

#[test]
fn an_interrupted_transfer_is_resumed_by_the_next_from_any_sender() {
    let (mut leader, mut follower) = (Replica::new(), Replica::new());
    leader.apply(vec![open(0), open(1), open(2)]);
    for n in 0..250 {
        leader.apply(vec![append_large(0, n), append_large(1, n), append_large(2, n)]);
    }
    let source = leader.machine().snapshot().unwrap();
    let mut receiver = follower.machine().receiver(source.manifest()).unwrap();
    let (have, mut cursor, mut received) = (receiver.have(), SnapshotCursor::default(), 0);
    for _ in 0..2 {
        let chunk = source.chunk(&have, &mut cursor).unwrap().unwrap();
        received += chunk.len();
        receiver.write(chunk).unwrap();
    }
    drop(receiver);
    assert_eq!(follower.stages(), 1, "the stage is kept for the next transfer");

    // The log has grown, and one partition was reopened, so its transfer restarts.
    leader.apply(vec![append_large(0, 1), append_large(2, 1), close(1), open(1), append(1, 2, 7)]);
    let mut whole = Replica::new();
    let all = send(&mut leader, &mut whole);
    let rest = send(&mut leader, &mut follower);
    assert!(
        rest + received / 4 < all,
        "the resumed transfer sent {rest} of {all} bytes, after {received} were received earlier"
    );
    assert_eq!(follower.view(), leader.view());
    assert_eq!(follower.stages(), 0);
    follower.restart();
    assert_eq!(follower.view(), leader.view());
}

/// A record with a key. Without a value it is a tombstone.
fn keyed(index: u32, key: &'static str, value: Option<Vec<u8>>) -> Command {
    let timestamp = TimestampMs::new(1_000);
    let key = Some(Bytes::from_static(key.as_bytes()));
    let record = Record { timestamp, key, value: value.map(Bytes::from), headers: Vec::new() };
    let mut builder = BatchBuilder::new(timestamp);
    builder.push(&record).unwrap();
    Command::Append { partition: partition(index), batch: builder.finish_plain() }
}

/// The scenario: the follower was down when a tombstone was written, and the leader has already
/// removed that tombstone by compaction.
#[test]
fn what_was_deleted_does_not_come_back_with_a_snapshot() {
    let (mut leader, mut follower) = (Replica::new(), Replica::new());
    for replica in [&mut leader, &mut follower] {
        replica.apply(vec![open_with(1, small()), open(2)]);
        replica.apply(vec![keyed(1, "K", Some(vec![1])), append(2, 3, 1)]);
    }
    follower.checkpoint();
    leader.apply(vec![keyed(1, "K", None)]);
    for n in 0..40 {
        leader.apply(vec![keyed(1, "other", Some(vec![n; 3_000])), append(2, 1, n)]);
    }
    leader.checkpoint();
    let handle = leader.machine().hosted[&partition(1)].partition.handle();
    let rule = CompactionRule {
        until: Offset::new(u64::MAX),
        now: TimestampMs::new(5_000),
        lag_min_ms: 0,
        lag_max_ms: 0,
        tombstone_ms: 0,
        keys_max: 1_000,
        joins: true,
    };
    let sent = handle.hold();
    assert!(
        handle.compact(rule).unwrap().records > 1,
        "compaction removes K's first value and other records"
    );
    assert_eq!(handle.compact(rule).unwrap().records, 0, "a reader may need the tombstone");
    drop(sent);
    assert_eq!(handle.compact(rule).unwrap().records, 1);

    let refused = try_send(&mut leader, &mut follower).unwrap_err().to_string();
    assert!(refused.contains("it must be transferred whole"), "{refused}");
    send(&mut leader, &mut follower);
    assert_eq!(follower.view(), leader.view());
    follower.restart();
    assert_eq!(follower.view(), leader.view());
}

#[test]
fn a_newer_transfer_supersedes_the_previous_one_and_resumes_its_data() {
    let (mut leader, mut follower) = (Replica::new(), Replica::new());
    leader.apply(vec![open(0), open(1)]);
    for n in 0..250 {
        leader.apply(vec![append_large(0, n), append_large(1, n)]);
    }
    let source = leader.machine().snapshot().unwrap();
    let mut old = follower.machine().receiver(source.manifest()).unwrap();
    let (have, mut cursor) = (old.have(), SnapshotCursor::default());
    old.write(source.chunk(&have, &mut cursor).unwrap().unwrap()).unwrap();
    let mut new = follower.machine().receiver(source.manifest()).unwrap();
    let late = source.chunk(&have, &mut cursor).unwrap().unwrap();
    let refused = old.write(late).unwrap_err().to_string();
    assert!(refused.contains("superseded by a newer transfer"), "{refused}");
    let rest = transfer(&*source, &mut *new).unwrap();
    assert!(
        rest < 900_000,
        "{rest} bytes were sent, although the first megabyte was already staged"
    );
    // The stage is complete, so a transfer that starts now does not take it over.
    let newest = follower.machine().receiver(source.manifest()).unwrap();
    follower.machine().install(leader.state(), new).unwrap();
    follower.applied = leader.applied;
    assert_eq!(follower.view(), leader.view());
    drop(newest);
    drop(old);
}

#[test]
fn a_partial_transfer_is_deleted_once_the_replica_applies_the_log_again() {
    let (mut leader, mut follower) = (Replica::new(), Replica::new());
    for replica in [&mut leader, &mut follower] {
        replica.apply(vec![open(0)]);
    }
    leader.apply(vec![append_large(0, 1)]);
    let source = leader.machine().snapshot().unwrap();
    let mut receiver = follower.machine().receiver(source.manifest()).unwrap();
    let chunk = source.chunk(&receiver.have(), &mut SnapshotCursor::default()).unwrap().unwrap();
    receiver.write(chunk).unwrap();
    drop(receiver);
    assert_eq!(follower.stages(), 1, "the stage is kept for the next transfer");
    follower.apply(vec![append_large(0, 1)]);
    assert_eq!(follower.stages(), 0);
    assert_eq!(send(&mut leader, &mut follower), 0, "nothing is missing");
    assert_eq!(follower.view(), leader.view());
}

/// Performs all steps of an install except the final checkpoint.
fn install_without_checkpoint(follower: &mut Replica, received: Box<dyn SnapshotReceiver>) {
    let receiver = *received.into_any().downcast::<Receiver>().unwrap();
    let (manifest, staged) = receiver.into_parts();
    let machine = follower.machine();
    machine.drop_closed_partitions(&manifest);
    let mut reader = staged.reader();
    for row in &manifest.rows {
        machine.install_partition(row, &mut reader).unwrap();
    }
    assert!(reader.is_at_end());
    // The process dies here, before it removes the stage.
    drop(reader);
    std::mem::forget(staged);
}

#[test]
fn an_earlier_instance_of_a_partition_is_not_continued() {
    let (mut leader, mut follower) = (Replica::new(), Replica::new());
    for replica in [&mut leader, &mut follower] {
        replica.apply(vec![open(1), open(2), append(1, 3, 1), append(2, 3, 1)]);
    }
    follower.checkpoint();
    // One partition is shorter than before, and one is longer.
    leader.apply(vec![close(1), open(1), append(1, 1, 7), close(2), open(2), append(2, 9, 7)]);
    send(&mut leader, &mut follower);
    assert_eq!(follower.view(), leader.view());
    follower.restart();
    assert_eq!(follower.view(), leader.view());
}

#[test]
fn a_crash_in_the_middle_of_an_install_leaves_the_old_state() {
    let mut leader = busy_leader();
    let mut follower = Replica::new();
    // Four partitions: closed on the leader, behind the leader's log start, continued, and
    // unchanged.
    follower.apply(vec![open(4), open_with(0, small()), open_with(1, small()), open(8)]);
    follower.apply(vec![append(4, 1, 1), append_large(0, 1), append(1, 3, 2), append(8, 1, 1)]);
    follower.checkpoint();
    let before = follower.view();
    for _ in 0..2 {
        let source = leader.machine().snapshot().unwrap();
        let mut receiver = follower.machine().receiver(source.manifest()).unwrap();
        transfer(&*source, &mut *receiver).unwrap();
        install_without_checkpoint(&mut follower, receiver);
        assert_eq!(follower.stages(), 1);
        follower.restart();
        assert_eq!(follower.view(), before);
        assert_eq!(follower.stages(), 0, "a start removes unreferenced stages");
    }
    send(&mut leader, &mut follower);
    assert_eq!(follower.view(), leader.view());
    follower.restart();
    assert_eq!(follower.view(), leader.view());
}

#[test]
fn a_half_received_snapshot_is_invisible() {
    let mut leader = busy_leader();
    let mut follower = Replica::new();
    let source = leader.machine().snapshot().unwrap();
    let mut receiver = follower.machine().receiver(source.manifest()).unwrap();
    let (have, mut cursor) = (receiver.have(), SnapshotCursor::default());
    receiver.write(source.chunk(&have, &mut cursor).unwrap().unwrap()).unwrap();
    assert!(follower.view().is_empty());
    assert_eq!(follower.stages(), 1);
    drop(receiver);
    assert!(follower.view().is_empty());
    follower.restart();
    assert!(follower.view().is_empty());
    assert_eq!(follower.stages(), 0, "a start removes unreferenced stages");
}

#[test]
fn a_snapshot_view_is_unaffected_by_later_applies() {
    let mut leader = busy_leader();
    let at_view = leader.view();
    let state = leader.state();
    let source = leader.machine().snapshot().unwrap();
    let mut follower = Replica::new();
    let mut receiver = follower.machine().receiver(source.manifest()).unwrap();
    for n in 0..50 {
        leader.apply(vec![append_large(0, n), append(1, 1, n), append(2, 1, 1)]);
    }
    leader.checkpoint();
    transfer(&*source, &mut *receiver).unwrap();
    follower.machine().install(state, receiver).unwrap();
    assert_eq!(follower.view(), at_view);
}

#[test]
fn a_transfer_continues_although_its_data_is_trimmed() {
    let mut leader = busy_leader();
    let (at_view, state) = (leader.view(), leader.state());
    let source = leader.machine().snapshot().unwrap();
    let mut follower = Replica::new();
    let mut receiver = follower.machine().receiver(source.manifest()).unwrap();
    for n in 0..50 {
        leader.apply(vec![append_large(0, n)]);
    }
    leader.apply(vec![trim(0, 80)]);
    leader.checkpoint();
    let size = |leader: &mut Replica| {
        leader.machine().hosted[&partition(0)].partition.handle().size_bytes()
    };
    let held = size(&mut leader);
    transfer(&*source, &mut *receiver).unwrap();
    follower.machine().install(state, receiver).unwrap();
    assert_eq!(follower.view(), at_view);
    // Nothing needs the files any more.
    drop(source);
    leader.apply(vec![append(1, 1, 1)]);
    leader.checkpoint();
    assert!(size(&mut leader) < held, "the size has not dropped below {held} bytes");
}

#[test]
fn damaged_missing_and_repeated_chunks_are_refused() {
    let mut leader = Replica::new();
    leader.apply(vec![open(1), open(2)]);
    let large = |index| Command::Append {
        partition: partition(index),
        batch: batch_of((-1, -1, -1), 1, 1, 700 << 10),
    };
    for _ in 0..4 {
        leader.apply(vec![large(1), large(2)]);
    }
    let source = leader.machine().snapshot().unwrap();
    // Use a separate follower per receiver, because a second receiver on the same follower would
    // resume the first.
    let mut followers: Vec<Replica> = (0..5).map(|_| Replica::new()).collect();
    let mut left = followers.iter_mut();
    let mut fresh = || left.next().unwrap().machine().receiver(source.manifest()).unwrap();
    let (mut chunks, mut cursor) = (Vec::new(), SnapshotCursor::default());
    let have = fresh().have();
    while let Some(chunk) = source.chunk(&have, &mut cursor).unwrap() {
        chunks.push(chunk);
    }
    assert!(chunks.len() > 3, "{} chunks", chunks.len());

    let mut damaged = chunks[0].to_vec();
    damaged[5000] ^= 1;
    assert!(fresh().write(Bytes::from(damaged)).is_err());

    let mut receiver = fresh();
    receiver.write(chunks[0].clone()).unwrap();
    assert!(receiver.write(chunks[0].clone()).is_err(), "repeated");

    let mut receiver = fresh();
    receiver.write(chunks[0].clone()).unwrap();
    assert!(receiver.write(chunks[2].clone()).is_err(), "a chunk was skipped");

    let mut receiver = fresh();
    receiver.write(chunks[0].clone()).unwrap();
    assert!(receiver.finish().is_err(), "the last chunks are missing");

    let mut manifest = source.manifest().to_vec();
    manifest[20] ^= 1;
    assert!(Replica::new().machine().receiver(Bytes::from(manifest)).is_err());
}

// --- a disk that fails ---

/// The steps during which a follower may lose power: it applies the start of the leader's log with
/// two checkpoints, then installs a snapshot of the rest.
fn live_through(
    log: &[Vec<Command>],
    leader: &mut Replica,
    follower: &mut Replica,
) -> Result<(), StateMachineError> {
    for (place, bundle) in log[..log.len() / 2].iter().enumerate() {
        follower.try_apply(1, bundle.clone())?;
        if place % 10 == 9 {
            follower.try_checkpoint()?;
        }
    }
    try_send(leader, follower).map(drop)
}

/// A log with closed, reopened, trimmed and large partitions, and the leader that applied it.
fn long_log(seed: u64) -> (Vec<Vec<Command>>, Replica) {
    let mut rng = Rng::seeded(seed);
    let mut log = vec![(0..6).map(|index| open_with(index, small())).collect()];
    for _ in 0..50 {
        let mut bundle = random_bundle(&mut rng);
        bundle.extend((0..8).map(|fill| append_large(fill.into(), fill)));
        log.push(bundle);
    }
    let mut leader = Replica::new();
    for bundle in &log {
        leader.apply(bundle.clone());
    }
    (log, leader)
}

#[test]
fn a_power_cut_at_any_write_is_recovered_by_replaying_the_log() {
    let (log, mut leader) = long_log(1);
    let expected = leader.view();
    let whole = FaultyDisk::new(0, Faults::default());
    let mut follower = Replica::on(Arc::new(whole.clone()));
    live_through(&log, &mut leader, &mut follower).unwrap();
    assert_eq!(follower.view(), expected);
    let changes = whole.mutations();
    assert!(changes > 100, "only {changes} disk mutations");

    let mut died_in_between = 0;
    for seed in seeds(0..60) {
        let cut = 1 + (seed % 60) * changes / 60;
        let faults = Faults { power_cut_at: Some(cut), ..Faults::default() };
        let disk = FaultyDisk::new(seed, faults);
        let mut follower = Replica::on(Arc::new(disk.clone()));
        let lived = live_through(&log, &mut leader, &mut follower);
        follower.machine = None;
        follower.disk = Arc::new(disk.power_cut());
        follower.start();
        let done = usize::try_from(follower.applied).unwrap();
        died_in_between += usize::from(lived.is_err() && done > 0);
        for bundle in &log[done..] {
            follower.apply(bundle.clone());
        }
        assert_eq!(follower.view(), expected, "power cut at mutation {cut} of {changes}");
        assert_eq!(follower.stages(), 0);
    }
    assert!(died_in_between > 20, "only {died_in_between} power cuts happened after a checkpoint");
}

#[test]
fn a_failed_flush_is_an_error_and_the_old_checkpoint_stays() {
    let (log, _leader) = long_log(2);
    let disk = FaultyDisk::new(7, Faults::default());
    let mut replica = Replica::on(Arc::new(disk.clone()));
    for bundle in &log[..10] {
        replica.apply(bundle.clone());
    }
    replica.checkpoint();
    let before = replica.view();
    for bundle in &log[10..] {
        replica.apply(bundle.clone());
    }
    disk.set_faults(Faults { sync_fails_at: Some(2), ..Faults::default() });
    let error = replica.try_checkpoint().unwrap_err();
    assert!(error.to_string().contains("flush partition"), "{error}");
    replica.machine = None;
    replica.disk = Arc::new(disk.power_cut());
    replica.start();
    assert_eq!(replica.applied, 10);
    assert_eq!(replica.view(), before);
}

/// A disk that records, at each removal, which checkpoint was durable in the table at that time.
#[derive(Debug)]
struct Witness {
    disk: Arc<dyn Disk>,
    kv: Mutex<Option<Store>>,
    removals: Mutex<Vec<u64>>,
}

impl Witness {
    fn note(&self, path: &Path) {
        let kv = self.kv.lock();
        let is_partition = path.components().any(|part| part.as_os_str() == "partitions");
        let is_there = is_partition && self.disk.exists(path).unwrap();
        let Some(kv) = kv.as_ref().filter(|_| is_there) else { return };
        let row = kv.get(&Key::ShardCheckpoint(SHARD)).unwrap().unwrap();
        let applied = ShardRow::decode(&row).unwrap().applied.unwrap();
        self.removals.lock().push(applied.index.get());
    }
}

impl Disk for Witness {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        self.disk.open(path, mode)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir_all(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir(path)
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.disk.read_dir(path)
    }

    fn rename(&self, source: &Path, target: &Path) -> io::Result<()> {
        self.disk.rename(source, target)
    }

    fn link(&self, file: &Path, name: &Path) -> io::Result<()> {
        self.disk.link(file, name)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.note(path);
        self.disk.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.note(path);
        self.disk.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_dir(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.disk.exists(path)
    }

    fn free_space(&self, path: &Path) -> io::Result<Space> {
        self.disk.free_space(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn LockGuard>> {
        self.disk.lock(path)
    }
}

/// Covers trimmed segments, closed partitions, and data that an install discards.
#[test]
fn nothing_is_removed_before_the_checkpoint_that_forgets_it_is_durable() {
    let witness = Arc::new(Witness {
        disk: quipu_disk::real(),
        kv: Mutex::new(None),
        removals: Mutex::new(Vec::new()),
    });
    let removals = || std::mem::take(&mut *witness.removals.lock());
    let (mut leader, mut replica) = (Replica::new(), Replica::on(witness.clone()));
    for replica in [&mut leader, &mut replica] {
        replica.apply((1..4).map(|index| open_with(index, small())).collect());
        for n in 0..20 {
            replica.apply((1..4).map(|index| append_large(index, n)).collect());
        }
    }
    replica.checkpoint();
    *witness.kv.lock() = Some(replica.machine().env.kv.clone());

    replica.apply(vec![trim(1, 18), close(2)]);
    leader.apply(vec![trim(1, 18), close(2)]);
    assert!(removals().is_empty());
    replica.checkpoint();
    let seen = removals();
    assert!(seen.len() > 2 && seen.iter().all(|applied| *applied == 22), "{seen:?}");

    for n in 0..60 {
        leader.apply(vec![append_large(1, n)]);
    }
    leader.apply(vec![trim(1, 70), close(3)]);
    send(&mut leader, &mut replica);
    let (seen, end) = (removals(), leader.applied);
    assert!(seen.len() > 1 && seen.iter().all(|applied| *applied == end), "{seen:?}");
    assert_eq!(replica.view(), leader.view());
    // Close the table before its directory is removed.
    *witness.kv.lock() = None;
}
