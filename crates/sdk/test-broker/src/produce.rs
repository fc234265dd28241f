//! `Log.Produce`.

use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use quipu_client::framework::wall;
use quipu_proto::v1;
use quipu_types::record::{InvalidBatch, TimestampType, ValidatedBatch};
use quipu_types::stream::{StreamError, is_valid_copy};
use quipu_types::{ErrorCode, OperationError, TimestampMs, dead_letters, limits};
use tonic::{Status, Streaming};

use crate::config::Config;
use crate::partition::Appended;
use crate::refusal::{Refusal, Result};
use crate::state::Shared;
use crate::topics::{Topics, parse_id};

pub(crate) fn serve(
    shared: Arc<Shared>,
    requests: Streaming<v1::ProduceRequest>,
) -> BoxStream<'static, std::result::Result<v1::ProduceResponse, Status>> {
    requests
        .map_ok(move |request| {
            shared.change(|state| {
                state.produce_requests += 1;
                append_all(&mut state.topics, request, state.clock.now())
            })
        })
        .boxed()
}

fn append_all(
    topics: &mut Topics,
    request: v1::ProduceRequest,
    now: TimestampMs,
) -> v1::ProduceResponse {
    let requested_acks = request.acks();
    let acks =
        if requested_acks == v1::Acks::Unspecified { v1::Acks::Quorum } else { requested_acks };

    let mut results = Vec::new();
    for batch in request.batches {
        let result = append(topics, &batch, acks, now).unwrap_or_else(|refusal| {
            v1::ProduceResult { error: Some(refusal.into()), ..Default::default() }
        });
        results.push(v1::ProduceResult {
            topic_id: batch.topic_id,
            partition: batch.partition,
            ..result
        });
    }
    v1::ProduceResponse { request_id: request.request_id, results, error: None }
}

fn append(
    topics: &mut Topics,
    wire_batch: &v1::ProduceBatch,
    acks: v1::Acks,
    now: TimestampMs,
) -> Result<v1::ProduceResult> {
    let batch = ValidatedBatch::parse(wire_batch.records.clone()).map_err(invalid)?;
    let topic = topics.get_mut(parse_id(&wire_batch.topic_id)?)?;
    check_limits(&batch, &topic.config, acks)?;
    let batch = check_records(batch, &topic.config)?;
    if topic.config.is_store && !is_redriven(&batch) {
        return Err(StreamError::StreamsOnly { topic: topic.name.to_string() }.into());
    }

    let record_errors = invalid_delays(&batch, &topic.config, now);
    if let Some(first) = record_errors.first() {
        let error = Some(Refusal::new(ErrorCode::InvalidDelay, &first.message).into());
        return Ok(v1::ProduceResult { error, record_errors, ..Default::default() });
    }

    let partition = topic.partition_mut(wire_batch.partition)?;
    let Appended { header, is_duplicate } = partition.append(&batch)?;
    let has_leader_time = header.timestamp_type() == TimestampType::LogAppend;
    Ok(v1::ProduceResult {
        // With weaker acknowledgements, a node responds before it has assigned the offset.
        base_offset: (acks == v1::Acks::Quorum).then_some(header.base_offset.get()),
        log_start: partition.log_start(),
        is_duplicate,
        log_append_time_ms: has_leader_time.then_some(header.max_timestamp.get()),
        ..Default::default()
    })
}

pub(crate) fn check_limits(batch: &ValidatedBatch, config: &Config, acks: v1::Acks) -> Result<()> {
    let required = if batch.header().is_idempotent() { v1::Acks::Quorum } else { config.min_acks };
    if acks < required {
        let message = format!(
            "acks {acks:?} is too weak: this topic, or a batch with a producer id, requires \
             {required:?}"
        );
        return Err(Refusal::new(ErrorCode::InvalidAcks, message.to_lowercase()));
    }

    let batch_bytes = batch.bytes().len();
    let limit = config.batch_bytes_max;
    if dead_letters::is_above_limit(batch, limit) {
        let message = format!(
            "batch of {batch_bytes} bytes is above the limit of {limit}; store the blob \
             elsewhere and send a reference"
        );
        let refusal = Refusal::new(ErrorCode::RecordTooLarge, message);
        return Err(refusal.field("actual", batch_bytes).field("limit", limit));
    }
    Ok(())
}

/// Validates the records. Returns the batch with the timestamps that the topic stores.
fn check_records(batch: ValidatedBatch, config: &Config) -> Result<ValidatedBatch> {
    let now = wall();
    let has_leader_time = config.timestamps == TimestampType::LogAppend;
    match batch.check_from_producer(now, limits::TIMESTAMP_AHEAD_MS_MAX.unsigned_abs()) {
        Err(InvalidBatch::FutureTimestamp { .. }) if has_leader_time => {}
        result => result.map_err(invalid)?,
    }

    let codec = batch.codec();
    let section = batch.section();
    let plain = quipu_compression::decompress(codec, &section, limits::BATCH_PLAIN_BYTES_MAX)
        .map_err(|error| Refusal::new(error.code(), error))?;
    let inspection = batch
        .inspect(&plain, config.timestamps)
        .map_err(|error| Refusal::new(error.code(), error))?;

    if config.requires_keys
        && let Some(index) = inspection.first_without_key
    {
        let message = format!(
            "record {index} of the batch has no key, but the topic is compacted: set a key"
        );
        return Err(Refusal::new(ErrorCode::KeyRequired, message).field("record", index));
    }
    Ok(if has_leader_time { batch.with_log_append_time(now) } else { batch })
}

/// The records of a valid batch whose due time or ticket the topic rejects.
pub(crate) fn invalid_delays(
    batch: &ValidatedBatch,
    config: &Config,
    now: TimestampMs,
) -> Vec<v1::RecordError> {
    let lifetime = config.lifetime();
    let records = quipu_compression::records(batch, limits::BATCH_PLAIN_BYTES_MAX)
        .expect("the batch is valid");
    let errors = records.flatten().zip(0..).filter_map(|((_, record), index)| {
        let message = lifetime.check_delay(&record, now).err()?.to_string();
        Some(v1::RecordError { index, message, ..Default::default() })
    });
    errors.collect()
}

fn is_redriven(batch: &ValidatedBatch) -> bool {
    quipu_compression::records(batch, limits::BATCH_PLAIN_BYTES_MAX)
        .is_ok_and(|records| records.flatten().all(|(_, it)| is_valid_copy(&it)))
}

fn invalid(error: InvalidBatch) -> Refusal {
    Refusal::new(error.code(), error)
}
