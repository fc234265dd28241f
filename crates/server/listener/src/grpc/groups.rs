//! `quipu.v1.Groups`. Member streams are handled in `join`, and all other calls here.

use std::collections::BTreeMap;

use bytes::Bytes;
use quipu_broker::OperationError;
use quipu_groups::{
    CommitCommand, CommitPosition, DescribedGroup, DescribedMember, DescribedPartition, GroupError,
    GroupSummary, Refusal as GroupRefusal, StoredOffset,
};
use quipu_proto::v1;
use quipu_types::{LeaderEpoch, PartitionId, TopicId, TopicName, limits};

use super::call::{Call, Handled};
use super::methods::Methods;
use super::refusal::Refusal;
use super::{error_map, validate};

/// Adds the handlers of this file.
pub(super) fn register(methods: &mut Methods) {
    methods.unary(commit_offsets).unary(fetch_offsets).unary(list_groups).unary(describe_group);
    methods.unary(reset_offsets).unary(delete_offsets).unary(delete_group);
}

async fn commit_offsets(
    call: Call,
    request: v1::CommitOffsetsRequest,
) -> Handled<v1::CommitOffsetsResponse> {
    let positions = positions(&request.offsets)?;
    let member = (!request.member_id.is_empty()).then_some((request.member_id, request.epoch));
    let command = CommitCommand {
        group: request.group,
        member,
        sequence: request.sequence,
        positions,
        only_forward: request.only_forward,
    };

    let results = call.caller.commit_offsets(command, call.deadline).await?;
    let results = request.offsets.into_iter().zip(results);
    let results = results.map(|(offset, result)| v1::CommitResult {
        topic_id: offset.topic_id,
        partition: offset.partition,
        error: result.err().map(refused),
    });
    Ok(v1::CommitOffsetsResponse { results: results.collect(), error: None })
}

fn refused(refusal: GroupRefusal) -> v1::Error {
    error_map::error(&GroupError::Refused(refusal))
}

pub(super) fn positions(offsets: &[v1::CommitOffset]) -> Result<Vec<CommitPosition>, Refusal> {
    validate::count(offsets.len(), "offsets")?;
    let checked = offsets.iter().enumerate().map(|(at, offset)| {
        let topic = validate::topic_id(&offset.topic_id, || format!("offsets[{at}].topic_id"))?;
        Ok(CommitPosition {
            partition: PartitionId::new(topic, validate::partition(offset.partition)),
            offset: offset.offset,
            leader_epoch: LeaderEpoch::new(offset.leader_epoch),
            metadata: offset.metadata.clone(),
        })
    });
    checked.collect()
}

async fn fetch_offsets(
    call: Call,
    request: v1::FetchOffsetsRequest,
) -> Handled<v1::FetchOffsetsResponse> {
    let partitions = partitions(&request.partitions, "partitions", limits::REQUEST_PARTITIONS_MAX)?;
    let asked = (!request.partitions.is_empty()).then_some(partitions.as_slice());
    let stored = call.caller.fetch_offsets(&request.group, asked, call.deadline).await?;
    let offsets = stored.into_iter().map(stored_offset).collect();
    Ok(v1::FetchOffsetsResponse { offsets, error: None })
}

fn stored_offset(stored: StoredOffset) -> v1::StoredOffset {
    let StoredOffset { partition, committed } = stored;
    v1::StoredOffset {
        topic_id: topic_bytes(partition.topic),
        partition: partition.index.get(),
        offset: committed.offset.get(),
        leader_epoch: committed.leader_epoch.get(),
        metadata: committed.metadata,
        committed_at_ms: committed.committed_at.get(),
    }
}

async fn list_groups(call: Call, _: v1::ListGroupsRequest) -> Handled<v1::ListGroupsResponse> {
    let (groups, shards) = call.caller.list_groups();
    Ok(v1::ListGroupsResponse {
        groups: groups.iter().map(summary).collect(),
        coordinator_shards: call
            .caller
            .coordinator_shards()
            .map(quipu_types::ShardId::get)
            .collect(),
        shards: shards.into_iter().map(quipu_types::ShardId::get).collect(),
        error: None,
    })
}

fn summary(summary: &GroupSummary) -> v1::GroupSummary {
    let count = |found: usize| u32::try_from(found).unwrap_or(u32::MAX);
    v1::GroupSummary {
        group: summary.name.as_str().to_owned(),
        state: summary.state.to_owned(),
        members: count(summary.members),
        epoch: summary.epoch,
        positions: count(summary.positions),
    }
}

async fn describe_group(
    call: Call,
    request: v1::DescribeGroupRequest,
) -> Handled<v1::DescribeGroupResponse> {
    let group = call.caller.describe_group(&request.group, call.deadline).await?;
    Ok(described(group))
}

