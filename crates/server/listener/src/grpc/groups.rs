//! `quipu.v1.Groups`. Member streams are handled in `join`, and all other calls here.

use std::collections::BTreeMap;

use bytes::Bytes;
use quipu_broker::OperationError;
use quipu_groups::{
    CommitCommand, CommitPosition, DescribedGroup, DescribedMember, DescribedPartition, GroupError,
    GroupState, GroupSummary, Refusal as GroupRefusal, StoredOffset,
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
    let positions = parse_positions(&request.offsets)?;
    let member =
        if request.member_id.is_empty() { None } else { Some((request.member_id, request.epoch)) };
    let command = CommitCommand {
        group: request.group,
        member,
        sequence: request.sequence,
        positions,
        only_forward: request.only_forward,
    };

    let outcomes = call.caller.commit_offsets(command, call.deadline).await?;
    let results =
        request.offsets.into_iter().zip(outcomes).map(|(offset, result)| v1::CommitResult {
            topic_id: offset.topic_id,
            partition: offset.partition,
            error: result.err().map(encode_refusal),
        });
    Ok(v1::CommitOffsetsResponse { results: results.collect(), error: None })
}

fn encode_refusal(refusal: GroupRefusal) -> v1::Error {
    error_map::error(&GroupError::Refused(refusal))
}

pub(super) fn parse_positions(
    offsets: &[v1::CommitOffset],
) -> Result<Vec<CommitPosition>, Refusal> {
    validate::count(offsets.len(), "offsets")?;

    let mut positions = Vec::with_capacity(offsets.len());
    for (index, offset) in offsets.iter().enumerate() {
        let topic = validate::topic_id(&offset.topic_id, || format!("offsets[{index}].topic_id"))?;
        positions.push(CommitPosition {
            partition: PartitionId::new(topic, validate::partition(offset.partition)),
            offset: offset.offset,
            leader_epoch: LeaderEpoch::new(offset.leader_epoch),
            metadata: offset.metadata.clone(),
        });
    }
    Ok(positions)
}

async fn fetch_offsets(
    call: Call,
    request: v1::FetchOffsetsRequest,
) -> Handled<v1::FetchOffsetsResponse> {
    let partitions =
        parse_partitions(&request.partitions, "partitions", limits::REQUEST_PARTITIONS_MAX)?;
    // A request without topics selects all positions of the group.
    let selection = if request.partitions.is_empty() { None } else { Some(partitions.as_slice()) };
    let stored = call.caller.fetch_offsets(&request.group, selection, call.deadline).await?;
    let offsets = stored.into_iter().map(encode_offset).collect();
    Ok(v1::FetchOffsetsResponse { offsets, error: None })
}

fn encode_offset(stored: StoredOffset) -> v1::StoredOffset {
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
    let (groups, shards) = call.caller.list_groups()?;
    Ok(v1::ListGroupsResponse {
        groups: groups.iter().map(encode_summary).collect(),
        coordinator_shards: call
            .caller
            .coordinator_shards()
            .map(quipu_types::ShardId::get)
            .collect(),
        shards: shards.into_iter().map(quipu_types::ShardId::get).collect(),
        error: None,
    })
}

