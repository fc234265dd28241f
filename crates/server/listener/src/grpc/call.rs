//! Handling common to all calls: quotas, memory, timing, errors and panics.

use std::any::Any;
use std::iter;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quipu_broker::fetch::{FetchPermit, FetchQuota};
use quipu_broker::{Caller, OperationError, RouteError, metrics};
use quipu_connections::{ConnectionHandle, Messages};
use quipu_proto::{Encoding, Rpc, v1};
use quipu_runtime::Deadline;
use quipu_types::ErrorCode;
use tonic::{Request, Response, Status};

use super::context::Shared;
use super::refusal::Refusal;
use super::{error_map, quotas};
use crate::spans::CompletedRequest;

/// Runs the work of a request. A panic is logged and fails only this request.
///
/// Continuing after a panic is safe, because handlers share no state that a panic could leave
/// inconsistent. The broker's own state is changed only in the broker's tasks, and a panic in one
/// of those tasks stops the node.
pub(super) async fn catch_panic<T>(
    api: &'static str,
    work: impl Future<Output = T>,
) -> Result<T, Refusal> {
    AssertUnwindSafe(work).catch_unwind().await.map_err(|_| {
        metrics::panicked(api);
        tracing::error!(api, "a request handler panicked");
        Refusal::Panicked
    })
}

/// What a handler gets besides its request.
pub(super) struct Call {
    pub(super) caller: Caller,
    /// From the request's `timeout_ms`, or else from the default timeout of its method.
    pub(super) deadline: Deadline,
    /// The client's quota of fetch memory. Set only for a long poll, and for a call that counts as
    /// a fetch.
    fetch_quota: Option<FetchQuota>,
    /// The memory of the response, once the handler has reserved it.
    reservation: Arc<OnceLock<FetchPermit>>,
}

impl Call {
    /// A call that is neither a long poll nor counts as a fetch.
    pub(super) fn new(caller: Caller, deadline: Deadline) -> Self {
        Self { caller, deadline, fetch_quota: None, reservation: Arc::default() }
    }

    /// The client's quota of fetch memory. A method that is neither a long poll nor counts as a
    /// fetch has none, and gets a quota that only the node's total limits.
    pub(super) fn fetch_quota(&self) -> FetchQuota {
        self.fetch_quota.clone().unwrap_or_default()
    }

    /// Holds memory until the response has been written. Only a call that counts as a fetch may do
    /// this, and only once.
    pub(super) fn hold_until_written(&self, permit: FetchPermit) {
        self.reservation.get_or_init(|| permit);
    }
}

/// The result of a handler. `?` converts the error of any operation.
pub(super) type Handled<T> = Result<T, Failure>;

/// The error of a whole request.
pub(super) struct Failure {
    code: ErrorCode,
    error: Box<v1::Error>,
    is_refusal: bool,
}

impl<E: OperationError + 'static> From<E> for Failure {
    fn from(error: E) -> Self {
        let is_refusal = (&error as &dyn Any).is::<Refusal>();
        Self { code: error.code(), error: Box::new(error_map::error(&error)), is_refusal }
    }
}

impl Failure {
    pub(super) fn into_error(self) -> v1::Error {
        *self.error
    }

    /// Puts the error into a response. A [`Refusal`], and the error of a method whose response has no
    /// field for it, end the call with a gRPC status instead.
    fn into_response<Q: Rpc>(self) -> Handled<Q::Response> {
        if self.is_refusal {
            return Err(self);
        }

        let mut response = Q::Response::default();
        let Some(field) = Q::error(&mut response) else { return Err(self) };
        *field = Some(*self.error);
        Ok(response)
    }
}

/// A decoded request and its handler. Its type does not depend on the method, so [`serve`] is
/// compiled only once.
pub(super) struct PreparedCall {
    api: &'static str,
    operation: v1::Operation,
    /// The size of the encoded request.
    request_bytes: usize,
    timeout_ms: u32,
    handle: Box<dyn FnOnce(Call) -> BoxFuture<'static, Handled<Reply>> + Send>,
    /// Builds the reply for a failure that arose outside the handler's result, such as a panic.
    fail: fn(Failure) -> Handled<Reply>,
}

impl PreparedCall {
    pub(super) fn new<Q, F>(encoded: Bytes, handler: fn(Call, Q) -> F) -> Result<Self, Status>
    where
        Q: Rpc,
        F: Future<Output = Handled<Q::Response>> + Send + 'static,
    {
        let request_bytes = encoded.len();
        let mut request = Q::from_bytes(encoded)?;
        let timeout_ms = match request.timeout_ms() {
            None | Some(0) => Q::OPERATION.timeout_ms,
            Some(timeout_ms) => *timeout_ms,
        };

        Ok(Self {
            api: Q::NAME,
            operation: Q::OPERATION,
            request_bytes,
            timeout_ms,
            handle: Box::new(move |call| {
                Box::pin(async move { handler(call, request).await.map(Reply::new::<Q>) })
            }),
            fail: |failure| failure.into_response::<Q>().map(Reply::new::<Q>),
        })
    }
}

