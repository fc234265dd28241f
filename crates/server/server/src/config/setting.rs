//! The table of settings.

use quipu_metadata::topic_config::KEYS;
use quipu_types::print_duration;

mod archive;
mod audit;
mod http;
mod nearest;
mod security;

pub use nearest::nearest;

/// The type of a setting's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A whole number within inclusive bounds.
    Number {
        /// The minimum.
        min: u64,
        /// The maximum.
        max: u64,
    },
    /// A size such as `64MiB`, within bounds.
    Bytes {
        /// The minimum.
        min: u64,
        /// The maximum.
        max: u64,
    },
    /// A duration such as `150ms`, `30s`, within bounds in milliseconds.
    Duration {
        /// The minimum, in milliseconds.
        min_ms: u64,
        /// The maximum, in milliseconds.
        max_ms: u64,
    },
    /// `ip:port`.
    Address,
    /// `ip:port`, or empty for none.
    OptionalAddress,
    /// Any text.
    Text,
    /// `file:PATH` or `env:NAME`, or empty for none.
    Secret,
    /// A list of `host:port` or of `node-id@host:port`.
    Peers,
    /// One of these words.
    OneOf(&'static [&'static str]),
    /// `always`, or a duration: flush at most this often.
    Flush,
}

/// One setting.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// `section.key`.
    pub key: &'static str,
    /// The type of its value.
    pub kind: Kind,
    /// The default value; `None` if the setting is required.
    pub default: Option<&'static str>,
    /// Meaning, and why the default is what it is.
    pub doc: &'static str,
}

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// Every setting, in the order of the reference page.
pub fn all() -> impl Iterator<Item = &'static Setting> {
    SETTINGS
        .iter()
        .chain(archive::SETTINGS)
        .chain(security::SETTINGS)
        .chain(http::SETTINGS)
        .chain(audit::SETTINGS)
}

