//! Fetching: a stream of requests, several of which may wait concurrently.

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use quipu_broker::fetch::{
    BYTES_MAX_DEFAULT, FetchCommand, FetchPermit, FetchPosition, FetchQuota, Fetched,
    FetchedPartition, Isolation,
};
use quipu_broker::metrics::{Phase, PhaseMetric};
use quipu_connections::EncodedMessage;
use quipu_proto::v1;
use quipu_runtime::Deadline;
use quipu_types::{ErrorCode, NodeId, Offset, TopicId, limits};

use super::call::catch_panic;
use super::context::Context;
use super::pipeline::{PendingResponse, Pipeline};
use super::refusal::Refusal;
use super::{error_map, validate};
use crate::config::STREAM_FETCHES_MAX;
use crate::spans::CompletedRequest;

#[cfg(test)]
mod tests;

const API: &str = "fetch";

/// The field numbers of `FetchResponse.partitions` and `FetchedPartition.records`.
const PARTITIONS_FIELD: u32 = 2;
const RECORDS_FIELD: u32 = 5;

/// The requests of one fetch stream.
pub(super) struct FetchPipeline {
    context: Context,
    quota: FetchQuota,
    queue_time: PhaseMetric,
    respond_time: PhaseMetric,
}

impl FetchPipeline {
    pub(super) fn new(context: Context, quota: FetchQuota) -> Self {
        Self {
            context,
            quota,
            queue_time: PhaseMetric::new(API, Phase::Queue),
            respond_time: PhaseMetric::new(API, Phase::Respond),
        }
    }
}

impl Pipeline for FetchPipeline {
    type Request = v1::FetchRequest;
    type Response = EncodedMessage;
    const IN_FLIGHT_MAX: usize = STREAM_FETCHES_MAX;

    fn now(&self) -> Duration {
        self.context.caller.clock().monotonic()
    }

    fn record_respond_time(&self, duration: Duration) {
        self.respond_time.record(duration);
    }

    fn admit(
        &self,
        request: v1::FetchRequest,
    ) -> BoxFuture<'static, PendingResponse<EncodedMessage>> {
        let context = self.context.clone();
        let queue_time = self.queue_time.clone();
        let quota = self.quota.clone();
        let started_at = self.now();
        Box::pin(async move {
            let bytes = request.encoded_len();
            let quota_permit = context.memory.wait_for(bytes, quota.admit_request(bytes)).await;
            let memory_permit = context.memory.reserve(bytes).await;
            queue_time.record(context.elapsed_since(started_at));

            PendingResponse::new(async move {
                let response = fetch(&context, quota, request).await;
                drop(quota_permit);
                drop(memory_permit);
                response
            })
        })
    }
}

async fn fetch(context: &Context, quota: FetchQuota, request: v1::FetchRequest) -> EncodedMessage {
    let request_id = request.request_id;
    let started_at = context.caller.clock().monotonic();
    let result = match parse_command(context, quota, request) {
        Ok(command) => catch_panic(API, context.caller.fetch(command)).await,
        Err(refusal) => Err(refusal),
    };

    let mut response = v1::FetchResponse { request_id, ..v1::FetchResponse::default() };
    let mut batches = Vec::new();
    let permit = match result {
        Ok(Fetched { partitions, permit }) => {
            (response.partitions, batches) = partitions.into_iter().map(split_partition).unzip();
            permit
        }
        Err(refusal) => {
            response.error = Some(error_map::error(&refusal));
            FetchPermit::default()
        }
    };

    let completed =
        CompletedRequest::untraced(API, first_error(&response), context.elapsed_since(started_at));
    let partitions = response
        .partitions
        .iter()
        .filter_map(|fetched| Some((TopicId::from_slice(&fetched.topic_id)?, fetched.partition)));
    context.record_request(completed, partitions);
    EncodedMessage::new(&encode(response, batches), permit)
}

fn first_error(response: &v1::FetchResponse) -> Option<ErrorCode> {
    let partition_error = response.partitions.iter().find_map(|partition| partition.error.as_ref());
    error_map::code_of(response.error.as_ref().or(partition_error)?)
}

