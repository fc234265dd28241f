//! Replaces the replicas of a node that lost its Raft state.

use std::collections::BTreeSet;

use quipu_types::{NodeId, ShardId};

use super::{State, allocate_replica_id};
use crate::command::{NodeRebuild, Outcome};
use crate::image::{Image, Rebuilt, ShardRecord};
use crate::refusal::Refusal;

/// Assigns a node a new replica id in the metadata group and replaces all its replicas of data
/// shards. The new data replicas have higher ids than the new metadata replica, and the lost
/// replicas have lower ids, so the node can distinguish them. If `request.shards` is `None`, this
/// is a dry run.
///
/// A repeated request from the same incarnation returns the same ids.
pub(super) fn rebuild(state: &mut State, request: &NodeRebuild) -> Result<Outcome, Refusal> {
    let node = request.node;
    check(&state.image, request)?;

    let last_rebuild = state.image.nodes.get(&node).and_then(|record| record.rebuilt);
    let Some(confirmed) = &request.shards else {
        return Ok(Outcome::NodeRebuilding { replica: None });
    };
    if let Some(last_rebuild) = last_rebuild
        && last_rebuild.incarnation == request.incarnation
    {
        return Ok(Outcome::NodeRebuilding { replica: Some(last_rebuild.replica) });
    }

    let shards: BTreeSet<ShardId> = state.image.shards_on(node).map(|(shard, _)| shard).collect();
    if !shards.is_subset(confirmed) {
        return Err(Refusal::ShardsChanged { node });
    }

    let replica = allocate_replica_id(state);
    for shard in shards {
        let mut record = state.image.shards[&shard].clone();
        replace_replica(state, &mut record, node);
        debug_assert_eq!(
            record.nodes(),
            state.image.replica_nodes(shard),
            "a rebuild moves no replica to another node"
        );
        state.image.shards.insert(shard, record);
    }

    if let Some(record) = state.image.nodes.get_mut(&node) {
        record.rebuilt = Some(Rebuilt { replica, incarnation: request.incarnation });
    }
    Ok(Outcome::NodeRebuilding { replica: Some(replica) })
}

/// Replaces the node's replica with a new replica on the same node, and marks the old replica as
/// outgoing. A replica that is already outgoing is not replaced.
fn replace_replica(state: &mut State, record: &mut ShardRecord, node: NodeId) {
    debug_assert!(record.replica_on(node).is_some(), "the node has a replica of the shard");
    debug_assert!(record.has_majority_without(node), "an intact majority has the shard's data");

    if let Some((replica, _)) = record.replicas.iter_mut().find(|(_, host)| *host == node) {
        record.leaving.push((*replica, node));
        *replica = allocate_replica_id(state);
        record.moved_after = Some(state.image.version);
    }
    // The Raft group is initialized, because its quorum was confirmed.
    record.initial_replicas.clear();
}

fn check(image: &Image, request: &NodeRebuild) -> Result<(), Refusal> {
    let node = request.node;
    let given = request.directory;
    if image.removed.contains_key(&node) {
        return Err(Refusal::NodeRemoved { node });
    }
    let Some(record) = image.nodes.get(&node) else { return Err(Refusal::UnknownNode { node }) };
    if record.directory != given {
        return Err(Refusal::NodeIdTaken { node, known: record.directory, given });
    }

    let latest = record.rebuilt.map_or(record.incarnation, |it| it.incarnation);
    let known = latest.max(record.incarnation);
    if request.incarnation < known {
        let given = request.incarnation;
        return Err(Refusal::OldDirectory { node, known, given });
    }

    // Report permanent obstacles before temporary ones. One of two replicas is no majority.
    let shards = || image.shards_on(node);
    if let Some((shard, record)) = shards().find(|(_, record)| record.replication_factor <= 2) {
        return Err(Refusal::TooFewReplicas { node, shard, replicas: record.replication_factor });
    }
    match shards().find(|(_, record)| !record.has_majority_without(node)) {
        Some((shard, record)) => Err(Refusal::TooFewWhole {
            node,
            shard,
            whole: record.intact_nodes_without(node).count(),
            replicas: record.replication_factor,
        }),
        None => Ok(()),
    }
}
