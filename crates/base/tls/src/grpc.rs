//! Connects [`Stream`] to tonic. tonic's own TLS is not used, because it can neither reload
//! certificates nor share a port with plain text.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncRead;
use tokio::net::TcpStream;
use tonic::codegen::Service;
use tonic::transport::Uri;
use tonic::transport::server::Connected;

use crate::stream::{Rejection, Session, Stream};

/// Idle time after which the kernel probes whether the other side is still there.
const KEEPALIVE: Duration = Duration::from_secs(10);

type Dialing = Pin<Box<dyn Future<Output = io::Result<TokioIo<Stream<TcpStream>>>> + Send>>;

/// Opens the connections of a tonic channel. The channel's address must start with `http://`, even
/// with TLS.
pub struct Connector {
    connect: Box<dyn Fn() -> Dialing + Send + Sync>,
    rejection: Rejection,
}

impl Connector {
    /// A connector that calls `dial` for the first connection and for each reconnection.
    pub fn new<F>(dial: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<Stream<TcpStream>>> + Send + 'static,
    {
        let rejection = Rejection::default();
        let shared_rejection = rejection.clone();
        let connect = move || -> Dialing {
            let dialing = dial();
            let rejection = shared_rejection.clone();
            Box::pin(async move { Ok(TokioIo::new(dialing.await?.reporting_to(rejection))) })
        };
        Self { connect: Box::new(connect), rejection }
    }

    /// A handle that explains calls that fail because the connection was rejected.
    #[must_use]
    pub fn rejection(&self) -> Rejection {
        self.rejection.clone()
    }
}

impl std::fmt::Debug for Connector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Connector")
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Stream<TcpStream>>;
    type Error = io::Error;
    type Future = Dialing;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Dialing {
        (self.connect)()
    }
}

/// Opens a TCP connection to `host:port`. If the host has several addresses, they share the timeout.
///
/// # Errors
/// If the host is unknown, or none of its addresses accepts the connection in time.
pub async fn tcp(address: &str, timeout: Duration) -> io::Result<TcpStream> {
    let uri = format!("http://{address}").parse::<Uri>().map_err(io::Error::other)?;
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    connector.set_keepalive(Some(KEEPALIVE));
    connector.set_connect_timeout(Some(timeout));
    connector.call(uri).await.map(TokioIo::into_inner).map_err(io::Error::other)
}

impl<S: Connected + AsyncRead> Connected for Stream<S> {
    type ConnectInfo = (S::ConnectInfo, Option<Arc<Session>>);

    fn connect_info(&self) -> Self::ConnectInfo {
        (self.socket().connect_info(), self.session().cloned())
    }
}
