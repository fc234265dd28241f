//! OffsetCommit and OffsetFetch. Kafka names topics, and positions are stored by topic id.

use std::collections::{BTreeMap, BTreeSet};

use quipu_broker::topics::LookupError;
use quipu_broker::{Lineage, OperationError};
use quipu_groups::classic::{ClassicCommit, ClassicPosition, Generation};
use quipu_groups::{GroupError, Positions, StoredOffset};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitResponse,
    OffsetCommitResponsePartition, OffsetCommitResponseTopic, OffsetFetchRequest,
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchResponse,
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponseTopic,
};
use quipu_runtime::Deadline;
use quipu_types::{ErrorCode, PartitionId, TopicId};

use super::{error_code, member_ids, result_code};
use crate::kafka::call::{
    Call, NO_OFFSET, PartitionsByTopic, merge_partitions, partition_index, wire_offset,
};
use crate::kafka::epochs;

/// The first version of OffsetFetch with an error code for the whole group.
const FETCH_WITH_GROUP_ERROR: i16 = 2;
/// The first version of OffsetFetch with a list of groups (KIP-709).
const FETCH_BATCHED: i16 = 8;

/// The result of looking up a topic by its name.
#[derive(Clone, Copy)]
pub(in crate::kafka) enum Lookup {
    Found(TopicId),
    Missing,
    /// The code for all partitions of the topic, for example of a denial.
    Failed(KafkaError),
}

pub(in crate::kafka) async fn offset_commit(
    call: &Call<'_>,
    request: OffsetCommitRequest,
) -> OffsetCommitResponse {
    let topics = commit_with(call, request, async |commit, deadline| {
        call.caller.commit_classic(commit, deadline).await.map_err(|error| error_code(call, &error))
    });
    OffsetCommitResponse { topics: topics.await, ..Default::default() }
}

/// Passes the positions in existing topics to `store`, which commits or stages them.
pub(in crate::kafka) async fn commit_with(
    call: &Call<'_>,
    request: OffsetCommitRequest,
    store: impl AsyncFnOnce(ClassicCommit, Deadline) -> Result<Vec<Result<(), GroupError>>, KafkaError>,
) -> Vec<OffsetCommitResponseTopic> {
    let deadline = call.default_deadline();
    let names = request.topics.iter().map(|topic| topic.name.as_str()).collect();
    let lookups = match look_up_topics(call, names, deadline).await {
        Ok(lookups) => lookups,
        Err(code) => vec![Lookup::Failed(code); request.topics.len()],
    };

    // An existing partition gets `KafkaError::None` until `store` has returned its result.
    let mut topics = Vec::new();
    let mut positions = Vec::new();
    for (topic, lookup) in request.topics.into_iter().zip(lookups) {
        let lineage =
            if let Lookup::Found(id) = lookup { call.caller.broker().lineage(&id) } else { None };
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for requested in topic.partitions {
            let partition_index = requested.partition_index;
            let error_code = match existing_partition(call, lookup, partition_index) {
                Ok(partition) => {
                    positions.push(position_to_commit(partition, requested, lineage.as_deref()));
                    KafkaError::None
                }
                Err(code) => code,
            };
            partitions.push(OffsetCommitResponsePartition { partition_index, error_code });
        }
        topics.push(OffsetCommitResponseTopic { name: topic.name, partitions });
    }

    let generation = request.generation_id_or_member_epoch;
    let is_member = generation >= 0 || !request.member_id.is_empty();
    let sender = member_ids(request.member_id, request.group_instance_id);
    let member = if is_member { Some((sender, Generation::new(generation))) } else { None };
    let commit = ClassicCommit { group: request.group_id, member, positions };
    let outcome = store(commit, deadline).await;

    let partitions = topics.iter_mut().flat_map(|topic| &mut topic.partitions);
    match outcome {
        Ok(results) => {
            let pending_partitions =
                partitions.filter(|partition| partition.error_code == KafkaError::None);
            for (partition, result) in pending_partitions.zip(results) {
                partition.error_code = result_code(call, result);
            }
        }
        Err(code) => {
            for partition in partitions {
                partition.error_code = code;
            }
        }
    }
    topics
}

