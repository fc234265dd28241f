//! The markers that queue commands append.

use quipu_delivery::{Command as QueueCommand, Target};
use quipu_partition::{Slot, SlotCheck};
use quipu_types::queue::TicketHash;
use quipu_types::record::ValidatedBatch;

use super::transactions::{compact, handle};
use super::*;

const NOW: TimestampMs = TimestampMs::new(0);
const LATER: TimestampMs = TimestampMs::new(60_000);

fn cancel(due: TimestampMs) -> Command {
    let targets = vec![(due, Target::Ticket(TicketHash::new([7; 32])))];
    Command::Queue { partition: partition(0), command: QueueCommand::Cancel { now: NOW, targets } }
}

/// Appends a record to a stream. Its key has the same bytes as the key of a marker.
fn append_checked_at(offset: u64) -> Command {
    let key = Some(Bytes::from_static(&[0, 0, 0, 1]));
    let mut builder = BatchBuilder::new(NOW);
    builder.push(&Record { key, value: Some("value".into()), ..Record::default() }).unwrap();
    let check = SlotCheck { slot: Slot::of("a"), checked_at: Offset::new(offset) };
    Command::AppendIf { partition: partition(0), check, batch: builder.finish_plain() }
}

/// The batches that a reader gets: `r` has a record, `m` is a queue marker, and `.` is empty.
fn log_of(replica: &mut Replica) -> String {
    let log = handle(replica);
    let mut shown = String::new();
    let mut next = Offset::ZERO;
    while next < log.last_stable() {
        let batch = ValidatedBatch::parse(log.read_committed(next, 1).unwrap().remove(0)).unwrap();
        next = batch.header().end_offset();
        shown.push(match batch.queue_payload() {
            Some(_) => 'm',
            None if batch.header().has_records() => 'r',
            None => '.',
        });
    }
    shown
}

#[test]
fn only_an_accepted_command_appends_a_marker_and_a_tally_counts_it() {
    let mut replica = Replica::new();
    replica.apply(vec![open(0), append_checked_at(0)]);
    replica.checkpoint();
    let mut tally = crate::Tally::open(&replica.machine().env.kv, SHARD).unwrap();

    let by = MoveId::new(1);
    let seal = Command::Control(PartitionControl::Seal { partition: partition(0), by });
    let unseal = Command::Control(PartitionControl::Unseal { partition: partition(0), by });
    for (step, commands, expected) in [
        ("too late", vec![cancel(NOW)], "r"),
        ("during a move", vec![seal, cancel(LATER), unseal], "r"),
        ("accepted", vec![cancel(LATER)], "rm"),
        ("a marker changes no stream", vec![append_checked_at(1)], "rmr"),
    ] {
        let bundle = Bundle { commands, ..Bundle::default() };
        tally.follow(bundle.encode()).unwrap();
        replica.apply(bundle.commands);

        assert_eq!(log_of(&mut replica), expected, "{step}");
        let end = Offset::new(expected.len() as u64);
        assert_eq!(Vec::from_iter(tally.ends()), [(partition(0), end)], "{step}");
    }
}

#[test]
fn markers_survive_a_replay_a_snapshot_a_move_compaction_and_erasure() {
    let commands = vec![append_checked_at(0), cancel(LATER), append_checked_at(2), cancel(LATER)];
    let mut leader = Replica::new();
    leader.apply(vec![open(0)]);
    leader.checkpoint();
    leader.apply(commands.clone());
    let before = leader.view();

    leader.restart();
    leader.apply(commands);
    assert_eq!(leader.view(), before, "after a replay");

    let mut follower = Replica::new();
    send(&mut leader, &mut follower);
    assert_eq!(follower.view(), before, "after a snapshot");

    let mut target = Replica::new();
    moves::move_whole(&mut leader, &mut target);
    assert_eq!(log_of(&mut target), "rmrm", "after a move");

    target.apply(vec![Command::Control(PartitionControl::Cut { partition: partition(0) })]);
    target.checkpoint();
    assert_eq!(compact(&mut target), 1);
    assert_eq!(log_of(&mut target), ".mrm", "after compaction");

    handle(&mut target).eraser().erase(Offset::new(2), |_, _| true).unwrap();
    assert_eq!(log_of(&mut target), ".m.m", "after an erasure");
}
