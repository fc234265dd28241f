//! The requests of `quipu.v1.Admin` that concern topics.

use bytes::Bytes;
use futures::future::join_all;
use quipu_broker::delete_records::DeleteRecordsTarget;
use quipu_broker::topics::{
    AddPartitions, AlterTopic, CreateTopic, Destination, MovePartitions, Origin,
    PartitionDescription, TopicDescription, YieldBudget,
};
use quipu_proto::v1;
use quipu_types::{NodeId, Offset, PartitionIndex, ShardId};

use super::call::{Call, Handled};
use super::methods::Methods;
use super::refusal::Refusal;
use super::{error_map, validate};

/// Adds the handlers of this file.
pub(super) fn register(methods: &mut Methods) {
    methods.unary(create).unary(delete).unary(alter).unary(approve).unary(add_partitions);
    methods.unary(move_partitions).unary(describe).unary(delete_records);
}

/// Creates a topic.
async fn create(call: Call, request: v1::CreateTopicRequest) -> Handled<v1::CreateTopicResponse> {
    let create = CreateTopic {
        name: request.name,
        partitions: request.partitions,
        replication: request.replication,
        config: request.config,
        is_validate_only: request.validate_only,
        assumed_name_rule: request.assumed_name_rule,
    };
    let topic = call.caller.create_topic(&create, call.deadline).await?;
    Ok(v1::CreateTopicResponse { topic: Some(encode_topic(&topic)), error: None })
}

/// Deletes a topic.
async fn delete(call: Call, request: v1::DeleteTopicRequest) -> Handled<v1::DeleteTopicResponse> {
    let id = call.caller.delete_topic(&request.name, None, call.deadline).await?;
    let topic_id = Bytes::copy_from_slice(&id.to_bytes());
    Ok(v1::DeleteTopicResponse { topic_id, error: None })
}

/// Changes a topic's settings.
async fn alter(call: Call, request: v1::AlterTopicRequest) -> Handled<v1::AlterTopicResponse> {
    let alter = AlterTopic {
        name: request.name,
        set: request.set,
        reset: request.reset,
        is_validate_only: request.validate_only,
    };
    let topic = call.caller.alter_topic(&alter, call.deadline).await?;
    Ok(v1::AlterTopicResponse {
        topic: Some(encode_topic(&topic)),
        error: None,
        deletes_sooner: alter.is_validate_only && call.caller.deletes_sooner(&topic.topic),
    })
}

/// Approves a topic that waits for a change ticket.
async fn approve(
    call: Call,
    request: v1::ApproveTopicRequest,
) -> Handled<v1::ApproveTopicResponse> {
    let topic = call.caller.approve_topic(&request.name, &request.ticket, call.deadline).await?;
    Ok(v1::ApproveTopicResponse { topic: Some(encode_topic(&topic)), error: None })
}

/// Adds partitions to a topic.
async fn add_partitions(
    call: Call,
    request: v1::AddPartitionsRequest,
) -> Handled<v1::AddPartitionsResponse> {
    let add = AddPartitions {
        name: request.name,
        total: request.total,
        is_validate_only: request.validate_only,
    };
    let growth = call.caller.add_partitions(&add, call.deadline).await?;
    Ok(v1::AddPartitionsResponse {
        topic: Some(encode_topic(&growth.topic)),
        partitions_before: growth.before,
        is_changed: growth.is_changed(),
        error: None,
    })
}

/// Moves partitions of a topic to other shards.
async fn move_partitions(
    call: Call,
    request: v1::MovePartitionsRequest,
) -> Handled<v1::MovePartitionsResponse> {
    let to = match request.replication {
        None if request.to_shards.is_empty() => {
            return Err(Refusal::malformed("to_shards", "no partition is specified").into());
        }
        None => {
            let shards = request
                .to_shards
                .into_iter()
                .map(|(index, shard)| (PartitionIndex::new(index), ShardId::new(shard)))
                .collect();
            Destination::Shards(shards)
        }
        Some(_) if !request.to_shards.is_empty() => {
            return Err(
                Refusal::malformed("replication", "cannot be combined with to_shards").into()
            );
        }
        // A count that does not fit is saturated to the maximum value, which is then rejected.
        Some(count) => Destination::Replication(u8::try_from(count).unwrap_or(u8::MAX)),
    };

    let command =
        MovePartitions { name: request.name, to, is_validate_only: request.validate_only };
    let topic = call.caller.move_partitions(&command, call.deadline).await?;
    Ok(v1::MovePartitionsResponse { topic: Some(encode_topic(&topic)), error: None })
}