/// The requested position, lowered to the backup point if the consumer has not noticed a restore.
fn position_to_commit(
    partition: PartitionId,
    requested: OffsetCommitRequestPartition,
    lineage: Option<&Lineage>,
) -> ClassicPosition {
    let mut offset = requested.committed_offset;
    if let Some(position_max) =
        epochs::position_max(lineage, requested.partition_index, requested.committed_leader_epoch)
    {
        offset = offset.min(position_max);
    }
    ClassicPosition {
        partition,
        offset,
        metadata: requested.committed_metadata.unwrap_or_default(),
    }
}

pub(in crate::kafka) async fn offset_fetch(
    call: &Call<'_>,
    request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    let require_stable = request.require_stable;
    let deadline = call.default_deadline();
    if call.version < FETCH_BATCHED {
        let OffsetFetchResponseGroup { topics, error_code, .. } =
            fetch_group(call, request.group_id, request.topics, require_stable, deadline).await;
        return OffsetFetchResponse { topics, error_code, ..Default::default() };
    }

    let mut groups = Vec::new();
    let mut seen = BTreeSet::new();
    for group in request.groups {
        let is_first = seen.insert(group.group_id.clone());
        if !is_first {
            continue;
        }
        let checked = check_member(call, &group).await;
        let group_id = group.group_id;
        groups.push(match checked {
            Ok(()) => fetch_group(call, group_id, group.topics, require_stable, deadline).await,
            Err(error_code) => {
                OffsetFetchResponseGroup { group_id, topics: Vec::new(), error_code }
            }
        });
    }
    OffsetFetchResponse { groups, ..Default::default() }
}

/// Checks the member id and the member epoch of an OffsetFetch, if it has them (KIP-848).
async fn check_member(call: &Call<'_>, group: &OffsetFetchRequestGroup) -> Result<(), KafkaError> {
    let member = group.member_id.as_deref().unwrap_or_default();
    if member.is_empty() || group.member_epoch < 0 {
        return Ok(());
    }
    call.caller
        .check_kafka_member(&group.group_id, member, group.member_epoch)
        .await
        .map_err(|error| error_code(call, &error))
}

/// The positions of a group in the given partitions, or all its positions. With `require_stable`, a
/// partition in which a transaction has staged a position gets an error (KIP-447).
async fn fetch_group(
    call: &Call<'_>,
    group_id: String,
    topics: Option<Vec<OffsetFetchRequestTopic>>,
    require_stable: bool,
    deadline: Deadline,
) -> OffsetFetchResponseGroup {
    // A partition that is listed twice gets one result, so that a small request cannot multiply a
    // position's metadata.
    let requested = topics.map(|topics| {
        merge_partitions(topics.into_iter().map(|topic| (topic.name, topic.partition_indexes)))
    });

    let result = match &requested {
        Some(requested) => {
            fetch_requested(call, &group_id, requested, require_stable, deadline).await
        }
        None => fetch_all(call, &group_id, require_stable, deadline)
            .await
            .map_err(|error| error_code(call, &error)),
    };

    match result {
        Ok(topics) => OffsetFetchResponseGroup { group_id, topics, error_code: KafkaError::None },
        Err(error_code) => {
            // The oldest versions have no code for the group, so each partition repeats the error.
            let mut topics = Vec::new();
            if call.version < FETCH_WITH_GROUP_ERROR {
                for (name, indexes) in requested.unwrap_or_default() {
                    let partitions = indexes
                        .into_iter()
                        .map(|index| encode_position(index, Err(error_code)))
                        .collect();
                    topics.push(OffsetFetchResponseTopic { name, partitions });
                }
            }
            OffsetFetchResponseGroup { group_id, topics, error_code }
        }
    }
}

async fn fetch_requested(
    call: &Call<'_>,
    group: &str,
    requested: &PartitionsByTopic,
    require_stable: bool,
    deadline: Deadline,
) -> Result<Vec<OffsetFetchResponseTopic>, KafkaError> {
    let lookups =
        look_up_topics(call, requested.keys().map(String::as_str).collect(), deadline).await?;
    let mut partition_ids = Vec::new();
    for (indexes, lookup) in requested.values().zip(&lookups) {
        if let Lookup::Found(topic) = *lookup {
            partition_ids.extend(indexes.iter().map(|index| partition_id(topic, *index)));
        }
    }

    let fetched = call
        .caller
        .fetch_positions(group, Some(&partition_ids), deadline)
        .await
        .map_err(|error| error_code(call, &error))?;
    let mut positions = by_partition(fetched, require_stable);

    let mut topics = Vec::with_capacity(requested.len());
    for ((name, indexes), lookup) in requested.iter().zip(lookups) {
        let mut partitions = Vec::with_capacity(indexes.len());
        for &index in indexes {
            let position = match lookup {
                Lookup::Found(topic) => positions.remove(&partition_id(topic, index)).transpose(),
                Lookup::Missing => Ok(None),
                Lookup::Failed(code) => Err(code),
            };
            partitions.push(encode_position(index, position));
        }
        topics.push(OffsetFetchResponseTopic { name: name.clone(), partitions });
    }
    Ok(topics)
}

