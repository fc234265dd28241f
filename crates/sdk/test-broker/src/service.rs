//! The calls that the broker supports, and their gRPC framing.

use std::future;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, TryFutureExt};
use prost::Message;
use quipu_proto::v1;
use quipu_types::ErrorCode;
use quipu_types::limits::GRPC_MESSAGE_BYTES_MAX;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::Grpc;
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;

use crate::refusal::Refusal;
use crate::state::{Shared, State};
use crate::{fetch, join, offsets, produce, queues, streams};

type HttpRequest = http::Request<Body>;
type Responding = BoxFuture<'static, http::Response<Body>>;
type Responses<A> = BoxStream<'static, Result<A, Status>>;

/// Serves one call. The work of a stream is done when the client polls it for a response.
pub(crate) fn call(shared: Arc<Shared>, request: HttpRequest) -> Responding {
    let method = request.uri().path().trim_start_matches("/quipu.v1.").to_owned();
    let call = Call { shared, request };
    match method.as_str() {
        "Cluster/Metadata" => call.unary(|state, request| Ok(state.topics.metadata(request))),
        "Admin/CreateTopic" => call.unary(|state, request| state.topics.create(request)),
        "Admin/DescribeTopics" => call.unary(|state, request| Ok(state.topics.describe(request))),
        "Admin/AddPartitions" => call.unary(|state, request| state.topics.grow(request)),
        "Admin/DeleteTopic" => call.unary(|state, request| state.topics.delete(request)),
        "Admin/DeleteRecords" => call.unary(|state, request| {
            state.take_census();
            let now = state.clock.now();
            Ok(state.topics.trim(request, now))
        }),
        "Log/InitProducer" => call.unary(|state, _: v1::InitProducerRequest| {
            state.producer_ids += 1;
            Ok(v1::InitProducerResponse { producer_id: state.producer_ids, ..Default::default() })
        }),
        "Log/Produce" => call.streaming(produce::serve),
        "Log/Fetch" => call.streaming(fetch::serve),
        "Log/ListOffsets" => call.unary(|state, request| Ok(fetch::list_offsets(state, request))),
        "Erase/ListErased" => call.unary(|_, request: v1::ListErasedRequest| {
            let are_erased = vec![false; request.records.len()];
            Ok(v1::ListErasedResponse { are_erased, ..Default::default() })
        }),
        "Groups/Join" => call.streaming(join::serve),
        "Groups/CommitOffsets" => call.unary(offsets::commit),
        "Groups/FetchOffsets" => call.unary(|state, request| offsets::fetch(state, request)),
        "Groups/ResetOffsets" => call.unary(offsets::reset),
        "Groups/DeleteOffsets" => call.unary(offsets::delete),
        "Groups/ListGroups" => {
            call.unary(|state, _: v1::ListGroupsRequest| Ok(offsets::list_groups(state)))
        }
        "Groups/DescribeGroup" => call.unary(|state, request| offsets::describe(state, request)),
        "Groups/DeleteGroup" => call.unary(offsets::delete_group),
        "Queues/Declare" => call.unary(queues::declare),
        "Queues/Alter" => call.unary(queues::alter),
        "Queues/Delete" => call.unary(queues::delete),
        "Queues/List" => call.unary(|state, request| queues::list(state, request)),
        "Queues/Describe" => call.unary(queues::describe),
        "Queues/Wait" => call.unary_async(queues::records::wait),
        "Queues/Receive" => call.unary(queues::records::receive),
        "Queues/Settle" => call.unary(queues::records::settle),
        "Queues/Cancel" => call.unary(queues::cancel::by_ticket),
        "Queues/CancelRange" => call.unary(queues::cancel::by_range),
        "Queues/ListUnsettled" => call.unary(queues::revise::list),
        "Queues/Revise" => call.unary(queues::revise::revise),
        "Queues/Reset" => call.unary(queues::revise::reset),
        "Queues/Purge" => call.unary(queues::revise::purge),
        "Queues/WaitSettled" => call.unary_async(queues::records::wait_settled),
        "Streams/Append" => call.unary(streams::append),
        "Streams/AppendEach" => call.streaming(streams::append_each),
        "Streams/Read" => call.unary(streams::read),
        "Streams/List" => call.unary(streams::labels::list),
        "Streams/Request" => call.unary(streams::requests::send),
        "Streams/GetLabel" => call.unary(streams::requests::get_label),
        "Streams/Delete" => call.unary(streams::delete),
        "Schemas/RegisterSchema" => call.unary(|state, request| state.registry.register(request)),
        "Schemas/Announce" => call.unary(|state, request| state.registry.announce(request)),
        "Schemas/ListAnnouncements" => {
            call.unary(|state, _: v1::ListAnnouncementsRequest| Ok(state.registry.announcements()))
        }
        _ => {
            let message = format!(
                "the in-memory broker does not support {method}: run this test against a node, \
                 for example `quipu dev`"
            );
            let refusal = Refusal::new(ErrorCode::LevelUnsupported, message).field("call", method);
            future::ready(Status::from(refusal).into_http()).boxed()
        }
    }
}

struct Call {
    shared: Arc<Shared>,
    request: HttpRequest,
}

impl Call {
    fn unary<Q, A>(self, run: fn(&mut State, Q) -> Result<A, Refusal>) -> Responding
    where
        Q: Message + Default + 'static,
        A: Message + 'static,
    {
        self.unary_async(move |shared, request: Q| {
            future::ready(shared.change(|state| run(state, request)))
        })
    }

    fn unary_async<Q, A, F>(self, run: impl Fn(Arc<Shared>, Q) -> F + Send + 'static) -> Responding
    where
        Q: Message + Default + 'static,
        A: Message + 'static,
        F: Future<Output = Result<A, Refusal>> + Send + 'static,
    {
        let Self { shared, request } = self;
        let method = Method(Box::new(move |request: Q| {
            run(Arc::clone(&shared), request).map_err(Status::from).boxed()
        }));
        Box::pin(async move { grpc::<Q, A>().unary(method, request).await })
    }

    fn streaming<Q, A>(self, serve: fn(Arc<Shared>, Streaming<Q>) -> Responses<A>) -> Responding
    where
        Q: Message + Default + 'static,
        A: Message + 'static,
    {
        let Self { shared, request } = self;
        // Tonic is given a named type, because the compiler cannot prove that a future is `Send` if
        // it depends on the lifetime of a trait object.
        let method = Method(Box::new(move |requests: Streaming<Q>| {
            future::ready(Ok(ResponseStream(serve(Arc::clone(&shared), requests)))).boxed()
        }));
        Box::pin(async move { grpc::<Q, A>().streaming(method, request).await })
    }
}

fn grpc<Q: Message + Default + 'static, A: Message + 'static>() -> Grpc<ProstCodec<A, Q>> {
    Grpc::new(ProstCodec::default()).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
}

struct ResponseStream<A>(Responses<A>);

impl<A> futures::Stream for ResponseStream<A> {
    type Item = Result<A, Status>;

    fn poll_next(
        mut self: std::pin::Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Self::Item>> {
        self.0.as_mut().poll_next(context)
    }
}

/// A function in the form in which tonic calls it.
struct Method<Q, A>(Box<dyn Fn(Q) -> BoxFuture<'static, Result<A, Status>> + Send>);

impl<Q, A: 'static> Service<Request<Q>> for Method<Q, A> {
    type Response = Response<A>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<A>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Q>) -> Self::Future {
        (self.0)(request.into_inner()).map_ok(Response::new).boxed()
    }
}
