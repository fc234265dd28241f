//! The calls with which an operator lists and changes the records of a queue.

use quipu_proto::v1;
use quipu_proto::v1::revise_queue_response::Outcome;
use quipu_types::Offset;
use quipu_types::limits::QUEUE_CALL_ITEMS_MAX;

use super::{encode_locked_record, parse_queue_ref};
use crate::grpc::call::{Call, Handled};
use crate::grpc::methods::Methods;
use crate::grpc::refusal::Refusal;
use crate::grpc::validate;

pub(super) fn register(methods: &mut Methods) {
    methods.unary(list_unsettled).unary(revise).unary(reset).unary(purge);
}

async fn list_unsettled(
    call: Call,
    request: v1::ListUnsettledRequest,
) -> Handled<v1::ListUnsettledResponse> {
    let selection = request.selection().ok_or_else(|| {
        Refusal::malformed("state", "use BACKLOG, READY, LOCKED, DELAYED, RETRYING or BLOCKED")
    })?;
    let queue = parse_queue_ref(request.queue)?;
    let partition = validate::partition(request.partition);
    Ok(call.caller.list_unsettled(&queue, partition, &selection, call.deadline).await?.into())
}

async fn revise(call: Call, request: v1::ReviseQueueRequest) -> Handled<v1::ReviseQueueResponse> {
    validate::at_most(request.offsets.len(), QUEUE_CALL_ITEMS_MAX, "offsets")?;
    let revision = request
        .revision()
        .ok_or_else(|| Refusal::malformed("verb", "use DROP, DEAD_LETTER or RUN"))?;
    let queue = parse_queue_ref(request.queue)?;
    let partition = validate::partition(request.partition);
    if request.validate_only {
        call.caller.check_revision(&queue, &revision).await?;
        return Ok(v1::ReviseQueueResponse::default());
    }

    let quota = call.fetch_quota();
    let (revised, permit) =
        call.caller.revise_queue(&queue, partition, &revision, &quota, call.deadline).await?;
    call.hold_until_written(permit);
    Ok(v1::ReviseQueueResponse {
        outcomes: revised.outcomes.into_iter().map(Outcome::encode).collect(),
        records: revised.records.into_iter().map(encode_locked_record).collect(),
        error: None,
    })
}

async fn reset(call: Call, request: v1::ResetQueueRequest) -> Handled<v1::ResetQueueResponse> {
    let queue = parse_queue_ref(request.queue)?;
    let partition = validate::partition(request.partition);
    let start = Offset::new(request.start_offset);
    let replayed = call
        .caller
        .reset_queue(&queue, partition, start, request.validate_only, call.deadline)
        .await?;
    Ok(v1::ResetQueueResponse { replayed, error: None })
}

async fn purge(call: Call, request: v1::PurgeQueueRequest) -> Handled<v1::PurgeQueueResponse> {
    let purge = request.purge();
    let queue = parse_queue_ref(request.queue)?;
    let partition = validate::partition(request.partition);
    if request.validate_only {
        return Ok(call.caller.preview_purge(&queue, partition, call.deadline).await?.into());
    }

    call.caller.purge_queue(&queue, partition, purge, call.deadline).await?;
    Ok(v1::PurgeQueueResponse::default())
}
