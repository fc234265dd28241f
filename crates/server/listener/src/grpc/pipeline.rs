//! A stream of requests and the stream of their responses.
//!
//! A request passes through two phases:
//! 1. It is *admitted*. Requests are admitted one at a time, in arrival order. In this phase a
//!    produce request waits for memory, and its batches are put into their shards' queues.
//! 2. It *runs* until it has its result. Requests run concurrently, and each response is sent as
//!    soon as it is ready.
//!
//! If a client does not read its responses, the stream reaches its limit of in-flight requests and
//! the node stops reading it. The in-flight requests still complete, so the client ties up only the
//! memory of its own responses.

use std::collections::VecDeque;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, Stream, StreamExt};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::config::STREAM_RESPONSES_MAX;

#[cfg(test)]
mod tests;

/// A future that completes an admitted request, and resolves to its response.
pub(crate) struct PendingResponse<A>(BoxFuture<'static, A>);

impl<A> PendingResponse<A> {
    /// Wraps the future that produces the response.
    pub(crate) fn new(response: impl Future<Output = A> + Send + 'static) -> Self {
        Self(Box::pin(response))
    }
}

/// The processing of a stream's requests.
pub(crate) trait Pipeline: Send + 'static {
    /// A request.
    type Request: Send + 'static;
    /// The response to a request.
    type Response: Send + 'static;
    /// Maximum number of in-flight requests.
    const IN_FLIGHT_MAX: usize;
    /// Maximum number of responses that wait for the connection.
    const RESPONSES_MAX: usize = STREAM_RESPONSES_MAX;

    /// Admits a request. The next request is read only after this future completes.
    fn admit(&self, request: Self::Request) -> BoxFuture<'static, PendingResponse<Self::Response>>;

    /// The monotonic clock.
    fn now(&self) -> Duration;

    /// Records the time between a response being ready and the client's stream accepting it.
    fn record_respond_time(&self, duration: Duration);
}

/// Runs a stream until the client disconnects, or until the client has sent its last request and
/// received all responses. Once `stopping` is cancelled, no further request is read, but in-flight
/// requests are completed.
pub(crate) async fn run<P: Pipeline>(
    pipeline: P,
    mut requests: impl Stream<Item = Result<P::Request, Status>> + Unpin + Send,
    responses: mpsc::Sender<Result<P::Response, Status>>,
    stopping: CancellationToken,
) {
    let mut admitting: Option<BoxFuture<'static, PendingResponse<P::Response>>> = None;
    let mut running: FuturesUnordered<BoxFuture<'static, P::Response>> = FuturesUnordered::new();
    // The responses that are not sent yet, each with the time at which it became ready.
    let mut completed: VecDeque<(Duration, P::Response)> = VecDeque::new();
    let mut is_input_closed = false;
    let mut failure = None;

    loop {
        let in_flight = running.len() + completed.len();
        let may_read = !is_input_closed && admitting.is_none() && in_flight < P::IN_FLIGHT_MAX;
        if is_input_closed && admitting.is_none() && in_flight == 0 {
            // A status ends the call, so it must follow the responses.
            if let Some(status) = failure {
                // The status is lost only if the client has disconnected or the node is stopping.
                let _ = stopping.run_until_cancelled(responses.send(Err(status))).await;
            }
            break;
        }

        // Every arm is cancel-safe: reserving a channel slot, polling a future that is stored
        // outside the arm, and reading from a decoder that keeps its buffer.
        tokio::select! {
            biased;
            () = responses.closed() => break,
            slot = responses.reserve(), if !completed.is_empty() => {
                let Ok(slot) = slot else { break };
                let (ready_at, response) = completed.pop_front().expect("the queue is not empty");
                slot.send(Ok(response));
                pipeline.record_respond_time(pipeline.now().saturating_sub(ready_at));
            }
            Some(response) = running.next(), if !running.is_empty() => {
                completed.push_back((pipeline.now(), response));
            }
            pending = await_in_place(&mut admitting), if admitting.is_some() => {
                let PendingResponse(response) = pending;
                admitting = None;
                running.push(response);
            }
            () = stopping.cancelled(), if !is_input_closed => is_input_closed = true,
            request = requests.next(), if may_read => match request {
                Some(Ok(request)) => admitting = Some(pipeline.admit(request)),
                Some(Err(status)) => {
                    is_input_closed = true;
                    failure = Some(status);
                }
                None => is_input_closed = true,
            },
        }
    }
}

/// Awaits a future without moving it out of the option.
async fn await_in_place<T>(future: &mut Option<BoxFuture<'static, T>>) -> T {
    match future {
        Some(future) => future.await,
        None => std::future::pending().await,
    }
}
