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

use super::call::guarded;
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
    respond: PhaseMetric,
}

impl ProducePipeline {
    pub(super) fn new(context: Context) -> Self {
        Self { context, respond: PhaseMetric::new(API, Phase::Respond) }
    }
}

impl Pipeline for ProducePipeline {
    type Request = v1::ProduceRequest;
    type Answer = v1::ProduceResponse;
    const UNANSWERED_MAX: usize = limits::CONNECTION_PRODUCE_IN_FLIGHT_MAX;

    fn now(&self) -> Duration {
        self.context.caller.clock().monotonic()
    }

    fn responded(&self, took: Duration) {
        self.respond.record(took);
    }

    fn take(
        &self,
        request: v1::ProduceRequest,
    ) -> BoxFuture<'static, PendingResponse<v1::ProduceResponse>> {
        let context = self.context.clone();
        Box::pin(async move {
            let request_id = request.request_id;
            let traceparent = traceparent(&request);
            let begun = context.caller.clock().monotonic();
            let taken = guarded(API, take(&context, request, begun)).await.unwrap_or_else(Err);
            PendingResponse::new(async move {
                let records = taken.as_ref().ok().map(|taken| taken.records);
                let answered = match taken {
                    Ok(taken) => guarded(API, taken.settle()).await,
                    Err(refusal) => Err(refusal),
                };
                let response = answered.map_or_else(
                    |refusal| refused(request_id, &refusal),
                    |results| v1::ProduceResponse { request_id, results, error: None },
                );

                let took = context.caller.clock().monotonic().saturating_sub(begun);
                let code = first_error(&response);
                let traceparent = traceparent.as_str();
                let partitions = response.results.iter();
                let partitions = partitions
                    .filter_map(|it| Some((TopicId::from_slice(&it.topic_id)?, it.partition)));
                let answered = CompletedRequest { api: API, code, took, traceparent, records };
                context.answered(answered, partitions);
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
fn refused(request_id: u64, refusal: &Refusal) -> v1::ProduceResponse {
    v1::ProduceResponse { request_id, results: Vec::new(), error: Some(error_map::error(refusal)) }
}

fn first_error(response: &v1::ProduceResponse) -> Option<ErrorCode> {
    let of_results = response.results.iter().find_map(|result| result.error.as_ref());
    error_map::code_of(response.error.as_ref().or(of_results)?)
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
    refused: Option<ProduceError>,
}

/// Validates a request, waits for memory, and puts its batches into their queues.
async fn take(
    context: &Context,
    request: v1::ProduceRequest,
    begun: Duration,
) -> Result<EnqueuedRequest, Refusal> {
    let acks = validate::acks(request.acks)?;
    let bytes = request.encoded_len();
    let timeout = timeout(request.timeout_ms);
    let (mut slots, entries) = check(request.batches)?;

    // Tolerate any record count here. Batches with invalid counts are rejected later.
    let counts = entries.iter().map(|entry| entry.batch.header().record_count.unsigned_abs());
    let records = counts.fold(0, u32::saturating_add);

    let permit = context.memory.take(bytes).await;
    let deadline = Deadline::after(context.caller.clock(), timeout);
    let command = ProduceCommand { acks, deadline, begun, entries };
    let futures = match context.caller.admit(command).await {
        Ok(admitted) => context.caller.produce(admitted),
        Err(error) => {
            for slot in slots.iter_mut().filter(|slot| slot.refused.is_none()) {
                slot.refused = Some(error.clone());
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
    for (at, batch) in batches.iter().enumerate() {
        topics.push(validate::topic_id(&batch.topic_id, || format!("batches[{at}].topic_id"))?);
    }

    let mut slots = Vec::with_capacity(batches.len());
    let mut entries = Vec::with_capacity(batches.len());
    for (v1::ProduceBatch { topic_id, partition, records }, topic) in
        batches.into_iter().zip(topics)
    {
        let parsed = ValidatedBatch::parse(records);
        let refused = parsed.as_ref().err().cloned().map(ProduceError::Invalid);
        slots.push(Slot { topic_id, partition, refused });
        if let Ok(batch) = parsed {
            let partition = validate::partition(partition);
            entries.push(ProduceEntry { topic, partition, batch, corrects_max_timestamp: false });
        }
    }
    Ok((slots, entries))
}

impl EnqueuedRequest {
    /// Waits for all batches, in whatever order they complete.
    async fn settle(self) -> Vec<v1::ProduceResult> {
        let Self { slots, futures, records: _, _permit } = self;
        let is_expired: Vec<bool> = futures.iter().map(ProduceFuture::is_expired).collect();
        let mut settled = join_all(futures).await.into_iter().zip(is_expired);
        let results = slots.into_iter().map(|slot| {
            let (outcome, is_expired) = match slot.refused {
                Some(error) => (Err(error), false),
                None => settled
                    .next()
                    .expect("there is one future for each batch that was passed to the broker"),
            };
            let is_expired = is_expired && outcome.is_ok();
            v1::ProduceResult { is_expired, ..result(slot.topic_id, slot.partition, outcome) }
        });
        results.collect()
    }
}

fn result(
    topic_id: Bytes,
    partition: u32,
    outcome: Result<Produced, ProduceError>,
) -> v1::ProduceResult {
    let plain = v1::ProduceResult { topic_id, partition, ..v1::ProduceResult::default() };
    match outcome {
        Ok(produced) => v1::ProduceResult {
            base_offset: produced.base_offset.map(Offset::get),
            log_start: produced.log_start.get(),
            is_duplicate: produced.is_duplicate,
            log_append_time_ms: produced.log_append_time.map(TimestampMs::get),
            ..plain
        },
        Err(error) => v1::ProduceResult {
            error: Some(error_map::error(&error)),
            record_errors: error.invalid_records().iter().map(record_error).collect(),
            ..plain
        },
    }
}

fn record_error(record: &InvalidRecord) -> v1::RecordError {
    let fields = record.fields().into_iter().map(|(name, value)| (name.to_owned(), value));
    v1::RecordError {
        index: record.index.unsigned_abs(),
        message: record.message.clone(),
        fields: fields.collect(),
    }
}
