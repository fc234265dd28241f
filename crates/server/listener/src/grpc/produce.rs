//! Producing: a stream of requests whose responses are sent as they complete.

use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use prost::Message;
use quipu_broker::metrics::{Phase, PhaseMetric};
use quipu_broker::produce::{
    ProduceCommand, ProduceEntry, ProduceError, ProduceFuture, Produced, TIMEOUT_DEFAULT,
};
use quipu_proto::v1;
use quipu_registry::InvalidRecord;
use quipu_runtime::Deadline;
use quipu_types::record::ValidatedBatch;
use quipu_types::{ErrorCode, Offset, TimestampMs, TopicId, limits};

use super::call::catch_panic;
use super::context::Context;
use super::pipeline::{PendingResponse, Pipeline};
use super::refusal::Refusal;
use super::{error_map, validate};
use crate::memory::RequestPermit;
use crate::spans::CompletedRequest;

#[cfg(test)]
mod tests;

const API: &str = "produce";
/// Maximum accepted length of a `traceparent`. In version 00 of the format it has 55 bytes, and
/// later versions may be longer.
const TRACEPARENT_BYTES_MAX: usize = 256;

/// The requests of one produce stream.
pub(super) struct ProducePipeline {
    context: Context,
    respond_time: PhaseMetric,
}

impl ProducePipeline {
    pub(super) fn new(context: Context) -> Self {
        Self { context, respond_time: PhaseMetric::new(API, Phase::Respond) }
    }
}

impl Pipeline for ProducePipeline {
    type Request = v1::ProduceRequest;
    type Response = v1::ProduceResponse;
    const IN_FLIGHT_MAX: usize = limits::CONNECTION_PRODUCE_IN_FLIGHT_MAX;

    fn now(&self) -> Duration {
        self.context.caller.clock().monotonic()
    }

    fn record_respond_time(&self, duration: Duration) {
        self.respond_time.record(duration);
    }

    fn admit(
        &self,
        request: v1::ProduceRequest,
    ) -> BoxFuture<'static, PendingResponse<v1::ProduceResponse>> {
        let context = self.context.clone();
        Box::pin(async move {
            let request_id = request.request_id;
            let traceparent = traceparent(&request);
            let started_at = context.caller.clock().monotonic();
            let enqueued = catch_panic(API, enqueue(&context, request, started_at)).await.flatten();

            PendingResponse::new(async move {
                let records = enqueued.as_ref().ok().map(|request| request.records);
                let outcome = match enqueued {
                    Ok(request) => catch_panic(API, request.wait_for_results()).await,
                    Err(refusal) => Err(refusal),
                };
                let response = match outcome {
                    Ok(results) => v1::ProduceResponse { request_id, results, error: None },
                    Err(refusal) => refusal_response(request_id, &refusal),
                };

                let completed = CompletedRequest {
                    api: API,
                    code: first_error(&response),
                    duration: context.elapsed_since(started_at),
                    traceparent: &traceparent,
                    records,
                };
                let partitions = response.results.iter().filter_map(|result| {
                    Some((TopicId::from_slice(&result.topic_id)?, result.partition))
                });
                context.record_request(completed, partitions);
                response
            })
        })
    }
}

/// The request's `traceparent`, or an empty string if it is too long to be valid.
fn traceparent(request: &v1::ProduceRequest) -> String {
    let text = &request.traceparent;
    if text.len() > TRACEPARENT_BYTES_MAX { String::new() } else { text.clone() }
}

/// The response to a request that was rejected as a whole.
fn refusal_response(request_id: u64, refusal: &Refusal) -> v1::ProduceResponse {
    v1::ProduceResponse { request_id, results: Vec::new(), error: Some(error_map::error(refusal)) }
}

fn first_error(response: &v1::ProduceResponse) -> Option<ErrorCode> {
    let batch_error = response.results.iter().find_map(|result| result.error.as_ref());
    error_map::code_of(response.error.as_ref().or(batch_error)?)
}

/// A request whose batches have been put into their shards' queues.
struct EnqueuedRequest {
    slots: Vec<Slot>,
    futures: Vec<ProduceFuture>,
    records: u32,
    _permit: RequestPermit,
}

/// One batch's slot in the response.
#[derive(Debug)]
pub(super) struct Slot {
    topic_id: Bytes,
    partition: u32,
    /// Why the batch was not passed to the broker.
    rejection: Option<ProduceError>,
}