const SETTINGS: &[Setting] = &[
    Setting {
        key: "node.id",
        kind: Kind::Number { min: 1, max: 1_000_000 },
        default: Some("auto"),
        doc: "This node's id. With auto, the node has the id that its data directory records, and \
             the cluster assigns a new one to an empty directory. A number must be unique in the \
             cluster and never be reused for another data directory.",
    },
    Setting {
        key: "node.data-dir",
        kind: Kind::Text,
        default: None,
        doc: "Directory for all of this node's data. Created if missing. Only one process can use \
             it at a time.",
    },
    Setting {
        key: "node.rack",
        kind: Kind::Text,
        default: Some(""),
        doc: "Failure domain (rack, zone). Replicas of a partition are spread over racks where \
             possible.",
    },
    Setting {
        key: "node.rack-file",
        kind: Kind::Text,
        default: Some(""),
        doc: "A file from which the node reads its rack at each start, unless node.rack is set. \
             The node does not start if the file is missing.",
    },
    Setting {
        key: "node.worker-threads",
        kind: Kind::Number { min: 1, max: 256 },
        default: Some("2"),
        doc: "Number of runtime worker threads, in addition to the journal's own thread. Two suit \
             a small machine; on a dedicated machine, use the number of cores.",
    },
    Setting {
        key: "cluster.name",
        kind: Kind::Text,
        default: Some("quipu"),
        doc: "The name in the certificates of nodes and users, as given to `quipu cert init`. \
             Give each cluster its own name, so that a certificate of one is not valid in \
             another.",
    },
    Setting {
        key: "cluster.bootstrap",
        kind: Kind::Peers,
        default: Some(""),
        doc: "The peer addresses of the nodes that form the cluster, as [\"host:9292\", …]. Their \
             ids are their positions, unless they are written as \"1@host:9292\". The list must be \
             the same on each of them. A node that is not listed only joins. Without this list and \
             cluster.join, the node forms a cluster alone.",
    },
    Setting {
        key: "cluster.join",
        kind: Kind::Text,
        default: Some(""),
        doc: "Where a node without node.id also looks for its cluster, as [\"host:9292\", …]. It \
             queries every address of each name, and forms no cluster unless all of them respond \
             that they are empty.",
    },
    Setting {
        key: "cluster.rejoin",
        kind: Kind::OneOf(&["true", "false"]),
        default: Some("false"),
        doc: "Whether a removed node without node.id may return. It then stays idle, and joins \
             as a new node at its next start, or when `quipu cluster scale` lists its address. Its \
             old data replaces the contents of quarantine/removed. Otherwise a removed node exits.",
    },
    Setting {
        key: "cluster.shards-per-node",
        kind: Kind::Number { min: 1, max: 64 },
        default: Some("2"),
        doc: "Number of Raft groups that each node leads, fixed when the cluster is formed. Fewer \
             groups give larger bundles; more groups use more cores. The value of \
             node.worker-threads suits most clusters.",
    },
    Setting {
        key: "cluster.dns-cache-time",
        kind: Kind::Duration { min_ms: 0, max_ms: 120_000 },
        default: Some("0s"),
        doc: "How long clients may resolve the name of a restarted node to its previous IP address. \
             For this time, the node does not get its leaderships back or take over those of a \
             drained node. Set it if a restart changes a node's IP address, as in Kubernetes.",
    },
    Setting {
        key: "cluster.rebalance-after",
        kind: Kind::Duration { min_ms: 0, max_ms: 7 * 86_400_000 },
        default: Some("5m"),
        doc: "Replicas are rebalanced automatically once all nodes have been reachable and no \
             replica has moved for this long, if a node's load differs from the average by more \
             than a quarter, or replicas or leaders belong in other racks. With 0s, \
             only `quipu cluster rebalance` moves them.",
    },
    Setting {
        key: "cluster.form-after",
        kind: Kind::Duration { min_ms: 0, max_ms: 600_000 },
        default: Some("3s"),
        doc: "How long a node with an empty data directory waits before it forms a cluster. If it \
             belonged to a cluster and lost its disk, the other nodes contact and reject it \
             within this time.",
    },
    Setting {
        key: "cluster.form-permit",
        kind: Kind::Text,
        default: Some(""),
        doc: "A file that the first node of cluster.bootstrap needs to form a cluster, and then \
             deletes. After the loss of all disks, the nodes therefore wait instead of forming an \
             empty cluster. The file is empty, or has a new UUID as the cluster's id.",
    },
    Setting {
        key: "cluster.form-permit-command",
        kind: Kind::Text,
        default: Some(""),
        doc: "The command that creates cluster.form-permit in your deployment. A waiting node \
             shows it, and never runs it.",
    },
    Setting {
        key: "listeners.client",
        kind: Kind::Address,
        default: Some("127.0.0.1:9192"),
        doc: "Where clients connect (gRPC).",
    },
    Setting {
        key: "listeners.client-advertise",
        kind: Kind::Text,
        default: Some(""),
        doc: "The host:port advertised to clients. If empty, the listener's own address is used, \
             which must then not be a wildcard.",
    },
    Setting {
        key: "listeners.peer",
        kind: Kind::Address,
        default: Some("127.0.0.1:9292"),
        doc: "Where other nodes connect.",
    },
    Setting {
        key: "listeners.peer-advertise",
        kind: Kind::Text,
        default: Some(""),
        doc: "The host:port advertised to other nodes. If empty, this node's entry in \
             cluster.bootstrap is used if node.id is set, or else the listener's own address.",
    },
    Setting {
        key: "listeners.metrics",
        kind: Kind::Address,
        default: Some("127.0.0.1:9644"),
        doc: "Where /metrics and /health/live, /health/started, /health/ready and /health/cluster \
              are served (HTTP).",
    },
    Setting {
        key: "listeners.kafka",
        kind: Kind::OptionalAddress,
        default: Some(""),
        doc: "Where Kafka clients connect. If empty, the port is closed; `quipu dev` uses \
             127.0.0.1:9092, or a free port if that one is in use. Open it on all nodes of a \
             cluster. It follows tls.client and auth.client. The client port and the Kafka ports divide limits.connections equally.",
    },
    Setting {
        key: "listeners.kafka-advertise",
        kind: Kind::Text,
        default: Some(""),
        doc: "The host:port advertised to the clients of listeners.kafka. If empty, the listener's \
             own address is used, which must then not be a wildcard.",
    },
    Setting {
        key: "listeners.kafka-external",
        kind: Kind::OptionalAddress,
        default: Some(""),
        doc: "A second Kafka port, for clients that reach the node under another name, for example \
             from outside a container network. If empty, the port is closed.",
    },
    Setting {
        key: "listeners.kafka-external-advertise",
        kind: Kind::Text,
        default: Some(""),
        doc: "The host:port advertised to the clients of listeners.kafka-external. If empty, the \
             listener's own address is used, which must then not be a wildcard.",
    },
    Setting {
        key: "listeners.schema-registry",
        kind: Kind::OptionalAddress,
        default: Some(""),
        doc: "Where the schema registry's HTTP API is served, for Confluent's serializers. If \
             empty, the port is closed; `quipu dev` uses 127.0.0.1:8081, or a free port if that \
             one is in use. It follows tls.client and auth.client. It takes a quarter of \
             limits.connections, at most 1,024.",
    },
    Setting {
        key: "listeners.http",
        kind: Kind::OptionalAddress,
        default: Some(""),
        doc: "Where the console and the HTTP API are served. If empty, the port is closed; `quipu \
             dev` uses 127.0.0.1:8080, or a free port if that one is in use. It follows \
             tls.client and auth.client. It takes a quarter of the connections that the schema \
             registry leaves, at most 1,024; one address may use half of them.",
    },
    Setting {
        key: "listeners.insecure",
        kind: Kind::OneOf(&["true", "false"]),
        default: Some("false"),
        doc: "Allows the node to listen beyond loopback without requiring TLS and logins, and \
             accepts tokens without TLS. Use it only if the network itself is protected.",
    },
    Setting {
        key: "kafka.create-topics",
        kind: Kind::OneOf(&["true", "false"]),
        default: Some("false"),
        doc: "Whether a topic is created when a Kafka client first uses it \
             and allows that, unless a policy sets `auto-create` for its name. \
             `quipu dev` sets it to true.",
    },
    Setting {
        key: "kafka.default-partitions",
        kind: Kind::Number { min: 1, max: 1_000 },
        default: Some("1"),
        doc: "Number of partitions of a topic that a Kafka client creates without choosing one, \
             unless a policy sets `partitions`. Kafka calls it num.partitions.",
    },
    Setting {
        key: "kafka.group-initial-delay",
        kind: Kind::Duration { min_ms: 0, max_ms: 300_000 },
        default: Some("3s"),
        doc: "How long an empty group of Kafka consumers waits for more members before it assigns \
             partitions, so that consumers that start together cause one rebalance. `quipu dev` \
             sets it to 0s.",
    },
    Setting {
        key: "kafka.group-session-timeout",
        kind: Kind::Duration { min_ms: 6_000, max_ms: 1_800_000 },
        default: Some("45s"),
        doc: "How long a Kafka consumer with group.protocol=consumer keeps its partitions without \
             a heartbeat. It applies when a consumer joins. Kafka calls it \
             group.consumer.session.timeout.ms.",
    },
    Setting {
        key: "journal.file-bytes",
        kind: Kind::Bytes { min: 4 * MIB, max: 4 * GIB },
        default: Some("64MiB"),
        doc: "Size of one journal file. Files are zero-filled once and recycled; larger ones \
             roll less often.",
    },
    Setting {
        key: "journal.tail-bytes",
        kind: Kind::Bytes { min: MIB, max: 16 * GIB },
        default: Some("32MiB"),
        doc: "Memory for recent entries, so that followers are served without reading the disk. \
             Entries that are not applied yet stay in memory beyond this limit, up to four times \
             as much.",
    },
    Setting {
        key: "journal.flush",
        kind: Kind::Flush,
        default: Some("always"),
        doc: "With \"always\", data is on disk before it is acknowledged. With a duration \
             (\"10ms\"), the journal is flushed at most this often; a power loss on a majority of \
             nodes may then lose acknowledged events.",
    },
    Setting {
        key: "storage.checkpoint-bytes",
        kind: Kind::Bytes { min: MIB, max: 64 * GIB },
        default: Some("128MiB"),
        doc: "A shard is checkpointed after this many bytes of journal. A lower value gives faster \
             restarts but more flushes.",
    },
    Setting {
        key: "storage.checkpoint-interval",
        kind: Kind::Duration { min_ms: 100, max_ms: 86_400_000 },
        default: Some("60s"),
        doc: "A shard with changes is checkpointed at least this often.",
    },
    Setting {
        key: "storage.min-free",
        kind: Kind::Bytes { min: 0, max: 1024 * GIB },
        default: Some("1GiB"),
        doc: "When free disk space falls below this (or below a tenth of the disk, if that is \
             less), the node refuses writes and its leaderships move to other nodes. Below a \
             quarter of that threshold, it also refuses entries replicated by other leaders. \
             Reads, offset commits and retention continue.",
    },
    Setting {
        key: "storage.retention-interval",
        kind: Kind::Duration { min_ms: 100, max_ms: 86_400_000 },
        default: Some("30s"),
        doc: "Interval between checks for data that is older than retention-time or exceeds \
             retention-bytes.",
    },
    Setting {
        key: "storage.group-retention",
        kind: Kind::Duration { min_ms: 0, max_ms: 36_500 * 86_400_000 },
        default: Some("0s"),
        doc: "A consumer group that has had no member and no offset commit for this long is \
             deleted with its positions; if it returns, it reads its topics again. With 0s, \
             groups never expire and positions are kept as long as the topics exist. Use the same \
             value on all nodes.",
    },
    Setting {
        key: "storage.scrub-interval",
        kind: Kind::Duration { min_ms: 0, max_ms: 30 * 86_400_000 },
        default: Some("24h"),
        doc: "All stored data is read and verified once per interval, and damaged data is fetched \
             from a peer. With 0s, damage is only detected when data is read.",
    },
    Setting {
        key: "storage.quarantine",
        kind: Kind::OneOf(&["auto", "refuse"]),
        default: Some("auto"),
        doc: "What to do if the journal is damaged in the middle, so that the node may have lost \
             votes and records. With auto, if every shard that the node hosts has a majority \
             without it, its data is moved to quarantine/ and it is rebuilt from the other nodes \
             under new replica ids. Otherwise, and with refuse, the node does not start and its \
             data is left untouched.",
    },
    Setting {
        key: "storage.journal-entries-kept",
        kind: Kind::Number { min: 0, max: 10_000_000 },
        default: Some("2000"),
        doc: "Number of Raft entries kept behind a checkpoint, so that a follower that was briefly \
             down needs no snapshot.",
    },
    Setting {
        key: "storage.journal-bytes-kept",
        kind: Kind::Bytes { min: 16 * MIB, max: 1024 * GIB },
        default: Some("512MiB"),
        doc: "Entries are purged regardless once this many journal bytes follow them, so that a \
             rarely written shard does not keep journal files from being recycled. A node that \
             was down for longer receives the missing data from the segments.",
    },
    Setting {
        key: "storage.journal-time-kept",
        kind: Kind::Duration { min_ms: 1_000, max_ms: 30 * 86_400_000 },
        default: Some("10m"),
        doc: "Older entries are purged regardless, even if nothing more is written, so that \
             deleted data also leaves the journal. A node that was down for half this long may \
             have to receive the missing data from the segments.",
    },
    Setting {
        key: "raft.heartbeat",
        kind: Kind::Duration { min_ms: 20, max_ms: 10_000 },
        default: Some("300ms"),
        doc: "Interval between the heartbeats of a shard leader.",
    },
    Setting {
        key: "raft.election-min",
        kind: Kind::Duration { min_ms: 100, max_ms: 60_000 },
        default: Some("1s"),
        doc: "Minimum election timeout. A follower that has not heard from its leader for \
             raft.election-max waits a further random time between the two timeouts, and then \
             starts an election. It does not wait if a majority has lost the leader's node.",
    },
    Setting {
        key: "raft.election-max",
        kind: Kind::Duration { min_ms: 200, max_ms: 120_000 },
        default: Some("2s"),
        doc: "Maximum election timeout, and how long a node may be silent before the others count \
             it as lost. They detect a broken connection immediately. It must be at least 1.5 \
             times raft.election-min, so that two nodes rarely start an election at the same time.",
    },
    Setting {
        key: "limits.connections",
        kind: Kind::Number { min: 1, max: 1_000_000 },
        default: Some("10000"),
        doc: "Maximum number of client connections; a client opens up to three to each node. It is \
             capped at about a fifth of the process's open file limit (LimitNOFILE, ulimit -Hn), \
             so that enough descriptors remain for partition files.",
    },
    Setting {
        key: "limits.connections-per-address",
        kind: Kind::Number { min: 1, max: 1_000_000 },
        default: Some("1000"),
        doc: "Maximum number of client connections from one IP address. Raise it if many clients \
             connect through one proxy or gateway.",
    },
    Setting {
        key: "limits.request-memory",
        kind: Kind::Bytes { min: 64 * MIB, max: 64 * GIB },
        default: Some("256MiB"),
        doc: "Maximum bytes of client requests held in memory. At the limit, the node stops \
             reading from connections.",
    },
    Setting {
        key: "limits.catch-up-rate",
        kind: Kind::Bytes { min: 64 << 10, max: 64 * GIB },
        default: Some("100MiB"),
        doc: "Maximum bytes per second that a node sends, in total, to replicas that are new or \
             far behind. The rate is reduced while it slows down appends. Normal log replication \
             to voters is not counted.",
    },
    Setting {
        key: "log.format",
        kind: Kind::OneOf(&["auto", "text", "json"]),
        default: Some("auto"),
        doc: "auto: text on a terminal, JSON elsewhere.",
    },
    Setting {
        key: "log.filter",
        kind: Kind::Text,
        default: Some("info,openraft=error"),
        doc: "Which log lines are written, for example \
             \"info,quipu_consensus=debug,openraft=error\". `quipu node log-level` changes the \
             levels of a running node for a limited time.",
    },
    Setting {
        key: "tracing.endpoint",
        kind: Kind::Text,
        default: Some(""),
        doc: "Collector for request spans (OTLP over gRPC), for example http://127.0.0.1:4317. \
             Without one, no spans are created. If a request carries a sampled trace context, its \
             span is a child of the sender's span.",
    },
    Setting {
        key: "tracing.one-in",
        kind: Kind::Number { min: 0, max: 1_000_000_000 },
        default: Some("0"),
        doc: "Sampling rate for requests without a trace context: one in this many is recorded. 1 \
             records all of them, 0 none.",
    },
    Setting {
        key: "canary.interval",
        kind: Kind::Duration { min_ms: 0, max_ms: 3_600_000 },
        default: Some("0s"),
        doc: "How often the node publishes a small event to the topic quipu.canary, as a client \
             would. It reads all events back and reports quipu_canary_roundtrip_seconds and \
             quipu_canary_lost_total, which must stay 0. 0s disables the canary.",
    },
];

