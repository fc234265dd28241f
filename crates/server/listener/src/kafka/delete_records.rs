//! DeleteRecords: advances the log start of partitions that this node leads.

use quipu_broker::delete_records::DeleteRecordsTarget;
use quipu_broker::fetch::Isolation;
use quipu_broker::list_offsets::{OffsetQuery, OffsetSpec};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{
    DeleteRecordsPartitionResult, DeleteRecordsRequest, DeleteRecordsResponse,
    DeleteRecordsTopicResult,
};
use quipu_runtime::Deadline;
use quipu_types::{Offset, TopicId};

use super::call::{Call, in_order, partition_index, wire_offset};
use super::topics::check_deadline;

/// The offset that stands for the high watermark.
const HIGH_WATERMARK: i64 = -1;

/// Handles a request. The response lists each partition, in request order.
pub(super) async fn handle(
    call: &Call<'_>,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let deadline = call.deadline(request.timeout_ms);
    let names: Vec<&str> = request.topics.iter().map(|topic| topic.name.as_str()).collect();
    let topics = call.caller.topics_named(names, deadline).await;

    let mut deletions = Vec::new();
    for (topic, found) in request.topics.iter().zip(topics) {
        let found = found.map_err(|error| call.fail(&error));
        for partition in &topic.partitions {
            // Any other negative offset becomes one above every high watermark.
            let before = Offset::new(partition.offset.cast_unsigned());
            deletions.push(found.clone().map(|topic| {
                let target = DeleteRecordsTarget {
                    topic: topic.name.to_string(),
                    partition: partition_index(partition.partition_index),
                    before: (partition.offset != HIGH_WATERMARK).then_some(before),
                };
                (topic.id, target)
            }));
        }
    }

    let results = deletions.into_iter().map(|deletion| async move {
        let (id, target) = deletion?;
        delete(call, id, &target, deadline).await
    });
    let results = in_order(results).await;
    let mut results = results.into_iter();

    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(&mut results);
        let partitions = partitions.map(|(partition, result)| DeleteRecordsPartitionResult {
            partition_index: partition.partition_index,
            low_watermark: result.map_or(-1, wire_offset),
            error_code: result.err().unwrap_or_default(),
        });
        DeleteRecordsTopicResult { partitions: partitions.collect(), name: topic.name }
    });
    DeleteRecordsResponse { topics: topics.collect(), ..Default::default() }
}

/// Returns the new log start.
async fn delete(
    call: &Call<'_>,
    topic: TopicId,
    target: &DeleteRecordsTarget,
    deadline: Deadline,
) -> Result<Offset, KafkaError> {
    check_deadline(call, deadline).map_err(|failure| failure.code)?;
    // The broker would forward the deletion to the leader, but Kafka clients expect an error, after
    // which they refresh their metadata. Only the leader lists offsets.
    let query = [OffsetQuery {
        topic,
        partition: target.partition,
        at: OffsetSpec::Earliest,
        isolation: Isolation::Uncommitted,
    }];
    let listed = call.caller.list_offsets(&query, deadline).await.swap_remove(0);
    listed.map_err(|error| call.fail(&error))?;

    call.caller.delete_records(target, deadline).await.map_err(|error| call.fail(&error))
}