/// Validates a request, waits for memory, and puts its batches into their queues.
async fn enqueue(
    context: &Context,
    request: v1::ProduceRequest,
    started_at: Duration,
) -> Result<EnqueuedRequest, Refusal> {
    let acks = validate::acks(request.acks)?;
    let bytes = request.encoded_len();
    let timeout = timeout(request.timeout_ms);
    let (mut slots, entries) = check(request.batches)?;

    // Tolerate any record count here. Batches with invalid counts are rejected later.
    let counts = entries.iter().map(|entry| entry.batch.header().record_count.unsigned_abs());
    let records = counts.fold(0, u32::saturating_add);

    let permit = context.memory.reserve(bytes).await;
    let deadline = Deadline::after(context.caller.clock(), timeout);
    let command = ProduceCommand { acks, deadline, begun: started_at, entries };
    let futures = match context.caller.admit(command).await {
        Ok(admitted) => context.caller.produce(admitted),
        Err(error) => {
            for slot in slots.iter_mut().filter(|slot| slot.rejection.is_none()) {
                slot.rejection = Some(error.clone());
            }
            Vec::new()
        }
    };
    Ok(EnqueuedRequest { slots, futures, records, _permit: permit })
}

/// How long the request may wait; 0 means the default.
pub(super) fn timeout(timeout_ms: u32) -> Duration {
    match timeout_ms.min(limits::PRODUCE_TIMEOUT_MS_MAX) {
        0 => TIMEOUT_DEFAULT,
        ms => Duration::from_millis(u64::from(ms)),
    }
}

/// Returns a response slot for every batch received, and the entries for the valid batches. This is
/// the last place where the bytes are validated.
pub(super) fn check(
    batches: Vec<v1::ProduceBatch>,
) -> Result<(Vec<Slot>, Vec<ProduceEntry>), Refusal> {
    validate::count(batches.len(), "batches")?;
    let bytes = batches.iter().map(|batch| batch.records.len()).sum();
    validate::at_most(bytes, limits::PRODUCE_REQUEST_BYTES_MAX, "batches.records")?;

    let mut topics = Vec::with_capacity(batches.len());
    for (index, batch) in batches.iter().enumerate() {
        topics.push(validate::topic_id(&batch.topic_id, || format!("batches[{index}].topic_id"))?);
    }

    let mut slots = Vec::with_capacity(batches.len());
    let mut entries = Vec::with_capacity(batches.len());
    for (v1::ProduceBatch { topic_id, partition, records }, topic) in
        batches.into_iter().zip(topics)
    {
        let rejection = match ValidatedBatch::parse(records) {
            Ok(batch) => {
                let partition = validate::partition(partition);
                entries.push(ProduceEntry {
                    topic,
                    partition,
                    batch,
                    corrects_max_timestamp: false,
                });
                None
            }
            Err(error) => Some(ProduceError::Invalid(error)),
        };
        slots.push(Slot { topic_id, partition, rejection });
    }
    Ok((slots, entries))
}

impl EnqueuedRequest {
    /// Waits for all batches, in whatever order they complete.
    async fn wait_for_results(self) -> Vec<v1::ProduceResult> {
        let Self { slots, futures, records: _, _permit } = self;
        let expired_flags: Vec<bool> = futures.iter().map(ProduceFuture::is_expired).collect();
        let mut outcomes = join_all(futures).await.into_iter().zip(expired_flags);

        let mut results = Vec::with_capacity(slots.len());
        for Slot { topic_id, partition, rejection } in slots {
            if let Some(error) = rejection {
                results.push(encode_result(topic_id, partition, Err(error)));
                continue;
            }

            let (outcome, is_expired) = outcomes
                .next()
                .expect("there is one future for each batch that was passed to the broker");
            results.push(v1::ProduceResult {
                is_expired: is_expired && outcome.is_ok(),
                ..encode_result(topic_id, partition, outcome)
            });
        }
        results
    }
}

fn encode_result(
    topic_id: Bytes,
    partition: u32,
    outcome: Result<Produced, ProduceError>,
) -> v1::ProduceResult {
    let base = v1::ProduceResult { topic_id, partition, ..v1::ProduceResult::default() };
    match outcome {
        Ok(produced) => v1::ProduceResult {
            base_offset: produced.base_offset.map(Offset::get),
            log_start: produced.log_start.get(),
            is_duplicate: produced.is_duplicate,
            log_append_time_ms: produced.log_append_time.map(TimestampMs::get),
            ..base
        },
        Err(error) => v1::ProduceResult {
            error: Some(error_map::error(&error)),
            record_errors: error.invalid_records().iter().map(encode_record_error).collect(),
            ..base
        },
    }
}

fn encode_record_error(record: &InvalidRecord) -> v1::RecordError {
    let fields = record.fields().into_iter().map(|(name, value)| (name.to_owned(), value));
    v1::RecordError {
        index: record.index.unsigned_abs(),
        message: record.message.clone(),
        fields: fields.collect(),
    }
}