/// The setting of a key.
#[must_use]
pub fn find(key: &str) -> Option<&'static Setting> {
    all().find(|setting| setting.key == key)
}

/// The reference page, as Markdown.
#[must_use]
pub fn reference() -> String {
    let mut page = String::from(
        "# Settings\n\nFile < environment < flag. A key `section.key` is written `[section] key = …` in \
         `quipu.toml`, `QUIPU_SECTION__KEY` in the environment (dashes become underscores) and \
         `--set section.key=…` on the command line. All take effect at start.\n\n\
         A duration is written in the same way in node settings, topic settings, flags and \
         positions: numbers with the units `w`, `d`, `h`, `m`, `s` and `ms`, largest first, as in \
         `250ms`, `1h30m` or `2 weeks`. The last number may have a fraction if its unit is `h` or \
         smaller, as in `1.5h`. ISO 8601 (`PT90M`) is accepted too. A day has 24 hours, and there \
         are no months or years. Settings are rounded down to milliseconds.\n\n\
         | Key | Value | Default | Meaning |\n|---|---|---|---|\n",
    );

    for setting in all() {
        let default = match setting.default {
            None => "required".to_owned(),
            Some("") => "empty".to_owned(),
            Some(text) => format!("`{text}`"),
        };
        let line =
            format!("| `{}` | {} | {default} | {} |\n", setting.key, setting.kind, setting.doc);
        page.push_str(&line);
    }

    page.push_str(
        "\n## Topic settings\n\nSet these with `--config KEY=VALUE` in `quipu topic create` and \
         `quipu topic alter`. `quipu topic describe` shows a topic's values, including the \
         defaults.\n\n| Key | Value | Meaning |\n|---|---|---|\n",
    );
    for key in KEYS {
        page.push_str(&format!("| `{}` | {} | {} |\n", key.name, key.values, key.doc));
    }
    page
}

