//! Starts the HTTP gateway of a node, as a client of that node.

use anyhow::Context;
use quipu_gateway::{Gateway, Logins};
use quipu_runtime::{OnExit, TaskGroup};
use quipu_server::config::Config;
use quipu_server::startup::HttpPort;
use quipu_types::Enforcement;

/// Serves the port until `tasks` is cancelled, and returns its URL. Stops the node if the gateway
/// cannot start.
pub(crate) fn start(config: &Config, port: HttpPort, tasks: &TaskGroup) -> String {
    let url = port.url();
    if let Err(error) = start_thread(config, port, tasks.child("gateway")) {
        tracing::error!(error = format!("{error:#}"), "cannot start the schema registry");
        tasks.spawn("gateway", OnExit::StopNode, async {});
    }
    url
}

/// As [`start`], for `listeners.http`.
pub(crate) fn start_http(config: &Config, port: HttpPort, tasks: &TaskGroup) -> String {
    start(config, port, tasks)
}

/// The gateway has its own thread, so that its requests never delay the node's tasks.
fn start_thread(config: &Config, port: HttpPort, tasks: TaskGroup) -> anyhow::Result<()> {
    let gateway = gateway(config)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let serving = async move {
        gateway.serve_registry(port.port, port.encryption, &tasks);
        tasks.token().cancelled().await;
    };
    std::thread::Builder::new()
        .name("gateway".to_owned())
        .spawn(move || runtime.block_on(serving))
        .context("spawn the gateway's thread")?;
    Ok(())
}

/// A gateway without the node's own login.
fn gateway(config: &Config) -> anyhow::Result<Gateway> {
    let (mut target, security) = (crate::own_node::target(config)?, &config.security);
    target.security.token = None;
    if !security.requires_certificate {
        (target.security.certificate, target.security.key) = (None, None);
    }
    let logins = match security.auth.enforcement {
        Enforcement::Off => Logins::Ignored,
        // With the node's certificate, a request without a token would have the node's rights.
        Enforcement::Accept if target.security.certificate.is_none() => Logins::Optional,
        Enforcement::Accept | Enforcement::Require => Logins::Required,
    };
    let node = target.builder("quipu-gateway");
    let hosts = config.listeners.http_hosts.clone();
    Ok(Gateway { node, logins, is_insecure: security.auth.is_insecure, hosts })
}
