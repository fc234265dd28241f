//! A stream of requests and the stream of their responses.
//!
//! A request passes through two phases:
//! 1. It is *taken*. Requests are taken one at a time, in arrival order. In this phase a produce
//!    request waits for memory, and its batches are put into their shards' queues.
//! 2. It *settles*, which means that it waits for its result. Requests settle concurrently, and
//!    each response is sent as soon as it is ready.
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

#[cfg(test)]
mod tests;

/// A future that completes a request that was taken, and resolves to its response.
pub(crate) struct PendingResponse<A>(BoxFuture<'static, A>);

impl<A> PendingResponse<A> {
    /// Wraps the future that produces the response.
    pub(crate) fn new(rest: impl Future<Output = A> + Send + 'static) -> Self {
        Self(Box::pin(rest))
    }
}

/// The processing of a stream's requests.
pub(crate) trait Pipeline: Send + 'static {
    /// A request.
    type Request: Send + 'static;
    /// The response to a request.
    type Answer: Send + 'static;
    /// Maximum number of in-flight requests.
    const UNANSWERED_MAX: usize;

    /// Takes a request. The next request is read only after this future completes.
    fn take(&self, request: Self::Request) -> BoxFuture<'static, PendingResponse<Self::Answer>>;

    /// The monotonic clock.
    fn now(&self) -> Duration;

    /// Records the time between a response being ready and the client's stream accepting it.
    fn responded(&self, took: Duration);
}

/// Runs a stream until the client disconnects, or until the client has sent its last request and
/// received all responses. Once `stopping` is cancelled, no further request is read, but in-flight
/// requests are completed.
pub(crate) async fn run<P: Pipeline>(
    pipeline: P,
    mut requests: impl Stream<Item = Result<P::Request, Status>> + Unpin + Send,
    answers: mpsc::Sender<Result<P::Answer, Status>>,
    stopping: CancellationToken,
) {
    let mut taking: Option<BoxFuture<'static, PendingResponse<P::Answer>>> = None;
    let mut settling: FuturesUnordered<BoxFuture<'static, P::Answer>> = FuturesUnordered::new();
    let mut settled: VecDeque<(Duration, Result<P::Answer, Status>)> = VecDeque::new();
    let mut has_ended = false;
    let mut failure = None;

    loop {
        let unanswered = settling.len() + settled.len();
        let may_read = !has_ended && taking.is_none() && unanswered < P::UNANSWERED_MAX;
        if has_ended && taking.is_none() && unanswered == 0 {
            // A status ends the call, so it must follow the responses.
            if let Some(status) = failure {
                let _ = stopping.run_until_cancelled(answers.send(Err(status))).await;
            }
            break;
        }

        // Every arm is cancel-safe: reserving a channel slot, polling a future that is stored
        // outside the arm, and reading from a decoder that keeps its buffer.
        tokio::select! {
            biased;
            () = answers.closed() => break,
            place = answers.reserve(), if !settled.is_empty() => {
                if let (Ok(place), Some((since, answer))) = (place, settled.pop_front()) {
                    place.send(answer);
                    pipeline.responded(pipeline.now().saturating_sub(since));
                }
            }
            Some(answer) = settling.next(), if !settling.is_empty() => {
                settled.push_back((pipeline.now(), Ok(answer)));
            }
            taken = ready(&mut taking), if taking.is_some() => {
                taking = None;
                settling.push(taken.0);
            }
            () = stopping.cancelled(), if !has_ended => has_ended = true,
            request = requests.next(), if may_read => match request {
                Some(Ok(request)) => taking = Some(pipeline.take(request)),
                Some(Err(status)) => {
                    has_ended = true;
                    failure = Some(status);
                }
                None => has_ended = true,
            },
        }
    }
}

/// Awaits a future without moving it out of the option.
async fn ready<T>(future: &mut Option<BoxFuture<'static, T>>) -> T {
    match future {
        Some(future) => future.await,
        None => std::future::pending().await,
    }
}
