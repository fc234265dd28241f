//! Moves of partitions between shards.
//!
//! A topic's record names a partition's current shard and its target shard. The leader of the
//! target shard copies the partition and reports when the copy is complete. Until then only the
//! current shard is authoritative. To cancel a move, move the partition to its current shard.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quipu_types::{MetadataVersion, MoveId, NodeId, PartitionIndex, ShardId, TopicId};

use super::{State, check_replication, find_topic_by_id, place_partitions};
use crate::command::Outcome;
use crate::image::{Image, PartitionMove, TopicRecord};
use crate::placement::Rule;
use crate::refusal::Refusal;

/// Starts moving partitions. Either all of the moves start or none does.
pub(super) fn begin(
    image: &mut Image,
    version: MetadataVersion,
    id: TopicId,
    to: &BTreeMap<PartitionIndex, ShardId>,
) -> Result<Outcome, Refusal> {
    let old_topic = find_topic_by_id(image, id)?;
    let mut topic = TopicRecord::clone(&old_topic);
    for (index, shard) in to {
        let partitions = old_topic.partitions.len();
        if index.get() as usize >= partitions {
            let name = old_topic.name.clone();
            return Err(Refusal::UnknownPartition { name, given: *index, partitions });
        }
        check_shard(image, &old_topic, *shard)?;
        set_target(&mut topic, *index, *shard, version);
    }
    Ok(store_if_changed(image, version, &old_topic, topic))
}

/// Records that a partition has arrived at its target shard.
pub(super) fn finish(
    image: &mut Image,
    id: TopicId,
    index: PartitionIndex,
    by: MoveId,
) -> Result<Outcome, Refusal> {
    let old_topic = find_topic_by_id(image, id)?;
    let mut topic = TopicRecord::clone(&old_topic);
    // A retry of a request whose response was lost.
    if topic.arrived.get(&index) == Some(&by) && !topic.moves.contains_key(&index) {
        return Ok(Outcome::PartitionArrived);
    }

    let moving = topic.moves.remove(&index).filter(|moving| moving.id == by);
    let Some(moving) = moving else {
        return Err(Refusal::MoveCalledOff { name: old_topic.name.clone(), partition: index, by });
    };

    let position = usize::try_from(index.get()).expect("32 bits fit in a usize");
    topic.partitions[position] = moving.to;
    topic.arrived.insert(index, by);
    image.insert_topic(Arc::new(topic));
    Ok(Outcome::PartitionArrived)
}

/// Changes a topic's replication factor. Partitions that are already on shards with that factor
/// stay there.
pub(super) fn set_replication(
    state: &mut State,
    version: MetadataVersion,
    id: TopicId,
    replication: u8,
    rule: Rule,
    down: &BTreeSet<NodeId>,
) -> Result<Outcome, Refusal> {
    let old_topic = find_topic_by_id(&state.image, id)?;
    check_replication(&state.image, replication)?;

    let mut topic = TopicRecord::clone(&old_topic);
    topic.replication = replication;
    topic.config = old_topic.config.with_replication(replication, &old_topic.own);
    if old_topic.lacks_nodes && replication > old_topic.replication {
        // The topic's `min-insync` was chosen for a smaller cluster, and may be invalid for the new
        // factor. Reset it in that case, or the check below would keep the topic unreplicated.
        topic = old_topic.with_replication(replication);
    }
    topic.lacks_nodes = false;
    topic.config.check(replication)?;

    let image = &state.image;
    let has_new_factor = |shard: &ShardId| {
        image.shards.get(shard).is_some_and(|record| record.replication_factor == replication)
    };
    let mut moving: Vec<PartitionIndex> = Vec::new();
    for (partition, shard) in old_topic.placed() {
        let planned = old_topic.moves.get(&partition.index).map(|moving| moving.to);
        if has_new_factor(&planned.unwrap_or(shard)) {
            continue;
        }
        if has_new_factor(&shard) {
            topic.moves.remove(&partition.index);
        } else {
            moving.push(partition.index);
        }
    }
    let count = u32::try_from(moving.len())
        .expect("the partition count is limited to TOPIC_PARTITIONS_MAX");

    // All checks have passed, so the state may be modified from here on.
    let targets = place_partitions(state, replication, count, rule, down);
    for (index, shard) in moving.into_iter().zip(targets) {
        set_target(&mut topic, index, shard, version);
    }
    Ok(store_if_changed(&mut state.image, version, &old_topic, topic))
}

fn check_shard(image: &Image, topic: &TopicRecord, shard: ShardId) -> Result<(), Refusal> {
    let record = image.shards.get(&shard).ok_or(Refusal::UnknownShard { shard })?;
    if record.replication_factor == topic.replication {
        return Ok(());
    }
    let has = record.replication_factor;
    let needs = topic.replication;
    let reason = format!("it has {has} replicas, partitions of {} have {needs}", topic.name);
    Err(Refusal::InvalidPlacement { shard, reason })
}

/// Sets a partition's target shard. An existing move to the same target keeps its id and the data
/// copied so far.
fn set_target(
    topic: &mut TopicRecord,
    index: PartitionIndex,
    to: ShardId,
    version: MetadataVersion,
) {
    let position = usize::try_from(index.get()).expect("32 bits fit in a usize");
    debug_assert!(position < topic.partitions.len(), "the partition exists");
    debug_assert!(topic.restoring.is_none(), "no partition moves during its restore");

    if topic.partitions[position] == to {
        topic.moves.remove(&index);
        return;
    }
    if topic.moves.get(&index).is_none_or(|moving| moving.to != to) {
        topic.moves.insert(index, PartitionMove { id: MoveId::new(version.get()), to });
    }
}

/// Stores the topic if it changed. A no-op request leaves the version unchanged.
fn store_if_changed(
    image: &mut Image,
    version: MetadataVersion,
    old_topic: &TopicRecord,
    topic: TopicRecord,
) -> Outcome {
    debug_assert_eq!(
        topic.partitions, old_topic.partitions,
        "a partition changes its shard only when it has arrived"
    );
    debug_assert_eq!(
        topic.arrived, old_topic.arrived,
        "only a finished move is recorded as arrived"
    );
    if topic != *old_topic {
        image.insert_topic(Arc::new(topic.clone()));
        image.version = version;
    }
    Outcome::PartitionsMoving(topic)
}
