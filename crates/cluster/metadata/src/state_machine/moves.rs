//! Moves of replicas between nodes.
//!
//! A shard's record lists its target replicas and its outgoing replicas. All of them stay open on
//! their nodes until the Raft group consists of the target replicas only. The shard is then
//! *settled*, and the outgoing replicas may be deleted. To cancel a move, move the replicas back.

use std::collections::BTreeSet;

use quipu_types::{MetadataVersion, NodeId, ReplicaId, ShardId};

use super::{State, allocate_replica_id};
use crate::command::Outcome;
use crate::image::{Image, PlannedMoves, ReplicaMove, ShardRecord};
use crate::refusal::Refusal;

/// Starts moving a shard's replicas. Replicas that stay, or that are moved back before they have
/// left, keep their ids. All other replicas get new ids.
pub(super) fn begin(state: &mut State, replica_move: &ReplicaMove) -> Result<Outcome, Refusal> {
    check_move(&state.image, replica_move)?;
    Ok(Outcome::ReplicasMoving(begin_unchecked(state, replica_move)))
}

/// Like `begin`, but without validation. The shard must exist, and the nodes must be allowed to
/// host it.
pub(super) fn begin_unchecked(state: &mut State, replica_move: &ReplicaMove) -> ShardRecord {
    debug_assert!(state.image.shards.contains_key(&replica_move.shard), "the shard exists");
    debug_assert!(
        replica_move.to.iter().all(|node| state.image.nodes.contains_key(node)),
        "replicas move only to registered nodes"
    );

    let shard = replica_move.shard;
    let mut record = state.image.shards[&shard].clone();
    state.image.planned.moves.retain(|planned| planned.shard != shard);
    if record.nodes() == replica_move.to {
        return record;
    }

    let mut targets = Vec::with_capacity(replica_move.to.len());
    for &node in &replica_move.to {
        let replica = match record.replica_on(node) {
            Some(existing) => existing,
            None => allocate_replica_id(state),
        };
        targets.push((replica, node));
    }
    record.leaving = record
        .replicas
        .iter()
        .chain(&record.leaving)
        .copied()
        .filter(|replica| !targets.contains(replica))
        .collect();
    record.replicas = targets;

    debug_assert_eq!(
        record.nodes(),
        replica_move.to,
        "the replicas are on the move's nodes, in the same order"
    );
    debug_assert!(
        state.image.shards[&shard]
            .replicas
            .iter()
            .all(|old| record.replicas.contains(old) != record.leaving.contains(old)),
        "a replica stays or is outgoing until the shard is settled"
    );

    let replication_factor =
        u8::try_from(replica_move.to.len()).expect("the replica count was validated");
    if replication_factor != record.replication_factor {
        record.previous_replication_factor.get_or_insert(record.replication_factor);
    }
    record.replication_factor = replication_factor;
    record.moved_after = Some(state.image.version);
    state.image.shards.insert(shard, record.clone());
    record
}

/// Records that a shard's Raft group has exactly these voters and no other members.
///
/// The command may be delayed for any time, so other voters or an old `as_of` are valid input, and
/// leave the record unchanged. `invariants.rs` asserts what holds for the record itself.
pub(super) fn settle(
    image: &mut Image,
    shard: ShardId,
    replicas: &BTreeSet<ReplicaId>,
    as_of: MetadataVersion,
) -> Result<Outcome, Refusal> {
    let record = image.shards.get_mut(&shard).ok_or(Refusal::UnknownShard { shard })?;
    let targets: BTreeSet<ReplicaId> = record.replicas.iter().map(|(id, _)| *id).collect();
    // Equal sets are not enough. While the command was delayed, the shard may have moved away and
    // started to move back, so that an outgoing replica is a voter now.
    let is_outdated = record.moved_after.is_some_and(|moved| as_of <= moved);

    if targets == *replicas && !is_outdated {
        record.leaving.clear();
        record.initial_replicas.clear();
        record.previous_replication_factor = None;
        debug_assert!(!record.is_moving(), "settling ends every kind of move");
    }
    Ok(Outcome::ShardSettled(record.clone()))
}

/// Removes an empty shard. Every node that hosts a replica of it then deletes that replica.
pub(super) fn remove_shard(image: &mut Image, shard: ShardId) -> Result<Outcome, Refusal> {
    if image.shards.contains_key(&shard) && !image.is_idle(shard) {
        let reason = "it holds partitions or consumer groups".to_owned();
        return Err(Refusal::InvalidPlacement { shard, reason });
    }
    image.remove_shard(shard);
    image.planned.moves.retain(|planned| planned.shard != shard);
    Ok(Outcome::ShardRemoved)
}

/// Replaces the list of planned moves.
pub(super) fn plan(image: &mut Image, planned: PlannedMoves) -> Result<Outcome, Refusal> {
    let mut shards = BTreeSet::new();
    for replica_move in &planned.moves {
        check_move(image, replica_move)?;
        if !shards.insert(replica_move.shard) {
            let reason = "the plan moves it twice".to_owned();
            return Err(Refusal::InvalidPlacement { shard: replica_move.shard, reason });
        }
    }

    image.planned = planned;
    Ok(Outcome::MovesPlanned)
}

/// Drops planned moves to a node that no longer accepts replicas.
pub(super) fn forget_plans_for(image: &mut Image, node: NodeId) {
    debug_assert!(image.hosts().all(|(host, _)| host != node), "the node accepts no replicas");
    image.planned.moves.retain(|planned| !planned.to.contains(&node));
}

/// Validates a placement of a shard.
fn check_move(image: &Image, replica_move: &ReplicaMove) -> Result<(), Refusal> {
    let shard = replica_move.shard;
    let record = image.shards.get(&shard).ok_or(Refusal::UnknownShard { shard })?;
    let invalid = |reason: String| Refusal::InvalidPlacement { shard, reason };

    let given = replica_move.to.len();
    // Consumer groups cannot move to another shard, so their shard may grow to the default
    // replication factor.
    let may_grow = given > usize::from(record.replication_factor)
        && given == usize::from(image.default_replication())
        && image.coordinator_shards.contains(&shard);
    if given != usize::from(record.replication_factor) && !may_grow {
        return Err(invalid(format!("it has {} replicas, not {given}", record.replication_factor)));
    }

    for (position, node) in replica_move.to.iter().enumerate() {
        let Some(known) = image.nodes.get(node) else {
            return Err(Refusal::UnknownNode { node: *node });
        };
        if replica_move.to[..position].contains(node) {
            return Err(invalid(format!("node {node} is named twice")));
        }
        // A replica may stay where it is, even on a node that is being decommissioned.
        if !known.state.may_host() && record.replica_on(*node).is_none() {
            return Err(invalid(format!("node {node} is being decommissioned")));
        }
    }
    Ok(())
}