/// All positions of a group, except those in deleted topics.
async fn fetch_all(
    call: &Call<'_>,
    group: &str,
    require_stable: bool,
    deadline: Deadline,
) -> Result<Vec<OffsetFetchResponseTopic>, GroupError> {
    let positions = call.caller.fetch_positions(group, None, deadline).await?;
    let mut topics: BTreeMap<_, Vec<OffsetFetchResponsePartition>> = BTreeMap::new();
    for (partition, position) in by_partition(positions, require_stable) {
        let Some(topic) = call.caller.broker().topic_name(&partition.topic) else { continue };
        let Ok(index) = i32::try_from(partition.index.get()) else { continue };
        let partitions = topics.entry(topic.to_string()).or_default();
        partitions.push(encode_position(index, position.map(Some)));
    }

    Ok(topics
        .into_iter()
        .map(|(name, partitions)| OffsetFetchResponseTopic { name, partitions })
        .collect())
}

fn by_partition(
    Positions { stored, staged }: Positions,
    require_stable: bool,
) -> BTreeMap<PartitionId, Result<StoredOffset, KafkaError>> {
    let mut positions: BTreeMap<_, _> =
        stored.into_iter().map(|offset| (offset.partition, Ok(offset))).collect();
    if require_stable {
        for partition in staged {
            positions.insert(partition, Err(KafkaError::UnstableOffsetCommit));
        }
    }
    positions
}

fn encode_position(
    index: i32,
    position: Result<Option<StoredOffset>, KafkaError>,
) -> OffsetFetchResponsePartition {
    let mut response = OffsetFetchResponsePartition {
        partition_index: index,
        committed_offset: NO_OFFSET,
        metadata: Some(String::new()),
        error_code: KafkaError::None,
        ..Default::default()
    };
    match position {
        Ok(Some(stored)) => {
            response.committed_offset = wire_offset(stored.committed.offset);
            response.metadata = Some(stored.committed.metadata);
        }
        Ok(None) => {}
        Err(code) => response.error_code = code,
    }
    response
}

/// Looks up each topic.
///
/// # Errors
/// If this node cannot confirm that a topic does not exist, or cannot check the caller's rights.
/// Reporting no position instead would make a consumer reset its offset.
pub(in crate::kafka) async fn look_up_topics(
    call: &Call<'_>,
    names: Vec<&str>,
    deadline: Deadline,
) -> Result<Vec<Lookup>, KafkaError> {
    let mut lookups = Vec::with_capacity(names.len());
    for result in call.caller.topics_named(names, deadline).await {
        lookups.push(match result {
            Ok(topic) => Lookup::Found(topic.id),
            Err(LookupError::Invalid(_) | LookupError::Alias(_) | LookupError::Unknown { .. }) => {
                Lookup::Missing
            }
            Err(error) if error.code() == ErrorCode::Denied => {
                Lookup::Failed(call.record_error(&error))
            }
            Err(error) => return Err(call.record_error(&error)),
        });
    }
    Ok(lookups)
}

fn partition_id(topic: TopicId, index: i32) -> PartitionId {
    PartitionId::new(topic, partition_index(index))
}

/// The id of a partition, or the error code if its topic is missing or could not be looked up.
pub(in crate::kafka) fn existing_partition(
    call: &Call<'_>,
    topic: Lookup,
    index: i32,
) -> Result<PartitionId, KafkaError> {
    match topic {
        Lookup::Found(topic) => Ok(partition_id(topic, index)),
        Lookup::Missing => Err(call.record_code(ErrorCode::UnknownTopic)),
        Lookup::Failed(code) => Err(code),
    }
}
