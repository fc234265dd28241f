//! Assembles a node: settings, ordered startup, shutdown in reverse order, logs, metrics and
//! health. It contains no broker logic.
//!
//! - Tasks: this crate owns the root of the task tree.
//! - Invariants: a node that cannot continue exits with its reason and exit code 1; a second signal
//!   terminates it immediately; nothing is served before the journal is replayed.
//! - Start reading at [`startup`].

mod advertised;
pub mod config;
mod descriptors;
mod disk_gauge;
mod http;
pub mod https;
pub mod inspect;
mod issuer_keys;
mod log_filter;
mod opener;
mod pages;
mod progress;
pub mod recover;
mod rejoin;
mod reserve;
mod saved_clock;
pub mod security;
mod service_manager;
mod shutdown;
mod signal;
mod slow_disk;
mod spans;
pub mod startup;
pub mod telemetry;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use quipu_bucket::Bucket;
use quipu_listener::kafka::Address;
use quipu_runtime::{Clock, Fatal, StopReason, TaskGroup, grid};

use config::Config;
use progress::StartProgress;
use startup::{HttpPort, HttpPorts};

pub use quipu_bucket as bucket;
pub use quipu_listener::build_digest;
pub use quipu_listener::kafka::reference as kafka_reference;
pub use quipu_metadata::Setting as TopicSetting;

/// How long a shutdown waits for [`Ready::clients`].
const CLIENTS_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the exit waits for blocking work.
const RUNTIME_TIMEOUT: Duration = Duration::from_secs(1);

/// What a node reports when it can serve clients.
#[derive(Debug)]
pub struct Ready {
    /// The time since startup.
    pub elapsed: Duration,
    pub cluster: quipu_types::ClusterId,
    pub node: quipu_types::NodeId,
    /// The advertised addresses of its Kafka ports, in the order of the settings.
    pub kafka: Vec<Address>,
    /// The schema registry's HTTP port, if it is configured. The receiver must serve it.
    pub schema_registry: Option<HttpPort>,
    /// The port of the HTTP API and the console, if it is configured. The receiver must serve it.
    pub http: Option<HttpPort>,
    /// The group for tasks that accept clients. It is the node's first to be cancelled at shutdown.
    pub listeners: TaskGroup,
    /// The group for clients in this process. They stop before the node, so that they can leave
    /// their consumer groups.
    pub clients: TaskGroup,
}

/// Runs a node until a signal or a fatal error stops it. `on_ready` is called once, when clients
/// can be served. A node that must join anew executes the command of this process again.
/// `bucket` is the location that `archive.url` names.
///
/// # Errors
/// The reason why the node could not start or continue.
pub fn run(
    config: Config,
    bucket: Option<Arc<dyn Bucket>>,
    on_ready: impl FnOnce(Ready) + Send + 'static,
) -> anyhow::Result<()> {
    telemetry::start_logging(&config.log)?;
    if let Some(armed) = std::env::var_os(quipu_failpoint::VARIABLE) {
        tracing::warn!(?armed, "failpoints are armed: this node is for tests only");
    }

    grid::enable(config.raft.heartbeat);

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(config.node.worker_threads)
        .thread_name("quipu")
        .enable_all()
        .build()
        .context("start the runtime")?;

    let outcome = runtime.block_on(run_node(config, bucket, on_ready));
    // Remaining blocking work must not delay the exit.
    runtime.shutdown_timeout(RUNTIME_TIMEOUT);
    outcome
}

async fn run_node(
    config: Config,
    bucket: Option<Arc<dyn Bucket>>,
    on_ready: impl FnOnce(Ready) + Send + 'static,
) -> anyhow::Result<()> {
    let clock = Clock::system();
    let (fatal, mut reason) = Fatal::new();
    let probes = TaskGroup::root("probes", fatal.clone());
    let clients = TaskGroup::root("clients", fatal.clone());
    let tasks = TaskGroup::root("node", fatal);
    let mut signals = signal::Signals::new(&config).context("listen for signals")?;
    let progress = StartProgress::new();

    let starting = startup::start(&config, bucket, &clock, &tasks, &probes, &progress);
    let mut node = tokio::select! {
        started = starting => started.map_err(rejoin::restart_if_removed)?,
        reason = reason.wait() => bail!("{reason}"),
        name = signals.wait() => {
            tracing::info!(signal = name, "stopped while starting");
            shutdown::start_watchdog();
            return Ok(());
        }
    };

    let is_ready = tokio::select! {
        () = node.wait_ready() => true,
        // The reason stays set, and is handled below.
        _ = reason.wait() => false,
        name = signals.wait() => {
            tracing::info!(signal = name, "stopping");
            shutdown::start_watchdog();
            return shutdown::stop(node, &config, &tasks).await;
        }
    };

    if is_ready {
        let HttpPorts { schema_registry, http } = std::mem::take(&mut node.http_ports);
        on_ready(Ready {
            elapsed: clock.monotonic(),
            cluster: node.broker.cluster_id(),
            node: node.broker.node(),
            kafka: node.kafka.clone(),
            schema_registry,
            http,
            listeners: node.listeners.clone(),
            clients: clients.clone(),
        });
    }

    tokio::select! {
        reason = reason.wait() => {
            let is_removed = matches!(reason, StopReason::Removed(_));
            ensure!(config.cluster.rejoins && is_removed, "{reason}");
            // Stay idle instead of exiting. A supervisor would restart the process, which would
            // join as a new node and so undo the removal.
            progress.enter_idle(
                "this node was removed from the cluster and is idle: stop it, or list it in \
                 `quipu cluster scale` to let it join as a new node",
            );
            let removed = rejoin::RemovedNode::of(&node);
            shutdown::close(node, &config, &tasks).await?;
            return Box::pin(removed.stay_idle(&config, &clock, &probes, &mut signals)).await;
        }
        name = signals.wait() => tracing::info!(signal = name, "stopping"),
    }

    shutdown::start_watchdog();
    let stopping = async {
        clients.stop(CLIENTS_TIMEOUT).await;
        shutdown::stop(node, &config, &tasks).await
    };
    tokio::select! {
        stopped = stopping => stopped,
        name = signals.wait() => bail!("stopped immediately by a second {name}"),
    }
}
