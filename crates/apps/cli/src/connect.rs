//! Connects to a cluster.

use std::future::Future;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use quipu_client::{Client, ClientBuilder, NodeId, Security, TokenSource};
use quipu_server::config::{Config, SecurityConfig};
use quipu_tls::read_certificates;
use tracing_subscriber::EnvFilter;

use crate::args::Global;
use crate::context;

/// The service name of the command line, in the logs of nodes and as the source of typed events.
pub(crate) const SERVICE: &str = "quipu-cli";

/// A cluster, and how to connect to it.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    /// Its nodes, in the form of `--servers`.
    pub(crate) servers: String,
    pub(crate) security: Security,
    /// The id that it must have.
    pub(crate) cluster_id: Option<String>,
}

impl Target {
    /// The client port of the node with these settings, from the node's own machine. The client
    /// logs in with the node's certificate, or with the admin token if clients cannot use that
    /// certificate.
    pub(crate) fn of_node(config: &Config) -> anyhow::Result<Self> {
        let SecurityConfig { client, peer, admin_token, auth, .. } = &config.security;
        let ca = client.as_ref().and_then(|port| port.files.ca.clone());
        let own = peer.as_ref().map(|port| &port.files);
        let own = own.filter(|own| ca.as_ref().is_some_and(|ca| has_issued(ca, &own.certificate)));
        let token = admin_token.as_ref().filter(|_| own.is_none_or(|files| files.ca != ca));
        let token = token.map(|source| source.read()).transpose()?.map(TokenSource::Text);
        let own = own.filter(|_| token.is_none());
        let security = Security {
            certificate: own.map(|files| files.certificate.clone()),
            key: own.map(|files| files.key.clone()),
            ca,
            token,
            is_insecure: auth.is_insecure,
            trusts_system: true,
            accepts_plain: !config.security.requires_tls(),
        };
        let local = local_address(config.listeners.client);
        let servers = match client {
            None => format!("quipu://{local}"),
            Some(_) if local.ip().is_loopback() => format!("quipus://{local}"),
            // The certificate need not name the address of the listener.
            Some(_) => format!("quipus://{}", config.listeners.client_advertise),
        };
        Ok(Self { servers, security, cluster_id: None })
    }

    pub(crate) fn builder(&self, service: &str) -> ClientBuilder {
        let builder =
            Client::builder(&self.servers).service(service).security(self.security.clone());
        match &self.cluster_id {
            Some(id) => builder.cluster_id(id),
            None => builder,
        }
    }
}

/// Whether a CA file names the issuer of a certificate chain. A port rejects the handshake of a client
/// with any other certificate, even for calls that need no login.
fn has_issued(ca: &Path, chain: &Path) -> bool {
    let [cas, chain] = [ca, chain].map(|file| read_certificates(file).unwrap_or_default());
    chain.iter().any(|link| cas.iter().any(|ca| ca.subject == link.issuer))
}

/// The address at which a listener is reachable from its own machine.
fn local_address(listener: SocketAddr) -> SocketAddr {
    let address: IpAddr = match listener.ip() {
        named if !named.is_unspecified() => named,
        IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
    };
    SocketAddr::new(address, listener.port())
}

/// The client's warnings about long waits. The commands report skipped records themselves.
const SHOWN_WARNINGS: &str = "quipu_client::producer=warn,quipu_client::consumer::member=warn,\
    quipu_client::cluster_view=warn,quipu_client::token=warn,\
    quipu_client::reader::fetcher=warn,quipu_client::reader::fetcher::answer=off";

/// Runs the asynchronous part of a subcommand on a small runtime.
///
/// # Errors
/// If the runtime cannot be created, or the future fails.
pub(crate) fn block_on<T>(part: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    // The client may retry for minutes, so print its warnings in the meantime. A node's canary does
    // not use this subscriber; it writes to the node's log.
    let filter = EnvFilter::try_from_default_env();
    let told = tracing_subscriber::fmt()
        .with_env_filter(filter.unwrap_or_else(|_| EnvFilter::new(SHOWN_WARNINGS)))
        .with_writer(std::io::stderr)
        .log_internal_errors(false)
        .without_time()
        .with_target(false);
    let _ = told.try_init();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .context("start the runtime")?;
    let outcome = runtime.block_on(part);
    // A DNS lookup cannot be cancelled, and must not delay the exit.
    runtime.shutdown_timeout(Duration::from_millis(100));
    outcome
}

/// Connects to the cluster that the flags, the environment or the context select.
///
/// # Errors
/// If no address responds. The error lists each address with the reason.
pub(crate) async fn client(global: &Global) -> anyhow::Result<Client> {
    to(&context::target(global)?).await
}

/// Connects to a cluster.
///
/// # Errors
/// As [`client`].
pub(crate) async fn to(target: &Target) -> anyhow::Result<Client> {
    Ok(target.builder(SERVICE).connect().await?)
}

/// Checks that a cluster reports itself as healthy, and that all of `nodes` see each
/// other as alive.
///
/// # Errors
/// The cluster's problems, or the reason why it cannot be queried.
pub(crate) async fn healthy(target: &Target, nodes: &[u64]) -> anyhow::Result<()> {
    let client = to(target).await?;
    let removed = client.admin().describe_cluster().await?.removed_nodes;
    let nodes = || nodes.iter().copied().filter(|node| !removed.contains(node));
    for node in nodes() {
        let cluster = client.admin().describe_cluster_at(NodeId::new(node)).await?;
        ensure!(cluster.is_healthy, "{}", cluster.problems.join("; "));
        let hears =
            |other: &u64| cluster.nodes.iter().any(|it| it.node_id == *other && it.is_alive);
        if let Some(other) = nodes().find(|other| !hears(other)) {
            bail!("node {node} does not see node {other} as alive yet");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_listener_is_reached_on_loopback() {
        for (listener, local) in
            [("0.0.0.0:4", "127.0.0.1:4"), ("[::]:1", "[::1]:1"), ("127.0.0.9:4", "127.0.0.9:4")]
        {
            assert_eq!(local_address(listener.parse().unwrap()).to_string(), local);
        }
    }
}
