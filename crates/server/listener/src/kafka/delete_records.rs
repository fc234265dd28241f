//! DeleteRecords: advances the log start of partitions that this node leads.

use quipu_broker::delete_records::DeleteRecordsTarget;
use quipu_broker::fetch::Isolation;
use quipu_broker::list_offsets::{OffsetQuery, OffsetSpec};
use quipu_broker::topics::TopicRecord;
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{
    DeleteRecordsPartition, DeleteRecordsPartitionResult, DeleteRecordsRequest,
    DeleteRecordsResponse, DeleteRecordsTopicResult,
};
use quipu_runtime::Deadline;
use quipu_types::{Offset, TopicId};

use super::call::{Call, NO_OFFSET, partition_index, run_concurrently, wire_offset};
use super::topics::check_deadline;

/// The offset that stands for the high watermark.
const HIGH_WATERMARK: i64 = -1;

/// The deletion in one partition.
struct Deletion {
    topic: TopicId,
    target: DeleteRecordsTarget,
}

impl Deletion {
    fn new(topic: &TopicRecord, partition: &DeleteRecordsPartition) -> Self {
        let before = match partition.offset {
            HIGH_WATERMARK => None,
            // Any other negative offset wraps around to a huge one, and is rejected as out of range.
            offset => Some(Offset::new(offset.cast_unsigned())),
        };
        let target = DeleteRecordsTarget {
            topic: topic.name.to_string(),
            partition: partition_index(partition.partition_index),
            before,
            is_forced: false,
        };
        Self { topic: topic.id, target }
    }
}

/// Handles a request. The response lists each partition, in request order.
pub(super) async fn handle(
    call: &Call<'_>,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let deadline = call.deadline(request.timeout_ms);
    let names: Vec<&str> = request.topics.iter().map(|topic| topic.name.as_str()).collect();
    let lookups = call.caller.topics_named(names, deadline).await;

    // The partitions of all topics form one list, so that they are processed concurrently.
    let mut deletions = Vec::new();
    for (topic, lookup) in request.topics.iter().zip(lookups) {
        let record = lookup.map_err(|error| call.record_error(&error));
        for partition in &topic.partitions {
            deletions.push(match &record {
                Ok(record) => Ok(Deletion::new(record, partition)),
                Err(error_code) => Err(*error_code),
            });
        }
    }

    let futures = deletions
        .into_iter()
        .map(|deletion| async move { delete(call, deletion?, deadline).await });
    let mut results = run_concurrently(futures).await.into_iter();

    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in &topic.partitions {
            let result = results.next().expect("one result per partition");
            partitions.push(encode_result(partition.partition_index, result));
        }
        topics.push(DeleteRecordsTopicResult { name: topic.name, partitions });
    }
    DeleteRecordsResponse { topics, ..Default::default() }
}

fn encode_result(
    partition_index: i32,
    result: Result<Offset, KafkaError>,
) -> DeleteRecordsPartitionResult {
    let (low_watermark, error_code) = match result {
        Ok(log_start) => (wire_offset(log_start), KafkaError::None),
        Err(error_code) => (NO_OFFSET, error_code),
    };
    DeleteRecordsPartitionResult { partition_index, low_watermark, error_code }
}

/// Returns the new log start.
async fn delete(
    call: &Call<'_>,
    Deletion { topic, target }: Deletion,
    deadline: Deadline,
) -> Result<Offset, KafkaError> {
    check_deadline(call, deadline).map_err(|failure| failure.code)?;

    // The broker would forward the deletion to the leader, but Kafka clients expect an error, after
    // which they refresh their metadata. Listing an offset yields that error on any other node.
    let query = [OffsetQuery {
        topic,
        partition: target.partition,
        at: OffsetSpec::Earliest,
        isolation: Isolation::Uncommitted,
    }];
    let leader_check = call.caller.list_offsets(&query, deadline).await.swap_remove(0);
    leader_check.map_err(|error| call.record_error(&error))?;

    call.caller.delete_records(&target, deadline).await.map_err(|error| call.record_error(&error))
}
