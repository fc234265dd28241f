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
    /// The TLS settings, which this port shares with the client port.
    pub encryption: Encryption,
    /// The node's clock.
    pub clock: Clock,
}

/// The HTTP ports that are configured.
#[derive(Default)]
pub(crate) struct HttpPorts {
    pub(crate) schema_registry: Option<HttpPort>,
    /// The port of the HTTP API and the console.
    pub(crate) http: Option<HttpPort>,
}

impl HttpPorts {
    /// Binds `listeners.schema-registry` and `listeners.http` if they are configured, and takes their
    /// connections out of `shares`.
    pub(super) fn bind(
        config: &Config,
        shares: &mut Shares,
        encryption: &Encryption,
        clock: &Clock,
    ) -> anyhow::Result<Self> {
        let mut ports = Self::default();
        if let Some(listener) = config.listeners.schema_registry {
            ports.schema_registry = Some(HttpPort::bind(listener, shares, encryption, clock)?);
        }
        if let Some(listener) = config.listeners.http {
            ports.http = Some(HttpPort::bind(listener, shares, encryption, clock)?);
        }
        Ok(ports)
    }
}

impl HttpPort {
    fn bind(
        listener: HttpListener,
        shares: &mut Shares,
        encryption: &Encryption,
        clock: &Clock,
    ) -> anyhow::Result<Self> {
        let HttpListener { name, address, may_change_port } = listener;
        let socket = super::listen_or_move(address, may_change_port)
            .with_context(|| format!("cannot listen on listeners.{name} {address}"))?;
        let address = socket.local_addr()?;
        let port = Port::new(socket, name, shares.take_http(), clock);
        Ok(Self { port, address, encryption: encryption.clone(), clock: clock.clone() })
    }

    /// The URL of the address that was bound: `http://127.0.0.1:8081`, or `https://…` with TLS.
    #[must_use]
    pub fn url(&self) -> String {
        let scheme = if self.encryption.port().is_some() { "https" } else { "http" };
        format!("{scheme}://{}", self.address)
    }
}
