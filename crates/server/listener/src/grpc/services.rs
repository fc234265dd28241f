//! Collects the handlers of all methods, and opens the streams.

use std::future::ready;

use futures::StreamExt;
use futures::stream;
use prost::Message;
use quipu_broker::caller::Usage;
use quipu_connections::Messages;
use quipu_proto::v1;
use quipu_runtime::OnExit;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::append_each::AppendPipeline;
use super::context::Context;
use super::fetch::FetchPipeline;
use super::methods::Methods;
use super::pipeline::{self, Pipeline};
use super::produce::ProducePipeline;
use super::{
    access, archive, backup, cluster, erasure, error_map, groups, init_producer, join,
    list_offsets, metadata, names, nodes, policies, queues, quotas, restore, schemas, search,
    streams, summary, topics, transactions,
};
use crate::metrics::StreamCount;

/// The handlers of all methods.
pub(super) fn methods() -> Methods {
    let mut methods = Methods::default();
    methods.streaming(produce).streaming(fetch).streaming(join).streaming(append_each);
    methods.unary(init_producer::handle).unary(list_offsets::handle).unary(restore::handle);
    methods.unary(metadata::handle).unary(search::handle).unary(summary::handle);

    access::register(&mut methods);
    archive::register(&mut methods);
    backup::register(&mut methods);
    cluster::register(&mut methods);
    groups::register(&mut methods);
    names::register(&mut methods);
    nodes::register(&mut methods);
    policies::register(&mut methods);
    queues::register(&mut methods);
    schemas::register(&mut methods);
    streams::register(&mut methods);
    erasure::register(&mut methods);
    topics::register(&mut methods);
    transactions::register(&mut methods);
    methods
}

/// Runs a stream in its own task, which ends with the stream.
fn start<P: Pipeline>(
    api: &'static str,
    context: &Context,
    pipeline: P,
    requests: Streaming<P::Request>,
    usage: fn(&P::Request) -> Usage,
) -> ReceiverStream<Result<P::Response, Status>>
where
    P::Request: Message,
{
    let (responses, receiver) = mpsc::channel(P::RESPONSES_MAX);
    let stopping = context.tasks.token();
    let caller = context.caller.clone();

    // When the credential ends, the stream responds to the requests that it has read, and then fails.
    let credential_error =
        stream::once(async move { Err(error_map::status(&caller.ended().await)) }).boxed();

    // `select` ends only when both streams have ended, and a credential may never end. So a `None`
    // marks the end of the requests, and the merged stream stops at that mark.
    let marked_requests =
        quotas::throttled(context.clone(), requests, usage).map(Some).chain(stream::iter([None]));
    let requests = stream::select(credential_error.map(Some), marked_requests)
        .take_while(|item| ready(item.is_some()));

    context.tasks.spawn_graceful(api, OnExit::Log, async move {
        let _count = StreamCount::new(api);
        pipeline::run(pipeline, requests.filter_map(ready), responses, stopping).await;
    });
    ReceiverStream::new(receiver)
}

fn produce(
    context: &Context,
    request: Request<Streaming<v1::ProduceRequest>>,
) -> Response<ReceiverStream<Result<v1::ProduceResponse, Status>>> {
    let pipeline = ProducePipeline::new(context.clone());
    let usage = |request: &v1::ProduceRequest| Usage::Publish(request.encoded_len());
    Response::new(start("produce", context, pipeline, request.into_inner(), usage))
}

fn append_each(
    context: &Context,
    request: Request<Streaming<v1::AppendEachRequest>>,
) -> Response<ReceiverStream<Result<v1::AppendEachResponse, Status>>> {
    let pipeline = AppendPipeline { context: context.clone() };
    let usage = |request: &v1::AppendEachRequest| Usage::Publish(request.encoded_len());
    Response::new(start("append_each", context, pipeline, request.into_inner(), usage))
}

fn fetch(
    context: &Context,
    request: Request<Streaming<v1::FetchRequest>>,
) -> Response<stream::Empty<Result<v1::FetchResponse, Status>>> {
    let client = request.remote_addr();
    let quota = client.map(|client| context.caller.fetch_share(client)).unwrap_or_default();
    let pipeline = FetchPipeline::new(context.clone(), quota);
    let responses = start("fetch", context, pipeline, request.into_inner(), |_| Usage::Fetch);

    // The responses are already encoded. `WithMessages` sends them in place of the empty stream.
    let mut response = Response::new(stream::empty());
    response.extensions_mut().insert(Messages::new(responses));
    response
}

fn join(
    context: &Context,
    request: Request<Streaming<v1::JoinRequest>>,
) -> Response<ReceiverStream<Result<v1::JoinResponse, Status>>> {
    Response::new(join::start(context, request))
}
