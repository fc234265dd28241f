//! Bundles applied to a shard.

use bytes::Bytes;
use quipu_partition::PartitionCheckpoint;
use quipu_shard::{Bundle, Command, Outcome, PartitionConfig, PartitionControl, Slot, SlotCheck};
use quipu_types::transaction::{Enlistment, ParticipantCommand, TransactionKey, TransactionResult};
use quipu_types::{
    LeaderEpoch, MoveId, Offset, ProducerEpoch, ProducerId, Progress, Sequence, ShardId,
    TimestampMs,
};

use super::shard_rig::{apply, assert_survives, bundle, filled, open_partition};
use super::{group_commands, shard_rig};
use crate::input::{all_joined, all_parts, shared};
use crate::{Seed, Verdict, reseal, samples};

/// Maximum number of entries per input.
const ENTRIES_MAX: usize = 8;

/// The input is length-prefixed bundles.
pub(crate) fn run(input: &[u8]) -> Verdict {
    let parts = all_parts(input, ENTRIES_MAX);
    let verdict = check(&parts);
    let mut resealed: Vec<Vec<u8>> = parts.iter().map(|part| part.to_vec()).collect();
    resealed.iter_mut().for_each(|bundle| reseal::bundle(bundle));
    let resealed: Vec<&[u8]> = resealed.iter().map(Vec::as_slice).collect();
    if resealed == parts { verdict } else { verdict.or(check(&resealed)) }
}

fn check(bundles: &[&[u8]]) -> Verdict {
    let (storage, mut shard) = filled();
    let mut applied = 0;
    for (index, bytes) in (2..).zip(bundles) {
        let bytes = shared(bytes);
        if !is_within_bounds(&bytes) {
            return Verdict::Refused;
        }
        let before = shard_rig::view(&shard);
        let Ok(outcomes) = apply(&mut shard, index, bytes.clone()) else {
            // A replica that cannot decode an entry stops, so there is nothing more to check.
            return Verdict::Refused;
        };
        let commands = Bundle::decode(bytes).expect("an applied bundle decodes").commands;
        assert_eq!(outcomes.len(), commands.len());
        let is_refused =
            |outcome: &Outcome| matches!(outcome, Outcome::UnknownPartition | Outcome::Misplaced);
        if outcomes.iter().all(is_refused) {
            assert_eq!(shard_rig::view(&shard), before, "rejected commands change nothing");
        }
        applied = index;
    }
    assert_survives(&storage, shard, applied);
    Verdict::when(applied > 0)
}

/// Whether the partition counts are within a topic's limit, as they are for a real proposer.
fn is_within_bounds(bytes: &Bytes) -> bool {
    let Ok(bundle) = Bundle::decode(bytes.clone()) else { return true };
    bundle.commands.iter().all(|command| match command {
        Command::Group(bytes) => {
            let command = quipu_group_state::Command::decode(bytes);
            !command.is_ok_and(|command| !group_commands::is_within_limits(&command))
        }
        Command::Append { .. }
        | Command::AppendIf { .. }
        | Command::Import { .. }
        | Command::Control(_)
        | Command::Queue { .. }
        | Command::Transaction { .. } => true,
    })
}

/// Commands that move a partition in, and then begin to move it out again.
fn moves() -> Vec<Command> {
    let (partition, by) = (samples::partition(1), MoveId::new(7));
    let config = PartitionConfig { segment_bytes: 200, segment_age_ms: 5 };
    let progress = Progress::new(Offset::ZERO, Offset::new(3));
    let state = PartitionCheckpoint::bare(progress).encode();
    let receive = PartitionControl::Receive { partition, by, is_restart: false, config };
    let batch = samples::batch(3, b"x");
    let import = Command::Import { partition, by, log_start: Offset::ZERO, batch };
    let epoch_after = LeaderEpoch::new(4);
    let adopt = PartitionControl::Adopt { partition, by, epoch_after, state };
    let seal = PartitionControl::Seal { partition, by: MoveId::new(9) };
    let unseal = PartitionControl::Unseal { partition, by: MoveId::new(9) };
    let [adopt, seal, unseal] = [adopt, seal, unseal].map(Command::Control);
    vec![Command::Control(receive), import, adopt, seal.clone(), unseal, seal]
}

pub(crate) fn seeds() -> Vec<Seed> {
    let partition = samples::partition(0);
    let append = |batch| Command::Append { partition, batch };
    let at = |commands| Bundle { proposed_at: TimestampMs::new(samples::NOON), commands };
    let appends = bundle(vec![
        append(samples::from_producer(9, 2, 1)),
        append(samples::from_producer(9, 0, 2)),
        append(samples::batch(3, b"x")),
    ]);
    let trim = PartitionControl::Trim { partition, to: Offset::new(3) };
    let close = PartitionControl::Close { partition, arrived_by: None };
    let config = PartitionConfig { segment_bytes: 200, segment_age_ms: 5 };
    let grow = PartitionControl::Open { partition, epoch_base: 9, config };
    let controls = bundle([trim, close, grow].map(Command::Control).to_vec());
    let moves = bundle(moves());
    let group = bundle(vec![
        Command::Group(group_commands::join("bert", 3).encode()),
        Command::Group(group_commands::commit("bert", 5).encode()),
    ]);
    let queues = super::queues::commands().map(|command| Command::Queue { partition, command });
    let key = TransactionKey { producer: ProducerId::new(7), number: 1 };
    let (epoch, coordinator) = (ProducerEpoch::new(0), ShardId::new(1));
    let mut batch = samples::batch(3, b"x");
    batch.set_producer(key.producer, epoch, Sequence::new(0)).expect("no field is negative");
    batch.set_transactional();
    let participate = |command| Command::Transaction { partition, command };
    let transaction = bundle(vec![
        participate(ParticipantCommand::Enlist(Enlistment { key, epoch, coordinator })),
        Command::Append { partition, batch },
        participate(ParticipantCommand::End(key, TransactionResult::Abort)),
    ]);
    let streams = [0, 0, 3].map(|at| {
        let check = SlotCheck { slot: Slot::of("a"), checked_at: Offset::new(at) };
        Command::AppendIf { partition, check, batch: samples::batch(3, b"x") }
    });
    vec![
        ("ok-appends", all_joined(&[&appends])),
        ("ok-controls", all_joined(&[&controls, &appends])),
        ("ok-transaction", all_joined(&[&transaction, &appends])),
        ("ok-moves", all_joined(&[&moves, &appends])),
        ("ok-group", all_joined(&[&group, &appends])),
        ("ok-queues", all_joined(&[&appends, &bundle(queues.to_vec())])),
        ("ok-streams", all_joined(&[&bundle(streams.to_vec())])),
        ("ok-open", all_joined(&[&at(vec![open_partition(5)]).encode()])),
        ("ok-nothing", all_joined(&[&at(Vec::new()).encode()])),
    ]
}