fn described(group: DescribedGroup) -> v1::DescribeGroupResponse {
    let named =
        group.partitions.iter().filter_map(|it| Some((it.partition.topic, it.topic.clone()?)));
    let names: BTreeMap<TopicId, TopicName> = named.collect();
    v1::DescribeGroupResponse {
        summary: Some(summary(&group.summary)),
        coordinator_node: group.coordinator.get(),
        assignor: group.assignor,
        last_change: group.last_change,
        changed_at_ms: group.changed_at.get(),
        members: group.members.into_iter().map(|it| member(it, &names)).collect(),
        partitions: group.partitions.into_iter().map(partition).collect(),
        error: None,
    }
}

fn member(described: DescribedMember, names: &BTreeMap<TopicId, TopicName>) -> v1::GroupMember {
    let name =
        |topic: &TopicId| names.get(topic).map(|name| name.as_str().to_owned()).unwrap_or_default();
    let DescribedMember { assigned, revoking, is_connected, silent, expires_in, .. } = described;
    let ms =
        |duration: std::time::Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    v1::GroupMember {
        member_id: described.id.to_string(),
        instance_id: described.instance.unwrap_or_default(),
        client: described.client,
        host: described.host,
        topics: described.topics.iter().map(|name| name.as_str().to_owned()).collect(),
        patterns: described.patterns,
        assigned: by_topic(&assigned, name),
        revoking: by_topic(&revoking, name),
        is_connected,
        silent_ms: silent.map(ms),
        expires_in_ms: expires_in.map(ms),
    }
}

fn partition(described: DescribedPartition) -> v1::GroupPartition {
    let topic = described.topic.map(|name| name.as_str().to_owned());
    v1::GroupPartition {
        topic_id: topic_bytes(described.partition.topic),
        topic: topic.unwrap_or_default(),
        partition: described.partition.index.get(),
        owner: described.owner.map(|owner| owner.to_string()).unwrap_or_default(),
        committed: described.committed.map(|(offset, _)| offset.get()),
        committed_at_ms: described.committed.map(|(_, at)| at.get()),
        log_start: described.bounds.map(|(start, _)| start.get()),
        end: described.bounds.map(|(_, end)| end.get()),
        lag: described.lag,
        lag_ms: described.lag_ms,
    }
}

async fn reset_offsets(
    call: Call,
    request: v1::ResetOffsetsRequest,
) -> Handled<v1::ResetOffsetsResponse> {
    let positions = positions(&request.offsets)?;
    let group = request.group;
    let fence = request.fence;
    call.caller.reset_offsets(&group, &positions, fence, call.deadline).await?;
    Ok(v1::ResetOffsetsResponse::default())
}

async fn delete_offsets(
    call: Call,
    request: v1::DeleteOffsetsRequest,
) -> Handled<v1::DeleteOffsetsResponse> {
    let partitions = partitions(&request.partitions, "partitions", limits::REQUEST_PARTITIONS_MAX)?;
    let results = call.caller.delete_offsets(&request.group, &partitions, call.deadline).await?;
    let results = partitions.iter().zip(results).map(|(id, result)| v1::CommitResult {
        topic_id: topic_bytes(id.topic),
        partition: id.index.get(),
        error: result.err().map(|error| error_map::error(&error)),
    });
    Ok(v1::DeleteOffsetsResponse { results: results.collect(), error: None })
}

async fn delete_group(
    call: Call,
    request: v1::DeleteGroupRequest,
) -> Handled<v1::DeleteGroupResponse> {
    call.caller.delete_group(&request.group, call.deadline).await?;
    Ok(v1::DeleteGroupResponse::default())
}

pub(super) fn topic_bytes(topic: TopicId) -> Bytes {
    Bytes::copy_from_slice(&topic.to_bytes())
}

/// Groups partitions by topic. `name` supplies the name of each topic.
pub(super) fn by_topic(
    partitions: &[PartitionId],
    name: impl Fn(&TopicId) -> String,
) -> Vec<v1::TopicPartitions> {
    let mut topics: BTreeMap<TopicId, Vec<u32>> = BTreeMap::new();
    for partition in partitions {
        topics.entry(partition.topic).or_default().push(partition.index.get());
    }
    let rows = topics.into_iter().map(|(topic, partitions)| v1::TopicPartitions {
        topic: name(&topic),
        topic_id: topic_bytes(topic),
        partitions,
    });
    rows.collect()
}

/// The partitions of a request. Fails if there are more than `limit`.
pub(super) fn partitions(
    topics: &[v1::TopicPartitions],
    field: &str,
    limit: usize,
) -> Result<Vec<PartitionId>, Refusal> {
    let count = topics.iter().map(|topic| topic.partitions.len()).sum();
    validate::at_most(count, limit, field)?;

    let mut found = Vec::with_capacity(count);
    for (at, topic) in topics.iter().enumerate() {
        let id = validate::topic_id(&topic.topic_id, || format!("{field}[{at}].topic_id"))?;
        let ids = topic.partitions.iter();
        found.extend(ids.map(|index| PartitionId::new(id, validate::partition(*index))));
    }
    Ok(found)
}

/// The final response of a stream that ends with an error.
pub(super) fn error_response(error: &impl OperationError) -> v1::JoinResponse {
    v1::JoinResponse { error: Some(error_map::error(error)), ..v1::JoinResponse::default() }
}
