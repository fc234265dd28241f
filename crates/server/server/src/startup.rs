//! The startup sequence. Each step depends on the previous ones, and `shutdown` reverses the order.

mod archive;
mod http_port;
mod kafka;
pub(crate) mod local;
mod rebuild;

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use quipu_archive::{Archiver, ArchiverEnv};
use quipu_broker::Broker;
use quipu_bucket::Bucket;
use quipu_connections::{Port, PortState, Shares};
use quipu_consensus::{Consensus, PeerIdentity};
use quipu_groups::Coordinator;
use quipu_hosting::{Hosting, HostingEnv};
use quipu_indexes::{IndexLocation, Indexes};
use quipu_journal::Journal;
use quipu_listener::RequestMemory;
use quipu_listener::kafka::{Address, KafkaEnv};
use quipu_metadata::bootstrap::{Enrolled, Enrolment, Settings};
use quipu_metadata::{Addresses, Bootstrap, Identity, Images};
use quipu_node::NodeEnv;
use quipu_queues::Queues;
use quipu_runtime::{Clock, OnExit, Rng, TaskGroup, grid};
use quipu_shard::{CheckpointConfig, Shards, spawn_checkpointer};
use quipu_types::{NodeId, ShardId};
use tokio::net::{TcpListener, TcpSocket};

use crate::config::{Config, NodeConfig};
use crate::disk_gauge::DiskGauge;
use crate::http::{self, Routes};
use crate::opener::Opener;
use crate::pages::Pages;
use crate::progress::StartProgress;
use crate::saved_clock::SavedClock;
use crate::security::{self, Security};
use crate::{descriptors, service_manager, spans, telemetry};
pub use http_port::HttpPort;
pub(crate) use http_port::HttpPorts;
use local::{Local, OpenOutcome};
use rebuild::DamagedNode;

/// Delay before the metadata group's first checkpoint. It is short, so that a node that is killed
/// repeatedly still completes a checkpoint.
const FIRST_CHECKPOINT_AFTER: Duration = Duration::from_secs(5);
/// Poll interval of the readiness check.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How often the metadata group checks whether the journal needs its space.
const JOURNAL_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A node that was started.
pub struct Node {
    pub(crate) broker: Broker,
    pub(crate) identity: Identity,
    pub(crate) security: Security,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) journal: Arc<Journal>,
    /// The tasks that accept clients.
    pub(crate) listeners: TaskGroup,
    /// The tasks that write checkpoints.
    pub(crate) checkpointing: TaskGroup,
    /// The span exporter.
    pub(crate) spans: spans::Exporter,
    /// The advertised addresses of the Kafka ports.
    pub(crate) kafka: Vec<Address>,
    /// The ports of the schema registry and the console, until they are passed on in `Ready`.
    pub(crate) http_ports: HttpPorts,
}

impl Node {
    /// Waits until clients can be served.
    pub(crate) async fn wait_ready(&self) {
        while !self.broker.ready_problems().is_empty() {
            tokio::time::sleep(READY_POLL_INTERVAL).await;
        }
    }
}

/// The ports for clients and peers. They are bound before the data is opened, so that a conflict
/// fails the start immediately.
struct Ports {
    client: Port,
    peer: Port,
    kafka: Vec<kafka::KafkaPort>,
    http: HttpPorts,
}

impl Ports {
    fn bind(
        config: &Config,
        mut shares: Shares,
        security: &Security,
        clock: &Clock,
    ) -> anyhow::Result<Self> {
        let client_socket = bind("listeners.client", config.listeners.client)?;
        let http = HttpPorts::bind(config, &mut shares, &security.client, clock)?;

        // The client port and the Kafka ports divide the connections that the HTTP ports leave.
        let client_limits = shares.per_client_port(1 + config.listeners.kafka.len());
        let client = Port::new(client_socket, "client", client_limits, clock);
        let kafka = kafka::bind(config, client_limits, clock)?;

        let peer_socket = bind("listeners.peer", config.listeners.peer)?;
        let peer = Port::new(peer_socket, "peer", shares.peer, clock);
        Ok(Self { client, peer, kafka, http })
    }

    fn states(&self) -> Vec<PortState> {
        let mut states = vec![self.client.state(), self.peer.state()];
        for kafka in &self.kafka {
            states.push(kafka.port.state());
        }
        for http in self.http.schema_registry.iter().chain(&self.http.http) {
            states.push(http.port.state());
        }
        states
    }
}

