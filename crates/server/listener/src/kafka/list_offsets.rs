//! ListOffsets: the start or the end of a partition, or the offset for a time.

use quipu_broker::fetch::Isolation;
use quipu_broker::list_offsets::{FoundOffset, OffsetQuery, OffsetSpec};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopicResponse,
};
use quipu_types::{ErrorCode, TimestampMs, TopicId};

use super::call::{
    Call, NO_OFFSET, NO_TIMESTAMP, duplicates, isolation, partition_index, wire_offset,
};

/// The first version that can request the largest timestamp (KIP-734).
const WITH_MAX_TIMESTAMP: i16 = 7;
/// The first versions that can request the offsets of tiered storage (KIP-405, KIP-1005, KIP-1023).
const WITH_EARLIEST_LOCAL: i16 = 8;
const WITH_LATEST_TIERED: i16 = 9;
const WITH_PENDING_UPLOAD: i16 = 11;

// The timestamps that request a position instead of a time.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const PENDING_UPLOAD: i64 = -6;

/// Handles a request. A partition that is listed more than once is rejected, as in Kafka.
pub(super) async fn handle(call: &Call<'_>, request: ListOffsetsRequest) -> ListOffsetsResponse {
    let deadline = call.deadline(request.timeout_ms).earlier(call.default_deadline());
    let names: Vec<&str> = request.topics.iter().map(|topic| topic.name.as_str()).collect();
    let topics = call.caller.topics_named(names, deadline).await;

    // For each partition in request order: its query, or why it is rejected.
    let mut queries = Vec::new();
    let isolation = isolation(request.isolation_level);
    for (topic, lookup) in request.topics.iter().zip(topics) {
        let id = lookup.map(|topic| topic.id).map_err(|error| call.record_error(&error));
        for partition in &topic.partitions {
            queries.push(id.and_then(|id| parse_query(call, id, partition, isolation)));
        }
    }

    let duplicate_partitions =
        duplicates(queries.iter().flatten().map(|query| (query.topic, query.partition)));
    for query in &mut queries {
        if query.is_ok_and(|query| duplicate_partitions.contains(&(query.topic, query.partition))) {
            *query = Err(call.record_code(ErrorCode::Malformed));
        }
    }

    let valid_queries: Vec<OffsetQuery> = queries.iter().flatten().copied().collect();
    let mut results = call.caller.list_offsets(&valid_queries, deadline).await.into_iter();

    let mut queries = queries.into_iter();
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in &topic.partitions {
            let result = match queries.next().expect("one query per partition") {
                Ok(_) => results
                    .next()
                    .expect("one result per query")
                    .map_err(|error| call.record_error(&error)),
                Err(error_code) => Err(error_code),
            };
            partitions.push(encode_result(partition, result));
        }
        topics.push(ListOffsetsTopicResponse { name: topic.name, partitions });
    }
    ListOffsetsResponse { topics, ..Default::default() }
}

fn parse_query(
    call: &Call<'_>,
    topic: TopicId,
    partition: &ListOffsetsPartition,
    isolation: Isolation,
) -> Result<OffsetQuery, KafkaError> {
    let at = match partition.timestamp {
        LATEST => OffsetSpec::Latest,
        EARLIEST => OffsetSpec::Earliest,
        MAX_TIMESTAMP if call.version >= WITH_MAX_TIMESTAMP => OffsetSpec::MaxTimestamp,
        EARLIEST_LOCAL if call.version >= WITH_EARLIEST_LOCAL => OffsetSpec::EarliestLocal,
        LATEST_TIERED if call.version >= WITH_LATEST_TIERED => OffsetSpec::LatestArchived,
        PENDING_UPLOAD if call.version >= WITH_PENDING_UPLOAD => OffsetSpec::EarliestUnarchived,
        time @ 0.. => OffsetSpec::At(TimestampMs::new(time)),
        // Later versions define more negative values.
        _ => return Err(KafkaError::UnsupportedVersion),
    };
    Ok(OffsetQuery { topic, partition: partition_index(partition.partition_index), at, isolation })
}

fn encode_result(
    partition: &ListOffsetsPartition,
    result: Result<FoundOffset, KafkaError>,
) -> ListOffsetsPartitionResponse {
    let (found, error_code) = match result {
        Ok(found) => (found, KafkaError::None),
        Err(error_code) => (FoundOffset::default(), error_code),
    };
    ListOffsetsPartitionResponse {
        partition_index: partition.partition_index,
        error_code,
        timestamp: found.timestamp.map_or(NO_TIMESTAMP, TimestampMs::get),
        offset: found.offset.map_or(NO_OFFSET, wire_offset),
        ..Default::default()
    }
}
