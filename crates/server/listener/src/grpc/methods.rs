//! The table of methods. The type of a handler's request determines its path.

use std::collections::HashMap;
use std::future::ready;
use std::marker::PhantomData;
use std::sync::Arc;
use std::task::{self, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, Stream};
use prost::Message;
use quipu_proto::{BytesCodec, ProstCodec, Rpc, v1};
use quipu_types::limits::GRPC_MESSAGE_BYTES_MAX;
use tonic::body::Body;
use tonic::codec::Codec;
use tonic::codegen::{Service, http};
use tonic::server::{Grpc, NamedService};
use tonic::{Request, Response, Status, Streaming};

use super::call::{self, Call, Handled, PreparedCall};
use super::context::{Context, Shared};
use crate::config::ADMIN_MESSAGE_BYTES_MAX;

type HttpFuture = BoxFuture<'static, http::Response<Body>>;
type Method = Box<dyn Fn(Shared, http::Request<Body>) -> HttpFuture + Send + Sync>;

/// The handlers by path.
#[derive(Default)]
pub(super) struct Methods {
    by_path: HashMap<&'static str, Method>,
}

impl Methods {
    /// Adds the handler of a method with one request and one response.
    pub(super) fn unary<Q, F>(&mut self, handler: fn(Call, Q) -> F) -> &mut Self
    where
        Q: Rpc,
        F: Future<Output = Handled<Q::Response>> + Send + 'static,
    {
        self.insert(Q::PATH, move |shared, request| {
            let prepare = Box::new(move |encoded| PreparedCall::new(encoded, handler));
            serve_unary(Q::PATH, shared, prepare, request)
        })
    }

    /// Adds the handler of a method with a stream in each direction.
    pub(super) fn streaming<Q, S>(
        &mut self,
        open: fn(&Context, Request<Streaming<Q>>) -> Response<S>,
    ) -> &mut Self
    where
        Q: Rpc,
        S: Stream<Item = Result<Q::Response, Status>> + Send + 'static,
    {
        self.insert(Q::PATH, move |shared, request| {
            let handler = Handler(Box::new(move |request: Request<Streaming<Q>>| {
                ready(shared.context_for(&request).map(|context| open(&context, request))).boxed()
            }));
            serve_streaming(Q::PATH, handler, request)
        })
    }

    fn insert(
        &mut self,
        path: &'static str,
        method: impl Fn(Shared, http::Request<Body>) -> HttpFuture + Send + Sync + 'static,
    ) -> &mut Self {
        let previous = self.by_path.insert(path, Box::new(method));
        assert!(previous.is_none(), "{path} has two handlers");
        self
    }
}

fn serve_unary(
    path: &str,
    shared: Shared,
    prepare: Box<dyn Fn(Bytes) -> Result<PreparedCall, Status> + Send>,
    request: http::Request<Body>,
) -> HttpFuture {
    let handler = Handler(Box::new(move |request: Request<Bytes>| {
        let (metadata, extensions, encoded) = request.into_parts();
        let request = prepare(encoded).map(|call| Request::from_parts(metadata, extensions, call));
        let shared = shared.clone();
        Box::pin(async move { call::serve(shared, request?).await })
    }));
    let mut grpc = with_size_limits(path, BytesCodec);
    Box::pin(async move { grpc.unary(handler, request).await })
}

fn serve_streaming<Q, A, S>(
    path: &str,
    handler: Handler<Streaming<Q>, S>,
    request: http::Request<Body>,
) -> HttpFuture
where
    Q: Message + Default + 'static,
    A: Message + 'static,
    S: Stream<Item = Result<A, Status>> + Send + 'static,
{
    let mut grpc = with_size_limits(path, ProstCodec::<A, Q>::default());
    Box::pin(async move { grpc.streaming(handler, request).await })
}

fn with_size_limits<C: Codec>(path: &str, codec: C) -> Grpc<C> {
    let grpc = Grpc::new(codec);
    let limit = GRPC_MESSAGE_BYTES_MAX;
    let may_carry_records = path.starts_with("/quipu.v1.Log/")
        || [v1::AppendStreamRequest::PATH, v1::RestoreRequest::PATH].contains(&path);
    if may_carry_records {
        grpc.max_decoding_message_size(limit).max_encoding_message_size(limit)
    } else {
        grpc.max_decoding_message_size(ADMIN_MESSAGE_BYTES_MAX)
    }
}

type HandlerFuture<A> = BoxFuture<'static, Result<Response<A>, Status>>;

/// A handler in the form in which tonic calls it.
struct Handler<Q, A>(Box<dyn Fn(Request<Q>) -> HandlerFuture<A> + Send>);

impl<Q, A> Service<Request<Q>> for Handler<Q, A> {
    type Response = Response<A>;
    type Error = Status;
    type Future = HandlerFuture<A>;

    fn poll_ready(&mut self, _: &mut task::Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Q>) -> Self::Future {
        (self.0)(request)
    }
}

/// Serves the methods under the name of the generated service `N`. tonic routes by a name that is
/// part of a service's type, and nothing else of `N` is used.
#[derive(Clone)]
pub(super) struct MethodService<N> {
    methods: Arc<Methods>,
    shared: Shared,
    name: PhantomData<N>,
}

impl<N> MethodService<N> {
    pub(super) fn new(methods: &Arc<Methods>, shared: &Shared) -> Self {
        Self { methods: Arc::clone(methods), shared: shared.clone(), name: PhantomData }
    }
}

impl<N: NamedService> NamedService for MethodService<N> {
    const NAME: &'static str = N::NAME;
}

impl<N> Service<http::Request<Body>> for MethodService<N> {
    type Response = http::Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<http::Response<Body>, !>>;

    fn poll_ready(&mut self, _: &mut task::Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        match self.methods.by_path.get(request.uri().path()) {
            Some(method) => method(self.shared.clone(), request).map(Ok).boxed(),
            None => ready(Ok(Status::unimplemented("").into_http())).boxed(),
        }
    }
}
