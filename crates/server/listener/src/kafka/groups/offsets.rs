//! OffsetCommit and OffsetFetch. Kafka names topics, and positions are stored by topic id.

use std::collections::{BTreeMap, BTreeSet};

use quipu_broker::OperationError;
use quipu_broker::topics::LookupError;
use quipu_groups::classic::{ClassicCommit, ClassicPosition, Generation};
use quipu_groups::{GroupError, Positions, StoredOffset};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{
    OffsetCommitRequest, OffsetCommitResponse, OffsetCommitResponsePartition,
    OffsetCommitResponseTopic, OffsetFetchRequest, OffsetFetchRequestTopic, OffsetFetchResponse,
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponseTopic,
};
use quipu_runtime::Deadline;
use quipu_types::{ErrorCode, PartitionId, TopicId};

use super::{error_code, member_ids, result_code};
use crate::kafka::call::{Call, partition_index, wire_offset};
use crate::kafka::epochs;

/// The first version of OffsetFetch with an error code for the whole group.
const FETCH_WITH_GROUP_ERROR: i16 = 2;
/// The first version of OffsetFetch with a list of groups (KIP-709).
const FETCH_BATCHED: i16 = 8;
/// The offset of a partition without a position.
const NO_OFFSET: i64 = -1;

/// The requested partitions by topic name. A partition that is listed twice gets one response, so
/// that a small request cannot multiply a position's metadata.
type Requested = BTreeMap<String, BTreeSet<i32>>;

/// The id of a topic, `None` if it does not exist, or the code of a denial.
type Lookup = Result<Option<TopicId>, KafkaError>;

pub(in crate::kafka) async fn offset_commit(
    call: &Call<'_>,
    request: OffsetCommitRequest,
) -> OffsetCommitResponse {
    let topics = commit_with(call, request, async |commit, deadline| {
        call.caller.commit_classic(commit, deadline).await.map_err(|it| error_code(call, &it))
    });
    OffsetCommitResponse { topics: topics.await, ..Default::default() }
}

