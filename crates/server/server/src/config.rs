//! The operator's settings, with the origin of every value. Flags override the environment, which
//! overrides the file.
//!
//! One table ([`setting::all`]) lists each key with its default, bounds and rationale.
//! Parsing, error messages, `config check` and the reference page all use it.

mod archive;
mod http;
mod layers;
mod parse;
mod reader;
mod security;
pub mod setting;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use quipu_listener::kafka::Address;
use quipu_metadata::bootstrap::FormPermit;
use quipu_types::{LogIndex, NodeId, ShardId};

pub use archive::ArchiveConfig;
pub use http::{HttpConfig, OidcConfig};
pub use layers::{ConfigError, Layers, Origin, Resolved};
pub use security::{PortConfig, SecretSource, SecurityConfig, check_cluster_name};

/// The parsed and validated settings of a node. Built once at startup and passed down by value.
#[derive(Clone, Debug)]
pub struct Config {
    /// `node.*`
    pub node: NodeConfig,
    /// `cluster.*`
    pub cluster: ClusterConfig,
    /// `listeners.*`
    pub listeners: ListenersConfig,
    /// `tls.*`, `auth.*` and `audit.*`
    pub security: SecurityConfig,
    /// `kafka.*`
    pub kafka: KafkaConfig,
    /// `http.*` and `console.*`
    pub http: HttpConfig,
    /// `journal.*`
    pub journal: JournalConfig,
    /// `storage.*`
    pub storage: StorageConfig,
    /// `archive.*`
    pub archive: ArchiveConfig,
    /// `raft.*`
    pub raft: RaftConfig,
    /// `limits.*`
    pub limits: LimitsConfig,
    /// `log.*`
    pub log: LogConfig,
    /// `tracing.*`
    pub tracing: TracingConfig,
    /// `canary.*`
    pub canary: CanaryConfig,
}

/// The node's identity and resources.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The node id, which is never reused in the cluster. `None` if the cluster assigns it.
    pub id: Option<NodeId>,
    /// The directory for all of the node's data.
    pub data_dir: PathBuf,
    /// Failure domain.
    pub rack: String,
    /// The file from which a starting node reads its rack, if `rack` is empty.
    pub rack_file: Option<PathBuf>,
    /// Worker threads of the runtime.
    pub worker_threads: usize,
    /// Whether SIGHUP stops the node. It is not a setting; `quipu dev` sets it on a terminal.
    pub stops_on_hangup: bool,
}

/// The cluster that the node belongs to.
#[derive(Clone, Debug)]
pub struct ClusterConfig {
    /// The initial nodes, with their peer addresses.
    pub bootstrap: Vec<(NodeId, String)>,
    /// Further `host:port` at which a node without an id looks for its cluster.
    pub join: Vec<String>,
    /// Whether a removed node joins again as a new node.
    pub rejoins: bool,
    /// Target number of shard leaders per node.
    pub shards_per_node: u32,
    /// How long the cluster must be stable before automatic rebalancing starts. Zero disables it.
    pub rebalance_after: Duration,
    /// How long clients may cache a node's old address in DNS, and so be unable to reach the node
    /// after its start.
    pub dns_cache_time: Duration,
    /// How long a fresh node waits before it forms a cluster.
    pub form_after: Duration,
    /// What a fresh node needs to form a cluster.
    pub form_permit: FormPermit,
}

/// The listen addresses.
#[derive(Clone, Debug)]
pub struct ListenersConfig {
    /// Clients (gRPC).
    pub client: SocketAddr,
    /// The address advertised to clients.
    pub client_advertise: String,
    /// Peers (gRPC).
    pub peer: SocketAddr,
    /// The address advertised to peers.
    pub peer_advertise: String,
    /// Metrics and health (HTTP).
    pub metrics: SocketAddr,
    /// The Kafka ports that are open: `listeners.kafka`, then `listeners.kafka-external`.
    pub kafka: Vec<KafkaListener>,
    /// The schema registry's HTTP port, if it is open.
    pub schema_registry: Option<HttpListener>,
    /// The port of the HTTP API and the console, if it is open.
    pub http: Option<HttpListener>,
    /// The host names that the HTTP ports accept.
    pub http_hosts: quipu_connections::Hosts,
}

impl ListenersConfig {
    /// Whether only this machine can connect to the ports that serve data.
    pub fn is_loopback_only(&self) -> bool {
        let optional = self.optional_ports().map(|(_, address)| address);
        optional.chain([self.client, self.peer]).all(|address| address.ip().is_loopback())
    }

    /// The names and addresses of the Kafka ports and the gateway's ports that are open.
    pub(crate) fn optional_ports(&self) -> impl Iterator<Item = (&'static str, SocketAddr)> {
        let kafka = self.kafka.iter().map(|port| (port.name, port.address));
        let http =
            self.schema_registry.iter().chain(&self.http).map(|port| (port.name, port.address));
        kafka.chain(http)
    }
}

