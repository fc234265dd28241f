//! The two HTTP ports of a node: the schema registry, with the contract of Confluent's registry, and
//! the port of `/v1` and the console. Each request becomes calls of `quipu-client` with the caller's
//! own token.
//!
//! - Must not know: the broker, what makes a schema valid or compatible, or the console's pages.
//! - Tasks: per port, one that accepts connections, and one per connection and per stream of events.
//! - Invariants: the gateway has no rights of its own; any node can serve any request; a caller is
//!   authenticated before a large body is read; a page of an origin that is not listed can neither
//!   read nor change anything.
//! - For queues, the gateway writes the dead letters of its callers. For flows, it runs all of a
//!   worker except the actions (`api/tasks.rs`). The Python package therefore needs only HTTP.
//! - Source: `docs/reference/http.md`, `docs/reference/schema-registry.md`.
//! - Start reading at `site.rs` and `api.rs`, or for the registry at `request.rs` and `registry.rs`.

mod api;
mod connections;
mod error_map;
mod exchange;
mod limits;
mod login;
mod memory;
mod node;
mod problem;
mod query;
mod registry;
mod request;
mod route;
mod session;
mod share;
mod site;

use std::sync::Arc;

use quipu_client::ClientBuilder;
use quipu_connections::{Hosts, Port};
use quipu_runtime::{OnExit, TaskGroup};
use quipu_tls::Encryption;

pub use exchange::Exchange;
pub use login::Logins;
pub use problem::{Problem, Result};
pub use query::Query;
pub use route::Route;
pub use session::Session;
pub use site::{Pages, PublicUrl, Site};

/// The settings of a gateway.
#[derive(Clone, Debug)]
pub struct Gateway {
    /// How to connect to the gateway's own node: its first address. It must have no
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
    /// Serves the schema registry on the current runtime until `tasks` is cancelled. Returns
    /// immediately. The first request connects to the node.
    pub fn serve_registry(self, port: Port, encryption: Encryption, tasks: &TaskGroup) {
        let service =
            Arc::new(request::Service::new(self.node, self.logins, self.is_insecure, self.hosts));
        connections::start(port, encryption, request::TLS_REQUIRED, tasks, move |peer, request| {
            Box::pin(Arc::clone(&service).respond(peer, request))
        });
    }

    /// Like [`Self::serve_registry`], but serves `/v1` and the pages of `site`.
    pub fn serve_site(self, site: Site, port: Port, encryption: Encryption, tasks: &TaskGroup) {
        let sessions = Arc::new(session::Sessions::new(self.node.clone()));
        let service = Arc::new(site::Service {
            gateway: self,
            site,
            sessions: Arc::clone(&sessions),
            tasks: tasks.clone(),
        });
        connections::start(port, encryption, site::TLS_REQUIRED, tasks, move |peer, request| {
            Box::pin(Arc::clone(&service).respond(peer, request))
        });

        tasks.spawn("sessions", OnExit::StopNode, async move {
            loop {
                tokio::time::sleep(limits::CLEANUP_INTERVAL).await;
                sessions.clean_up();
            }
        });
    }
}