/// Passes the positions in existing topics to `store`, which commits or stages them.
pub(in crate::kafka) async fn commit_with(
    call: &Call<'_>,
    request: OffsetCommitRequest,
    store: impl AsyncFnOnce(ClassicCommit, Deadline) -> Result<Vec<Result<(), GroupError>>, KafkaError>,
) -> Vec<OffsetCommitResponseTopic> {
    let deadline = call.deadline(0);
    let names = request.topics.iter().map(|topic| topic.name.as_str()).collect();
    let ids = topic_ids(call, names, deadline).await;

    // A partition that is passed to the coordinator has no error yet.
    let mut topics = Vec::new();
    let mut positions = Vec::new();
    for (at, topic) in request.topics.into_iter().enumerate() {
        let id = ids.as_ref().map_or_else(|code| Err(*code), |ids| ids[at]);
        let lineage = id.ok().flatten().and_then(|id| call.caller.broker().lineage(&id));
        let partitions = topic.partitions.into_iter().map(|given| {
            let error_code = match existing_partition(call, id, given.partition_index) {
                Ok(partition) => {
                    let metadata = given.committed_metadata.unwrap_or_default();
                    let index = given.partition_index;
                    let seen = given.committed_leader_epoch;
                    let highest = epochs::position_max(lineage.as_deref(), index, seen);
                    let offset = given.committed_offset.min(highest.unwrap_or(i64::MAX));
                    positions.push(ClassicPosition { partition, offset, metadata });
                    KafkaError::None
                }
                Err(code) => code,
            };
            OffsetCommitResponsePartition { partition_index: given.partition_index, error_code }
        });
        let partitions = partitions.collect();
        topics.push(OffsetCommitResponseTopic { name: topic.name, partitions });
    }

    let generation = request.generation_id_or_member_epoch;
    let is_member = generation >= 0 || !request.member_id.is_empty();
    let sender = member_ids(request.member_id, request.group_instance_id);
    let member = is_member.then_some((sender, Generation::new(generation)));
    let commit = ClassicCommit { group: request.group_id, member, positions };
    let committed = store(commit, deadline).await;

    let partitions = topics.iter_mut().flat_map(|topic| &mut topic.partitions);
    match committed {
        Ok(results) => {
            let passed = partitions.filter(|partition| partition.error_code == KafkaError::None);
            for (partition, result) in passed.zip(results) {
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

pub(in crate::kafka) async fn offset_fetch(
    call: &Call<'_>,
    request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    let stable = request.require_stable;
    let deadline = call.deadline(0);
    if call.version < FETCH_BATCHED {
        let OffsetFetchResponseGroup { topics, error_code, .. } =
            fetch_group(call, request.group_id, request.topics, stable, deadline).await;
        return OffsetFetchResponse { topics, error_code, ..Default::default() };
    }

    let mut groups = Vec::new();
    let mut seen = BTreeSet::new();
    for group in request.groups {
        if seen.insert(group.group_id.clone()) {
            groups.push(fetch_group(call, group.group_id, group.topics, stable, deadline).await);
        }
    }
    OffsetFetchResponse { groups, ..Default::default() }
}

/// The positions of a group in the given partitions, or all its positions. If they must be
/// `stable`, a partition in which a transaction has staged a position gets an error (KIP-447).
async fn fetch_group(
    call: &Call<'_>,
    group_id: String,
    topics: Option<Vec<OffsetFetchRequestTopic>>,
    stable: bool,
    deadline: Deadline,
) -> OffsetFetchResponseGroup {
    let requested = topics.map(|topics| {
        let mut requested = Requested::new();
        for topic in topics {
            requested.entry(topic.name).or_default().extend(topic.partition_indexes);
        }
        requested
    });

    let fetched = match &requested {
        Some(requested) => fetch_requested(call, &group_id, requested, stable, deadline).await,
        None => {
            fetch_all(call, &group_id, stable, deadline).await.map_err(|it| error_code(call, &it))
        }
    };

    match fetched {
        Ok(topics) => OffsetFetchResponseGroup { group_id, topics, error_code: KafkaError::None },
        Err(error_code) => {
            let failed = requested.filter(|_| call.version < FETCH_WITH_GROUP_ERROR);
            let topics = failed.into_iter().flatten().map(|(name, indexes)| {
                let failed = |index| fetched_partition(index, Err(error_code));
                OffsetFetchResponseTopic {
                    name,
                    partitions: indexes.into_iter().map(failed).collect(),
                }
            });
            OffsetFetchResponseGroup { group_id, topics: topics.collect(), error_code }
        }
    }
}

async fn fetch_requested(
    call: &Call<'_>,
    group: &str,
    requested: &Requested,
    stable: bool,
    deadline: Deadline,
) -> Result<Vec<OffsetFetchResponseTopic>, KafkaError> {
    let ids = topic_ids(call, requested.keys().map(String::as_str).collect(), deadline).await?;
    let mut partitions = Vec::new();
    for (indexes, id) in requested.values().zip(&ids) {
        partitions.extend(indexes.iter().filter_map(|index| partition_id(*id, *index)));
    }

    let positions = call.caller.fetch_positions(group, Some(&partitions), deadline).await;
    let mut found = by_partition(positions.map_err(|error| error_code(call, &error))?, stable);

    let topics = requested.iter().zip(ids).map(|((name, indexes), id)| {
        let partitions = indexes.iter().map(|index| {
            let found = partition_id(id, *index).and_then(|it| found.remove(&it));
            fetched_partition(*index, id.and_then(|_| found.transpose()))
        });
        OffsetFetchResponseTopic { name: name.clone(), partitions: partitions.collect() }
    });
    Ok(topics.collect())
}

/// All positions of a group, except those in deleted topics.
async fn fetch_all(
    call: &Call<'_>,
    group: &str,
    stable: bool,
    deadline: Deadline,
) -> Result<Vec<OffsetFetchResponseTopic>, GroupError> {
    let positions = call.caller.fetch_positions(group, None, deadline).await?;
    let mut topics: BTreeMap<_, Vec<OffsetFetchResponsePartition>> = BTreeMap::new();
    for (partition, found) in by_partition(positions, stable) {
        let Some(topic) = call.caller.broker().topic_name(&partition.topic) else { continue };
        let Ok(index) = i32::try_from(partition.index.get()) else { continue };
        let partitions = topics.entry(topic.to_string()).or_default();
        partitions.push(fetched_partition(index, found.map(Some)));
    }

    let topics = topics.into_iter();
    Ok(topics.map(|(name, partitions)| OffsetFetchResponseTopic { name, partitions }).collect())
}

fn by_partition(
    Positions { stored, staged }: Positions,
    stable: bool,
) -> BTreeMap<PartitionId, Result<StoredOffset, KafkaError>> {
    let mut found: BTreeMap<_, _> = stored.into_iter().map(|it| (it.partition, Ok(it))).collect();
    if stable {
        found.extend(staged.into_iter().map(|it| (it, Err(KafkaError::UnstableOffsetCommit))));
    }
    found
}

fn fetched_partition(
    index: i32,
    found: Result<Option<StoredOffset>, KafkaError>,
) -> OffsetFetchResponsePartition {
    let error_code = found.as_ref().err().copied().unwrap_or_default();
    let stored = found.ok().flatten();
    let (committed_offset, metadata) = stored.map_or((NO_OFFSET, String::new()), |stored| {
        (wire_offset(stored.committed.offset), stored.committed.metadata)
    });
    OffsetFetchResponsePartition {
        partition_index: index,
        committed_offset,
        metadata: Some(metadata),
        error_code,
        ..Default::default()
    }
}

/// Looks up each topic.
///
/// # Errors
/// If this node cannot confirm that a topic does not exist, or cannot check the caller's rights.
/// Reporting no position instead would make a consumer reset its offset.
pub(in crate::kafka) async fn topic_ids(
    call: &Call<'_>,
    names: Vec<&str>,
    deadline: Deadline,
) -> Result<Vec<Lookup>, KafkaError> {
    let topics = call.caller.topics_named(names, deadline).await;
    let ids = topics.into_iter().map(|topic| match topic {
        Ok(topic) => Ok(Ok(Some(topic.id))),
        Err(LookupError::Invalid(_) | LookupError::Alias(_) | LookupError::Unknown { .. }) => {
            Ok(Ok(None))
        }
        Err(error) if error.code() == ErrorCode::Denied => Ok(Err(call.fail(&error))),
        Err(error) => Err(call.fail(&error)),
    });
    ids.collect()
}

fn partition_id(topic: Lookup, index: i32) -> Option<PartitionId> {
    Some(PartitionId::new(topic.ok()??, partition_index(index)))
}

/// A partition for a request in which a missing topic is an error.
pub(in crate::kafka) fn existing_partition(
    call: &Call<'_>,
    topic: Lookup,
    index: i32,
) -> Result<PartitionId, KafkaError> {
    let topic = topic?.ok_or_else(|| call.fail_with(ErrorCode::UnknownTopic))?;
    Ok(PartitionId::new(topic, partition_index(index)))
}
