//! Reasons for which the state machine rejects a command. A refusal is the same on every replica
//! and has no effect.

use std::time::Duration;

use quipu_access::InvalidAccess;
use quipu_consensus::IdentityConflict;
use quipu_types::queue::QueueError;
use quipu_types::{
    ClusterId, DirectoryId, FormatLevel, Incarnation, LevelRange, MoveId, NodeId, OperationError,
    PartitionIndex, ShardId, TopicId, TopicName, comma_separated, limits,
};
use serde::{Deserialize, Serialize};

use crate::approval::ApprovalRefusal;
use crate::names::NameRefusal;
use crate::policy::{POLICIES_MAX, TopicPattern};
use crate::schemas::SchemaRefusal;
use crate::topic_config::InvalidConfig;

/// Backoff before a retry while the cluster is starting.
const SOON: Duration = Duration::from_millis(100);

/// Why a command was rejected. Sent between nodes as JSON; the variant names are never persisted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError, Serialize, Deserialize)]
#[op(no_effect)]
pub enum Refusal {
    /// A change of roles, users or tokens is invalid.
    #[error(transparent)]
    Access(#[from] InvalidAccess),
    /// The topic cannot be approved.
    #[error(transparent)]
    #[op(InvalidApproval)]
    Approval(#[from] ApprovalRefusal),
    /// The change violates a rule for queues.
    #[error(transparent)]
    Queue(#[from] QueueError),
    /// The command conflicts with a restore, or a step of one is invalid.
    #[error(transparent)]
    Restore(#[from] crate::restoring::RestoreRefusal),
    /// The erasure cannot start.
    #[error(transparent)]
    Erasure(#[from] crate::erasures::ErasureRefusal),
    /// The schema registry rejects the change.
    #[error(transparent)]
    Schema(#[from] SchemaRefusal),
    /// The command conflicts with an alias or with the naming rule.
    #[error(transparent)]
    Name(#[from] NameRefusal),
    /// The name is taken.
    #[error("topic {name} already exists")]
    #[op(TopicExists, topic = name)]
    TopicExists {
        /// The name.
        name: TopicName,
    },
    /// A topic with a different name already has this id.
    #[error("topic id {id} is taken by another topic")]
    #[op(Internal, topic_id = id)]
    TopicIdTaken {
        /// The id.
        id: TopicId,
    },
    /// No topic has the name.
    #[error("there is no topic {name}")]
    #[op(UnknownTopic, topic = name)]
    UnknownTopic {
        /// The name.
        name: TopicName,
    },
    /// The name now belongs to a different topic.
    #[error("topic {name} was deleted and created again: its id is no longer {given}")]
    #[op(UnknownTopicId, topic = name, actual = given, topic_id = known)]
    StaleTopicId {
        /// The name.
        name: TopicName,
        /// The id the caller meant.
        given: TopicId,
        /// The id the name has now.
        known: TopicId,
    },
    /// No topic has the id.
    #[error(
        "there is no topic with id {id}: it was deleted, and may have been recreated under the same name"
    )]
    #[op(UnknownTopicId, topic_id = id)]
    UnknownTopicId {
        /// The id.
        id: TopicId,
    },
    /// Partitions cannot be removed, because their records would be lost.
    #[error(
        "topic {name} has {existing} partitions and cannot have fewer: specify a higher count, \
         not {given}"
    )]
    #[op(InvalidPartitions, topic = name, actual = given, existing)]
    FewerPartitions {
        /// The topic's name.
        name: TopicName,
        /// The requested count.
        given: u32,
        /// The current count.
        existing: u32,
    },
    /// The partition of a stream depends on the number of partitions.
    #[error(
        "topic {name} is a store and keeps its {existing} partitions, because a stream cannot \
         change its partition: create another store"
    )]
    #[op(InvalidPartitions, topic = name, existing)]
    StorePartitions {
        /// The topic's name.
        name: TopicName,
        /// The current count.
        existing: u32,
    },
    /// Too few or too many partitions for one topic.
    #[error("a topic has 1 to {} partitions, not {given}", limits::TOPIC_PARTITIONS_MAX)]
    #[op(InvalidPartitions, limit = limits::TOPIC_PARTITIONS_MAX, actual = given)]
    InvalidPartitions {
        /// The requested count.
        given: u32,
    },
    /// The cluster's partition limit would be exceeded.
    #[error(
        "the cluster has {existing} of at most {} partitions; {given} more do not fit",
        limits::CLUSTER_PARTITIONS_MAX
    )]
    #[op(InvalidPartitions, limit = limits::CLUSTER_PARTITIONS_MAX, actual = given, existing)]
    TooManyPartitions {
        /// The requested count.
        given: u32,
        /// The number of partitions in the cluster.
        existing: usize,
    },
    /// The replication factor is out of range for the cluster.
    #[error("replication {given} is out of range: use 1 to {max}{}", node_limit_suffix(*nodes))]
    #[op(InvalidReplication, limit = max, actual = given, nodes)]
    InvalidReplication {
        /// The requested factor.
        given: u8,
        /// The highest possible factor.
        max: u8,
        /// Registered nodes.
        nodes: usize,
    },
    /// A topic setting is invalid.
    #[error(transparent)]
    InvalidConfig(InvalidConfig),
    /// No policy has the pattern.
    #[error("there is no policy for {pattern}")]
    #[op(UnknownPolicy, pattern)]
    UnknownPolicy {
        /// The pattern.
        pattern: TopicPattern,
    },
    /// The number of policies is limited, because every topic is matched against every pattern.
    #[error("the limit of {POLICIES_MAX} policies is reached: delete one first")]
    #[op(InvalidPolicy, limit = POLICIES_MAX)]
    TooManyPolicies,
    /// The cluster has no shards yet.
    #[error("the cluster is being formed: not all of its nodes have registered yet")]
    #[op(ControllerUnavailable, retry = SOON)]
    NotFormed,
    /// The node id belongs to another data directory.
    #[error("{}", IdentityConflict::OtherDirectory { node: *node, known: *known, given: *given })]
    #[op(WrongNode, node, expected = known, found = given)]
    NodeIdTaken {
        /// The node.
        node: NodeId,
        /// The directory it registered with.
        known: DirectoryId,
        /// The directory that claims its id.
        given: DirectoryId,
    },
    /// The directory is older than the one that registered.
    #[error("{}", IdentityConflict::OldDirectory { node: *node, known: *known, given: *given })]
    #[op(WrongNode, node, expected = known, found = given)]
    OldDirectory {
        /// The node.
        node: NodeId,
        /// The last registered incarnation.
        known: Incarnation,
        /// The incarnation in the request.
        given: Incarnation,
    },
    /// The directory belongs to another node id.
    #[error(
        "data directory {directory} belongs to node {known}, not to node {given}: give the node \
         its own id, or an empty directory"
    )]
    #[op(WrongNode, directory, expected = known, found = given)]
    DirectoryTaken {
        /// The directory.
        directory: DirectoryId,
        /// The node that owns the directory.
        known: NodeId,
        /// The node that claims it.
        given: NodeId,
    },
    /// No node has the id.
    #[error("there is no node {node}")]
    #[op(UnknownNode, node)]
    UnknownNode {
        /// The id.
        node: NodeId,
    },
    /// The node was decommissioned.
    #[error("{}", IdentityConflict::Removed { node: *node })]
    #[op(WrongNode, node)]
    NodeRemoved {
        /// The node.
        node: NodeId,
    },
    /// A node was drained, restarted or decommissioned after the proposer had found the drain safe.
    #[error("the state of a node changed while the drain of node {node} was checked: repeat it")]
    #[op(NodeNeeded, node)]
    DrainOutdated {
        /// The node to drain.
        node: NodeId,
    },
    /// The node still hosts replicas.
    #[error(
        "node {node} holds replicas of {shards} shards: decommission it, and it is removed \
         automatically once they have moved"
    )]
    #[op(NodeInUse, node, shards)]
    NodeInUse {
        /// The node.
        node: NodeId,
        /// The number of shards with a replica on it.
        shards: usize,
    },
    /// Too few nodes would remain for the replicas.
    #[error("{}", too_few_nodes_message(*node, *left, topics, *topics_total))]
    #[op(InvalidPlacement, node, actual = left, topics = comma_separated(topics))]
    TooFewNodes {
        /// The node to decommission.
        node: NodeId,
        /// The number of remaining nodes that may host replicas.
        left: usize,
        /// The first few topics that have more than `left` replicas.
        topics: Vec<TopicName>,
        /// The total number of such topics.
        topics_total: usize,
    },
    /// A shard's other replicas can never form a quorum without the node.
    #[error(
        "shard {shard} has {replicas} replica(s), one of them on node {node}: the others are not \
         a majority without it, so it cannot be rebuilt from them"
    )]
    #[op(InvalidPlacement, node, shard, actual = replicas, required = 3)]
    TooFewReplicas {
        /// The node that is to be rebuilt.
        node: NodeId,
        /// A shard that has a replica on the node.
        shard: ShardId,
        /// The shard's replication factor.
        replicas: u8,
    },
    /// A shard's other replicas cannot currently form a quorum without the node.
    #[error(
        "of the {replicas} replicas of shard {shard} only {whole} are intact without node {node}: \
         another node is being rebuilt, which must finish first"
    )]
    #[op(InvalidPlacement, retry = SOON, node, shard, actual = whole, required = replicas / 2 + 1)]
    TooFewWhole {
        /// The node that is to be rebuilt.
        node: NodeId,
        /// A shard that has a replica on the node.
        shard: ShardId,
        /// The number of intact replicas on other nodes.
        whole: usize,
        /// The shard's replication factor.
        replicas: u8,
    },
    /// The node was assigned more replicas while the quorums of its shards were being confirmed.
    #[error("the shards of node {node} have just changed: retry the request")]
    #[op(InvalidPlacement, retry = SOON, node)]
    ShardsChanged {
        /// The node.
        node: NodeId,
    },
    /// No node that may hold replicas is in the rack.
    #[error(
        "no node of rack {rack:?} can lead: use a rack that `quipu node list` shows, or \
         set node.rack"
    )]
    #[op(InvalidPlacement, rack)]
    UnknownRack {
        /// The first 100 characters of the rack's name.
        rack: String,
    },
    /// No shard has the id.
    #[error("there is no shard {shard}")]
    #[op(UnknownShard, shard)]
    UnknownShard {
        /// The id.
        shard: ShardId,
    },
    /// The requested placement of a shard is invalid.
    #[error("invalid placement for shard {shard}: {reason}")]
    #[op(InvalidPlacement, shard, reason)]
    InvalidPlacement {
        /// The shard.
        shard: ShardId,
        /// What is wrong.
        reason: String,
    },
    /// The topic has no such partition.
    #[error("topic {name} has partitions 0 to {}, not {given}", partitions.saturating_sub(1))]
    #[op(UnknownPartition, topic = name, partition = given, existing = partitions)]
    UnknownPartition {
        /// The topic's name.
        name: TopicName,
        /// The requested partition.
        given: PartitionIndex,
        /// The topic's partition count.
        partitions: usize,
    },
    /// The move is no longer in progress.
    #[error("move {by} of partition {partition} of topic {name} was cancelled")]
    #[op(InvalidPlacement, topic = name, partition, move = by)]
    MoveCalledOff {
        /// The topic's name.
        name: TopicName,
        /// The partition index.
        partition: PartitionIndex,
        /// The move.
        by: MoveId,
    },
    /// A node does not support the cluster's format level, so it would be unable to read what the
    /// other nodes write.
    #[error(
        "the cluster is finalized at format level {known}, node {node} reads and writes {levels}: \
         start it with a release that supports level {known}, like the other nodes"
    )]
    #[op(LevelUnsupported, node, expected = known, found = levels)]
    LevelNotRead {
        /// The node.
        node: NodeId,
        /// The cluster's finalized level.
        known: FormatLevel,
        /// The levels that the node supports.
        levels: LevelRange,
    },
    /// Some nodes do not support the level.
    #[error(
        "format level {given} cannot be finalized: {}. Start them with a release that supports \
         it, or remove nodes that are permanently lost",
        describe_unsupported_nodes(behind)
    )]
    #[op(
        LevelUnsupported,
        actual = given,
        nodes =  comma_separated(behind.iter().map(|(node, _)| *node))
    )]
    LevelNotEverywhere {
        /// The requested level.
        given: FormatLevel,
        /// The nodes that do not support it, with their supported ranges.
        behind: Vec<(NodeId, LevelRange)>,
    },
    /// The finalized level cannot be lowered.
    #[error("the cluster is finalized at format level {known} and cannot be lowered to {given}")]
    #[op(LevelUnsupported, actual = given, expected = known)]
    LevelFalls {
        /// The requested level.
        given: FormatLevel,
        /// The cluster's finalized level.
        known: FormatLevel,
    },
    /// The cluster has a different id.
    #[error("this cluster is {known}, not {given}")]
    #[op(WrongCluster, expected = known, found = given)]
    WrongCluster {
        /// The cluster's id.
        known: ClusterId,
        /// The id in the command.
        given: ClusterId,
    },
}

fn describe_unsupported_nodes(behind: &[(NodeId, LevelRange)]) -> String {
    let descriptions = behind.iter().map(|(node, levels)| format!("node {node} has {levels}"));
    descriptions.collect::<Vec<_>>().join(", ")
}

fn too_few_nodes_message(node: NodeId, left: usize, topics: &[TopicName], total: usize) -> String {
    if left == 0 {
        return format!("node {node} is the only one that holds events: add a node first");
    }

    let names = topics.iter().map(TopicName::as_str).collect::<Vec<_>>().join(", ");
    let more = match total.saturating_sub(topics.len()) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    format!(
        "removing node {node} would leave {left} node(s), but these topics have more replicas: \
         {names}{more}. Add a node first, or reduce them to {left} replica(s): `quipu node \
         decommission {node} --lower-replication` for all of them, `quipu topic set-replication \
         TOPIC {left}` for one"
    )
}

fn node_limit_suffix(nodes: usize) -> String {
    if nodes < usize::from(limits::REPLICATION_MAX) {
        format!(", the number of nodes ({nodes})")
    } else {
        String::new()
    }
}

impl From<InvalidConfig> for Refusal {
    fn from(invalid: InvalidConfig) -> Self {
        Self::InvalidConfig(invalid)
    }
}