fn encode_summary(summary: &GroupSummary) -> v1::GroupSummary {
    let count = |items: usize| u32::try_from(items).unwrap_or(u32::MAX);
    let state = match summary.state {
        GroupState::Empty => v1::GroupState::Empty,
        GroupState::Stable => v1::GroupState::Stable,
        GroupState::Reconciling => v1::GroupState::Reconciling,
    };
    v1::GroupSummary {
        group: summary.name.as_str().to_owned(),
        state: state.into(),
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
    Ok(encode_group(group))
}

fn encode_group(group: DescribedGroup) -> v1::DescribeGroupResponse {
    let mut names = BTreeMap::new();
    for description in &group.partitions {
        if let Some(name) = &description.topic {
            names.insert(description.partition.topic, name.clone());
        }
    }

    v1::DescribeGroupResponse {
        summary: Some(encode_summary(&group.summary)),
        coordinator_node: group.coordinator.get(),
        protocol: group.protocol.to_owned(),
        assignor: group.assignor,
        last_change: group.last_change,
        changed_at_ms: group.changed_at.get(),
        waiting: group.waiting.unwrap_or_default(),
        members: group.members.into_iter().map(|it| encode_member(it, &names)).collect(),
        partitions: group.partitions.into_iter().map(encode_partition).collect(),
        error: None,
    }
}

fn encode_member(member: DescribedMember, names: &BTreeMap<TopicId, TopicName>) -> v1::GroupMember {
    let topic_name =
        |topic: &TopicId| names.get(topic).map(|name| name.as_str().to_owned()).unwrap_or_default();
    let DescribedMember { assigned, revoking, is_connected, silent, expires_in, .. } = member;
    let millis =
        |duration: std::time::Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    v1::GroupMember {
        member_id: member.id.to_string(),
        instance_id: member.instance.unwrap_or_default(),
        client: member.client,
        host: member.host,
        topics: member.topics.iter().map(|name| name.as_str().to_owned()).collect(),
        patterns: member.patterns,
        assigned: by_topic(&assigned, topic_name),
        revoking: by_topic(&revoking, topic_name),
        is_connected,
        silent_ms: silent.map(millis),
        expires_in_ms: expires_in.map(millis),
    }
}

fn encode_partition(description: DescribedPartition) -> v1::GroupPartition {
    let topic = description.topic.map(|name| name.as_str().to_owned());
    v1::GroupPartition {
        topic_id: topic_bytes(description.partition.topic),
        topic: topic.unwrap_or_default(),
        partition: description.partition.index.get(),
        owner: description.owner.map(|owner| owner.to_string()).unwrap_or_default(),
        committed: description.committed.map(|(offset, _)| offset.get()),
        committed_at_ms: description.committed.map(|(_, at)| at.get()),
        log_start: description.bounds.map(|(start, _)| start.get()),
        end: description.bounds.map(|(_, end)| end.get()),
        lag: description.lag,
        lag_ms: description.lag_ms,
    }
}

async fn reset_offsets(
    call: Call,
    request: v1::ResetOffsetsRequest,
) -> Handled<v1::ResetOffsetsResponse> {
    let positions = parse_positions(&request.offsets)?;
    call.caller.reset_offsets(&request.group, &positions, request.fence, call.deadline).await?;
    Ok(v1::ResetOffsetsResponse::default())
}

async fn delete_offsets(
    call: Call,
    request: v1::DeleteOffsetsRequest,
) -> Handled<v1::DeleteOffsetsResponse> {
    let partitions =
        parse_partitions(&request.partitions, "partitions", limits::REQUEST_PARTITIONS_MAX)?;
    let outcomes = call.caller.delete_offsets(&request.group, &partitions, call.deadline).await?;
    let results = partitions.iter().zip(outcomes).map(|(id, result)| v1::CommitResult {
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
    topics
        .into_iter()
        .map(|(topic, partitions)| v1::TopicPartitions {
            topic: name(&topic),
            topic_id: topic_bytes(topic),
            partitions,
        })
        .collect()
}

/// The partitions of a request. Fails if there are more than `limit`.
pub(super) fn parse_partitions(
    topics: &[v1::TopicPartitions],
    field: &str,
    limit: usize,
) -> Result<Vec<PartitionId>, Refusal> {
    let count = topics.iter().map(|topic| topic.partitions.len()).sum();
    validate::at_most(count, limit, field)?;

    let mut partitions = Vec::with_capacity(count);
    for (index, topic) in topics.iter().enumerate() {
        let id = validate::topic_id(&topic.topic_id, || format!("{field}[{index}].topic_id"))?;
        for &partition in &topic.partitions {
            partitions.push(PartitionId::new(id, validate::partition(partition)));
        }
    }
    Ok(partitions)
}

/// The final response of a stream that ends with an error.
pub(super) fn error_response(error: &impl OperationError) -> v1::JoinResponse {
    v1::JoinResponse { error: Some(error_map::error(error)), ..v1::JoinResponse::default() }
}
