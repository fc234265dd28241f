//! The HTTP API of the schema registry, with the contract of Confluent's registry. Each request
//! becomes a call of `quipu-client` with the caller's own token.
//!
//! - Must not know: the broker, or what makes a schema valid or compatible.
//! - Tasks: one that accepts connections, and one per connection.
//! - Invariants: the gateway has no rights of its own and keeps no state between requests; a caller
//!   is authenticated before its body is read; a web page can neither read nor change anything.
//! - Source: `docs/adr/2026-12-26-schema-registry-gateway.md`, `docs/reference/schema-registry.md`.
//! - Start reading at `request.rs`, then `registry.rs`.

mod connections;
mod error_map;
mod limits;
mod login;
mod memory;
mod node;
mod query;
mod registry;
mod request;

use quipu_client::ClientBuilder;
use quipu_connections::{Hosts, Port};
use quipu_runtime::{OnExit, TaskGroup};
use quipu_tls::Encryption;

pub use login::Logins;

/// The settings of a gateway.
#[derive(Clone, Debug)]
pub struct Gateway {
    /// How to connect to the node that handles all requests: its first address. It must have no
    /// token. If it has a certificate, `logins` must not be `Optional`.
    pub node: ClientBuilder,
    /// Whether callers must present a token.
    pub logins: Logins,
    /// Whether tokens are accepted without TLS from other machines.
    pub is_insecure: bool,
    /// The accepted values of the header `Host`, unless TLS or a login protects a request.
    pub hosts: Hosts,
}

impl Gateway {
    /// Serves the port on the current runtime until `tasks` is cancelled. Returns immediately. The
    /// first request connects to the node.
    pub fn serve(self, port: Port, encryption: Encryption, tasks: &TaskGroup) {
        let service = request::Service::new(self.node, self.logins, self.is_insecure, self.hosts);
        let accepting = connections::accept(port, encryption, service, tasks.clone());
        tasks.spawn("accept", OnExit::StopNode, accepting);
    }
}
