//! Descriptions of topics and of the cluster, as servers report them. Field names are those of the
//! CLI's JSON.

use quipu_proto::v1;
use quipu_types::TopicId;
use serde::Serialize;

use super::ReplicaMove;
use super::approval::Approval;

/// A topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TopicDescription {
    /// Its name.
    pub name: String,
    /// Its identity, as a UUID.
    pub topic_id: String,
    /// Replicas of each partition.
    pub replication: u32,
    /// Its partitions, ordered by index.
    pub partitions: Vec<PartitionDescription>,
    /// All of its configuration keys, with their values.
    pub config: Vec<ConfigEntry>,
    /// Set if the topic needed a change ticket when it was created.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub approval: Option<Approval>,
}

/// A partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PartitionDescription {
    /// Its index in the topic.
    pub index: u32,
    /// The shard that hosts it.
    pub shard: u32,
    /// The node that leads it. `None` during an election.
    pub leader: Option<u64>,
    /// Nodes with a replica; the first is preferred as leader.
    pub replicas: Vec<u64>,
    /// First kept offset, as the responding node knows it.
    pub log_start: Option<u64>,
    /// Next offset to be written, as the responding node knows it.
    pub high_watermark: Option<u64>,
    /// Bytes on the responding node's disk.
    pub size_bytes: Option<u64>,
    /// The shard to which it is moving, if any.
    pub moving_to: Option<u32>,
}

/// A key of a topic's configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ConfigEntry {
    /// The key.
    pub key: String,
    /// Its value.
    pub value: String,
    /// Whether the value is the default, because neither the topic nor a policy sets the key.
    pub is_default: bool,
    /// The pattern of the policy that sets it. `None` if the topic sets it or the default applies.
    pub policy: Option<String>,
}

/// The cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ClusterDescription {
    /// Its identity.
    pub cluster_id: String,
    /// The node that produced this description.
    pub answering_node: u64,
    /// Whether that node was removed, or is cut off from the majority. Nodes and leaders that it
    /// reports as missing may then be working.
    pub is_isolated: bool,
    /// The leader of the metadata group.
    pub controller: Option<u64>,
    /// All nodes.
    pub nodes: Vec<NodeDescription>,
    /// All shards.
    pub shards: Vec<ShardDescription>,
    /// Number of topics.
    pub topics: u32,
    /// Number of partitions.
    pub partitions: u32,
    /// Whether the cluster has no problems.
    pub is_healthy: bool,
    /// The cluster's problems, one sentence each.
    pub problems: Vec<String>,
    /// Replica moves that are planned but have not started yet.
    pub planned_moves: Vec<ReplicaMove>,
    /// Nodes that were removed; their ids are never used again.
    pub removed_nodes: Vec<u64>,
    /// The format level the cluster is finalized at.
    pub format_level: u32,
    /// The responding node's clock, in milliseconds since 1970.
    pub wall_ms: i64,
    /// The reason why the responding node rejects writes. `None` while it accepts them.
    pub storage_full: Option<StorageFull>,
    /// Bytes that clients produced to and fetched from the responding node. `None` if the node does
    /// not report this.
    pub traffic: Option<Traffic>,
    /// The weaknesses of the responding node's settings.
    pub warnings: Vec<NodeWarning>,
}

/// A weakness of a node's settings or certificates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NodeWarning {
    /// The subject: `security` or `kafka`.
    pub kind: String,
    /// What is wrong.
    pub problem: String,
    /// What to do.
    pub advice: String,
    /// Whether the operator has chosen this state with `listeners.insecure`.
    pub is_accepted: bool,
}

/// Bytes of batches that clients sent to a node and read from it since it started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Traffic {
    /// Bytes acknowledged, excluding duplicates.
    pub bytes_in: u64,
    /// Bytes fetched.
    pub bytes_out: u64,
    /// When the node's counters started, in milliseconds since 1970.
    pub since_ms: i64,
}

/// A disk that is too full to accept writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct StorageFull {
    /// Bytes that are free.
    pub free_bytes: u64,
    /// Bytes that must be free.
    pub required_bytes: u64,
}

