//! The table of methods. The type of a handler's request determines its path.

use std::collections::HashMap;
use std::convert::Infallible;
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

use super::call::{self, Call, Handled, Prepared};
use super::context::{Context, Shared};
use crate::config::ADMIN_MESSAGE_BYTES_MAX;

type Responding = BoxFuture<'static, http::Response<Body>>;
type Method = Box<dyn Fn(Shared, http::Request<Body>) -> Responding + Send + Sync>;

/// The handlers by path.
#[derive(Default)]
pub(super) struct Methods(HashMap<&'static str, Method>);

impl Methods {
    /// Adds the handler of a method with one request and one response.
    pub(super) fn unary<Q, F>(&mut self, handler: fn(Call, Q) -> F) -> &mut Self
    where
        Q: Rpc,
        F: Future<Output = Handled<Q::Response>> + Send + 'static,
    {
        self.insert(Q::PATH, move |shared, request| {
            let prepare = Box::new(move |encoded| Prepared::new(encoded, handler));
            unary(Q::PATH, shared, prepare, request)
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
                ready(shared.of(&request).map(|context| open(&context, request))).boxed()
            }));
            streaming(Q::PATH, handler, request)
        })
    }

    fn insert(
        &mut self,
        path: &'static str,
        method: impl Fn(Shared, http::Request<Body>) -> Responding + Send + Sync + 'static,
    ) -> &mut Self {
        assert!(self.0.insert(path, Box::new(method)).is_none(), "{path} has two handlers");
        self
    }
}

fn unary(
    path: &str,
    shared: Shared,
    prepare: Box<dyn Fn(Bytes) -> Result<Prepared, Status> + Send>,
    request: http::Request<Body>,
) -> Responding {
    let handler = Handler(Box::new(move |request: Request<Bytes>| {
        let (metadata, extensions, encoded) = request.into_parts();
        let request = prepare(encoded).map(|it| Request::from_parts(metadata, extensions, it));
        let shared = shared.clone();
        Box::pin(async move { call::answer(shared, request?).await })
    }));
    let mut grpc = grpc(path, BytesCodec);
    Box::pin(async move { grpc.unary(handler, request).await })
}

fn streaming<Q, A, S>(
    path: &str,
    handler: Handler<Streaming<Q>, S>,
    request: http::Request<Body>,
) -> Responding
where
    Q: Message + Default + 'static,
    A: Message + 'static,
    S: Stream<Item = Result<A, Status>> + Send + 'static,
{
    let mut grpc = grpc(path, ProstCodec::<A, Q>::default());
    Box::pin(async move { grpc.streaming(handler, request).await })
}

fn grpc<C: Codec>(path: &str, codec: C) -> Grpc<C> {
    let grpc = Grpc::new(codec);
    let limit = GRPC_MESSAGE_BYTES_MAX;
    if path.starts_with("/quipu.v1.Log/")
        || [v1::AppendStreamRequest::PATH, v1::RestoreRequest::PATH].contains(&path)
    {
        grpc.max_decoding_message_size(limit).max_encoding_message_size(limit)
    } else {
        grpc.max_decoding_message_size(ADMIN_MESSAGE_BYTES_MAX)
    }
}

type Handling<A> = BoxFuture<'static, Result<Response<A>, Status>>;

/// A handler in the form in which tonic calls it.
struct Handler<Q, A>(Box<dyn Fn(Request<Q>) -> Handling<A> + Send>);

impl<Q, A> Service<Request<Q>> for Handler<Q, A> {
    type Response = Response<A>;
    type Error = Status;
    type Future = Handling<A>;

    fn poll_ready(&mut self, _: &mut task::Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Q>) -> Self::Future {
        (self.0)(request)
    }
}

/// Serves the methods under the name of the generated service `N`.
#[derive(Clone)]
pub(super) struct Named<N>(Arc<Methods>, Shared, PhantomData<N>);

impl<N> Named<N> {
    pub(super) fn new(methods: &Arc<Methods>, shared: &Shared) -> Self {
        Self(Arc::clone(methods), shared.clone(), PhantomData)
    }
}

impl<N: NamedService> NamedService for Named<N> {
    const NAME: &'static str = N::NAME;
}

impl<N> Service<http::Request<Body>> for Named<N> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<http::Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut task::Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        match self.0.0.get(request.uri().path()) {
            Some(method) => method(self.1.clone(), request).map(Ok).boxed(),
            None => ready(Ok(Status::unimplemented("").into_http())).boxed(),
        }
    }
}
