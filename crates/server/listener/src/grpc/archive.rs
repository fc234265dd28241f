//! The service `Archive`.

use quipu_proto::v1;
use quipu_types::Offset;

use super::call::{Call, Handled};
use super::methods::Methods;
use super::validate;

pub(super) fn register(methods: &mut Methods) {
    methods.unary(verify).unary(describe_sweep).unary(claim);
}

async fn verify(
    call: Call,
    request: v1::VerifyArchiveRequest,
) -> Handled<v1::VerifyArchiveResponse> {
    let v1::VerifyArchiveRequest { topic, partition, from_offset, thorough } = request;
    let index = validate::partition(partition);
    let from = Offset::new(from_offset);
    let verified = call.caller.verify_archive(&topic, index, from, thorough, call.deadline).await?;

    let damaged = verified.faults.into_iter().map(|fault| v1::DamagedObject {
        url: fault.url,
        start_offset: fault.start.get(),
        end_offset: fault.end.get(),
        reason: fault.reason,
    });
    Ok(v1::VerifyArchiveResponse {
        objects: verified.objects,
        bytes: verified.bytes,
        damaged: damaged.collect(),
        next_offset: verified.next.map(Offset::get),
        error: None,
    })
}

async fn describe_sweep(
    call: Call,
    request: v1::DescribeSweepRequest,
) -> Handled<v1::DescribeSweepResponse> {
    let index = validate::partition(request.partition);
    let garbage = call.caller.describe_sweep(&request.topic, index, call.deadline).await?;
    Ok(v1::DescribeSweepResponse { objects: garbage.objects, bytes: garbage.bytes, error: None })
}

async fn claim(call: Call, request: v1::ClaimArchiveRequest) -> Handled<v1::ClaimArchiveResponse> {
    let claim = call.caller.claim_archive(request.validate_only).await?;

    let folders = claim.unknown_topics.iter().map(|(topic, garbage)| v1::UnknownTopicFolder {
        topic_id: topic.to_string(),
        objects: garbage.objects,
        bytes: garbage.bytes,
    });
    Ok(v1::ClaimArchiveResponse {
        unknown_tokens: claim.unknown_tokens as u64,
        unknown_topics: folders.collect(),
        is_unmarked: claim.is_unmarked,
        error: None,
    })
}