/// Describes topics for operators.
async fn describe(
    call: Call,
    request: v1::DescribeTopicsRequest,
) -> Handled<v1::DescribeTopicsResponse> {
    let names = validate::deduplicate(request.names, "names")?;
    let descriptions = if names.is_empty() {
        let all_topics = call.caller.describe_all_topics(call.deadline).await?;
        all_topics.into_iter().map(|it| (it.topic.name.to_string(), Ok(it))).collect()
    } else {
        call.caller.describe_topics(&names, call.deadline).await
    };

    let mut yield_budget = YieldBudget::default();
    let mut topics = Vec::with_capacity(descriptions.len());
    for (name, topic) in descriptions {
        yield_budget.consume(topic.as_ref().map_or(1, |topic| topic.partitions.len())).await;
        topics.push(match topic {
            Ok(topic) => encode_topic(&topic),
            Err(error) => v1::TopicDescription {
                name,
                error: Some(error_map::error(&error)),
                ..v1::TopicDescription::default()
            },
        });
    }
    Ok(v1::DescribeTopicsResponse { topics })
}

/// Deletes the records of partitions before the given offsets.
async fn delete_records(
    call: Call,
    request: v1::DeleteRecordsRequest,
) -> Handled<v1::DeleteRecordsResponse> {
    validate::count(request.targets.len(), "targets")?;
    let targets = request.targets.into_iter().map(|target| DeleteRecordsTarget {
        topic: target.topic,
        partition: validate::partition(target.partition),
        before: target.before_offset.map(Offset::new),
        is_forced: request.force,
    });

    let deletions = targets.map(async |target| {
        let (log_start, error) = match call.caller.delete_records(&target, call.deadline).await {
            Ok(log_start) => (log_start.get(), None),
            Err(error) => (0, Some(error_map::error(&error))),
        };
        let partition = target.partition.get();
        v1::DeleteRecordsResult { topic: target.topic, partition, log_start, error }
    });
    Ok(v1::DeleteRecordsResponse { results: join_all(deletions).await })
}

/// Converts a description to its protocol message.
fn encode_topic(description: &TopicDescription) -> v1::TopicDescription {
    let topic = &description.topic;
    let config = description.config.iter().map(|(setting, origin)| v1::ConfigEntry {
        key: setting.key().name().to_owned(),
        value: setting.value(),
        is_default: *origin == Origin::Default,
        policy: match origin {
            Origin::Policy(pattern) => Some(pattern.to_string()),
            Origin::Default | Origin::Topic => None,
        },
    });

    v1::TopicDescription {
        name: topic.name.to_string(),
        topic_id: Bytes::copy_from_slice(&topic.id.to_bytes()),
        partitions_first: topic.partitions_first,
        replication: u32::from(topic.replication),
        partitions: (0..)
            .zip(&description.partitions)
            .map(|(index, partition)| encode_partition(index, partition))
            .collect(),
        config: config.collect(),
        restoring: topic.restoring.as_ref().map(|mark| mark.backup.clone()),
        approval: topic.approval.as_ref().map(|approval| v1::Approval {
            requested_by: approval.requested_by.to_string(),
            ticket: approval.ticket.as_ref().map(|ticket| v1::Ticket {
                id: ticket.id.to_string(),
                approved_by: ticket.approved_by.to_string(),
                approved_ms: ticket.approved_ms,
            }),
        }),
        error: None,
    }
}

fn encode_partition(index: u32, partition: &PartitionDescription) -> v1::PartitionDescription {
    v1::PartitionDescription {
        index,
        shard: partition.view.shard.get(),
        leader_node: partition.view.leader.map(NodeId::get),
        replica_nodes: partition.view.replicas.iter().map(|node| node.get()).collect(),
        log_start: partition.progress.map(|progress| progress.log_start().get()),
        high_watermark: partition.progress.map(|progress| progress.high_watermark().get()),
        size_bytes: partition.size_bytes,
        archive: partition.archive.map(|archive| v1::PartitionArchive {
            end: archive.end.get(),
            local_start: archive.local_start.get(),
            archived_bytes: archive.archived_bytes,
            unarchived_bytes: archive.unarchived_bytes,
        }),
        moving_to_shard: partition.moving_to.map(ShardId::get),
        gaps: v1::OffsetGap::list(&partition.gaps),
    }
}
