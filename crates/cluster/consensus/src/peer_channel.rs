//! The transport for calls to a peer, and the connector that creates it: TCP or a simulated
//! network.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures::FutureExt;
use futures::future::BoxFuture;
use quipu_types::NodeId;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{Service, StdError};
use tonic::transport::Channel;

use crate::config::Config;
use crate::transport;

/// An in-flight call.
pub type ResponseFuture = BoxFuture<'static, Result<Response<Body>, StdError>>;

/// Opens connections to peers.
pub trait Connector: Send + Sync + 'static {
    /// Connects to the listener of `node` at an address, within [`Config::connect_timeout`].
    fn connect(
        &self,
        node: NodeId,
        address: String,
        config: &Config,
    ) -> BoxFuture<'static, Result<PeerChannel, String>>;
}

/// Connects over TCP.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tcp;

impl Connector for Tcp {
    fn connect(
        &self,
        node: NodeId,
        address: String,
        config: &Config,
    ) -> BoxFuture<'static, Result<PeerChannel, String>> {
        let config = config.clone();
        async move { transport::connect(node, address, &config).map(PeerChannel::Http2) }.boxed()
    }
}

/// A connection to one peer. Clones share it.
#[derive(Clone)]
pub enum PeerChannel {
    /// HTTP/2 over TCP.
    Http2(Channel),
    /// A function that handles each request.
    Function(Arc<dyn Fn(Request<Body>) -> ResponseFuture + Send + Sync>),
}

impl Service<Request<Body>> for PeerChannel {
    type Response = Response<Body>;
    type Error = StdError;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        match self {
            Self::Http2(channel) => channel.poll_ready(cx).map_err(Into::into),
            Self::Function(_) => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, request: Request<Body>) -> ResponseFuture {
        match self {
            Self::Http2(channel) => {
                channel.call(request).map(|response| response.map_err(Into::into)).boxed()
            }
            Self::Function(function) => function(request),
        }
    }
}

impl std::fmt::Debug for PeerChannel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Http2(_) => "HTTP/2",
            Self::Function(_) => "a function",
        })
    }
}