/// A port that the gateway serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HttpListener {
    /// Its key in the section `listeners`, which is also its label in metrics.
    pub name: &'static str,
    /// The listen address.
    pub address: SocketAddr,
    /// As [`KafkaListener::may_change_port`].
    pub may_change_port: bool,
}

/// A port for Kafka clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KafkaListener {
    /// Its key in the section `listeners`, which is also its label in metrics.
    pub name: &'static str,
    /// The listen address.
    pub address: SocketAddr,
    /// The address advertised to its clients. `None` advertises the address that was bound.
    pub advertise: Option<Address>,
    /// Whether to listen on a free port if the port of `address` is in use. Only `quipu dev` sets
    /// this, so it is not in the table of settings.
    pub may_change_port: bool,
}

/// The behavior of the Kafka ports.
#[derive(Clone, Debug)]
pub struct KafkaConfig {
    /// Whether a missing topic is created when a client first uses it.
    pub creates_topics: bool,
    /// The number of partitions of a topic whose creator does not choose one.
    pub default_partitions: u32,
    /// How long an empty group waits for more members before its first assignment.
    pub group_initial_delay: Duration,
    /// The session timeout of consumers with `group.protocol=consumer`. Unit: milliseconds.
    pub group_session_timeout_ms: u32,
}

/// The write-ahead log.
#[derive(Clone, Debug)]
pub struct JournalConfig {
    /// Size of one file.
    pub file_bytes: u64,
    /// Memory for recent entries that followers may still need.
    pub tail_bytes: u64,
    /// `None`: flush before every acknowledgement. `Some`: at most this often (may lose data).
    pub flush_interval: Option<Duration>,
}

/// Segments and checkpoints.
#[derive(Clone, Debug)]
pub struct StorageConfig {
    /// A shard is checkpointed after this many bytes of journal.
    pub checkpoint_bytes: u64,
    /// Checkpoint a changed shard after this time.
    pub checkpoint_interval: Duration,
    /// Writes are refused when the disk has fewer free bytes than this.
    pub min_free: u64,
    /// Interval between retention checks.
    pub retention_interval: Duration,
    /// The period in which all stored data is read and verified once. Zero disables scrubbing.
    pub scrub_interval: Duration,
    /// What to do if the node cannot read its journal.
    pub quarantine: Quarantine,
    /// Raft entries kept behind a checkpoint for followers that lag.
    pub journal_entries_kept: u64,
    /// How long unused consumer groups keep their positions. `None` keeps them as long as their
    /// topics exist.
    pub group_retention: Option<Duration>,
    /// Raft entries are purged once this many journal bytes follow them, even if
    /// `journal_entries_kept` would keep them.
    pub journal_bytes_kept: u64,
    /// Raft entries are purged once they are this old, even if `journal_entries_kept` would keep
    /// them.
    pub journal_time_kept: Duration,
}

/// What to do if a node cannot read its journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quarantine {
    /// Move the node's data aside and fetch it again from the other nodes, provided that they have
    /// a quorum without this node.
    Auto,
    /// Refuse to start.
    Refuse,
}

/// Elections.
#[derive(Clone, Debug)]
pub struct RaftConfig {
    /// Interval between a leader's heartbeats.
    pub heartbeat: Duration,
    /// Minimum election timeout.
    pub election_min: Duration,
    /// Maximum election timeout.
    pub election_max: Duration,
    /// Raft entries to skip if they cannot be decoded. The operator passes them for a single start
    /// of the node, so they are not in the table of settings.
    pub skipped_entries: BTreeSet<(ShardId, LogIndex)>,
}

/// Resource limits.
#[derive(Clone, Debug)]
pub struct LimitsConfig {
    /// Limits on client connections, in total and per address.
    pub connections: quipu_connections::Limits,
    /// Maximum bytes of requests held in memory.
    pub request_memory_bytes: u64,
    /// Maximum snapshot bytes sent per second.
    pub catch_up_rate: u64,
}

/// Logs.
#[derive(Clone, Debug)]
pub struct LogConfig {
    /// The format of log lines.
    pub format: LogFormat,
    /// Which log lines are written, as `tracing` filters.
    pub filter: String,
}

/// Spans of requests.
#[derive(Clone, Debug)]
pub struct TracingConfig {
    /// The collector that receives spans (OTLP over gRPC). `None` disables tracing.
    pub endpoint: Option<String>,
    /// Sampling rate for requests without a trace context: one in this many is recorded. Zero
    /// records none.
    pub one_in: u64,
}

/// A producer and a reader that test the cluster end to end.
#[derive(Clone, Debug)]
pub struct CanaryConfig {
    /// Interval between canary events. Zero disables the canary.
    pub interval: Duration,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Text on a terminal, JSON elsewhere.
    Auto,
    /// One line of text.
    Text,
    /// One JSON object.
    Json,
}
