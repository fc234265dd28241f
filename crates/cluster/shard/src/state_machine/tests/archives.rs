//! Archived partitions: releases, snapshots and moves.

use quipu_partition::PartitionHandle;
use quipu_partition::archive::Entry;

use super::moves::{BY, adopt, bring, receive, sealed};
use super::*;

/// The log has the offsets 2 to 20, in segments of five.
fn filled() -> Replica {
    let mut replica = Replica::new();
    replica.apply(vec![open_with(0, small())]);
    extend(&mut replica, 20);
    replica.apply(vec![trim(0, 2)]);
    replica
}

fn extend(replica: &mut Replica, batches: usize) {
    replica.apply(vec![append_large(0, 1); batches]);
}

fn hosted(replica: &mut Replica) -> table::HostedPartition {
    replica.machine().env.table.row(partition(0)).unwrap()
}

fn handle(replica: &mut Replica) -> PartitionHandle {
    hosted(replica).handle
}

/// The command that adds one object, up to `end`.
fn upload(replica: &mut Replica, end: u64) -> Command {
    let hosted = hosted(replica);
    let mut section = hosted.archive();
    let entry = Entry {
        start: section.end(),
        end: Offset::new(end),
        version: section.version(),
        ..Entry::default()
    };
    section.append(entry, Offset::ZERO).unwrap();

    Command::Control(PartitionControl::Archive {
        partition: partition(0),
        arrived_by: hosted.ownership.arrived_by,
        archive: Arc::new(section),
    })
}

/// Returns the new version.
fn archive(replica: &mut Replica, end: u64) -> u64 {
    let command = upload(replica, end);
    let outcomes = replica.apply(vec![command]);
    let [Outcome::Archived(Ok(version))] = outcomes[..] else { panic!("{outcomes:?}") };
    version
}

/// Checks the local start before and after a restart.
#[track_caller]
fn assert_starts_at(replica: &mut Replica, local_start: u64) {
    let local_start = Offset::new(local_start);
    assert_eq!(handle(replica).local_start(), local_start);

    replica.restart();
    let handle = handle(replica);
    assert_eq!(handle.local_start(), local_start);
    assert_eq!(handle.progress().log_start(), Offset::new(2));
    assert!(handle.damaged_at_open().is_empty());
    handle.read(local_start, 1).unwrap();
}

#[test]
fn only_archived_segments_are_released_and_only_after_a_checkpoint_without_a_hold() {
    let mut replica = filled();
    archive(&mut replica, 12);
    replica.checkpoint();
    assert!(!replica.machine().has_local_changes());

    handle(&mut replica).release(Offset::new(20));
    assert!(replica.machine().has_local_changes());
    assert_starts_at(&mut replica, 2);

    let handle = handle(&mut replica);
    let hold = handle.hold();
    handle.release(Offset::new(20));
    replica.checkpoint();
    assert_eq!(handle.released_end(), Offset::ZERO);
    assert!(replica.machine().has_local_changes());

    drop(hold);
    replica.checkpoint();
    assert_eq!(handle.first_offset(), Offset::new(10));
    assert_starts_at(&mut replica, 10);
}

#[test]
fn a_snapshot_in_flight_holds_only_the_segments_that_it_has_yet_to_send() {
    let mut leader = filled();
    for _ in 0..20 {
        extend(&mut leader, 20);
    }
    archive(&mut leader, 12);

    let mut follower = Replica::new();
    let source = leader.machine().snapshot().unwrap();
    let mut receiver = follower.machine().receiver(source.manifest()).unwrap();
    let (have, mut cursor) = (receiver.have(), SnapshotCursor::default());
    receiver.write(source.chunk(&have, &mut cursor).unwrap().unwrap()).unwrap();

    archive(&mut leader, 420);
    let handle = handle(&mut leader);
    for to in [10, 400] {
        handle.release(Offset::new(to));
        leader.checkpoint();
        assert_eq!(handle.first_offset(), Offset::new(10), "{to}");
    }

    while let Some(chunk) = source.chunk(&have, &mut cursor).unwrap() {
        receiver.write(chunk).unwrap();
    }
    receiver.finish().unwrap();
    leader.checkpoint();
    assert_eq!(handle.first_offset(), Offset::new(400));
}

