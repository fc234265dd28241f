//! Connects to a cluster.

use std::future::Future;
use std::io::IsTerminal as _;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use quipu_client::health::{Problem, sentences};
use quipu_client::{Client, ClientBuilder, NodeId, Security, TimestampMs, framework};
use quipu_insight::doctor::views::wall_ms;
use tracing_subscriber::EnvFilter;

use crate::args::{Global, ServeArgs};
use crate::context;

/// The service name of the command line, in the logs of nodes and as the source of typed events.
pub(crate) const SERVICE: &str = "quipu-cli";

/// Maximum difference between this machine's clock and the cluster's that is not corrected. A
/// difference this small may be only the delay of the response that measured it.
const CLOCK_TOLERANCE_MS: u64 = 5_000;
/// How long a producer may take to close after all its deliveries were awaited.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A cluster, and how to connect to it.
#[derive(Clone, Debug)]
pub struct Target {
    /// Its nodes, in the form of `--servers`.
    pub servers: String,
    pub security: Security,
    /// The id that it must have.
    pub cluster_id: Option<String>,
}

impl Target {
    /// A client of this cluster, which reports this name to the nodes.
    pub fn builder(&self, service: &str) -> ClientBuilder {
        let builder =
            Client::builder(&self.servers).service(service).security(self.security.clone());
        match &self.cluster_id {
            Some(id) => builder.cluster_id(id),
            None => builder,
        }
    }
}

/// The node on this machine.
#[derive(Debug)]
pub struct OwnNode {
    /// `None` if its settings name no id.
    pub id: Option<NodeId>,
    /// Its client port.
    pub target: Target,
    /// Its port for metrics and health.
    pub metrics: SocketAddr,
}

/// Finds the node on this machine, from the node's settings.
pub type FindOwnNode = fn(&ServeArgs) -> anyhow::Result<OwnNode>;

/// The client's warnings about long waits, and the logs of the outbox relay, rules and sinks. The
/// commands report skipped records themselves.
const SHOWN_WARNINGS: &str = "quipu_client::producer=warn,quipu_client::consumer::member=warn,\
    quipu_client::queue=warn,quipu_workflow::rules=info,quipu_events::service=info,\
    quipu_worker::worker=warn,quipu_sinks=info,\
    quipu_client::cluster_view=warn,quipu_client::token=warn,quipu_outbox=info,\
    quipu_client::reader::fetcher=warn,quipu_client::reader::fetcher::answer=off";

#[derive(Clone, Copy)]
pub(crate) enum LogFormat {
    Plain,
    Timestamped,
}

/// Logs to standard error. Only the first call has an effect.
pub(crate) fn start_log(format: LogFormat) {
    let filter = EnvFilter::try_from_default_env();
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(filter.unwrap_or_else(|_| EnvFilter::new(SHOWN_WARNINGS)))
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none())
        .log_internal_errors(false)
        .with_target(false);
    // This fails only if the process already has a subscriber, as after an earlier call.
    let _ = match format {
        LogFormat::Plain => subscriber.without_time().try_init(),
        LogFormat::Timestamped => subscriber.try_init(),
    };
}

/// Runs the asynchronous part of a subcommand on a small runtime.
///
/// # Errors
/// If the runtime cannot be created, or the future fails.
pub fn block_on<T>(future: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    // The client may retry for minutes, so print its warnings in the meantime. A node's canary does
    // not use this subscriber; it writes to the node's log.
    start_log(LogFormat::Plain);

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .context("start the runtime")?;

    let outcome = runtime.block_on(future);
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

/// Like [`client`], for commands that have the flag `--rack`.
pub(crate) async fn in_rack(global: &Global, rack: Option<&str>) -> anyhow::Result<Client> {
    let mut builder = context::target(global)?.builder(SERVICE);
    if let Some(rack) = rack {
        builder = builder.rack(rack);
    }
    Ok(builder.connect().await?)
}

/// Like [`client`], for commands that change something by a relative time. If this machine's clock
/// is wrong, the process then uses the cluster's time.
pub(crate) async fn on_cluster_time(global: &Global) -> anyhow::Result<Client> {
    let client = client(global).await?;
    use_cluster_time(&client);
    Ok(client)
}

/// Corrects this process's time if it differs from the cluster's.
///
/// The difference is measured only once, so this does not suit a service.
pub(crate) fn use_cluster_time(client: &Client) {
    let ahead_ms = framework::cluster_ahead_ms(client);
    if ahead_ms.unsigned_abs() > CLOCK_TOLERANCE_MS {
        framework::set_wall(move || TimestampMs::new(wall_ms().saturating_add(ahead_ms)));
    }
}

/// Connects to a cluster.
///
/// # Errors
/// As [`client`].
pub async fn to(target: &Target) -> anyhow::Result<Client> {
    Ok(target.builder(SERVICE).connect().await?)
}

/// Checks that a cluster reports itself as healthy, and that all of `nodes` see each
/// other as alive.
///
/// # Errors
/// The cluster's problems, or the reason why it cannot be queried.
pub async fn check_healthy(target: &Target, nodes: &[u64]) -> anyhow::Result<()> {
    let client = to(target).await?;
    let removed = client.admin().describe_cluster().await?.removed_nodes;
    let nodes = || nodes.iter().copied().filter(|node| !removed.contains(node));

    for node in nodes() {
        let mut cluster = client.admin().describe_cluster_at(NodeId::new(node)).await?;
        // Nodes must be able to start during an outage of the bucket.
        cluster.problems.retain(|problem| !matches!(problem, Problem::ArchiveStalled { .. }));
        ensure!(cluster.problems.is_empty(), "{}", sentences(&cluster.problems).join("; "));
        let is_alive =
            |other: &u64| cluster.nodes.iter().any(|it| it.node_id == *other && it.is_alive);
        if let Some(other) = nodes().find(|other| !is_alive(other)) {
            bail!("node {node} does not see node {other} as alive yet");
        }
    }
    Ok(())
}
