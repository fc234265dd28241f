//! Handling common to all calls: memory, timing and panics.

use std::future::Future;
use std::iter;
use std::panic::AssertUnwindSafe;

use futures::FutureExt;
use prost::Message;
use quipu_broker::{OperationError, metrics};
use quipu_connections::ConnectionHandle;
use quipu_proto::v1;
use tonic::{Request, Response, Status};

use super::context::{Context, Shared};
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

/// A response that may carry an error.
pub(super) trait Answer {
    /// The error of the whole request, or else the first error among the per-item results.
    fn error(&self) -> Option<&v1::Error>;
}

/// Whether a call's response grows with the size of the cluster. Each connection builds only a few
/// such responses concurrently, and builds no new ones while the client is not reading the earlier
/// responses.
fn is_large_response(api: &str) -> bool {
    const LISTS: [&str; 22] = [
        "check_schema",
        "describe_cluster",
        "describe_group",
        "describe_names",
        "describe_topics",
        "fetch_offsets",
        "get_schema",
        "get_schema_version",
        "list_access",
        "list_announcements",
        "list_denials",
        "list_groups",
        "list_offsets",
        "list_policies",
        "list_quotas",
        "list_schema_versions",
        "list_subjects",
        "list_tokens",
        "look_up_schema",
        "metadata",
        "register_schema",
        "search",
    ];
    LISTS.contains(&api)
}

/// Handles one call: reserves memory, runs the handler and records metrics.
pub(super) async fn answer<Q, A, F>(
    api: &'static str,
    shared: &Shared,
    request: Request<Q>,
    handler: impl FnOnce(Context, Q) -> F,
) -> Result<Response<A>, Status>
where
    Q: Message,
    A: Answer,
    F: Future<Output = Result<A, Refusal>>,
{
    let mut context = shared.of(&request)?;
    let begun = context.caller.clock().monotonic();
    let traceparent = request.metadata().get("traceparent").cloned();
    if let Some(text) = traceparent.as_ref().and_then(|text| text.to_str().ok()) {
        context.caller.set_trace(text);
    }
    let connection = request.extensions().get::<ConnectionHandle>().cloned();
    let request = request.into_inner();
    let bytes = request.encoded_len();
    let kept = connection.as_ref().map(|connection| connection.keep(bytes));
    if let Err(throttled) = quotas::admit_call(&context.caller, api).await {
        let took = context.caller.clock().monotonic().saturating_sub(begun);
        metrics::request(api, Some(throttled.code()), took);
        return Err(error_map::status(&throttled));
    }
    let response_permit = match connection {
        Some(connection) if is_large_response(api) => Some(connection.turn().await),
        Some(_) | None => None,
    };
    let _permit = context.memory.take(bytes).await;
    drop(kept);
    let answered = guarded(api, handler(context.clone(), request)).await.and_then(|answer| answer);
    let code = match &answered {
        Ok(answer) => answer.error().and_then(error_map::code_of),
        Err(refusal) => Some(refusal.code()),
    };
    let took = context.caller.clock().monotonic().saturating_sub(begun);
    let traceparent = traceparent.as_ref().and_then(|text| text.to_str().ok()).unwrap_or_default();
    context
        .answered(CompletedRequest { api, code, took, traceparent, records: None }, iter::empty());
    match answered {
        Ok(answer) => {
            let mut response = Response::new(answer);
            if let Some(permit) = response_permit {
                response.extensions_mut().insert(permit);
            }
            Ok(response)
        }
        Err(refusal) => {
            crate::metrics::refused(refusal.code().name());
            Err(error_map::status(&refusal))
        }
    }
}

/// Implements a generated service trait for a wrapper of [`Shared`].
///
/// Each line `method(Request) -> Response = handler;` passes a call to [`answer`]. The call is named
/// after its method, unless `as "name"` follows the response. Streaming methods follow the block.
macro_rules! service {
    (@name $method:ident) => { stringify!($method) };
    (@name $method:ident $name:literal) => { $name };
    (
        impl $($api:ident)::+ for $service:ty {
            $($method:ident($request:ident) -> $response:ident $(as $name:literal)? = $handler:expr;)+
        }
        $($streams:tt)*
    ) => {
        #[tonic::async_trait]
        impl $($api)::+ for $service {
            $(async fn $method(
                &self,
                request: tonic::Request<v1::$request>,
            ) -> Result<tonic::Response<v1::$response>, tonic::Status> {
                // Under the lifetime bounds of `async_trait`, rustc proves again for each method that
                // the whole broker is `Send`, which takes minutes. This function has no such bounds.
                fn start(
                    shared: &Shared,
                    request: tonic::Request<v1::$request>,
                ) -> futures::future::BoxFuture<'_, Result<tonic::Response<v1::$response>, tonic::Status>> {
                    let name = service!(@name $method $($name)?);
                    Box::pin(super::call::answer(name, shared, request, $handler))
                }
                start(&self.0, request).await
            })+

            $($streams)*
        }
    };
}
pub(super) use service;

macro_rules! answers {
    (whole: $($whole:ident)+; parts: $($parts:ident.$field:ident)+; plain: $($plain:ident)+) => {
        $(impl Answer for v1::$whole {
            fn error(&self) -> Option<&v1::Error> {
                self.error.as_ref()
            }
        })+
        $(impl Answer for v1::$parts {
            fn error(&self) -> Option<&v1::Error> {
                self.$field.iter().find_map(|part| part.error.as_ref())
            }
        })+
        $(impl Answer for v1::$plain {
            fn error(&self) -> Option<&v1::Error> {
                None
            }
        })+
    };
}

answers! {
    whole: SearchResponse InitProducerResponse CreateTopicResponse DeleteTopicResponse AlterTopicResponse
        ApproveTopicResponse
        AddPartitionsResponse PartitionChecksumResponse DescribeReplicaResponse TransferLeaderResponse ChangeNodeResponse
        MoveReplicasResponse RebalanceResponse FetchOffsetsResponse ListGroupsResponse
        DescribeGroupResponse ResetOffsetsResponse DeleteGroupResponse SetPolicyResponse
        DeletePolicyResponse FinalizeLevelResponse SetLogFilterResponse MovePartitionsResponse
        SetAliasResponse DeleteAliasResponse SetTopicNameRuleResponse
        RegisterSchemaResponse LookUpSchemaResponse CheckSchemaResponse GetSchemaResponse
        GetSchemaVersionResponse ListSchemaVersionsResponse ListSubjectsResponse
        DeleteSchemaVersionsResponse GetSchemaSettingsResponse ChangeSchemaSettingsResponse
        ChangeAccessResponse CreateTokenResponse RevokeTokenResponse TestAccessResponse
        LoginResponse
        AnnounceResponse DescribeAuditResponse;
    parts: ListOffsetsResponse.answers DescribeTopicsResponse.topics DeleteRecordsResponse.results
        MetadataResponse.topics;
    plain: ListQuotasResponse
        DescribeClusterResponse ListPoliciesResponse WhoAmIResponse ListAccessResponse
        DescribeNamesResponse ListTokensResponse ListDenialsResponse ListAnnouncementsResponse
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
}