#[test]
fn a_release_during_a_checkpoint_waits_for_the_next_one() {
    let mut replica = filled();
    let job = replica.begin_checkpoint();
    archive(&mut replica, 12);
    handle(&mut replica).release(Offset::new(10));

    job().unwrap();
    replica.machine().end_checkpoint();
    assert_starts_at(&mut replica, 2);
}

#[test]
fn a_follower_skips_the_archive_unless_the_leader_can_continue_its_log() {
    // Whether the follower has the first 20 offsets, the leader's archive end and local start, and
    // the follower's local start.
    let cases = [(false, 32, 0, 32), (true, 32, 20, 2), (true, 32, 25, 32), (true, 40, 25, 40)];
    for (has_prefix, archive_end, released_end, expected) in cases {
        let mut leader = filled();
        extend(&mut leader, 20);
        archive(&mut leader, archive_end);
        handle(&mut leader).release(Offset::new(released_end));
        leader.checkpoint();

        let mut follower = if has_prefix { filled() } else { Replica::new() };
        send(&mut leader, &mut follower);
        assert_eq!(handle(&mut follower).archive(), handle(&mut leader).archive());
        assert_starts_at(&mut follower, expected);
    }
}

#[test]
fn a_follower_skips_the_archive_after_a_snapshot_did_not_fit_on_its_disk() {
    let mut leader = filled();
    extend(&mut leader, 20);
    archive(&mut leader, 32);

    let mut follower = filled();
    let manifest = leader.machine().snapshot().unwrap().manifest();
    follower.machine().receiver(manifest).unwrap().discard();

    send(&mut leader, &mut follower);
    assert_starts_at(&mut follower, 32);
}

#[test]
fn a_move_copies_only_the_tail_and_ends_with_the_last_section() {
    let mut source = filled();
    archive(&mut source, 12);
    let start = Command::Control(PartitionControl::ImportStart {
        partition: partition(0),
        by: BY,
        log_start: Offset::new(2),
        archive: handle(&mut source).archive(),
    });

    let mut target = Replica::new();
    target.apply(vec![receive(0, BY, false), start.clone()]);
    bring(&mut source, &mut target, 0);
    assert_eq!(target.apply(vec![start]), [Outcome::Imported(handle(&mut source).progress())]);
    assert_eq!(handle(&mut target).archive().end(), Offset::new(12));

    archive(&mut source, 15);
    let late = upload(&mut source, 18);
    let (epoch, state) = sealed(&mut source, 1);
    target.apply(vec![adopt(0, BY, epoch.get(), state)]);
    assert_eq!(handle(&mut target).archive(), handle(&mut source).archive());

    for replica in [&mut source, &mut target] {
        let refused = Outcome::Archived(Err(ArchiveRefused::NotOwner));
        assert_eq!(replica.apply(vec![late.clone()]), [refused]);
    }
    assert_eq!(archive(&mut target, 18), (BY.get() << 32) + 1);
    target.checkpoint();
    assert_starts_at(&mut target, 12);
}

#[test]
fn a_restored_partition_keeps_what_it_archived_before_it_was_complete() {
    let mut saved = filled();
    let mut restored = Replica::new();
    restored.apply(vec![receive(0, BY, false)]);
    bring(&mut saved, &mut restored, 0);
    archive(&mut restored, 12);
    handle(&mut restored).release(Offset::new(12));

    let (epoch, state) = sealed(&mut saved, 1);
    let outcomes = restored.apply(vec![adopt(0, BY, epoch.get(), state)]);
    assert_eq!(outcomes, [Outcome::Opened { is_new: true }]);
    restored.checkpoint();
    assert_starts_at(&mut restored, 12);
}
