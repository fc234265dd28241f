//! Limits on the connections that a node accepts: their number, and how long they may stay silent.
//!
//! All ports of a node accept connections through a [`Port`]. The port enforces its [`Limits`],
//! admits waiting connections round-robin by address, and closes connections that make no valid
//! request. When the port is full, it closes an old connection that has made no valid request.
//!
//! - Must not know: the content of requests.
//! - Architecture invariants: a node's ports never use the descriptors that its files need;
//!   connections that make no valid request cannot lock out a legitimate client.
//! - Start reading at [`admission`].

mod admission;
mod connection;
mod connection_state;
mod handshake;
mod hosts;
mod layer;
mod messages;
mod metrics;
mod port;
mod request_body;
mod response_body;
mod shares;
mod unread_responses;

pub use admission::{FIRST_REQUEST_WAIT, Limits};
pub use connection::{Connection, ConnectionHandle, Origin, QueuedRequestGuard};
pub use connection_state::ResponsePermit;
pub use handshake::refuse_http2;
pub use hosts::Hosts;
pub use layer::{ConnectionLayer, ConnectionService, mark_valid};
pub use messages::{EncodedMessage, Messages, WithMessages};
pub use metrics::describe as describe_metrics;
pub use port::{Port, PortState};
pub use response_body::ResponseBody;
pub use shares::Shares;