/// A node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NodeDescription {
    /// Its id.
    pub node_id: u64,
    /// Where clients reach it.
    pub address: String,
    /// Its rack (failure domain).
    pub rack: String,
    /// Whether it is alive, as seen from the responding node.
    pub is_alive: bool,
    /// Its software version.
    pub version: String,
    /// The oldest format level it reads and writes, as of its last start.
    pub level_min: u32,
    /// The newest format level that it reads and writes.
    pub level_max: u32,
    /// Its state: `active`, `drained` or `decommissioning`.
    pub state: &'static str,
    /// Until when it is drained, milliseconds since 1970.
    pub drained_until_ms: Option<u64>,
    /// Whether the drain ends earlier if the node restarts.
    pub drained_until_restart: bool,
}

/// A shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ShardDescription {
    /// Its id.
    pub shard: u32,
    /// The node that leads it.
    pub leader: Option<u64>,
    /// Its Raft term.
    pub term: u64,
    /// Nodes with a replica.
    pub replicas: Vec<u64>,
    /// Last committed entry, as the responding node's replica knows it.
    pub committed_index: Option<u64>,
    /// Last applied entry, as the responding node's replica knows it.
    pub applied_index: Option<u64>,
    /// Partitions it hosts.
    pub partitions: u32,
    /// Nodes whose replicas will be removed once the nodes in `replicas` have taken over.
    pub leaving: Vec<u64>,
    /// Nodes whose replicas count towards the quorum. During a move they differ from `replicas`.
    /// Empty if the responding node does not know them.
    pub voters: Vec<u64>,
    /// Whether it holds no partitions, consumer groups or metadata.
    pub is_empty: bool,
}

/// The checksum of one replica of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct PartitionChecksum {
    /// The node that holds the replica.
    pub node_id: u64,
    /// First offset it covers.
    pub log_start: u64,
    /// First offset after the covered range.
    pub high_watermark: u64,
    /// CRC32C over the stored bytes.
    pub crc32c: u32,
}

/// The progress of a node's replica of a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ReplicaDescription {
    /// The node that holds the replica.
    pub node_id: u64,
    /// The shard that hosts the partition.
    pub shard: u32,
    /// `leader`, `follower`, `learner`, `candidate`, `stopped`.
    pub role: String,
    /// First offset. `None` while the partition is not open on that node.
    pub log_start: Option<u64>,
    /// Next offset to be assigned.
    pub high_watermark: Option<u64>,
    /// Bytes on disk.
    pub size_bytes: u64,
    /// The last entry in the replica's Raft log.
    pub last_index: Option<u64>,
    /// The last entry that the replica knows to be committed.
    pub committed_index: Option<u64>,
    /// The last entry that the replica has applied.
    pub applied_index: Option<u64>,
    /// The shard snapshot that the replica is receiving, if any.
    pub receiving: Option<SnapshotReceipt>,
}

/// The progress of a snapshot transfer since it started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct SnapshotReceipt {
    /// Bytes received.
    pub bytes: u64,
    /// Records received, over all partitions of the shard.
    pub records: u64,
    /// Records still to be received.
    pub records_missing: u64,
    /// Milliseconds since the transfer started.
    pub elapsed_ms: u64,
}

impl ReplicaDescription {
    pub(crate) fn from_proto(replica: v1::DescribeReplicaResponse) -> Self {
        let role = match replica.role() {
            v1::ReplicaRole::Unspecified => "unknown",
            v1::ReplicaRole::Leader => "leader",
            v1::ReplicaRole::Follower => "follower",
            v1::ReplicaRole::Learner => "learner",
            v1::ReplicaRole::Candidate => "candidate",
            v1::ReplicaRole::Stopped => "stopped",
        };
        Self {
            node_id: replica.node_id,
            shard: replica.shard,
            role: role.to_owned(),
            log_start: replica.log_start,
            high_watermark: replica.high_watermark,
            size_bytes: replica.size_bytes,
            last_index: replica.last_index,
            committed_index: replica.committed_index,
            applied_index: replica.applied_index,
            receiving: replica.receiving.map(|receipt| SnapshotReceipt {
                bytes: receipt.bytes,
                records: receipt.records,
                records_missing: receipt.records_missing,
                elapsed_ms: receipt.elapsed_ms,
            }),
        }
    }
}

