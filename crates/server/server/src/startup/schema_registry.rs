//! The schema registry's HTTP port. The node only binds it. The gateway that serves it is a client of
//! the cluster, so the caller of [`crate::run`] starts it.

use std::net::SocketAddr;

use anyhow::Context;
use quipu_connections::{Port, Shares};
use quipu_runtime::Clock;
use quipu_tls::Encryption;

use crate::config::{Config, SchemaRegistryListener};

/// A port that is bound but not served yet.
#[derive(Debug)]
pub struct SchemaRegistryPort {
    /// The port, with its connection limits.
    pub port: Port,
    /// The address that was bound.
    pub address: SocketAddr,
    /// The TLS of the client port.
    pub encryption: Encryption,
}

impl SchemaRegistryPort {
    /// Binds the port if it is configured, and takes its connections out of `shares`.
    pub(super) fn bind(
        config: &Config,
        shares: &mut Shares,
        encryption: &Encryption,
        clock: &Clock,
    ) -> anyhow::Result<Option<Self>> {
        let Some(listener) = config.listeners.schema_registry else { return Ok(None) };
        let SchemaRegistryListener { address, may_change_port } = listener;
        let socket = super::listen_or_move(address, may_change_port).with_context(|| {
            format!("node {}: cannot listen on listeners.schema-registry {address}", config.node.id)
        })?;
        let address = socket.local_addr()?;
        let port = Port::new(socket, "schema-registry", shares.take_schema_registry(), clock);
        Ok(Some(Self { port, address, encryption: encryption.clone() }))
    }

    /// The URL of the address that was bound: `http://127.0.0.1:8081`, or `https://…` with TLS.
    #[must_use]
    pub fn url(&self) -> String {
        let scheme = if self.encryption.port().is_some() { "https" } else { "http" };
        format!("{scheme}://{}", self.address)
    }
}
