//! The ports of the schema registry and the console. The node only binds them. The gateway that
//! serves them is a client of the cluster, so the caller of [`crate::run`] starts it.

use std::net::SocketAddr;

use anyhow::Context;
use quipu_connections::{Port, Shares};
use quipu_runtime::Clock;
use quipu_tls::Encryption;

use crate::config::{Config, HttpListener};

/// A port that is bound but not served yet.
#[derive(Debug)]
pub struct HttpPort {
    /// The port, with its connection limits.
    pub port: Port,
    /// The address that was bound.
    pub address: SocketAddr,
    /// The TLS of the client port.
    pub encryption: Encryption,
    /// The node's clock.
    pub clock: Clock,
}

impl HttpPort {
    /// Binds `listeners.schema-registry` and `listeners.http` if they are configured, and takes their
    /// connections out of `shares`.
    pub(super) fn bind(
        config: &Config,
        shares: &mut Shares,
        encryption: &Encryption,
        clock: &Clock,
    ) -> anyhow::Result<[Option<Self>; 2]> {
        let mut bind = |listener| {
            let Some(HttpListener { name, address, may_change_port }) = listener else {
                return anyhow::Ok(None);
            };
            let socket = super::listen_or_move(address, may_change_port)
                .with_context(|| format!("cannot listen on listeners.{name} {address}"))?;
            let address = socket.local_addr()?;
            let port = Port::new(socket, name, shares.take_http(), clock);
            Ok(Some(Self { port, address, encryption: encryption.clone(), clock: clock.clone() }))
        };
        Ok([bind(config.listeners.schema_registry)?, bind(config.listeners.http)?])
    }

    /// The URL of the address that was bound: `http://127.0.0.1:8081`, or `https://…` with TLS.
    #[must_use]
    pub fn url(&self) -> String {
        let scheme = if self.encryption.port().is_some() { "https" } else { "http" };
        format!("{scheme}://{}", self.address)
    }
}