/// Starts a node, from the lowest layer to the highest. The metrics port runs in `probes`.
///
/// # Errors
/// Describes the first step that failed.
pub(crate) async fn start(
    config: &Config,
    bucket: Option<Arc<dyn Bucket>>,
    clock: &Clock,
    tasks: &TaskGroup,
    probes: &TaskGroup,
    progress: &StartProgress,
) -> anyhow::Result<Node> {
    let metrics = telemetry::start_metrics()?;
    security::check_exposure(config)?;
    let security = Security::load(config, clock)?;
    security.watch(config, clock, tasks);

    let memory = RequestMemory::new(usize::try_from(config.limits.request_memory_bytes)?);
    let routes = Routes {
        metrics,
        pages: Pages::default(),
        progress: progress.clone(),
        memory: memory.clone(),
        hosts: config.listeners.http_hosts.clone(),
    };
    let shares = Shares::new(descriptors::raise_limit(), config.limits.connections);
    http::serve(config.listeners.metrics, shares.metrics, routes, clock, probes).await?;

    let mut ports = Ports::bind(config, shares, &security, clock)?;
    let port_states = ports.states();

    progress.enter("opening the data directory");
    let (mut local, config) = open(config, &security, clock, tasks, progress, &mut ports).await?;
    let config = &config;
    archive::check_url(config, bucket.clone(), local.images.image(), clock).await?;
    let id = local.identity.node();
    let peer_identity = local.identity.peer_identity();

    progress.enter("joining the peers");
    let consensus = start_consensus(config, &security, clock, tasks, peer_identity, &local.images);
    service_manager::notify_ready();

    let gauge = DiskGauge {
        dir: config.node.data_dir.clone(),
        journal_dir: local::journal_dir(config),
        journal_file_bytes: config.journal.file_bytes,
        min_free: config.storage.min_free,
        consensus: Arc::clone(&consensus),
    };
    tasks.spawn("disk-gauge", OnExit::StopNode, gauge.run());

    progress.enter("waiting for the metadata group");
    let machine = local.machine.take().context("the state machine is opened once")?;
    let bootstrap = Bootstrap {
        identity: local.identity.clone(),
        consensus: Arc::clone(&consensus),
        journal: local.journal.group(ShardId::METADATA),
        machine,
        images: local.images.clone(),
        clock: clock.clone(),
        tasks: tasks.clone(),
        settings: bootstrap_settings(config),
    };
    let serve = || serve_peers(&consensus, ports.peer, tasks);
    let metadata = bootstrap.run(serve, |phase| progress.enter(phase)).await?;

    let kafka_addresses = kafka::addresses(&ports.kafka);
    let publishing = metadata.clone().advertise_kafka(id, kafka_addresses.clone(), clock.clone());
    tasks.spawn("kafka-addresses", OnExit::Log, publishing);

    progress.enter("opening shards");
    let checkpointing = tasks.child("checkpoints");
    let shards = Shards::new();
    let saved_clock = SavedClock::new(quipu_disk::real(), &config.node.data_dir);

    let node = quipu_node::Node::new(NodeEnv {
        id,
        consensus: Arc::clone(&consensus),
        metadata,
        shards: shards.clone(),
        clock: clock.clone(),
        noted_time: saved_clock.read(),
        bucket,
        archive_cache_bytes: config.archive.cache_bytes,
        tasks: tasks.clone(),
    });
    let broker = start_broker(config, &node, local.opener(&consensus, clock, tasks));
    tasks.spawn("noted-time", OnExit::StopNode, saved_clock.run(node));

    let checkpoint_config = CheckpointConfig {
        journal_bytes_max: config.storage.checkpoint_bytes,
        interval: config.storage.checkpoint_interval,
    };
    spawn_checkpointer(checkpoint_config, shards, clock.clone(), &checkpointing);
    spawn_metadata_checkpointer(&consensus, config.storage.checkpoint_interval, &checkpointing);

    if let Some(audit) = &config.security.audit {
        broker
            .audit()
            .start(audit.clone())
            .await
            .with_context(|| format!("open the audit file in {}", audit.dir.display()))?;
    }

    let listeners = tasks.child("listeners");
    crate::log_filter::serve(&broker, config.log.filter.clone(), &listeners);
    let checked_ports = port_states.clone();
    broker.add_health_check(move || checked_ports.iter().filter_map(PortState::problem).collect());
    crate::advertised::check(config, &broker, &listeners);

    let (request_spans, spans) = spans::start(&config.tracing, id)?;
    let kafka = ports.kafka.iter().map(|port| port.config.advertised.clone()).collect();
    let journal = Arc::downgrade(&local.journal);
    let gate = security.gate(config, &broker, kafka_addresses, journal, port_states);
    crate::issuer_keys::spawn_refresh(gate.clone(), &listeners);

    for kafka::KafkaPort { port, config } in ports.kafka {
        let env = KafkaEnv {
            gate: gate.clone(),
            encryption: security.client.clone(),
            memory: memory.clone(),
            spans: request_spans.clone(),
            config,
        };
        quipu_listener::kafka::serve(port, env, &listeners);
    }
    let encryption = security.client.clone();
    quipu_listener::serve(ports.client, encryption, gate, memory, request_spans, &listeners)?;

    progress.finish(broker.clone());
    Ok(Node {
        broker,
        identity: local.identity.clone(),
        security,
        consensus,
        journal: local.journal,
        listeners,
        checkpointing,
        spans,
        kafka,
        http_ports: ports.http,
    })
}