impl std::fmt::Display for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        use quipu_types::ByteCount;
        match self {
            Self::Number { min, max } => write!(f, "number {min} to {max}"),
            Self::Bytes { min, max } => {
                write!(f, "size {} to {}", ByteCount::new(*min), ByteCount::new(*max))
            }
            Self::Duration { min_ms, max_ms } => {
                write!(f, "duration {} to {}", print_duration(*min_ms), print_duration(*max_ms))
            }
            Self::Address => f.write_str("ip:port"),
            Self::OptionalAddress => f.write_str("ip:port, or empty"),
            Self::Text => f.write_str("text"),
            Self::Secret => f.write_str("file:PATH or env:NAME"),
            Self::Peers => f.write_str("list of host:port or id@host:port"),
            Self::OneOf(words) => f.write_str(&words.join(", ")),
            Self::Flush => f.write_str("always, or a duration"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelled_key_gets_a_suggestion() {
        assert_eq!(nearest("journal.file-byte"), Some("journal.file-bytes"));
        assert_eq!(nearest("raft.hartbeat"), Some("raft.heartbeat"));
        assert_eq!(nearest("completely.different"), None);
    }

    #[test]
    fn every_setting_has_a_line_in_the_reference() {
        let page = reference();
        for setting in all() {
            assert!(page.contains(&format!("| `{}` |", setting.key)), "{}", setting.key);
        }
    }
}