/// An encoded response.
struct Reply {
    message: Bytes,
    /// The code of the first error in it.
    code: Option<ErrorCode>,
}

impl Reply {
    fn new<Q: Rpc>(response: Q::Response) -> Self {
        let code = Q::first_error(&response).and_then(error_map::code_of);
        Self { message: response.to_bytes(), code }
    }
}

/// Handles one call: reserves memory, runs the handler and records metrics.
pub(super) async fn serve(
    shared: Shared,
    request: Request<PreparedCall>,
) -> Result<Response<Bytes>, Status> {
    let mut context = shared.context_for(&request)?;
    let started_at = context.caller.clock().monotonic();
    let trace_header = request.metadata().get("traceparent").cloned();
    // A header that is not text is no valid trace context, and must not fail the call.
    let traceparent = trace_header.as_ref().and_then(|header| header.to_str().ok());
    if let Some(traceparent) = traceparent {
        context.caller.set_trace(traceparent);
    }

    let connection = request.extensions().get::<ConnectionHandle>().cloned();
    let client_address = request.remote_addr();
    let PreparedCall { api, operation, request_bytes, timeout_ms, handle, fail } =
        request.into_inner();
    let is_fetch = operation.quota() == v1::operation::Usage::Fetch;
    let fetch_quota = if operation.long_poll || is_fetch {
        client_address.map(|address| context.caller.fetch_share(address))
    } else {
        None
    };

    // Until the request has its memory, it counts toward the limit of its connection.
    let queued_guard =
        connection.as_ref().map(|connection| connection.track_queued_request(request_bytes));
    if let Err(throttled) =
        quotas::admit_call(&context.caller, operation.quota(), request_bytes).await
    {
        metrics::request(api, Some(throttled.code()), context.elapsed_since(started_at));
        return Err(error_map::status(&throttled));
    }

    // A connection builds only a few large responses at a time, each with a permit.
    let mut response_permit = None;
    if operation.large
        && operation.read_only
        && let Some(connection) = &connection
    {
        response_permit = Some(connection.acquire_response_permit().await);
    }
    let mut long_poll_permit = None;
    if operation.long_poll
        && let Some(quota) = &fetch_quota
    {
        long_poll_permit = Some(quota.admit_request(request_bytes).await);
    }
    let memory_permit = context.memory.reserve(request_bytes).await;
    drop(queued_guard);

    let reservation = Arc::default();
    let call = Call {
        caller: context.caller.clone(),
        deadline: context.deadline(timeout_ms),
        fetch_quota,
        reservation: Arc::clone(&reservation),
    };
    let handled = tokio::select! {
        biased;
        caught = catch_panic(api, handle(call)) => caught.unwrap_or_else(|panic| Err(panic.into())),
        () = context.tasks.token().cancelled_owned(), if operation.long_poll => {
            Err(RouteError::Stopping.into())
        }
    };
    drop(long_poll_permit);
    drop(memory_permit);

    // A change can wait for an election. It gets its response permit only now, so that it does not
    // delay the reads of its connection, such as `Metadata`.
    if operation.large
        && !operation.read_only
        && let Some(connection) = &connection
    {
        response_permit = Some(connection.acquire_response_permit().await);
    }

    let result = handled.or_else(fail);
    let code = match &result {
        Ok(reply) => reply.code,
        Err(failure) => Some(failure.code),
    };
    let completed = CompletedRequest {
        api,
        code,
        duration: context.elapsed_since(started_at),
        traceparent: traceparent.unwrap_or_default(),
        records: None,
    };
    context.record_request(completed, iter::empty());

    match result {
        Ok(reply) if is_fetch && reservation.get().is_some() => {
            let mut response = Response::new(Bytes::new());
            response.extensions_mut().insert(Messages::one(reply.message, reservation));
            Ok(response)
        }
        Ok(reply) => {
            let mut response = Response::new(reply.message);
            if let Some(permit) = response_permit {
                response.extensions_mut().insert(permit);
            }
            Ok(response)
        }
        Err(Failure { code, error, .. }) => {
            crate::metrics::count_refusal(code.name());
            Err(error_map::status_of(code, &error))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_panic_is_one_requests_failure_with_unknown_effect() {
        let refused: Result<(), Refusal> = catch_panic("test", async { panic!("a defect") }).await;
        let refused = refused.expect_err("the handler panicked");
        assert_eq!(refused, Refusal::Panicked);
        assert_eq!(refused.effect(), quipu_types::Effect::Unknown);
        assert_eq!(catch_panic("test", async { 7 }).await, Ok(7));
    }

    #[test]
    fn an_error_is_in_the_response_unless_it_is_a_refusal_or_the_response_has_no_field_for_it() {
        let failure = || Failure::from(RouteError::Stopping);
        let response = failure().into_response::<v1::ApproveTopicRequest>().ok();
        assert_eq!(response.and_then(|it| it.error).map(|it| it.name).as_deref(), Some("STOPPING"));
        assert!(failure().into_response::<v1::ListPoliciesRequest>().is_err());
        let refusal = Failure::from(Refusal::malformed("name", "it is wrong"));
        assert!(refusal.into_response::<v1::ApproveTopicRequest>().is_err());
    }
}
