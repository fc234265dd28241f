//! Produce: appends one batch to each listed partition.

mod rejections;

use bytes::Bytes;
use futures::future::join_all;
use quipu_broker::produce::{ProduceCommand, ProduceEntry, ProduceError, ProduceFuture, Produced};
use quipu_kafka_wire::api::{
    BatchIndexAndErrorMessage, PartitionProduceData, PartitionProduceResponse, ProduceRequest,
    ProduceResponse, TopicProduceData, TopicProduceResponse,
};
use quipu_kafka_wire::{KafkaError, ParsedBatch, parse_batch};
use quipu_types::record::{InvalidBatch, ValidatedBatch};
use quipu_types::{Acks, ErrorCode, PartitionId, Sequence, TimestampMs};

use super::call::{Call, Failure, NO_OFFSET, NO_TIMESTAMP, partition_index, wire_offset};
use super::closed::Closed;
use crate::metrics;

pub(super) use rejections::Rejections;
use rejections::Stream;

/// The first version that carries record batches of format 2.
const BATCH_VERSION: i16 = 3;

/// A request whose valid batches are in their shards' queues.
pub(super) struct Submitted {
    acks: Acks,
    /// One response per batch, by topic. A rejected batch already has its error. A valid batch has
    /// a placeholder with `KafkaError::None`, which `finish` replaces with the result of its
    /// append.
    responses: Vec<TopicProduceResponse>,
    /// For each batch of the request, its place in the sequence of an idempotent producer.
    sequences: Vec<Option<(Stream, Sequence)>>,
    /// One future per valid batch.
    appends: Result<Vec<ProduceFuture>, ProduceError>,
}

/// The number of batches in a request. A topic without any counts as one.
pub(super) fn count_batches(request: &ProduceRequest) -> usize {
    request.topic_data.iter().map(|topic| topic.partition_data.len().max(1)).sum()
}

/// Checks the batches of a request, waits for capacity, and queues them in order. Dropping the
/// future appends nothing.
pub(super) async fn submit(call: &Call<'_>, request: ProduceRequest) -> Submitted {
    let begun = call.caller.clock().monotonic();
    let deadline = call.deadline(request.timeout_ms);
    let names: Vec<&str> = request.topic_data.iter().map(|topic| topic.name.as_str()).collect();
    let topics = call.caller.topics_named(names, deadline).await;

    let mut responses = Vec::new();
    let mut sequences = Vec::new();
    let mut entries = Vec::new();
    for (TopicProduceData { name, partition_data }, topic) in
        request.topic_data.into_iter().zip(topics)
    {
        let topic = check_request(call, request.acks).and_then(|()| {
            topic.map(|topic| topic.id).map_err(|error| call.record_failure(&error))
        });
        let topic_hash = rejections::hash(&name);

        let mut partition_responses = Vec::with_capacity(partition_data.len());
        for PartitionProduceData { index, records } in partition_data {
            let batch = parse(call, records.unwrap_or_default());
            let header = batch.as_ref().ok().map(ValidatedBatch::header);
            sequences.push(header.and_then(|header| Stream::of(topic_hash, index, header)));

            let response = match (&topic, batch) {
                (Ok(topic), Ok(batch)) => {
                    entries.push(ProduceEntry {
                        topic: *topic,
                        partition: partition_index(index),
                        batch,
                        corrects_max_timestamp: true,
                    });
                    PartitionProduceResponse { index, ..Default::default() }
                }
                (Ok(_), Err(error)) => error_response(call, index, &ProduceError::Invalid(error)),
                (Err(failure), _) => failure_response(index, failure.clone()),
            };
            partition_responses.push(response);
        }
        responses.push(TopicProduceResponse { name, partition_responses });
    }

    // Not `Acks::Leader` for `acks=1`, because the response must contain the offset, which is
    // assigned when a quorum has the batch.
    let acks = if request.acks == 0 { Acks::None } else { Acks::Quorum };
    let partitions = entries.iter().map(|entry| PartitionId::new(entry.topic, entry.partition));
    call.caller.broker().wait_opened(&Vec::from_iter(partitions), deadline).await;

    let appends = match call.caller.admit(ProduceCommand { acks, deadline, begun, entries }).await {
        Ok(admitted) => Ok(call.caller.produce(admitted)),
        Err(error) => Err(error),
    };
    Submitted { acks, responses, sequences, appends }
}

