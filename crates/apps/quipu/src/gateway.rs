//! Starts the HTTP ports of a node, as clients of the cluster.

use std::fs;

use anyhow::Context;
use quipu_client::Bootstrap;
use quipu_console::{Badge, Console, Provider};
use quipu_gateway::{Gateway, Logins, PublicUrl, Site};
use quipu_runtime::{OnExit, TaskGroup};
use quipu_server::config::{Config, OidcConfig};
use quipu_server::startup::HttpPort;
use quipu_types::{ClusterId, Enforcement, TimestampMs};

/// The command that has started the node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Dev,
    Serve,
}

/// Serves the schema registry until `tasks` is cancelled, and returns its URL.
pub(crate) fn start_registry(config: &Config, port: HttpPort, tasks: &TaskGroup) -> String {
    let url = port.url();
    start_thread("gateway", config, tasks, |gateway, tasks| {
        gateway.serve_registry(port.port, port.encryption, tasks)
    });
    url
}

/// Serves `/v1` and the console until `tasks` is cancelled, and returns their URL.
pub(crate) fn start_http(
    config: &Config,
    mode: Mode,
    cluster: ClusterId,
    port: HttpPort,
    tasks: &TaskGroup,
) -> String {
    // Make the clients in this process use the cluster's time, so that the timestamps and delays of
    // published events do not depend on this machine's clock.
    let clock = port.clock.clone();
    quipu_client::framework::set_wall(move || TimestampMs::new(clock.cluster_ms()));

    let http = &config.http;
    let bound_url = port.url();
    let url = http.url.as_deref().map(PublicUrl::new).unwrap_or_default();
    let provider = http.oidc.clone().map(provider);
    let cluster_id = cluster.to_string();
    let name = http.name.clone().unwrap_or_else(|| format!("quipu-{cluster_id:.8}"));
    let is_dev = mode == Mode::Dev;
    let console = Console {
        url: url.clone(),
        cluster_id,
        badge: Badge { name, color: http.color },
        // A public URL means that a proxy forwards the requests of other machines.
        is_private_dev: is_dev && config.listeners.is_loopback_only() && http.url.is_none(),
        is_read_only: http.is_read_only,
        is_dev,
        provider,
    };
    let site = Site { url, origins: http.origins.clone(), is_dev, pages: console.into_pages() };

    start_thread("http", config, tasks, |gateway, tasks| {
        let gateway = Gateway { hosts: gateway.hosts.strict(), ..gateway };
        gateway.serve_site(site, port.port, port.encryption, tasks);
    });
    bound_url
}

/// Each port has its own thread, so that its requests never delay the node's tasks. Stops the node if
/// the gateway cannot start.
fn start_thread(
    name: &str,
    config: &Config,
    tasks: &TaskGroup,
    serve: impl FnOnce(Gateway, &TaskGroup) + Send + 'static,
) {
    let port_tasks = tasks.child(name);
    let started = gateway(config).and_then(|gateway| {
        let runtime =
            tokio::runtime::Builder::new_current_thread().thread_name(name).enable_all().build()?;
        let serving = async move {
            serve(gateway, &port_tasks);
            // The requests in progress still need the runtime after their tasks are cancelled.
            std::future::pending::<()>().await;
        };
        std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || runtime.block_on(serving))
            .context("spawn a thread")
    });

    if let Err(error) = started {
        tracing::error!(error = format!("{error:#}"), "cannot serve an HTTP port");
        // This task ends immediately, which stops the node.
        tasks.spawn(name, OnExit::StopNode, async {});
    }
}

/// The secret and the CAs are read at each login, so they can be replaced without a restart.
fn provider(OidcConfig { issuer, client_id, client_secret, scopes, ca }: OidcConfig) -> Provider {
    Provider {
        issuer,
        client_id,
        scopes,
        client_secret: Box::new(move || {
            client_secret
                .as_ref()
                .map(|source| source.read())
                .transpose()
                .map_err(|error| format!("{error:#}"))
        }),
        https: Box::new(move |request| {
            let ca = ca
                .as_ref()
                .map(fs::read_to_string)
                .transpose()
                .map_err(|error| format!("console.oidc-ca: {error}"));
            Box::pin(async move { quipu_server::https::request(request, ca?.as_deref()).await })
        }),
    }
}

/// A gateway without the node's own login.
fn gateway(config: &Config) -> anyhow::Result<Gateway> {
    let mut target = crate::own_node::target(config)?;
    let security = &config.security;
    target.security.token = None;
    if !security.requires_certificate {
        target.security.certificate = None;
        target.security.key = None;
    }

    let logins = match security.auth.enforcement {
        Enforcement::Off => Logins::Ignored,
        // Allow anonymous requests only if the gateway connects without the node's certificate.
        // With it, a request without a token would get the node's rights.
        Enforcement::Accept if target.security.certificate.is_none() => Logins::Optional,
        Enforcement::Accept | Enforcement::Require => Logins::Required,
    };

    let mut addresses = config.http.node_addresses.clone();
    let local_address = target.servers.parse::<Bootstrap>()?.addresses()[0].clone();
    addresses.insert(config.listeners.client_advertise.clone(), local_address);
    let node = target.builder("quipu-gateway").node_addresses(addresses);
    let hosts = config.listeners.http_hosts.clone();
    Ok(Gateway { node, logins, is_insecure: security.auth.is_insecure, hosts })
}
