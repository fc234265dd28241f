//! Quotas on the gRPC port: their enforcement, and their messages.

use std::time::Duration;

use futures::stream::{self, BoxStream, Stream, StreamExt};
use quipu_access::{Change, InvalidAccess, Quota};
use quipu_broker::Caller;
use quipu_broker::caller::Usage;
use quipu_broker::quotas::Throttled;
use quipu_proto::v1::{self, operation};
use tonic::Status;

use super::call::{Call, Handled};
use super::context::Context;
use super::error_map;

/// How long a call may wait for a quota.
const CALL_QUOTA_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the next request of a stream may wait for a quota before the stream fails. It is well
/// below the time after which clients abandon a silent stream, so that they receive the quota error
/// instead of timing out.
const STREAM_QUOTA_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits until the caller's quota admits a call whose request has `bytes`.
pub(super) async fn admit_call(
    caller: &Caller,
    usage: operation::Usage,
    bytes: usize,
) -> Result<(), Throttled> {
    match usage {
        operation::Usage::Requests => caller.throttle(Usage::Other, CALL_QUOTA_TIMEOUT).await,
        operation::Usage::Fetch => caller.throttle(Usage::Fetch, CALL_QUOTA_TIMEOUT).await,
        operation::Usage::Produce => {
            caller.throttle(Usage::Publish(bytes), CALL_QUOTA_TIMEOUT).await
        }
        operation::Usage::Exempt => Ok(()),
    }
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
    stream::unfold((context, requests), move |(context, mut requests)| async move {
        let mut next = requests.next().await?;
        if let Ok(request) = &next
            && context.caller.has_quotas()
        {
            let admission = context.caller.throttle(usage(request), STREAM_QUOTA_TIMEOUT);
            if let Err(throttled) = context.memory.wait_for(request.encoded_len(), admission).await
            {
                next = Err(error_map::status(&throttled));
            }
        }
        Some((next, (context, requests)))
    })
    .boxed()
}

/// Lists the quotas.
pub(super) async fn list(call: Call, _: v1::ListQuotasRequest) -> Handled<v1::ListQuotasResponse> {
    let quotas =
        call.caller.quotas(call.deadline).await?.into_iter().map(|(target, quota)| v1::Quota {
            target: target.into(),
            publish_bytes_per_second: quota.publish,
            fetch_bytes_per_second: quota.fetch,
            requests_per_second: quota.requests,
            connections: quota.connections,
        });
    Ok(v1::ListQuotasResponse { quotas: quotas.collect() })
}

/// The change that sets a quota.
pub(super) fn decode_set_quota(quota: &v1::Quota) -> Result<Change, InvalidAccess> {
    let limits = Quota {
        publish: quota.publish_bytes_per_second,
        fetch: quota.fetch_bytes_per_second,
        requests: quota.requests_per_second,
        connections: quota.connections,
    };
    Ok(Change::SetQuota(quota.target.parse()?, limits))
}
