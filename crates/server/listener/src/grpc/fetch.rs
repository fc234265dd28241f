//! Fetching: a stream of requests, several of which may wait concurrently.

use std::collections::HashSet;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use prost::Message;
use quipu_broker::fetch::{
    BYTES_MAX_DEFAULT, FetchCommand, FetchPermit, FetchPosition, FetchQuota, Fetched,
    FetchedPartition, Isolation,
};
use quipu_broker::metrics::{Phase, PhaseMetric};
use quipu_proto::v1;
use quipu_runtime::Deadline;
use quipu_types::{ErrorCode, Offset, TopicId, limits};

use super::call::guarded;
use super::context::Context;
use super::pipeline::{PendingResponse, Pipeline};
use super::refusal::Refusal;
use super::{error_map, validate};
use crate::config::STREAM_FETCHES_MAX;
use crate::spans::CompletedRequest;

#[cfg(test)]
mod tests;

const API: &str = "fetch";

/// A response with its memory permit, which is released when the response has been written.
pub(super) struct FetchAnswer {
    pub(super) response: v1::FetchResponse,
    pub(super) permit: FetchPermit,
}

/// The requests of one fetch stream.
pub(super) struct FetchPipeline {
    context: Context,
    share: FetchQuota,
    queue: PhaseMetric,
    respond: PhaseMetric,
}

impl FetchPipeline {
    pub(super) fn new(context: Context, share: FetchQuota) -> Self {
        let of = |phase| PhaseMetric::new(API, phase);
        Self { context, share, queue: of(Phase::Queue), respond: of(Phase::Respond) }
    }
}

impl Pipeline for FetchPipeline {
    type Request = v1::FetchRequest;
    type Answer = FetchAnswer;
    const UNANSWERED_MAX: usize = STREAM_FETCHES_MAX;

    fn now(&self) -> Duration {
        self.context.caller.clock().monotonic()
    }

    fn responded(&self, took: Duration) {
        self.respond.record(took);
    }

    fn take(&self, request: v1::FetchRequest) -> BoxFuture<'static, PendingResponse<FetchAnswer>> {
        let context = self.context.clone();
        let queue = self.queue.clone();
        let share = self.share.clone();
        let begun = self.now();
        Box::pin(async move {
            let bytes = request.encoded_len();
            let quota = context.memory.wait_for(bytes, share.admit_request(bytes)).await;
            let memory = (quota, context.memory.take(bytes).await);
            queue.record(context.caller.clock().monotonic().saturating_sub(begun));
            PendingResponse::new(async move {
                let answer = settle(&context, share, request).await;
                drop(memory);
                answer
            })
        })
    }
}

async fn settle(context: &Context, share: FetchQuota, request: v1::FetchRequest) -> FetchAnswer {
    let request_id = request.request_id;
    let begun = context.caller.clock().monotonic();
    let answered = match command(context, share, request) {
        Ok(command) => guarded(API, context.caller.fetch(command)).await,
        Err(refusal) => Err(refusal),
    };

    let (response, permit) = match answered {
        Ok(Fetched { partitions, permit }) => {
            let partitions = partitions.into_iter().map(partition).collect();
            (v1::FetchResponse { request_id, partitions, error: None }, permit)
        }
        Err(refusal) => {
            let error = Some(error_map::error(&refusal));
            let response = v1::FetchResponse { request_id, partitions: Vec::new(), error };
            (response, FetchPermit::default())
        }
    };

    let took = context.caller.clock().monotonic().saturating_sub(begun);
    let code = first_error(&response);
    let partitions = response.partitions.iter();
    let partitions =
        partitions.filter_map(|it| Some((TopicId::from_slice(&it.topic_id)?, it.partition)));
    let answered = CompletedRequest { api: API, code, took, traceparent: "", records: None };
    context.answered(answered, partitions);
    FetchAnswer { response, permit }
}

fn first_error(response: &v1::FetchResponse) -> Option<ErrorCode> {
    let of_partitions = response.partitions.iter().find_map(|partition| partition.error.as_ref());
    error_map::code_of(response.error.as_ref().or(of_partitions)?)
}

/// Validates a request. Sizes and waits above their limits are clamped, not rejected.
fn command(
    context: &Context,
    share: FetchQuota,
    request: v1::FetchRequest,
) -> Result<FetchCommand, Refusal> {
    let positions = positions(&request.positions)?;
    let wait_ms = request.max_wait_ms.min(limits::FETCH_WAIT_MS_MAX);
    let wait = Duration::from_millis(u64::from(wait_ms));
    Ok(FetchCommand {
        positions,
        bytes_min: validate::bytes(request.min_bytes),
        bytes_max: whole_bytes_max(request.max_bytes),
        deadline: Deadline::after(context.caller.clock(), wait),
        // Clients number their requests consecutively. Deriving `first` from the request id
        // therefore rotates the partition that is read first, so that no partition is starved.
        first: usize::try_from(request.request_id).unwrap_or_default(),
        share,
        lists_all: false,
        waits_for_records: false,
        isolation: Isolation::Committed,
    })
}

/// The positions to read from. If a partition is listed more than once, only its first position is
/// used.
pub(super) fn positions(positions: &[v1::FetchPosition]) -> Result<Vec<FetchPosition>, Refusal> {
    validate::count(positions.len(), "positions")?;
    let mut named = HashSet::with_capacity(positions.len());
    let mut checked = Vec::with_capacity(positions.len());
    for (at, position) in positions.iter().enumerate() {
        let topic = validate::topic_id(&position.topic_id, || format!("positions[{at}].topic_id"))?;
        if !named.insert((topic, position.partition)) {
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

pub(super) fn whole_bytes_max(bytes: u32) -> usize {
    match bytes {
        0 => BYTES_MAX_DEFAULT,
        bytes => validate::bytes(bytes).min(limits::FETCH_RESPONSE_BYTES_MAX),
    }
}

fn partition(fetched: FetchedPartition) -> v1::FetchedPartition {
    let plain = v1::FetchedPartition {
        topic_id: Bytes::copy_from_slice(&fetched.topic.to_bytes()),
        partition: fetched.partition.get(),
        ..v1::FetchedPartition::default()
    };
    match fetched.result {
        Ok(batches) => v1::FetchedPartition {
            log_start: batches.progress.log_start().get(),
            high_watermark: batches.progress.high_watermark().get(),
            previous_checksum: batches.previous_checksum,
            records: concatenate(batches.batches),
            ..plain
        },
        Err(error) => v1::FetchedPartition { error: Some(error_map::error(&error)), ..plain },
    }
}

/// Concatenates the batches. A single batch is not copied.
fn concatenate(mut batches: Vec<Bytes>) -> Bytes {
    if batches.len() < 2 {
        return batches.pop().unwrap_or_default();
    }

    let mut whole = BytesMut::with_capacity(batches.iter().map(Bytes::len).sum());
    for batch in &batches {
        whole.extend_from_slice(batch);
    }
    whole.freeze()
}