impl Submitted {
    /// Waits for the acknowledgements. With `acks=0` there is no response, and an error closes the
    /// connection. Call it in request order.
    pub(super) async fn finish(
        self,
        call: &Call<'_>,
        rejections: &mut Rejections,
    ) -> Result<Option<ProduceResponse>, Closed> {
        let Self { acks, mut responses, sequences, appends } = self;
        let mut results = match appends {
            Ok(appends) => Ok(join_all(appends).await.into_iter()),
            Err(error) => Err(error),
        };

        let partitions = responses.iter_mut().flat_map(|topic| &mut topic.partition_responses);
        for (response, sequence) in partitions.zip(sequences) {
            let mut is_gap = false;
            if response.error_code == KafkaError::None {
                let result = match &mut results {
                    Ok(results) => results.next().expect("one result per valid batch"),
                    Err(error) => Err(error.clone()),
                };
                is_gap = result.as_ref().is_err_and(ProduceError::is_gap);
                *response = match result {
                    Ok(produced) => success_response(response.index, &produced),
                    Err(error) => error_response(call, response.index, &error),
                };
            }
            if let Some((stream, sequence)) = sequence {
                response.error_code =
                    rejections.report(stream, sequence, response.error_code, is_gap);
            }
        }

        if acks == Acks::None {
            check_unacknowledged(responses)?;
            return Ok(None);
        }
        Ok(Some(ProduceResponse { responses, ..Default::default() }))
    }
}

/// Fails with the first error of a request that gets no response.
fn check_unacknowledged(responses: Vec<TopicProduceResponse>) -> Result<(), Closed> {
    let first_failure = responses
        .into_iter()
        .flat_map(|topic| topic.partition_responses)
        .find(|response| response.error_code != KafkaError::None);
    let Some(failure) = first_failure else { return Ok(()) };

    // The message is logged, so it omits the error of a record, which may quote the record's value.
    let message = match failure.record_errors.first() {
        Some(record) => format!(
            "record {} is invalid; produce with acks=1 to get the reason",
            record.batch_index
        ),
        None => failure.error_message.unwrap_or_default(),
    };
    Err(Closed::Unacknowledged { code: failure.error_code, message })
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

fn parse(call: &Call<'_>, records: Bytes) -> Result<ValidatedBatch, InvalidBatch> {
    let ParsedBatch { batch, is_repaired } =
        parse_batch(records, || call.caller.broker().cluster_time())?;
    if is_repaired {
        metrics::count_kafka_repaired();
    }
    Ok(batch)
}

fn success_response(index: i32, produced: &Produced) -> PartitionProduceResponse {
    PartitionProduceResponse {
        index,
        base_offset: produced.base_offset.map_or(NO_OFFSET, wire_offset),
        log_append_time_ms: produced.log_append_time.map_or(NO_TIMESTAMP, TimestampMs::get),
        log_start_offset: wire_offset(produced.log_start),
        ..Default::default()
    }
}

fn error_response(call: &Call<'_>, index: i32, error: &ProduceError) -> PartitionProduceResponse {
    let mut response = failure_response(index, call.record_failure(error));
    if let ProduceError::NoKey { index } = error {
        let batch_index = *index;
        let batch_index_error_message = response.error_message.clone();
        response.record_errors =
            vec![BatchIndexAndErrorMessage { batch_index, batch_index_error_message }];
    } else if let records @ [_, ..] = error.invalid_records() {
        let errors = records.iter().map(|record| BatchIndexAndErrorMessage {
            batch_index: record.index,
            batch_index_error_message: Some(record.message.clone()),
        });
        response.record_errors = errors.collect();
    } else if let ProduceError::Invalid(InvalidBatch::Checksum { .. }) = error {
        // Clients resend the batch after this code, which helps only if it was damaged in transit.
        response.error_code = KafkaError::CorruptMessage;
    } else if let ProduceError::Invalid(InvalidBatch::Magic { .. }) = error {
        response.error_code = KafkaError::InvalidRecord;
    } else if response.error_code == KafkaError::NotEnoughReplicas
        && call.caller.broker().is_isolated()
    {
        // The other nodes may have elected a new leader, which clients look up after
        // `NotLeaderOrFollower`, but not after `NotEnoughReplicas`.
        response.error_code = KafkaError::NotLeaderOrFollower;
    } else if response.error_code == KafkaError::UnknownProducerId {
        // Without a log start, the Java client resends the batch unchanged until it times out. With
        // one, it starts a new epoch, whatever the value.
        response.log_start_offset = 0;
    }
    response
}

fn failure_response(index: i32, Failure { code, message }: Failure) -> PartitionProduceResponse {
    PartitionProduceResponse {
        index,
        error_code: code,
        base_offset: NO_OFFSET,
        error_message: Some(message),
        ..Default::default()
    }
}