/// Starts the broker, with its queues, its group coordinator and the hosting of its shards.
fn start_broker(config: &Config, node: &Arc<quipu_node::Node>, opener: Opener) -> Broker {
    let indexes = Indexes::new(node, IndexLocation::Dir(config.node.data_dir.join("index")));
    let queues = Queues::new(node, &indexes);
    let groups = Coordinator::new(
        node,
        config.storage.group_retention,
        config.kafka.group_session_timeout_ms,
    );
    let archiver_env = ArchiverEnv::new(config.archive.check_interval, Rng::from_entropy());
    let archiver = Archiver::start(node, archiver_env);
    let env = HostingEnv {
        archiver: Arc::clone(&archiver),
        opener: Arc::new(opener),
        retention_interval: config.storage.retention_interval,
        scrub_interval: config.storage.scrub_interval,
        duties: vec![groups.clone(), queues.clone()],
    };
    let hosting = Hosting::start(node, env);

    Broker::start(Arc::clone(node), hosting, groups, queues, indexes, archiver)
}

fn bind(key: &str, address: SocketAddr) -> anyhow::Result<TcpListener> {
    listen(address).with_context(|| format!("cannot listen on {key} {address}"))
}

/// Listens on `address`. If it is in use and `may_change_port` is set, listens on a free port.
fn listen_or_move(address: SocketAddr, may_change_port: bool) -> std::io::Result<TcpListener> {
    match listen(address) {
        Err(error) if error.kind() == ErrorKind::AddrInUse && may_change_port => {
            listen(SocketAddr::new(address.ip(), 0))
        }
        bound => bound,
    }
}

/// Listens on `address` with a large backlog. With the usual backlog of 128, the kernel drops
/// connections when many clients reconnect at once.
fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    const BACKLOG: u32 = 4_096;
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Opens the data on disk. If votes or acknowledged entries may have been lost, the data is
/// quarantined, provided that the other nodes can rebuild this node's replicas.
///
/// Also returns the settings to use from now on. For a node without a configured id, the peers that
/// it has found replace the bootstrap list.
async fn open(
    config: &Config,
    security: &Security,
    clock: &Clock,
    tasks: &TaskGroup,
    progress: &StartProgress,
    ports: &mut Ports,
) -> anyhow::Result<(Local, Config)> {
    let identity = local::identify(config).await?;

    let mut config = config.clone();
    config.node.rack = read_rack(&config.node).await?;

    let mut cluster_to_adopt = None;
    if config.node.id.is_none() {
        let peer_identity = PeerIdentity { node: NodeId::UNASSIGNED, ..identity.peer_identity() };
        let consensus =
            start_consensus(&config, security, clock, tasks, peer_identity, &Images::default());
        let enrolled = enrol(&config, &identity, consensus, clock, progress, ports).await?;
        config.cluster.bootstrap = enrolled.peers;
        cluster_to_adopt = Some((enrolled.cluster, enrolled.founders));
        progress.enter("opening the journal");
    }

    let local = loop {
        let config = &config;
        let outcome = local::open(config, &identity, tasks).await?;
        let has_tables = !matches!(outcome, OpenOutcome::TablesLost(_));
        let why = match outcome {
            OpenOutcome::Intact(local) => break *local,
            OpenOutcome::JournalLost(why) | OpenOutcome::TablesLost(why) => why,
        };

        // After the rebuild, the next attempt quarantines the old data and opens an empty journal.
        let node = DamagedNode {
            config,
            security,
            clock,
            tasks,
            identity: &identity,
            why: &why,
            has_tables,
        };
        node.rebuild(progress).await?;
    };

    // Record the membership only now that the journal exists. After a crash in between, the node
    // would otherwise be a member without a journal, and refuse to start.
    if let Some((cluster, founders)) = cluster_to_adopt {
        tokio::task::spawn_blocking(move || identity.adopt_cluster(cluster, founders)).await??;
    }
    Ok((local, config))
}

async fn read_rack(node: &NodeConfig) -> anyhow::Result<String> {
    let Some(file) = node.rack_file.as_ref().filter(|_| node.rack.is_empty()) else {
        return Ok(node.rack.clone());
    };
    let text = tokio::fs::read_to_string(file)
        .await
        .with_context(|| format!("read node.rack-file {}", file.display()))?;
    Ok(text.trim().to_owned())
}

