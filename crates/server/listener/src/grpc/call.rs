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
pub(super) async fn guarded<T>(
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
    /// From the request's `timeout_ms`, or else from that of its method.
    pub(super) deadline: Deadline,
    /// The client's share of the memory, for a long poll or a call that counts as a fetch.
    pub(super) share: Option<FetchQuota>,
    /// A call that counts as a fetch may put memory here, which is held until its response has been
    /// written.
    pub(super) reservation: Arc<OnceLock<FetchPermit>>,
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
    /// Puts the error into a response. A [`Refusal`], and the error of a method whose response has no
    /// field for it, end the call with a gRPC status instead.
    fn into_response<Q: Rpc>(self) -> Handled<Q::Response> {
        let mut response = Q::Response::default();
        let Some(field) = Q::error(&mut response).filter(|_| !self.is_refusal) else {
            return Err(self);
        };
        *field = Some(*self.error);
        Ok(response)
    }
}

/// A decoded request and its handler. Its type does not depend on the method, so [`answer`] is
/// compiled only once.
pub(super) struct Prepared {
    api: &'static str,
    operation: v1::Operation,
    /// The size of the encoded request.
    bytes: usize,
    timeout_ms: u32,
    handle: Box<dyn FnOnce(Call) -> BoxFuture<'static, Handled<Reply>> + Send>,
    /// Responds to a failure that the handler did not return itself.
    fail: fn(Failure) -> Handled<Reply>,
}

impl Prepared {
    pub(super) fn new<Q, F>(encoded: Bytes, handler: fn(Call, Q) -> F) -> Result<Self, Status>
    where
        Q: Rpc,
        F: Future<Output = Handled<Q::Response>> + Send + 'static,
    {
        let bytes = encoded.len();
        let mut request = Q::from_bytes(encoded)?;
        let timeout_ms = match request.timeout_ms() {
            None | Some(0) => Q::OPERATION.timeout_ms,
            Some(stated) => *stated,
        };

        Ok(Self {
            api: Q::NAME,
            operation: Q::OPERATION,
            bytes,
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
pub(super) async fn answer(
    shared: Shared,
    request: Request<Prepared>,
) -> Result<Response<Bytes>, Status> {
    let mut context = shared.of(&request)?;
    let begun = context.caller.clock().monotonic();
    let traceparent = request.metadata().get("traceparent").cloned();
    if let Some(text) = traceparent.as_ref().and_then(|text| text.to_str().ok()) {
        context.caller.set_trace(text);
    }

    let connection = request.extensions().get::<ConnectionHandle>().cloned();
    let client = request.remote_addr();
    let Prepared { api, operation, bytes, timeout_ms, handle, fail } = request.into_inner();
    let is_fetch = operation.quota() == v1::operation::Usage::Fetch;
    let client = client.filter(|_| operation.long_poll || is_fetch);
    let share = client.map(|client| context.caller.fetch_share(client));

    let kept = connection.as_ref().map(|connection| connection.keep(bytes));
    if let Err(throttled) = quotas::admit_call(&context.caller, operation.quota(), bytes).await {
        let took = context.caller.clock().monotonic().saturating_sub(begun);
        metrics::request(api, Some(throttled.code()), took);
        return Err(error_map::status(&throttled));
    }
    // A change can wait for an election. It takes its turn only afterwards, so that it does not
    // delay the reads of its connection, such as `Metadata`.
    let mut turn = connection.filter(|_| operation.large);
    let mut response_permit = None;
    if let Some(connection) = turn.take_if(|_| operation.read_only) {
        response_permit = Some(connection.turn().await);
    }
    let polling = match share.as_ref().filter(|_| operation.long_poll) {
        Some(share) => Some(share.admit_request(bytes).await),
        None => None,
    };
    let permit = (polling, context.memory.take(bytes).await);
    drop(kept);

    let reservation = Arc::default();
    let call = Call {
        caller: context.caller.clone(),
        deadline: context.deadline(timeout_ms),
        share,
        reservation: Arc::clone(&reservation),
    };
    let handled = tokio::select! {
        biased;
        handled = guarded(api, handle(call)) => handled.unwrap_or_else(|it| Err(it.into())),
        () = context.tasks.token().cancelled_owned(), if operation.long_poll => {
            Err(RouteError::Stopping.into())
        }
    };
    drop(permit);
    if let Some(connection) = turn {
        response_permit = Some(connection.turn().await);
    }

    let answered = handled.or_else(fail);
    let code = match &answered {
        Ok(reply) => reply.code,
        Err(failure) => Some(failure.code),
    };
    let took = context.caller.clock().monotonic().saturating_sub(begun);
    let traceparent = traceparent.as_ref().and_then(|text| text.to_str().ok()).unwrap_or_default();
    context
        .answered(CompletedRequest { api, code, took, traceparent, records: None }, iter::empty());

    match answered {
        Ok(reply) if is_fetch && reservation.get().is_some() => {
            let mut response = Response::new(Bytes::new());
            response.extensions_mut().insert(Messages::one(&reply.message, reservation));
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
            crate::metrics::refused(code.name());
            Err(error_map::status_of(code, &error))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_panic_is_one_requests_failure_with_unknown_effect() {
        let refused: Result<(), Refusal> = guarded("test", async { panic!("a defect") }).await;
        let refused = refused.expect_err("the handler panicked");
        assert_eq!(refused, Refusal::Panicked);
        assert_eq!(refused.effect(), quipu_types::Effect::Unknown);
        assert_eq!(guarded("test", async { 7 }).await, Ok(7));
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
