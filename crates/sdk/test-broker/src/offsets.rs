//! The unary calls of `Groups`: positions, and the administration of groups.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quipu_client::framework::wall;
use quipu_group_state::{
    Command, Committer, Group, GroupEpoch, GroupName, GroupState, Member, NewOffset, Outcome,
};
use quipu_proto::v1;
use quipu_types::{ErrorCode, LeaderEpoch, Offset, PartitionId, TimestampMs, dead_letters, limits};

use crate::members::{MemberKey, group_name, member_id};
use crate::partition::Partition;
use crate::refusal::{Refusal, Result};
use crate::state::State;
use crate::topics::{NODE, SHARD, id_bytes, parse_partition};

/// Commits the positions of a group.
pub(crate) fn commit(
    state: &mut State,
    request: v1::CommitOffsetsRequest,
) -> Result<v1::CommitOffsetsResponse> {
    let group = group_name(&request.group)?;
    let offsets = parse_offsets(&request.offsets)?;
    let member = if request.member_id.is_empty() {
        for (id, NewOffset { offset, .. }) in &offsets {
            let end = state.topics.partition(*id)?.high_watermark();
            if offset.get() > end {
                let reason = format!("offset {offset} is above the end of the partition, {end}");
                return Err(invalid_commit(*id, &reason));
            }
        }
        None
    } else {
        let epoch = GroupEpoch::new(request.epoch);
        let sequence = request.sequence.try_into().ok();
        Some(Committer { member: member_id(&request.member_id)?, epoch, sequence })
    };

    let command = match member {
        None if request.only_forward => Command::Advance { group, offsets },
        member => Command::Commit { group, member, offsets },
    };
    let outcome = state.members.apply(command)?;
    let Outcome::Committed { mut refused, .. } = outcome else {
        unreachable!("a commit has results")
    };

    let mut results = Vec::new();
    for v1::CommitOffset { topic_id, partition, .. } in request.offsets {
        let id = parse_partition(&topic_id, partition)?;
        let error = refused.remove(&id).map(|refusal| Refusal::from(refusal).into());
        results.push(v1::CommitResult { topic_id, partition, error });
    }
    Ok(v1::CommitOffsetsResponse { results, error: None })
}

pub(crate) fn reset(
    state: &mut State,
    request: v1::ResetOffsetsRequest,
) -> Result<v1::ResetOffsetsResponse> {
    let group = group_name(&request.group)?;
    let offsets = parse_offsets(&request.offsets)?;
    for (id, _) in &offsets {
        // Fail if the partition does not exist.
        state.topics.partition(*id)?;
    }
    state.members.apply(Command::Reset { group, offsets, fence: request.fence })?;
    Ok(v1::ResetOffsetsResponse::default())
}

fn parse_offsets(offsets: &[v1::CommitOffset]) -> Result<Vec<(PartitionId, NewOffset)>> {
    let mut by_partition = BTreeMap::new();
    for position in offsets {
        let id = parse_partition(&position.topic_id, position.partition)?;
        let bytes = position.metadata.len();
        let limit = limits::OFFSET_METADATA_BYTES_MAX;
        if bytes > limit {
            let reason = format!("metadata has {bytes} bytes; at most {limit} are allowed");
            return Err(invalid_commit(id, &reason));
        }

        let new_offset = NewOffset {
            offset: Offset::new(position.offset),
            leader_epoch: LeaderEpoch::new(position.leader_epoch),
            metadata: position.metadata.clone(),
        };
        let previous = by_partition.insert(id, new_offset);
        if previous.is_some() {
            return Err(invalid_commit(id, "the partition is listed twice"));
        }
    }
    Ok(by_partition.into_iter().collect())
}

fn invalid_commit(id: PartitionId, reason: &str) -> Refusal {
    Refusal::new(ErrorCode::InvalidCommit, format!("position in partition {id}: {reason}"))
}

pub(crate) fn fetch(
    state: &State,
    request: v1::FetchOffsetsRequest,
) -> Result<v1::FetchOffsetsResponse> {
    let is_requested = |id: &PartitionId| {
        let mut topics = request.partitions.iter().filter(|it| it.topic_id == id_bytes(id.topic));
        request.partitions.is_empty() || topics.any(|it| it.partitions.contains(&id.index.get()))
    };

    let group = state.members.groups.group(&group_name(&request.group)?);
    let stored = group.into_iter().flat_map(Group::offsets).filter(|(id, _)| is_requested(id));
    let offsets = stored.map(|(id, committed)| v1::StoredOffset {
        topic_id: id_bytes(id.topic),
        partition: id.index.get(),
        offset: committed.offset.get(),
        leader_epoch: committed.leader_epoch.get(),
        metadata: committed.metadata.clone(),
        committed_at_ms: committed.committed_at.get(),
    });
    Ok(v1::FetchOffsetsResponse { offsets: offsets.collect(), error: None })
}

pub(crate) fn delete(
    state: &mut State,
    request: v1::DeleteOffsetsRequest,
) -> Result<v1::DeleteOffsetsResponse> {
    let group = deletable_group(&request.group)?;
    let mut partitions = BTreeMap::<_, BTreeSet<_>>::new();
    let mut results = Vec::new();
    for v1::TopicPartitions { topic_id, partitions: indexes, .. } in request.partitions {
        for partition in indexes {
            let id = parse_partition(&topic_id, partition)?;
            let error = check_unsubscribed(state, &group, id).err().map(v1::Error::from);
            if error.is_none() {
                partitions.entry(id.topic).or_default().insert(partition);
            }
            results.push(v1::CommitResult { topic_id: topic_id.clone(), partition, error });
        }
    }

    state.members.apply(Command::DeleteOffsets { group, partitions })?;
    Ok(v1::DeleteOffsetsResponse { results, error: None })
}

