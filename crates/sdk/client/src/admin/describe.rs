//! Descriptions of topics and of the cluster, as servers report them. Field names are those of the
//! CLI's JSON.

use std::collections::BTreeMap;

use quipu_proto::v1::{self, NodeState, PartitionArchive, ReplicaRole};
use quipu_types::health::{NodeWarning, Problem, sentences};
use quipu_types::{OffsetGaps, TopicId};
use serde::{Serialize, Serializer};

use super::{Approval, ConfigEntry, DiskUsage, ReplicaMove, SnapshotReceipt, StorageFull, Traffic};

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
    /// The backup from which the topic is being restored. It is not served meanwhile.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restoring: Option<String>,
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
    /// Set if the topic is or was archived, and `size_bytes` is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archive: Option<PartitionArchive>,
    /// The shard to which it is moving, if any.
    pub moving_to: Option<u32>,
    /// The offsets that restores have left unused. They are known if `log_start` is.
    #[serde(skip)]
    pub gaps: OffsetGaps,
}

impl PartitionDescription {
    /// The size of its records, including those that are only in the archive.
    #[must_use]
    pub fn total_bytes(&self) -> Option<u64> {
        let with_archive =
            self.archive.map(|it| it.archived_bytes.saturating_add(it.unarchived_bytes));
        with_archive.or(self.size_bytes)
    }
}

/// The cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ClusterDescription {
    /// Its identity.
    pub cluster_id: String,
    /// The node that produced this description.
    pub answering_node: u64,
    /// Whether `answering_node` was removed, or is cut off from the majority. Nodes and leaders
    /// that it reports as missing may then be working.
    pub is_isolated: bool,
    /// The time of the last complete backup, in milliseconds since 1970.
    pub last_backup_ms: Option<i64>,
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
    /// The cluster's health problems. Each is serialized as its human-readable message.
    #[serde(serialize_with = "as_sentences")]
    pub problems: Vec<Problem>,
    /// Replica moves that are planned but have not started yet.
    pub planned_moves: Vec<ReplicaMove>,
    /// Nodes that were removed; their ids are never used again.
    pub removed_nodes: Vec<u64>,
    /// The format level the cluster is finalized at.
    pub format_level: u32,
    /// The responding node's clock, in milliseconds since 1970.
    pub wall_ms: i64,
    /// The time by the clocks of most nodes, in milliseconds since 1970.
    pub time_ms: i64,
    /// The number of certificates in the responding node's revocation lists, if it uses TLS.
    pub revoked_certificates: Option<u64>,
    /// The addresses that the responding node advertises to Kafka clients, by listener.
    pub kafka_addresses: BTreeMap<String, String>,
    /// The reason why the responding node rejects writes. `None` while it accepts them.
    pub storage_full: Option<StorageFull>,
    /// The disk of the responding node's data directory. `None` until it has been measured.
    pub data_disk: Option<DiskUsage>,
    /// The disk of the responding node's journal, if that has its own.
    pub journal_disk: Option<DiskUsage>,
    /// Bytes that clients produced to and fetched from the responding node. `None` if the node does
    /// not report this.
    pub traffic: Option<Traffic>,
    /// Warnings about weak settings of the responding node.
    pub warnings: Vec<NodeWarning>,
}

fn as_sentences<S: Serializer>(problems: &[Problem], serializer: S) -> Result<S::Ok, S::Error> {
    sentences(problems).serialize(serializer)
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
    /// Whether it is active, drained or being removed.
    pub state: NodeState,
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

/// The progress of a node's replica of a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ReplicaDescription {
    /// The node that holds the replica.
    pub node_id: u64,
    /// The shard that hosts the partition.
    pub shard: u32,
    /// Its role in the shard's Raft group.
    pub role: ReplicaRole,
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

impl ReplicaDescription {
    pub(crate) fn from_proto(replica: v1::DescribeReplicaResponse) -> Self {
        Self {
            node_id: replica.node_id,
            shard: replica.shard,
            role: replica.role(),
            log_start: replica.log_start,
            high_watermark: replica.high_watermark,
            size_bytes: replica.size_bytes,
            last_index: replica.last_index,
            committed_index: replica.committed_index,
            applied_index: replica.applied_index,
            receiving: replica.receiving,
        }
    }
}

impl TopicDescription {
    /// Whether the topic is a store, whose keys are streams.
    #[must_use]
    pub fn is_store(&self) -> bool {
        self.config.iter().any(|it| it.key == quipu_types::stream::SETTING && it.value == "on")
    }

    /// Whether the topic rejects events until it is approved.
    #[must_use]
    pub fn awaits_approval(&self) -> bool {
        self.approval.as_ref().is_some_and(|approval| approval.ticket.is_none())
    }

    pub(crate) fn from_proto(topic: v1::TopicDescription) -> Self {
        let id = TopicId::from_slice(&topic.topic_id);
        Self {
            name: topic.name,
            topic_id: id.map(|id| id.to_string()).unwrap_or_default(),
            replication: topic.replication,
            partitions: topic.partitions.into_iter().map(partition_from_proto).collect(),
            config: topic.config,
            approval: topic.approval,
            restoring: topic.restoring,
        }
    }
}

fn partition_from_proto(partition: v1::PartitionDescription) -> PartitionDescription {
    PartitionDescription {
        index: partition.index,
        shard: partition.shard,
        leader: partition.leader_node,
        replicas: partition.replica_nodes,
        log_start: partition.log_start,
        high_watermark: partition.high_watermark,
        size_bytes: partition.size_bytes,
        archive: partition.archive,
        moving_to: partition.moving_to_shard,
        gaps: v1::OffsetGap::parse_list(&partition.gaps),
    }
}

impl ClusterDescription {
    pub(crate) fn from_proto(cluster: v1::DescribeClusterResponse) -> Self {
        Self {
            cluster_id: cluster.cluster_id,
            answering_node: cluster.answering_node,
            is_isolated: cluster.is_isolated,
            last_backup_ms: cluster.last_backup_ms,
            controller: cluster.controller_node,
            nodes: cluster.nodes.into_iter().map(node_from_proto).collect(),
            shards: cluster.shards.into_iter().map(shard_from_proto).collect(),
            topics: cluster.topics,
            partitions: cluster.partitions,
            is_healthy: cluster.is_healthy,
            problems: cluster.problems.into_iter().map(Into::into).collect(),
            planned_moves: cluster.planned_moves.into_iter().map(ReplicaMove::from_proto).collect(),
            removed_nodes: cluster.removed_nodes,
            format_level: cluster.format_level,
            warnings: cluster.warnings.into_iter().map(Into::into).collect(),
            wall_ms: cluster.wall_ms,
            time_ms: cluster.time_ms.unwrap_or(cluster.wall_ms),
            kafka_addresses: cluster.kafka_addresses,
            revoked_certificates: cluster.revoked_certificates,
            storage_full: cluster.storage_full,
            data_disk: cluster.data_disk,
            journal_disk: cluster.journal_disk,
            traffic: cluster.traffic,
        }
    }
}

pub(super) fn node_from_proto(node: v1::Node) -> NodeDescription {
    NodeDescription {
        state: node.state(),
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

fn shard_from_proto(shard: v1::ShardDescription) -> ShardDescription {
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
