//! TLS for the client port, the links between nodes and clients, and a small certificate authority.
//! This is the only crate that uses rustls.
//!
//! - Must not know: what the connections carry, or what a name is allowed to do.
//! - Tasks: none. The owner of a [`PortTls`] calls [`PortTls::reload`].
//! - Invariants: certificate, key, CA and revocation list change together or not at all; sessions
//!   are never resumed, because a ticket would outlive its certificate.
//! - Source: `docs/adr/2026-12-26-tls-and-access-control.md`.
//! - Start reading at [`PortTls`].

mod certificate;
mod client;
mod explain;
mod files;
mod grpc;
pub mod issue;
mod names;
mod port;
mod provider;
mod rejected;
mod stream;
#[cfg(test)]
mod tests;
mod verify;

pub use certificate::Certificate;
pub use client::{ClientFiles, ClientTls, Https, PostgresTls, Verification};
pub use explain::HandshakeError;
pub use files::{FileError, Files, read_certificates};
pub use grpc::{Connector, tcp};
pub use names::{PeerNames, WrongName};
pub use port::{Encryption, PortTls, ReloadOutcome, Usage};
pub use rejected::RejectedCertificate;
pub use stream::{Rejection, Session, Stream, close_after_reply};

/// The first byte of every TLS connection: the content type of a handshake record (RFC 8446 §5.1).
pub const FIRST_BYTE: u8 = 0x16;
/// The ALPN name of HTTP/2.
pub const HTTP2: &[u8] = b"h2";
/// The ALPN name of the stream of Raft messages between two nodes.
pub const EXCHANGE: &[u8] = b"quipu-x1";