impl TopicDescription {
    pub(crate) fn from_proto(topic: v1::TopicDescription) -> Self {
        let id = TopicId::from_slice(&topic.topic_id);
        Self {
            name: topic.name,
            topic_id: id.map(|id| id.to_string()).unwrap_or_default(),
            replication: topic.replication,
            partitions: topic.partitions.into_iter().map(partition).collect(),
            config: topic.config.into_iter().map(config_entry).collect(),
            approval: topic.approval.map(Approval::from),
        }
    }
}

fn partition(partition: v1::PartitionDescription) -> PartitionDescription {
    PartitionDescription {
        index: partition.index,
        shard: partition.shard,
        leader: partition.leader_node,
        replicas: partition.replica_nodes,
        log_start: partition.log_start,
        high_watermark: partition.high_watermark,
        size_bytes: partition.size_bytes,
        moving_to: partition.moving_to_shard,
    }
}

fn config_entry(entry: v1::ConfigEntry) -> ConfigEntry {
    ConfigEntry {
        key: entry.key,
        value: entry.value,
        is_default: entry.is_default,
        policy: entry.policy,
    }
}

impl ClusterDescription {
    pub(crate) fn from_proto(cluster: v1::DescribeClusterResponse) -> Self {
        Self {
            cluster_id: cluster.cluster_id,
            answering_node: cluster.answering_node,
            is_isolated: cluster.is_isolated,
            controller: cluster.controller_node,
            nodes: cluster.nodes.into_iter().map(node).collect(),
            shards: cluster.shards.into_iter().map(shard).collect(),
            topics: cluster.topics,
            partitions: cluster.partitions,
            is_healthy: cluster.is_healthy,
            problems: cluster.problems,
            planned_moves: cluster.planned_moves.into_iter().map(ReplicaMove::from_proto).collect(),
            removed_nodes: cluster.removed_nodes,
            format_level: cluster.format_level,
            warnings: Vec::from_iter(cluster.warnings.into_iter().map(
                |v1::NodeWarning { kind, problem, advice, is_accepted }| NodeWarning {
                    kind,
                    problem,
                    advice,
                    is_accepted,
                },
            )),
            wall_ms: cluster.wall_ms,
            storage_full: cluster.storage_full.map(|full| StorageFull {
                free_bytes: full.free_bytes,
                required_bytes: full.required_bytes,
            }),
            traffic: cluster.traffic.map(|traffic| Traffic {
                bytes_in: traffic.bytes_in,
                bytes_out: traffic.bytes_out,
                since_ms: traffic.since_ms,
            }),
        }
    }
}

fn node(node: v1::Node) -> NodeDescription {
    let state = match node.state() {
        v1::NodeState::Active => "active",
        v1::NodeState::Drained => "drained",
        v1::NodeState::Decommissioning => "decommissioning",
    };
    NodeDescription {
        state,
        drained_until_ms: (node.drained_until_ms > 0).then_some(node.drained_until_ms),
        drained_until_restart: node.drained_until_restart,
        node_id: node.node_id,
        address: node.address,
        rack: node.rack,
        is_alive: node.is_alive,
        version: node.version,
        level_min: node.level_min,
        level_max: node.level_max,
    }
}

fn shard(shard: v1::ShardDescription) -> ShardDescription {
    ShardDescription {
        shard: shard.shard,
        leader: shard.leader_node,
        term: shard.term,
        replicas: shard.replica_nodes,
        committed_index: shard.committed_index,
        applied_index: shard.applied_index,
        partitions: shard.partitions,
        leaving: shard.leaving_nodes,
        voters: shard.voter_nodes,
        is_empty: shard.is_empty,
    }
}
