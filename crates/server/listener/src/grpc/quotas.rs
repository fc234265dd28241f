//! Quotas on the gRPC port: their enforcement, and their messages.

use std::time::Duration;

use futures::stream::{self, BoxStream, Stream, StreamExt};
use quipu_access::{Change, InvalidAccess, Quota};
use quipu_broker::Caller;
use quipu_broker::caller::Usage;
use quipu_broker::quotas::Throttled;
use quipu_proto::v1;
use tonic::Status;

use super::context::Context;
use super::error_map;
use super::refusal::Refusal;

/// How long a call may wait for a quota.
const CALL_WAIT: Duration = Duration::from_secs(1);
/// How long the next request of a stream may wait for a quota. It is well below the time after which
/// clients abandon a silent stream, so that they learn the reason.
const STREAM_WAIT: Duration = Duration::from_secs(5);
/// The calls that a consumer needs to keep its place in its group. Like its heartbeats, they are
/// neither counted nor delayed.
const EXEMPT: [&str; 3] = ["metadata", "commit_offsets", "fetch_offsets"];

/// Waits until the caller's quota admits a call.
pub(super) async fn admit_call(caller: &Caller, api: &str) -> Result<(), Throttled> {
    let usage = if api == "search" { Usage::Fetch } else { Usage::Other };
    if EXEMPT.contains(&api) { Ok(()) } else { caller.throttle(usage, CALL_WAIT).await }
}

/// Yields each request when the caller's quotas admit it, and reads no further request until then.
///
/// A request that waits too long ends the stream. If only that request were rejected, a later one
/// could overtake it and use the quota for batches that are out of sequence.
pub(super) fn throttled<R: prost::Message + 'static>(
    context: Context,
    requests: impl Stream<Item = Result<R, Status>> + Unpin + Send + 'static,
    usage: fn(&R) -> Usage,
) -> BoxStream<'static, Result<R, Status>> {
    let next = move |(context, mut requests): (Context, _)| async move {
        let mut next: Result<R, Status> = StreamExt::next(&mut requests).await?;
        if let Ok(request) = &next
            && context.caller.has_quotas()
        {
            let admission = context.caller.throttle(usage(request), STREAM_WAIT);
            if let Err(throttled) = context.memory.wait_for(request.encoded_len(), admission).await
            {
                next = Err(error_map::status(&throttled));
            }
        }
        Some((next, (context, requests)))
    };
    stream::unfold((context, requests), next).boxed()
}

/// Lists the quotas.
pub(super) async fn list(
    context: Context,
    _: v1::ListQuotasRequest,
) -> Result<v1::ListQuotasResponse, Refusal> {
    let quotas = context.caller.quotas(context.deadline(0)).await?.into_iter();
    let quotas = quotas.map(|(target, quota)| v1::Quota {
        target: target.into(),
        publish_bytes_per_second: quota.publish,
        fetch_bytes_per_second: quota.fetch,
        requests_per_second: quota.requests,
        connections: quota.connections,
    });
    Ok(v1::ListQuotasResponse { quotas: quotas.collect() })
}

/// The change that sets a quota.
pub(super) fn set(quota: &v1::Quota) -> Result<Change, InvalidAccess> {
    let limits = Quota {
        publish: quota.publish_bytes_per_second,
        fetch: quota.fetch_bytes_per_second,
        requests: quota.requests_per_second,
        connections: quota.connections,
    };
    Ok(Change::SetQuota(quota.target.parse()?, limits))
}
