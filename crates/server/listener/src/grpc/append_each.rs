//! `Streams.AppendEach`: appends that share a call and nothing else. Each runs the handler of
//! `Streams.Append`, and counts as one such request.

use std::iter;
use std::time::Duration;

use futures::future::BoxFuture;
use prost::Message;
use quipu_proto::{Rpc, v1};
use quipu_types::limits::CALL_APPENDS_IN_FLIGHT_MAX;

use super::call::{Call, Failure, catch_panic};
use super::context::Context;
use super::pipeline::{PendingResponse, Pipeline};
use super::{error_map, streams};
use crate::spans::CompletedRequest;

const API: &str = <v1::AppendStreamRequest as Rpc>::NAME;
/// The memory that an append in flight needs in addition to its request.
const STATE_BYTES: usize = 8 << 10;

/// The requests of one call.
pub(super) struct AppendPipeline {
    pub(super) context: Context,
}

impl Pipeline for AppendPipeline {
    type Request = v1::AppendEachRequest;
    type Response = v1::AppendEachResponse;
    const IN_FLIGHT_MAX: usize = CALL_APPENDS_IN_FLIGHT_MAX;
    // Results are small, and those of one commit should share a frame.
    const RESPONSES_MAX: usize = CALL_APPENDS_IN_FLIGHT_MAX;

    fn now(&self) -> Duration {
        self.context.caller.clock().monotonic()
    }

    fn record_respond_time(&self, _: Duration) {}

    fn admit(
        &self,
        request: v1::AppendEachRequest,
    ) -> BoxFuture<'static, PendingResponse<v1::AppendEachResponse>> {
        let context = self.context.clone();
        let started_at = self.now();
        Box::pin(async move {
            let permit = context.memory.reserve(request.encoded_len() + STATE_BYTES).await;
            PendingResponse::new(async move {
                let response = execute(&context, request).await;
                drop(permit);

                let code = response.error.as_ref().and_then(error_map::code_of);
                let duration = context.elapsed_since(started_at);
                let completed = CompletedRequest::untraced(API, code, duration);
                context.record_request(completed, iter::empty());
                response
            })
        })
    }
}

async fn execute(context: &Context, request: v1::AppendEachRequest) -> v1::AppendEachResponse {
    let append = request.append.unwrap_or_default();
    let call = Call::new(context.caller.clone(), context.deadline(append.timeout_ms));
    let caught = catch_panic(API, Box::pin(streams::append(call, append))).await;
    let handled = caught.unwrap_or_else(|panic| Err(panic.into()));
    v1::AppendEachResponse::new(request.request_id, handled.map_err(Failure::into_error))
}
