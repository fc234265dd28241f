//! ListOffsets: the start or the end of a partition, or the offset for a time.

use quipu_broker::fetch::Isolation;
use quipu_broker::list_offsets::{FoundOffset, OffsetQuery, OffsetSpec};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopicResponse,
};
use quipu_types::{ErrorCode, TimestampMs, TopicId};

use super::call::{Call, isolation, partition_index, repeated, wire_offset};

/// The first version that can request the largest timestamp (KIP-734).
const WITH_MAX_TIMESTAMP: i16 = 7;

/// Handles a request. A partition that is listed more than once is rejected, as in Kafka.
pub(super) async fn handle(call: &Call<'_>, request: ListOffsetsRequest) -> ListOffsetsResponse {
    let deadline = call.deadline(0);
    let names: Vec<&str> = request.topics.iter().map(|topic| topic.name.as_str()).collect();
    let topics = call.caller.topics_named(names, deadline).await;

    let mut queries = Vec::new();
    let isolation = isolation(request.isolation_level);
    for (topic, found) in request.topics.iter().zip(topics) {
        let id = found.map(|topic| topic.id).map_err(|error| call.fail(&error));
        queries.extend(topic.partitions.iter().map(|it| query(call, id?, it, isolation)));
    }

    let twice = repeated(queries.iter().flatten().map(|query| (query.topic, query.partition)));
    for query in &mut queries {
        if query.is_ok_and(|query| twice.contains(&(query.topic, query.partition))) {
            *query = Err(call.fail_with(ErrorCode::Malformed));
        }
    }

    let valid: Vec<OffsetQuery> = queries.iter().flatten().copied().collect();
    let mut found = call.caller.list_offsets(&valid, deadline).await.into_iter();
    let mut results = queries.into_iter().map(|query| {
        query?;
        found.next().expect("one result per query").map_err(|error| call.fail(&error))
    });

    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(&mut results);
        let partitions = partitions.map(|(query, result)| response(query.partition_index, result));
        ListOffsetsTopicResponse { partitions: partitions.collect(), name: topic.name }
    });
    ListOffsetsResponse { topics: topics.collect(), ..Default::default() }
}

fn query(
    call: &Call<'_>,
    topic: TopicId,
    partition: &ListOffsetsPartition,
    isolation: Isolation,
) -> Result<OffsetQuery, KafkaError> {
    let at = match partition.timestamp {
        -1 => OffsetSpec::Latest,
        -2 => OffsetSpec::Earliest,
        -3 if call.version >= WITH_MAX_TIMESTAMP => OffsetSpec::MaxTimestamp,
        time @ 0.. => OffsetSpec::At(TimestampMs::new(time)),
        // Later versions define more negative values.
        _ => return Err(KafkaError::UnsupportedVersion),
    };
    Ok(OffsetQuery { topic, partition: partition_index(partition.partition_index), at, isolation })
}

fn response(
    partition_index: i32,
    result: Result<FoundOffset, KafkaError>,
) -> ListOffsetsPartitionResponse {
    let found = result.unwrap_or_default();
    ListOffsetsPartitionResponse {
        partition_index,
        error_code: result.err().unwrap_or_default(),
        timestamp: found.timestamp.map_or(-1, TimestampMs::get),
        offset: found.offset.map_or(-1, wire_offset),
        ..Default::default()
    }
}
