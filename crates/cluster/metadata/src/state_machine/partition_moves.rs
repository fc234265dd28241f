//! Moves of partitions between shards.
//!
//! A topic's record names a partition's current shard and its target shard. The leader of the
//! target shard copies the partition and reports when the copy is complete. Until then only the
//! current shard is authoritative. To cancel a move, move the partition to its current shard.

use std::collections::BTreeMap;
use std::sync::Arc;

use quipu_types::{MetadataVersion, MoveId, PartitionIndex, ShardId, TopicId};

use super::{State, check_replication, place};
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
    let known = find(image, id)?;
    let mut topic = TopicRecord::clone(&known);
    for (index, shard) in to {
        let partitions = known.partitions.len();
        if usize::try_from(index.get()).map_or(true, |at| at >= partitions) {
            let name = known.name.clone();
            return Err(Refusal::UnknownPartition { name, given: *index, partitions });
        }
        check_shard(image, &known, *shard)?;
        send(&mut topic, *index, *shard, version);
    }
    Ok(put(image, version, &known, topic))
}

/// Records that a partition has arrived at its target shard.
pub(super) fn finish(
    image: &mut Image,
    id: TopicId,
    index: PartitionIndex,
    by: MoveId,
) -> Result<Outcome, Refusal> {
    let known = find(image, id)?;
    let mut topic = TopicRecord::clone(&known);
    // A retry of a request whose response was lost.
    if topic.arrived.get(&index) == Some(&by) && !topic.moves.contains_key(&index) {
        return Ok(Outcome::PartitionArrived);
    }

    let moving = topic.moves.remove(&index).filter(|moving| moving.id == by);
    let Some(moving) = moving else {
        return Err(Refusal::MoveCalledOff { name: known.name.clone(), partition: index, by });
    };

    let at = usize::try_from(index.get()).expect("32 bits fit in a usize");
    topic.partitions[at] = moving.to;
    topic.arrived.insert(index, by);
    image.insert_topic(Arc::new(topic));
    Ok(Outcome::PartitionArrived)
}

/// Changes a topic's replication factor. Partitions that are already on shards with that factor
/// stay there.
pub(super) fn replicate(
    state: &mut State,
    version: MetadataVersion,
    id: TopicId,
    replication: u8,
    rule: Rule,
) -> Result<Outcome, Refusal> {
    let known = find(&state.image, id)?;
    check_replication(&state.image, replication)?;

    let mut topic = TopicRecord::clone(&known);
    topic.replication = replication;
    topic.config = known.config.with_replication(replication, &known.own);
    if known.lacks_nodes && replication > known.replication {
        // A `min-insync` that suited the small cluster must not keep the topic unreplicated.
        topic = known.with_replication(replication);
    }
    topic.lacks_nodes = false;
    topic.config.check(replication)?;

    let image = &state.image;
    let is_right =
        |shard: &ShardId| image.shards.get(shard).is_some_and(|record| record.class == replication);
    let mut moving: Vec<PartitionIndex> = Vec::new();
    for (partition, shard) in known.placed() {
        let planned = known.moves.get(&partition.index).map(|moving| moving.to);
        if is_right(&planned.unwrap_or(shard)) {
            continue;
        }
        if is_right(&shard) {
            topic.moves.remove(&partition.index);
        } else {
            moving.push(partition.index);
        }
    }
    let count = u32::try_from(moving.len())
        .expect("the partition count is limited to TOPIC_PARTITIONS_MAX");

    // All checks have passed, so the state may be modified from here on.
    for (index, shard) in moving.into_iter().zip(place(state, replication, count, rule)) {
        send(&mut topic, index, shard, version);
    }
    Ok(put(&mut state.image, version, &known, topic))
}

fn find(image: &Image, id: TopicId) -> Result<Arc<TopicRecord>, Refusal> {
    image.topic_by_id(&id).cloned().ok_or(Refusal::UnknownTopicId { id })
}

fn check_shard(image: &Image, topic: &TopicRecord, shard: ShardId) -> Result<(), Refusal> {
    let record = image.shards.get(&shard).ok_or(Refusal::UnknownShard { shard })?;
    if record.class == topic.replication {
        return Ok(());
    }
    let has = record.class;
    let needs = topic.replication;
    let reason = format!("it has {has} replicas, partitions of {} have {needs}", topic.name);
    Err(Refusal::InvalidPlacement { shard, reason })
}

/// Sets a partition's target shard. An existing move to the same target keeps its id and the data
/// copied so far.
fn send(topic: &mut TopicRecord, index: PartitionIndex, to: ShardId, version: MetadataVersion) {
    let at = usize::try_from(index.get()).expect("32 bits fit in a usize");
    if topic.partitions[at] == to {
        topic.moves.remove(&index);
        return;
    }
    let next = PartitionMove { id: MoveId::new(version.get()), to };
    let moving = topic.moves.entry(index).or_insert(next);
    if moving.to != to {
        *moving = next;
    }
}

/// Stores the topic if it changed. A no-op request leaves the version unchanged.
fn put(
    image: &mut Image,
    version: MetadataVersion,
    known: &TopicRecord,
    topic: TopicRecord,
) -> Outcome {
    debug_assert_eq!(
        topic.partitions, known.partitions,
        "a partition changes its shard only when it has arrived"
    );
    debug_assert_eq!(topic.arrived, known.arrived, "only a finished move is recorded as arrived");
    if topic != *known {
        image.insert_topic(Arc::new(topic.clone()));
        image.version = version;
    }
    Outcome::PartitionsMoving(topic)
}
