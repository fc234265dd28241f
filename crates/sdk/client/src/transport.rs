//! How gRPC calls reach a node: HTTP/2 over TCP, the network of a simulator, or a function call
//! to the broker of `quipu-test-broker`.

use std::error::Error as _;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use futures::FutureExt;
use futures::future::BoxFuture;
use quipu_tls::{Connector, HandshakeError};
use quipu_types::TimestampMs;
use tokio::sync::watch;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::header::AUTHORIZATION;
use tonic::codegen::http::{Request, Response};
use tonic::transport::Endpoint;

use crate::appends::Appends;
use crate::liveness::Probes;
use crate::security::Protection;

pub use quipu_proto::CLAIMED_ADDRESS;

/// Flow-control windows: hyper's defaults stall streams of batches on a fast network.
const STREAM_WINDOW_BYTES: u32 = 8 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;
/// Only a complete frame shows that a response makes progress, so it must not take long on a slow
/// link.
const FRAME_BYTES_MAX: u32 = 128 << 10;
/// Keep-alive pings. A server that does not respond for `PING_INTERVAL` plus `PING_TIMEOUT` is
/// considered dead.
const PING_INTERVAL: Duration = Duration::from_secs(10);
const PING_TIMEOUT: Duration = Duration::from_secs(10);

/// Opens connections.
pub trait Transport: fmt::Debug + Send + Sync {
    /// Connects to `host:port`. The caller applies the timeout.
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Channel>>;

    /// Whether connections may be used from a thread of the client's own, which runs in real time.
    /// That is not so in a simulation or in a test with paused time.
    fn allows_threads(&self) -> bool {
        false
    }

    /// The current time, from which the due time of a delayed record is computed.
    fn now(&self) -> TimestampMs {
        crate::clock::wall()
    }

    /// A signal at each change of the topics, which only the in-memory broker of
    /// `quipu-test-broker` provides. With it, an idle client does not poll, so a test can skip days
    /// of paused time in almost no real time.
    fn topic_changes(&self) -> Option<watch::Receiver<()>> {
        None
    }
}

type Calling = BoxFuture<'static, Result<Response<Body>, Status>>;

/// A connection to one node. Clones share it.
#[derive(Clone)]
pub struct Channel {
    call: Arc<dyn Fn(Request<Body>) -> Calling + Send + Sync>,
    pub(crate) probes: Arc<Probes>,
    pub(crate) appends: Arc<Appends>,
}

impl Channel {
    /// A connection that passes each request to `call`.
    pub fn new(call: impl Fn(Request<Body>) -> Calling + Send + Sync + 'static) -> Self {
        Self { call: Arc::new(call), probes: Arc::default(), appends: Arc::default() }
    }
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Channel")
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = Status;
    type Future = Calling;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Calling {
        (self.call)(request)
    }
}

/// HTTP/2 over TCP.
#[derive(Clone, Debug)]
pub(crate) struct Tcp {
    pub(crate) connect_timeout: Duration,
    pub(crate) user_agent: String,
    pub(crate) protection: Arc<Protection>,
}

fn is_connect_error(error: &tonic::transport::Error) -> bool {
    let mut causes = std::iter::successors(error.source(), |cause| (*cause).source());
    causes.any(<dyn std::error::Error>::is::<tonic::ConnectError>)
}

/// The status of a call whose connection the server rejected after the handshake.
pub(crate) fn rejected(reason: Arc<HandshakeError>) -> Status {
    let mut status = Status::unavailable(reason.to_string());
    status.set_source(reason);
    status
}

impl Tcp {
    async fn dial(self, address: String) -> Result<Channel, tonic::transport::Error> {
        let Self { connect_timeout, user_agent, protection } = self;
        let scheme = if protection.uses_tls() { "https" } else { "http" };
        let origin = Endpoint::from_shared(format!("{scheme}://{address}"))?.uri().clone();
        // The address is always `http`, so that tonic does not start a TLS handshake of its own.
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?
            .origin(origin)
            .user_agent(user_agent)?
            .connect_timeout(connect_timeout)
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true)
            .max_frame_size(FRAME_BYTES_MAX)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);

        let dialer = Arc::clone(&protection);
        let connector = Connector::new(move || {
            let dialer = Arc::clone(&dialer);
            let address = address.clone();
            async move { dialer.connect(&address, connect_timeout).await }
        });
        let rejection = connector.rejection();
        let http2 = endpoint.connect_with_connector(connector).await?;

        Ok(Channel::new(move |mut request| {
            let mut http2 = http2.clone();
            let protection = Arc::clone(&protection);
            let rejection = rejection.clone();
            Box::pin(async move {
                let mut used_token = None;
                if let Some(token) = &protection.token {
                    let header = token.header().await;
                    request.headers_mut().insert(AUTHORIZATION, header.clone());
                    used_token = Some((token, header));
                }

                let calling = async {
                    poll_fn(|context| http2.poll_ready(context)).await?;
                    http2.call(request).await
                };
                let mut response = calling.await.map_err(|error| match rejection.reason() {
                    // Report why the server rejected the connection after the handshake. An error
                    // of connecting needs no help, because it already contains its reason.
                    Some(reason) if !is_connect_error(&error) => rejected(reason),
                    _ => Status::from_error(error.into()),
                })?;

                if let Some((token, header)) = used_token {
                    token.observe(header, &mut response)?;
                }
                Ok(response)
            })
        }))
    }
}

impl Transport for Tcp {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Channel>> {
        self.clone().dial(address.to_owned()).map(|it| it.map_err(io::Error::other)).boxed()
    }

    fn allows_threads(&self) -> bool {
        true
    }
}