/// Validates a request. Sizes and waits above their limits are clamped, not rejected.
fn parse_command(
    context: &Context,
    quota: FetchQuota,
    request: v1::FetchRequest,
) -> Result<FetchCommand, Refusal> {
    let positions = positions(&request.positions)?;
    let wait_ms = request.max_wait_ms.min(limits::FETCH_WAIT_MS_MAX);
    let wait = Duration::from_millis(u64::from(wait_ms));
    Ok(FetchCommand {
        positions,
        bytes_min: validate::bytes(request.min_bytes),
        bytes_max: response_bytes_max(request.max_bytes),
        deadline: Deadline::after(context.caller.clock(), wait),
        // Clients number their requests consecutively. Deriving `first` from the request id
        // therefore rotates the partition that is read first, so that no partition is starved.
        first: usize::try_from(request.request_id).unwrap_or_default(),
        quota,
        lists_all: false,
        waits_for_records: false,
        isolation: Isolation::Committed,
        rack_nodes: context.caller.broker().nodes_in_rack(&request.rack),
    })
}

/// The positions to read from. If a partition is listed more than once, only its first position is
/// used.
pub(super) fn positions(positions: &[v1::FetchPosition]) -> Result<Vec<FetchPosition>, Refusal> {
    validate::count(positions.len(), "positions")?;
    let mut seen = HashSet::with_capacity(positions.len());
    let mut checked = Vec::with_capacity(positions.len());
    for (index, position) in positions.iter().enumerate() {
        let topic =
            validate::topic_id(&position.topic_id, || format!("positions[{index}].topic_id"))?;
        let is_first = seen.insert((topic, position.partition));
        if !is_first {
            continue;
        }
        checked.push(FetchPosition {
            topic,
            partition: validate::partition(position.partition),
            offset: Offset::new(position.offset),
            bytes_max: match position.max_bytes {
                0 => usize::MAX,
                bytes => validate::bytes(bytes),
            },
            wants_previous_checksum: position.wants_previous_checksum,
        });
    }
    Ok(checked)
}

pub(super) fn response_bytes_max(bytes: u32) -> usize {
    match bytes {
        0 => BYTES_MAX_DEFAULT,
        bytes => validate::bytes(bytes).min(limits::FETCH_RESPONSE_BYTES_MAX),
    }
}

/// Splits a partition into its protocol message, which has no records, and its batches.
fn split_partition(fetched: FetchedPartition) -> (v1::FetchedPartition, Vec<Bytes>) {
    let mut partition = v1::FetchedPartition {
        topic_id: Bytes::copy_from_slice(&fetched.topic.to_bytes()),
        partition: fetched.partition.get(),
        gaps: v1::OffsetGap::list(&fetched.gaps),
        ..v1::FetchedPartition::default()
    };
    match fetched.result {
        Ok(read) => {
            partition.log_start = read.progress.log_start().get();
            partition.high_watermark = read.progress.high_watermark().get();
            partition.previous_checksum = read.previous_checksum;
            partition.is_loading = read.is_loading;
            partition.read_replica = read.read_replica.map(NodeId::get);
            (partition, read.batches)
        }
        Err(error) => {
            partition.error = Some(error_map::error(&error));
            (partition, Vec::new())
        }
    }
}

/// Encodes a response in parts, with `batches` as the records of its partitions. prost would need
/// the batches of a partition in one buffer, which is a further copy that no quota covers.
fn encode(mut response: v1::FetchResponse, batches: Vec<Vec<Bytes>>) -> Vec<Bytes> {
    let partitions = std::mem::take(&mut response.partitions);
    let mut parts = vec![response.encode_to_vec().into()];

    for (partition, batches) in partitions.iter().zip(batches) {
        let records_bytes: usize = batches.iter().map(Bytes::len).sum();
        let mut fields = partition.encode_to_vec();
        fields.extend(field_header(RECORDS_FIELD, records_bytes));

        parts.push(field_header(PARTITIONS_FIELD, fields.len() + records_bytes).into());
        parts.push(fields.into());
        parts.extend(batches);
    }
    parts
}

/// What precedes the value of a length-delimited Protobuf field.
fn field_header(number: u32, length: usize) -> Vec<u8> {
    let mut header = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut header);
    encode_varint(u64::try_from(length).expect("a length fits in 64 bits"), &mut header);
    header
}
