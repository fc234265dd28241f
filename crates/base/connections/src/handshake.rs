//! The start of a connection: TLS or plain text.
//!
//! A connection counts as opening during its handshake, so the port's limits bound the number of
//! concurrent handshakes, their duration and the bytes that they read.

use std::time::Duration;

use quipu_tls::{Encryption, FIRST_BYTE, HandshakeError, PortTls, Stream, close_after_reply};
use tokio::io::{self, AsyncRead, AsyncReadExt, AsyncWrite};

use crate::connection::Connection;

/// How long the node waits for a client's request before it rejects the connection anyway. A gRPC
/// client shows the reason of a rejection only for a request that it has already sent.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const PREFACE_BYTES: u64 = 24;
/// An empty SETTINGS frame, which must be a server's first frame (RFC 9113 §3.4).
const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
/// The rest of a GOAWAY frame's header, last stream 0, and the error INADEQUATE_SECURITY (§6.8).
const GOAWAY: [u8; 14] = [7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xC];
/// The size of a GOAWAY frame's payload before its reason: the last stream and the error.
const GOAWAY_FIELDS_BYTES: usize = 8;
const REASON_BYTES_MAX: usize = 1_000;
/// The reason that a client without TLS receives.
const TLS_REQUIRED: &str =
    "this port requires TLS: connect with quipus:// and the CA of the cluster";

/// The application protocols that a handshake accepts.
#[derive(Clone, Copy)]
enum Protocols {
    /// Those of the port's TLS configuration.
    Configured,
    Http1,
}

impl Connection {
    /// Runs the TLS handshake. If it fails, the failure is counted and logged, and the connection is
    /// closed.
    pub async fn encrypt(self, tls: &PortTls) -> Option<Stream<Self>> {
        self.encrypt_for(Protocols::Configured, tls).await
    }

    async fn encrypt_for(self, protocols: Protocols, tls: &PortTls) -> Option<Stream<Self>> {
        let from = self.peer_addr();
        let handle = self.handle().clone();
        let result = match protocols {
            Protocols::Configured => Box::pin(tls.accept(self)).await,
            Protocols::Http1 => Box::pin(tls.accept_http1(self)).await,
        };
        let error = match result {
            Ok(stream) => return Some(stream),
            Err(error) => error,
        };

        if !is_abandoned(&error) {
            handle.handshake_failed(from, &error);
        }
        if let HandshakeError::Rejected { certificate, .. } = &error {
            tls.report_rejection(from.ip().to_canonical(), certificate);
        }
        None
    }

    /// Starts a connection with or without TLS. Returns `None` if it was closed. `refuse` gets a
    /// connection that sent plain text although TLS is required.
    pub async fn start<F: Future<Output = ()>>(
        self,
        encryption: &Encryption,
        refuse: impl FnOnce(Self) -> F,
    ) -> Option<Stream<Self>> {
        self.start_for(Protocols::Configured, encryption, refuse).await
    }

    /// Like [`Self::start`], for HTTP/1.1. `refusal` is a complete HTTP response.
    pub async fn start_http1(
        self,
        encryption: &Encryption,
        refusal: &[u8],
    ) -> Option<Stream<Self>> {
        self.start_for(Protocols::Http1, encryption, |plain| close_after_reply(plain, refusal))
            .await
    }

    async fn start_for<F: Future<Output = ()>>(
        self,
        protocols: Protocols,
        encryption: &Encryption,
        refuse: impl FnOnce(Self) -> F,
    ) -> Option<Stream<Self>> {
        let Some(tls) = encryption.port() else { return Some(Stream::plain(self)) };
        // A connection that ends before its first byte is a load balancer's probe, and not a failure.
        if self.first_byte().await? == FIRST_BYTE {
            return self.encrypt_for(protocols, tls).await;
        }

        if encryption.is_required() {
            self.handle().handshake_failed(
                self.peer_addr(),
                &"the client sent plain text, but tls.client is require",
            );
            refuse(self).await;
            return None;
        }
        Some(Stream::plain(self))
    }

    /// Like [`Self::start`], for HTTP/2.
    pub(crate) async fn start_http2(self, encryption: Encryption) -> Option<Stream<Self>> {
        self.start(&encryption, |plain| refuse_http2(plain, TLS_REQUIRED)).await
    }
}

/// Whether the client has disconnected during the handshake. A client that tries several nodes
/// abandons its other handshakes once one has succeeded.
fn is_abandoned(error: &HandshakeError) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    let HandshakeError::Failed(error) = error else { return false };
    matches!(error.kind(), UnexpectedEof | ConnectionReset | BrokenPipe)
}

/// Closes a connection with an HTTP/2 error that gRPC clients show with its reason.
pub async fn refuse_http2(mut connection: impl AsyncRead + AsyncWrite + Unpin, reason: &str) {
    // A client shows the reason only for a request that it has already sent. If no request arrives,
    // the connection is refused all the same.
    let _ = tokio::time::timeout(REQUEST_TIMEOUT, skip_to_request(&mut connection)).await;

    let reason = &reason.as_bytes()[..reason.len().min(REASON_BYTES_MAX)];
    let payload_bytes =
        u32::try_from(GOAWAY_FIELDS_BYTES + reason.len()).expect("the reason was shortened");
    // The length field of a frame has 24 bits.
    let [_, length @ ..] = payload_bytes.to_be_bytes();
    close_after_reply(connection, &[&SETTINGS[..], &length, &GOAWAY, reason].concat()).await;
}

/// Reads the client's preface and its frames, up to the start of its first DATA frame. HEADERS are
/// not enough: hyper discards the reason if it arrives before hyper has started to send the body.
async fn skip_to_request(connection: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
    const DATA: u8 = 0;
    let mut bytes_to_skip = PREFACE_BYTES;
    let mut header = [0; 9];
    loop {
        io::copy(&mut (&mut *connection).take(bytes_to_skip), &mut io::sink()).await?;
        connection.read_exact(&mut header).await?;
        let [length_high, length_middle, length_low, frame_type, ..] = header;
        bytes_to_skip = u32::from_be_bytes([0, length_high, length_middle, length_low]).into();
        if frame_type == DATA {
            return Ok(());
        }
    }
}
