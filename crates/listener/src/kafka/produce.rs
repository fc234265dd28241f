//! Produce: appends one batch to each listed partition.

mod rejections;

use std::time::Duration;

use futures::future::join_all;
use quipu_broker::produce::{ProduceCommand, ProduceEntry, ProduceError, Produced};
use quipu_kafka_wire::api::{
    BatchIndexAndErrorMessage, PartitionProduceData, PartitionProduceResponse, ProduceRequest,
    ProduceResponse, TopicProduceResponse,
};
use quipu_kafka_wire::{KafkaError, ParsedBatch, parse_batch};
use quipu_runtime::Deadline;
use quipu_types::record::InvalidBatch;
use quipu_types::{Acks, ErrorCode, PartitionId, TimestampMs, TopicId};

use super::call::{Call, Failure, partition_index, wire_offset};
use super::closed::Closed;
use crate::metrics;

pub(super) use rejections::Rejections;

/// The first version that carries record batches of format 2.
const BATCH_VERSION: i16 = 3;

/// Handles a request. With `acks=0` it has no response, and an error closes the connection.
pub(super) async fn handle(
    call: &Call<'_>,
    rejections: &mut Rejections,
    request: ProduceRequest,
) -> Result<Option<ProduceResponse>, Closed> {
    let begun = call.caller.clock().monotonic();
    let deadline = call.deadline(request.timeout_ms);
    let (mut responses, entries) = check(call, &request, deadline).await;
    // Not `Acks::Leader` for `acks=1`, because the response must contain the offset, which is
    // assigned when a quorum has the batch.
    let acks = if request.acks == 0 { Acks::None } else { Acks::Quorum };
    let headers: Vec<_> = entries
        .iter()
        .map(|entry| (PartitionId::new(entry.topic, entry.partition), *entry.batch.header()))
        .collect();
    let results = append(call, entries, acks, deadline, begun).await;

    let partitions = responses.iter_mut().flat_map(|topic| &mut topic.partition_responses);
    let submitted = partitions.filter(|response| response.error_code == KafkaError::None);
    for ((response, result), (partition, header)) in submitted.zip(results).zip(headers) {
        *response = match result {
            Ok(produced) => stored(response.index, &produced),
            Err(error) => rejected(call, response.index, &error),
        };
        if header.is_idempotent() {
            let stream = (partition, header.producer_id, header.producer_epoch);
            response.error_code =
                rejections.report(stream, header.base_sequence, response.error_code);
        }
    }
    if acks != Acks::None {
        return Ok(Some(ProduceResponse { responses, ..Default::default() }));
    }
    let mut partitions = responses.into_iter().flat_map(|topic| topic.partition_responses);
    match partitions.find(|response| response.error_code != KafkaError::None) {
        Some(failed) => Err(Closed::Unacknowledged {
            code: failed.error_code,
            message: failed.error_message.unwrap_or_default(),
        }),
        None => Ok(None),
    }
}

/// Returns a response for every batch, and the valid batches in order. The response of a valid
/// batch has no error, and is a placeholder for its result.
async fn check(
    call: &Call<'_>,
    request: &ProduceRequest,
    deadline: Deadline,
) -> (Vec<TopicProduceResponse>, Vec<ProduceEntry>) {
    let names: Vec<&str> = request.topic_data.iter().map(|topic| topic.name.as_str()).collect();
    let topics = call.caller.topics_named(names, deadline).await;
    let mut entries = Vec::new();
    let responses = request.topic_data.iter().zip(topics).map(|(data, topic)| {
        let topic = check_request(call, request.acks)
            .and_then(|()| topic.map(|topic| topic.id).map_err(|error| call.failure(&error)));
        let partitions = data.partition_data.iter().map(|data| match &topic {
            Ok(topic) => match entry(*topic, data) {
                Ok(entry) => {
                    entries.push(entry);
                    PartitionProduceResponse { index: data.index, ..Default::default() }
                }
                Err(error) => rejected(call, data.index, &ProduceError::Invalid(error)),
            },
            Err(failure) => failed(data.index, failure.clone()),
        });
        TopicProduceResponse { name: data.name.clone(), partition_responses: partitions.collect() }
    });
    (responses.collect(), entries)
}

fn check_request(call: &Call<'_>, acks: i16) -> Result<(), Failure> {
    if call.version < BATCH_VERSION {
        let failure = call.reject(ErrorCode::UnsupportedCodec, "use Produce version 3 or later");
        return Err(Failure { code: KafkaError::UnsupportedVersion, ..failure });
    }
    if !matches!(acks, -1..=1) {
        let message = format!("acks {acks} is not valid: use 0, 1 or -1 (all)");
        return Err(call.reject(ErrorCode::InvalidAcks, message));
    }
    Ok(())
}

fn entry(topic: TopicId, data: &PartitionProduceData) -> Result<ProduceEntry, InvalidBatch> {
    let ParsedBatch { batch, is_repaired } = parse_batch(data.records.clone().unwrap_or_default())?;
    if is_repaired {
        metrics::kafka_repaired();
    }
    let partition = partition_index(data.index);
    Ok(ProduceEntry { topic, partition, batch, corrects_max_timestamp: true })
}

/// Appends the batches, and returns one result per batch, in order.
async fn append(
    call: &Call<'_>,
    entries: Vec<ProduceEntry>,
    acks: Acks,
    deadline: Deadline,
    begun: Duration,
) -> Vec<Result<Produced, ProduceError>> {
    let count = entries.len();
    match call.caller.admit(ProduceCommand { acks, deadline, begun, entries }).await {
        Ok(admitted) => join_all(call.caller.produce(admitted)).await,
        Err(error) => vec![Err(error); count],
    }
}

fn stored(index: i32, produced: &Produced) -> PartitionProduceResponse {
    PartitionProduceResponse {
        index,
        base_offset: produced.base_offset.map_or(-1, wire_offset),
        log_append_time_ms: produced.log_append_time.map_or(-1, TimestampMs::get),
        log_start_offset: wire_offset(produced.log_start),
        ..Default::default()
    }
}

fn rejected(call: &Call<'_>, index: i32, error: &ProduceError) -> PartitionProduceResponse {
    let mut response = failed(index, call.failure(error));
    if let ProduceError::NoKey { index } = error {
        let (batch_index, batch_index_error_message) = (*index, response.error_message.clone());
        response.record_errors =
            vec![BatchIndexAndErrorMessage { batch_index, batch_index_error_message }];
    } else if let ProduceError::Invalid(InvalidBatch::Checksum { .. }) = error {
        // Clients resend the batch after this code, which helps only if it was damaged in transit.
        response.error_code = KafkaError::CorruptMessage;
    } else if let ProduceError::Invalid(InvalidBatch::Magic { .. }) = error {
        response.error_code = KafkaError::InvalidRecord;
    } else if response.error_code == KafkaError::UnknownProducerId {
        // Without a log start, the Java client resends the batch unchanged until it times out. With
        // one, it starts a new epoch, whatever the value.
        response.log_start_offset = 0;
    }
    response
}

fn failed(index: i32, Failure { code, message }: Failure) -> PartitionProduceResponse {
    PartitionProduceResponse {
        index,
        error_code: code,
        base_offset: -1,
        error_message: Some(message),
        ..Default::default()
    }
}
