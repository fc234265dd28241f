//! The exchange: a stream of frames from one node to another, with responses flowing back.
//!
//! An exchange uses its own TCP connection, so that replicated data moves between memory and the
//! socket without intermediate copies. That connection goes to the same port as the connection for
//! gRPC calls. A simulated network carries gRPC calls, not raw bytes, so in a simulation the
//! exchange runs as a gRPC call.

use futures::future::BoxFuture;
use futures::{FutureExt, Stream};
use quipu_peer_proto as proto;
use quipu_types::NodeId;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tonic::Streaming;

use crate::config::Config;
use crate::peer_channel::PeerChannel;
use crate::rejection::{self, Rejection};
use crate::{secure, transport};

pub(crate) mod codec;

pub(crate) use codec::Reader;

/// The first bytes of an exchange connection. No HTTP request starts with a lower-case `q`, so the
/// first byte identifies an exchange.
pub(crate) const GREETING: &[u8; 8] = b"quipu x1";

/// A stream of incoming frames.
pub(crate) enum Frames {
    /// Over TCP.
    Socket(Reader<Box<dyn AsyncRead + Send + Sync + Unpin>>),
    /// Over a gRPC call.
    Call(Streaming<proto::Frame>),
}

impl Frames {
    /// Returns the next frame, or `None` if the stream has ended for any reason or has been silent
    /// for too long. Cancel-safe.
    pub(crate) async fn next(&mut self, config: &Config) -> Option<proto::Frame> {
        self.try_next(config).await.unwrap_or_else(|error| {
            tracing::debug!(%error, "a stream of frames ended");
            None
        })
    }

    /// Like [`Self::next`], but returns the error of a connection that failed.
    pub(crate) async fn try_next(
        &mut self,
        config: &Config,
    ) -> std::io::Result<Option<proto::Frame>> {
        let timeout = match self {
            Self::Socket(_) => config.quiet_max(),
            // HTTP/2 detects a dead peer on its own.
            Self::Call(_) => config.stall_max(),
        };

        let next = async {
            match self {
                Self::Socket(reader) => reader.next().await,
                // A failed call is treated like the end of the stream: both end the exchange.
                Self::Call(frames) => Ok(frames.message().await.ok().flatten()),
            }
        };
        tokio::time::timeout(timeout, next).await.unwrap_or(Ok(None))
    }
}

/// Both directions of an exchange that this node initiated.
pub(crate) struct Exchange {
    pub(crate) frames: Frames,
    /// Sends the outgoing frames, and completes when sending fails.
    pub(crate) sending: BoxFuture<'static, ()>,
}

/// Why an exchange could not be started.
pub(crate) enum Refused {
    /// The address is unreachable or returned no valid response. The message names it.
    Absent(String),
    /// The peer rejected this node.
    ByPeer(Rejection),
}

/// Starts an exchange with the node at an address. The first frame must be a hello.
pub(crate) async fn begin(
    node: NodeId,
    address: &str,
    channel: PeerChannel,
    outgoing: impl Stream<Item = proto::Frame> + Send + 'static,
    config: &Config,
) -> Result<Exchange, Refused> {
    if let PeerChannel::Function(_) = channel {
        let response = transport::client(channel).exchange(outgoing).await;
        let frames = response.map_err(|status| match rejection::in_status(&status) {
            Some(rejection) => Refused::ByPeer(rejection.into()),
            None => Refused::Absent(format!("{address}: {}", status.message())),
        })?;
        let frames = Frames::Call(frames.into_inner());
        return Ok(Exchange { frames, sending: std::future::pending().boxed() });
    }

    let absent = |error: std::io::Error| Refused::Absent(format!("connect to {address}: {error}"));
    let stream =
        secure::connect(node, address, quipu_tls::EXCHANGE, config).await.map_err(absent)?;
    let (source, mut target) = tokio::io::split(stream);
    target.write_all(GREETING).await.map_err(absent)?;
    let sending = send(outgoing, target).boxed();
    Ok(Exchange { frames: Frames::Socket(Reader::new(Box::new(source))), sending })
}

/// Writes frames until the stream ends or the connection is lost.
pub(crate) async fn send(
    frames: impl Stream<Item = proto::Frame>,
    target: impl AsyncWrite + Unpin,
) {
    if let Err(error) = codec::write(frames, target).await {
        tracing::debug!(%error, "cannot send frames any more");
    }
}
