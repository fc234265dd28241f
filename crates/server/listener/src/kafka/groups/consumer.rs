//! ConsumerGroupHeartbeat and ConsumerGroupDescribe: the consumer group protocol (KIP-848).

use quipu_groups::Held;
use quipu_groups::heartbeat::{KafkaAssignment, KafkaGroup, KafkaHeartbeat, KafkaMember};
use quipu_groups::transactions::ConnectionId;
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse, DescribedAssignment, DescribedConsumer, DescribedConsumerGroup,
    DescribedTopicPartitions, HeartbeatAssignment, HeartbeatTopicPartitions,
};
use quipu_runtime::Rng;
use quipu_types::{PartitionId, TopicId};

use super::describe::{distinct, state_name};
use super::membership::generate_id;
use super::{error_code, member_ids};
use crate::kafka::call::{Call, run_concurrently};

/// The first version of ConsumerGroupHeartbeat whose clients must choose their ids (KIP-1082).
const HEARTBEAT_WITH_OWN_ID: i16 = 1;
/// The highest member epoch whose first byte is zero.
const SHORT_EPOCH_MAX: i32 = 0x00FF_FFFF;
/// The `member_type` of a member that does not use the classic protocol.
const CONSUMER_MEMBER: i8 = 1;

pub(in crate::kafka) async fn consumer_group_heartbeat(
    call: &Call<'_>,
    connection: ConnectionId,
    request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    let heartbeat = parse_heartbeat(call, connection, request);
    let member = heartbeat.member.clone();
    match call.caller.heartbeat_kafka(heartbeat).await {
        Ok(assignment) => encode_heartbeat(call.version, member, assignment),
        Err(error) => ConsumerGroupHeartbeatResponse {
            error_code: error_code(call, &error),
            error_message: Some(error.to_string()),
            ..Default::default()
        },
    }
}

fn parse_heartbeat(
    call: &Call<'_>,
    connection: ConnectionId,
    request: ConsumerGroupHeartbeatRequest,
) -> KafkaHeartbeat {
    let ids = member_ids(request.member_id, request.instance_id);
    let mut beat = KafkaHeartbeat {
        group: request.group_id,
        member: ids.member,
        epoch: request.member_epoch,
        instance: ids.instance,
        client: call.client_id.to_owned(),
        host: call.peer.ip().to_string(),
        connection: Some(connection),
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        topics: request.subscribed_topic_names,
        regex: request.subscribed_topic_regex,
        assignor: request.server_assignor,
        held: request.topic_partitions.map(parse_held),
    };

    let may_omit_id = call.version < HEARTBEAT_WITH_OWN_ID && beat.is_join();
    if may_omit_id && beat.member.is_empty() {
        beat.member = generate_id("consumer", &mut Rng::from_entropy()).into();
    }
    beat
}

/// Merges the entries of each topic. A negative index becomes one that no topic has.
fn parse_held(topics: Vec<HeartbeatTopicPartitions>) -> Held {
    let mut held = Held::new();
    for topic in topics {
        let indexes = topic.partitions.into_iter().map(i32::cast_unsigned);
        held.entry(TopicId::new(topic.topic_id)).or_default().extend(indexes);
    }
    held
}

fn encode_heartbeat(
    version: i16,
    member: String,
    KafkaAssignment { epoch, interval, assigned }: KafkaAssignment,
) -> ConsumerGroupHeartbeatResponse {
    let assignment = assigned.map(|assigned| {
        let topics = by_topic(&assigned).map(|(topic, partitions)| HeartbeatTopicPartitions {
            topic_id: topic.get(),
            partitions,
        });
        HeartbeatAssignment { topic_partitions: topics.collect() }
    });

    // librdkafka reads the id up to the next zero byte, so it would take a large epoch for a part
    // of the id. A client that has chosen its id does not need it.
    let omits_id = version >= HEARTBEAT_WITH_OWN_ID && epoch > SHORT_EPOCH_MAX;
    ConsumerGroupHeartbeatResponse {
        member_id: if omits_id { None } else { Some(member) },
        member_epoch: epoch,
        heartbeat_interval_ms: i32::try_from(interval.as_millis()).unwrap_or(i32::MAX),
        assignment,
        ..Default::default()
    }
}

pub(in crate::kafka) async fn consumer_group_describe(
    call: &Call<'_>,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    let groups = distinct(request.group_ids).into_iter().map(|name| describe(call, name));
    ConsumerGroupDescribeResponse { groups: run_concurrently(groups).await, ..Default::default() }
}

async fn describe(call: &Call<'_>, group_id: String) -> DescribedConsumerGroup {
    let group = match call.caller.describe_as_kafka(&group_id).await {
        Ok(Some(group)) => encode_group(call, group),
        // Admin clients try this API first for every group, and send DescribeGroups after this
        // code. It therefore does not count as a failed request.
        Ok(None) => DescribedConsumerGroup {
            error_code: KafkaError::GroupIdNotFound,
            error_message: Some("the group does not exist, or its type is classic".to_owned()),
            ..Default::default()
        },
        Err(error) => DescribedConsumerGroup {
            error_code: error_code(call, &error),
            error_message: Some(error.to_string()),
            ..Default::default()
        },
    };
    DescribedConsumerGroup { group_id, ..group }
}

fn encode_group(call: &Call<'_>, group: KafkaGroup) -> DescribedConsumerGroup {
    DescribedConsumerGroup {
        group_state: state_name(group.state).to_owned(),
        group_epoch: group.epoch,
        assignment_epoch: group.epoch,
        assignor_name: group.assignor.to_owned(),
        members: group.members.into_iter().map(|member| encode_member(call, member)).collect(),
        ..Default::default()
    }
}

fn encode_member(call: &Call<'_>, member: KafkaMember) -> DescribedConsumer {
    DescribedConsumer {
        member_id: member.id.into(),
        instance_id: member.instance,
        rack_id: None,
        member_epoch: member.epoch,
        client_id: member.client,
        client_host: member.host,
        subscribed_topic_names: member.topics.iter().map(ToString::to_string).collect(),
        subscribed_topic_regex: member.regex,
        assignment: encode_partitions(call, &member.assigned),
        target_assignment: encode_partitions(call, &member.target),
        member_type: CONSUMER_MEMBER,
    }
}

/// Omits the partitions of deleted topics.
fn encode_partitions(call: &Call<'_>, sorted: &[PartitionId]) -> DescribedAssignment {
    let topics = by_topic(sorted).filter_map(|(topic, partitions)| {
        let topic_name = call.caller.broker().topic_name(&topic)?.to_string();
        Some(DescribedTopicPartitions { topic_id: topic.get(), topic_name, partitions })
    });
    DescribedAssignment { topic_partitions: topics.collect() }
}

/// Each topic with the indexes of its partitions.
fn by_topic(sorted: &[PartitionId]) -> impl Iterator<Item = (TopicId, Vec<i32>)> {
    sorted.chunk_by(|left, right| left.topic == right.topic).map(|partitions| {
        let indexes = partitions.iter().map(|partition| partition.index.get().cast_signed());
        (partitions[0].topic, indexes.collect())
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_chosen_member_id_is_not_returned_before_an_epoch_without_a_leading_zero() {
        for (version, epoch, has_id) in
            [(1, 1 << 23, true), (1, 1 << 24, false), (0, 1 << 24, true)]
        {
            let assignment = KafkaAssignment { epoch, interval: Duration::ZERO, assigned: None };
            let response = encode_heartbeat(version, "red".to_owned(), assignment);
            assert_eq!(response.member_id.is_some(), has_id, "version {version}, epoch {epoch}");
        }
    }
}