fn check_unsubscribed(state: &State, group: &GroupName, id: PartitionId) -> Result<()> {
    state.topics.partition(id)?;
    if state.members.groups.group(group).is_some_and(|it| it.topics().contains_key(&id.topic)) {
        let topic = state.topics.name(id.topic);
        let message = format!("a member of the group subscribes to topic {topic}: stop it first");
        return Err(Refusal::new(ErrorCode::GroupNotEmpty, message));
    }
    Ok(())
}

pub(crate) fn delete_group(
    state: &mut State,
    request: v1::DeleteGroupRequest,
) -> Result<v1::DeleteGroupResponse> {
    state.members.apply(Command::Delete { group: deletable_group(&request.group)? })?;
    Ok(v1::DeleteGroupResponse::default())
}

fn deletable_group(name: &str) -> Result<GroupName> {
    if name == dead_letters::GROUP {
        let message = format!("group {name:?} records which dead letters are settled");
        return Err(Refusal::new(ErrorCode::InvalidGroup, message));
    }
    group_name(name)
}

pub(crate) fn list_groups(state: &State) -> v1::ListGroupsResponse {
    let groups = &state.members.groups;
    let summaries = groups.names().filter_map(|name| Some(summary(name, groups.group(name)?)));
    v1::ListGroupsResponse {
        groups: summaries.collect(),
        shards: vec![SHARD],
        coordinator_shards: vec![SHARD],
        error: None,
    }
}

pub(crate) fn describe(
    state: &State,
    request: v1::DescribeGroupRequest,
) -> Result<v1::DescribeGroupResponse> {
    let name = group_name(&request.group)?;
    let Some(group) = state.members.groups.group(&name) else {
        return Err(quipu_group_state::Refusal::UnknownGroup { group: name }.into());
    };

    let owned_ids = group.owners().map(|(id, _)| id);
    let partition_ids: BTreeSet<PartitionId> =
        owned_ids.chain(group.offsets().map(|(id, _)| id)).collect();
    Ok(v1::DescribeGroupResponse {
        summary: Some(summary(&name, group)),
        coordinator_node: NODE,
        protocol: group.protocol().to_owned(),
        assignor: group.assignor().name().to_owned(),
        last_change: group.last_change().to_owned(),
        changed_at_ms: group.changed_at().get(),
        waiting: String::new(),
        members: group.members().map(|it| describe_member(state, &name, it)).collect(),
        partitions: partition_ids
            .into_iter()
            .map(|id| describe_partition(state, group, id))
            .collect(),
        error: None,
    })
}

fn summary(name: &GroupName, group: &Group) -> v1::GroupSummary {
    let count = |found: usize| u32::try_from(found).unwrap_or(u32::MAX);
    let state = match group.state() {
        GroupState::Empty => v1::GroupState::Empty,
        GroupState::Stable => v1::GroupState::Stable,
        GroupState::Reconciling => v1::GroupState::Reconciling,
    };
    v1::GroupSummary {
        group: name.to_string(),
        state: state.into(),
        members: count(group.members().count()),
        epoch: group.epoch().get(),
        positions: count(group.offsets().count()),
    }
}

fn describe_member(state: &State, group: &GroupName, member: &Member) -> v1::GroupMember {
    let key = MemberKey { group: group.clone(), member: member.id().clone() };
    let assignment = state.members.assignment(&key).unwrap_or_default();
    let session = state.members.sessions.get(&key);
    let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    v1::GroupMember {
        member_id: member.id().to_string(),
        instance_id: member.instance().cloned().unwrap_or_default(),
        client: member.client().to_owned(),
        host: member.host().to_owned(),
        topics: member.topics().iter().map(ToString::to_string).collect(),
        patterns: member.patterns().to_vec(),
        assigned: state.topics.by_topic(&assignment.assigned),
        revoking: state.topics.by_topic(&assignment.revoking),
        is_connected: session.is_some_and(|it| it.stream.is_some()),
        silent_ms: session.map(|it| ms(it.last_heartbeat.elapsed())),
        expires_in_ms: session.map(|it| ms(it.timeout.saturating_sub(it.last_heartbeat.elapsed()))),
    }
}

fn describe_partition(state: &State, group: &Group, id: PartitionId) -> v1::GroupPartition {
    let log = state.topics.partition(id).ok();
    let committed = group.offset(id);
    let position = committed.map_or(0, |it| it.offset.get());

    v1::GroupPartition {
        topic_id: id_bytes(id.topic),
        topic: state.topics.name(id.topic),
        partition: id.index.get(),
        owner: group.owner(id).map(|owner| owner.member.to_string()).unwrap_or_default(),
        committed: committed.map(|it| it.offset.get()),
        committed_at_ms: committed.map(|it| it.committed_at.get()),
        log_start: log.map(|log| log.log_start()),
        end: log.map(|log| log.high_watermark()),
        lag: log.map(|log| lag(log, position)),
        lag_ms: log.map(|log| lag_ms(log, position)),
    }
}

/// The number of offsets from the first unread record on, or 0 if only markers are unread.
fn lag(log: &Partition, position: u64) -> u64 {
    let Some((offset, _)) = log.find(position, TimestampMs::new(0)) else { return 0 };
    log.high_watermark() - offset
}

/// The age of the first record from `position` on, or 0 if there is none.
fn lag_ms(log: &Partition, position: u64) -> u64 {
    let Some((_, timestamp)) = log.find(position, TimestampMs::new(0)) else { return 0 };
    u64::try_from(wall().get().saturating_sub(timestamp.get())).unwrap_or(0)
}