/// Finds the node's id and its peers. This can take indefinitely, so clients are disconnected instead
/// of kept waiting.
async fn enrol(
    config: &Config,
    identity: &Identity,
    consensus: Arc<Consensus>,
    clock: &Clock,
    progress: &StartProgress,
    ports: &mut Ports,
) -> anyhow::Result<Enrolled> {
    let enrolment = Enrolment::new(
        identity.clone(),
        Arc::clone(&consensus),
        clock.clone(),
        bootstrap_settings(config),
    );
    let report = |phase: &str| {
        service_manager::notify_ready();
        progress.enter(phase);
    };

    // A single node keeps its clients waiting: they have no other node to try, and its enrolment
    // is short unless it needs a permit.
    let is_alone = config.cluster.bootstrap.is_empty() && config.cluster.join.is_empty();
    let keeps_clients = is_alone && config.cluster.form_permit.file.is_none();
    let mut enrolling = pin!(enrolment.run(report));
    let mut serving =
        pin!(quipu_consensus::serve_peers_on(Arc::clone(&consensus), &mut ports.peer));
    let enrolled = loop {
        tokio::select! {
            enrolled = &mut enrolling => break enrolled?,
            served = &mut serving => bail!("the peer listener failed: {served:?}"),
            client = ports.client.accept(), if !keeps_clients => drop(client),
        }
    };

    consensus.shutdown().await;
    Ok(enrolled)
}

pub(crate) fn start_consensus(
    config: &Config,
    security: &Security,
    clock: &Clock,
    tasks: &TaskGroup,
    peer_identity: PeerIdentity,
    images: &Images,
) -> Arc<Consensus> {
    let raft = quipu_consensus::Config {
        heartbeat_interval: config.raft.heartbeat,
        election_timeout_min: config.raft.election_min,
        election_timeout_max: config.raft.election_max,
        silence_max: config.raft.election_max,
        entries_kept: config.storage.journal_entries_kept,
        journal_bytes_kept: config.storage.journal_bytes_kept,
        catch_up_rate: config.limits.catch_up_rate,
        skipped_entries: config.raft.skipped_entries.clone(),
        encryption: security.peer.clone(),
        ..quipu_consensus::Config::default()
    };

    let addresses = Addresses::new(&config.cluster.bootstrap, images.clone());
    let address = config.listeners.peer_advertise.clone();
    let peer_identity = PeerIdentity { address, ..peer_identity };
    Consensus::new(raft, peer_identity, Arc::new(addresses), clock.clone(), tasks)
}

pub(crate) fn bootstrap_settings(config: &Config) -> Settings {
    Settings {
        bootstrap: config.cluster.bootstrap.clone(),
        join: config.cluster.join.clone(),
        rejoins: config.cluster.rejoins,
        shards_per_node: config.cluster.shards_per_node,
        rebalance_after: config.cluster.rebalance_after,
        dns_cache_time: config.cluster.dns_cache_time,
        form_after: config.cluster.form_after,
        form_permit: config.cluster.form_permit.clone(),
        address_client: config.listeners.client_advertise.clone(),
        address_peer: config.listeners.peer_advertise.clone(),
        rack: config.node.rack.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        has_archive: config.archive.url.is_some(),
    }
}

fn serve_peers(consensus: &Arc<Consensus>, port: Port, tasks: &TaskGroup) {
    let serving = quipu_consensus::serve_peers(Arc::clone(consensus), port);
    tasks.spawn("peer-listener", OnExit::StopNode, async move {
        if let Err(error) = serving.await {
            tracing::error!(%error, "the peer listener failed");
        }
    });
}

/// Resolves when the journal's disk is low, and the metadata group has entries in a sealed file.
async fn metadata_pins_low_journal(consensus: &Consensus) {
    loop {
        grid::sleep(JOURNAL_POLL_INTERVAL).await;
        if consensus.disk().is_journal_low()
            && consensus.group(ShardId::METADATA).is_some_and(|it| it.pins_journal_files())
        {
            return;
        }
    }
}

/// Checkpoints the metadata group at a fixed interval. No size limit is needed, because the group
/// hosts no partitions and its log grows slowly.
fn spawn_metadata_checkpointer(consensus: &Arc<Consensus>, interval: Duration, tasks: &TaskGroup) {
    let consensus = Arc::clone(consensus);
    tasks.spawn("metadata", OnExit::StopNode, async move {
        let mut pause = interval.min(FIRST_CHECKPOINT_AFTER);
        loop {
            // The checkpoint follows a shortage of space or the pause, whichever is first.
            let _ = tokio::time::timeout(pause, metadata_pins_low_journal(&consensus)).await;
            pause = interval;
            let Some(group) = consensus.group(ShardId::METADATA) else { continue };
            if let Err(error) = group.checkpoint().await {
                tracing::warn!(%error, "checkpoint of the metadata group");
            }
        }
    });
}
