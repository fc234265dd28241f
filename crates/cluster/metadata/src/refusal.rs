//! Reasons for which the state machine rejects a command. A refusal is the same on every replica
//! and has no effect.

use std::time::Duration;

use quipu_access::InvalidAccess;
use quipu_types::marker::rejection::REMOVED;
use quipu_types::{
    ClusterId, DirectoryId, ErrorCode, FormatLevel, Incarnation, LevelRange, MoveId, NodeId,
    PartitionIndex, Retry, ShardId, TopicId, TopicName, limits,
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
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Refusal {
    /// A change of roles, users or tokens is invalid.
    #[error(transparent)]
    Access(#[from] InvalidAccess),
    /// The topic cannot be approved.
    #[error(transparent)]
    Approval(#[from] ApprovalRefusal),
    /// The schema registry rejects the change.
    #[error(transparent)]
    Schema(#[from] SchemaRefusal),
    /// The command is from a newer format level.
    #[error(
        "this requires format level {required}, but the cluster is at level {known}: upgrade all \
         nodes, then run `quipu cluster upgrade finalize`"
    )]
    LevelRequired {
        /// The level that introduced the command.
        required: FormatLevel,
        /// The finalized level.
        known: FormatLevel,
    },
    /// The command conflicts with an alias or with the naming rule.
    #[error(transparent)]
    Name(#[from] NameRefusal),
    /// The name is taken.
    #[error("topic {name} already exists")]
    TopicExists {
        /// The name.
        name: TopicName,
    },
    /// A topic with a different name already has this id.
    #[error("topic id {id} is taken by another topic")]
    TopicIdTaken {
        /// The id.
        id: TopicId,
    },
    /// No topic has the name.
    #[error("there is no topic {name}")]
    UnknownTopic {
        /// The name.
        name: TopicName,
    },
    /// The name now belongs to a different topic.
    #[error("topic {name} was deleted and created again: its id is no longer {given}")]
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
    UnknownTopicId {
        /// The id.
        id: TopicId,
    },
    /// Partitions cannot be removed, because their records would be lost.
    #[error(
        "topic {name} has {existing} partitions and cannot have fewer: specify a higher count, \
         not {given}"
    )]
    FewerPartitions {
        /// The topic's name.
        name: TopicName,
        /// The requested count.
        given: u32,
        /// The current count.
        existing: u32,
    },
    /// Too few or too many partitions for one topic.
    #[error("a topic has 1 to {} partitions, not {given}", limits::TOPIC_PARTITIONS_MAX)]
    InvalidPartitions {
        /// The requested count.
        given: u32,
    },
    /// The cluster's partition limit would be exceeded.
    #[error(
        "the cluster has {existing} of at most {} partitions; {given} more do not fit",
        limits::CLUSTER_PARTITIONS_MAX
    )]
    TooManyPartitions {
        /// The requested count.
        given: u32,
        /// The number of partitions in the cluster.
        existing: usize,
    },
    /// The replication factor is out of range for the cluster.
    #[error("replication {given} is out of range: use 1 to {max}{}", because(*nodes))]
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
    UnknownPolicy {
        /// The pattern.
        pattern: TopicPattern,
    },
    /// The number of policies is limited, because every topic is matched against every pattern.
    #[error("the limit of {POLICIES_MAX} policies is reached: delete one first")]
    TooManyPolicies,
    /// The cluster has no shards yet.
    #[error("the cluster is being formed: not all of its nodes have registered yet")]
    NotFormed,
    /// The requested block of producer ids is empty or too large.
    #[error("a block of {given} producer ids is out of bounds: use 1 to {max}")]
    InvalidBlock {
        /// The requested size.
        given: u64,
        /// The largest block size.
        max: u64,
    },
    /// The node id belongs to another data directory.
    #[error(
        "node {node} is known with data directory {known}, this one is {given}: it was wiped or \
         swapped. Start the node on its own directory; if that is permanently lost, {}",
        replacement_steps(*node)
    )]
    NodeIdTaken {
        /// The node.
        node: NodeId,
        /// The directory it registered with.
        known: DirectoryId,
        /// The directory that claims its id.
        given: DirectoryId,
    },
    /// The directory is older than the one that registered.
    #[error(
        "node {node} has a data directory, now at start {given}, that has no record of the node's \
         start {known}: it is an old copy. Start the node on the directory it used last; if that \
         is permanently lost, {}",
        replacement_steps(*node)
    )]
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
    UnknownNode {
        /// The id.
        node: NodeId,
    },
    /// The node was decommissioned.
    #[error(
        "node {node} {REMOVED}, and its id is never used again: start a new node with another id \
         and an empty directory"
    )]
    NodeRemoved {
        /// The node.
        node: NodeId,
    },
    /// The node still hosts replicas.
    #[error(
        "node {node} holds replicas of {shards} shards: decommission it, and it is removed \
         automatically once they have moved"
    )]
    NodeInUse {
        /// The node.
        node: NodeId,
        /// The number of shards with a replica on it.
        shards: usize,
    },
    /// Too few nodes would remain for the replicas.
    #[error("{}", too_few_nodes_message(*node, *left, topics, *topics_total))]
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
    ShardsChanged {
        /// The node.
        node: NodeId,
    },
    /// No shard has the id.
    #[error("there is no shard {shard}")]
    UnknownShard {
        /// The id.
        shard: ShardId,
    },
    /// The requested placement of a shard is invalid.
    #[error("invalid placement for shard {shard}: {reason}")]
    InvalidPlacement {
        /// The shard.
        shard: ShardId,
        /// What is wrong.
        reason: String,
    },
    /// The topic has no such partition.
    #[error("topic {name} has partitions 0 to {}, not {given}", partitions.saturating_sub(1))]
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
    LevelNotEverywhere {
        /// The requested level.
        given: FormatLevel,
        /// The nodes that do not support it, with their supported ranges.
        behind: Vec<(NodeId, LevelRange)>,
    },
    /// The finalized level cannot be lowered.
    #[error("the cluster is finalized at format level {known} and cannot be lowered to {given}")]
    LevelFalls {
        /// The requested level.
        given: FormatLevel,
        /// The cluster's finalized level.
        known: FormatLevel,
    },
    /// The cluster has a different id.
    #[error("this cluster is {known}, not {given}")]
    WrongCluster {
        /// The cluster's id.
        known: ClusterId,
        /// The id in the command.
        given: ClusterId,
    },
}

/// The instructions for replacing a node whose directory is lost. Even a directory that was empty
/// cannot be reused as it is, because the node wrote its old id into the directory before the
/// cluster rejected it.
fn replacement_steps(node: NodeId) -> String {
    format!(
        "move this directory away (it is marked as node {node}'s, even if it was empty), set a \
         node.id that is new to the cluster, list that id instead of {node} in cluster.bootstrap \
         together with the other nodes, start the node, then use `quipu node replace {node}`"
    )
}

fn describe_unsupported_nodes(behind: &[(NodeId, LevelRange)]) -> String {
    let told = behind.iter().map(|(node, levels)| format!("node {node} has {levels}"));
    told.collect::<Vec<_>>().join(", ")
}

fn too_few_nodes_message(node: NodeId, left: usize, topics: &[TopicName], total: usize) -> String {
    if left == 0 {
        return format!("node {node} is the only one that holds events: add a node first");
    }
    let named = topics.iter().map(TopicName::as_str).collect::<Vec<_>>().join(", ");
    let more = match total.saturating_sub(topics.len()) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    format!(
        "removing node {node} would leave {left} node(s), but these topics have more replicas: \
         {named}{more}. Add a node first, or reduce them to {left} replica(s): `quipu node \
         decommission {node} --lower-replication` for all of them, `quipu topic set-replication \
         TOPIC {left}` for one"
    )
}

fn because(nodes: usize) -> String {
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

impl Refusal {
    /// The stable code.
    #[must_use]
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::Access(invalid) => invalid.code(),
            Self::Approval(_) => ErrorCode::InvalidApproval,
            Self::Schema(refusal) => refusal.code(),
            Self::Name(refusal) => refusal.code(),
            Self::TopicExists { .. } => ErrorCode::TopicExists,
            Self::TopicIdTaken { .. } => ErrorCode::Internal,
            Self::UnknownTopic { .. } => ErrorCode::UnknownTopic,
            Self::StaleTopicId { .. } | Self::UnknownTopicId { .. } => ErrorCode::UnknownTopicId,
            Self::FewerPartitions { .. }
            | Self::InvalidPartitions { .. }
            | Self::TooManyPartitions { .. } => ErrorCode::InvalidPartitions,
            Self::InvalidReplication { .. } => ErrorCode::InvalidReplication,
            Self::InvalidConfig(_) => ErrorCode::InvalidConfig,
            Self::UnknownPolicy { .. } => ErrorCode::UnknownPolicy,
            Self::TooManyPolicies => ErrorCode::InvalidPolicy,
            Self::NotFormed => ErrorCode::ControllerUnavailable,
            Self::InvalidBlock { .. } => ErrorCode::Malformed,
            Self::NodeIdTaken { .. } | Self::OldDirectory { .. } | Self::DirectoryTaken { .. } => {
                ErrorCode::WrongNode
            }
            Self::WrongCluster { .. } => ErrorCode::WrongCluster,
            Self::UnknownNode { .. } => ErrorCode::UnknownNode,
            Self::NodeRemoved { .. } => ErrorCode::WrongNode,
            Self::NodeInUse { .. } => ErrorCode::NodeInUse,
            Self::TooFewNodes { .. }
            | Self::TooFewReplicas { .. }
            | Self::TooFewWhole { .. }
            | Self::ShardsChanged { .. }
            | Self::InvalidPlacement { .. }
            | Self::MoveCalledOff { .. } => ErrorCode::InvalidPlacement,
            Self::UnknownPartition { .. } => ErrorCode::UnknownPartition,
            Self::UnknownShard { .. } => ErrorCode::UnknownShard,
            Self::LevelNotRead { .. }
            | Self::LevelRequired { .. }
            | Self::LevelNotEverywhere { .. }
            | Self::LevelFalls { .. } => ErrorCode::LevelUnsupported,
        }
    }

    /// Whether and when the caller may retry.
    #[must_use]
    pub const fn retry(&self) -> Retry {
        match self {
            Self::Name(refusal) => refusal.retry(),
            Self::Schema(SchemaRefusal::Stale { .. }) => Retry::After(SOON),
            Self::NotFormed | Self::TooFewWhole { .. } | Self::ShardsChanged { .. } => {
                Retry::After(SOON)
            }
            Self::TopicExists { .. }
            | Self::TopicIdTaken { .. }
            | Self::UnknownTopic { .. }
            | Self::StaleTopicId { .. }
            | Self::UnknownTopicId { .. }
            | Self::FewerPartitions { .. }
            | Self::InvalidPartitions { .. }
            | Self::TooManyPartitions { .. }
            | Self::InvalidReplication { .. }
            | Self::InvalidConfig(_)
            | Self::UnknownPolicy { .. }
            | Self::TooManyPolicies
            | Self::Access(_)
            | Self::Approval(_)
            | Self::Schema(_)
            | Self::InvalidBlock { .. }
            | Self::NodeIdTaken { .. }
            | Self::OldDirectory { .. }
            | Self::DirectoryTaken { .. }
            | Self::WrongCluster { .. }
            | Self::UnknownNode { .. }
            | Self::NodeRemoved { .. }
            | Self::NodeInUse { .. }
            | Self::TooFewNodes { .. }
            | Self::TooFewReplicas { .. }
            | Self::UnknownShard { .. }
            | Self::UnknownPartition { .. }
            | Self::MoveCalledOff { .. }
            | Self::LevelNotRead { .. }
            | Self::LevelRequired { .. }
            | Self::LevelNotEverywhere { .. }
            | Self::LevelFalls { .. }
            | Self::InvalidPlacement { .. } => Retry::Never,
        }
    }

    /// The values in the message as named fields, for programs.
    #[must_use]
    pub fn fields(&self) -> Vec<(&'static str, String)> {
        match self {
            Self::Name(refusal) => refusal.fields(),
            Self::TopicExists { name } | Self::UnknownTopic { name } => {
                vec![("topic", name.to_string())]
            }
            Self::TopicIdTaken { id } | Self::UnknownTopicId { id } => {
                vec![("topic_id", id.to_string())]
            }
            Self::StaleTopicId { name, given, known } => vec![
                ("topic", name.to_string()),
                ("actual", given.to_string()),
                ("topic_id", known.to_string()),
            ],
            Self::FewerPartitions { name, given, existing } => vec![
                ("topic", name.to_string()),
                ("actual", given.to_string()),
                ("existing", existing.to_string()),
            ],
            Self::InvalidPartitions { given } => vec![
                ("limit", limits::TOPIC_PARTITIONS_MAX.to_string()),
                ("actual", given.to_string()),
            ],
            Self::TooManyPartitions { given, existing } => vec![
                ("limit", limits::CLUSTER_PARTITIONS_MAX.to_string()),
                ("actual", given.to_string()),
                ("existing", existing.to_string()),
            ],
            Self::InvalidReplication { given, max, nodes } => vec![
                ("limit", max.to_string()),
                ("actual", given.to_string()),
                ("nodes", nodes.to_string()),
            ],
            Self::Schema(refusal) => refusal.fields(),
            Self::InvalidConfig(invalid) => config_fields(invalid),
            Self::UnknownPolicy { pattern } => vec![("pattern", pattern.to_string())],
            Self::TooManyPolicies => vec![("limit", POLICIES_MAX.to_string())],
            Self::NotFormed | Self::Access(_) | Self::Approval(_) => Vec::new(),
            Self::InvalidBlock { given, max } => {
                vec![("limit", max.to_string()), ("actual", given.to_string())]
            }
            Self::NodeIdTaken { node, known, given } => vec![
                ("node", node.to_string()),
                ("expected", known.to_string()),
                ("found", given.to_string()),
            ],
            Self::OldDirectory { node, known, given } => vec![
                ("node", node.to_string()),
                ("expected", known.to_string()),
                ("found", given.to_string()),
            ],
            Self::DirectoryTaken { directory, known, given } => vec![
                ("directory", directory.to_string()),
                ("expected", known.to_string()),
                ("found", given.to_string()),
            ],
            Self::UnknownNode { node }
            | Self::NodeRemoved { node }
            | Self::ShardsChanged { node } => {
                vec![("node", node.to_string())]
            }
            Self::NodeInUse { node, shards } => {
                vec![("node", node.to_string()), ("shards", shards.to_string())]
            }
            Self::TooFewNodes { node, left, topics, .. } => vec![
                ("node", node.to_string()),
                ("actual", left.to_string()),
                ("topics", topics.iter().map(TopicName::as_str).collect::<Vec<_>>().join(",")),
            ],
            Self::TooFewReplicas { node, shard, replicas } => vec![
                ("node", node.to_string()),
                ("shard", shard.to_string()),
                ("actual", replicas.to_string()),
                ("required", "3".to_owned()),
            ],
            Self::TooFewWhole { node, shard, whole, replicas } => vec![
                ("node", node.to_string()),
                ("shard", shard.to_string()),
                ("actual", whole.to_string()),
                ("required", (usize::from(*replicas) / 2 + 1).to_string()),
            ],
            Self::UnknownShard { shard } => vec![("shard", shard.to_string())],
            Self::InvalidPlacement { shard, reason } => {
                vec![("shard", shard.to_string()), ("reason", reason.clone())]
            }
            Self::UnknownPartition { name, given, partitions } => vec![
                ("topic", name.to_string()),
                ("partition", given.to_string()),
                ("existing", partitions.to_string()),
            ],
            Self::MoveCalledOff { name, partition, by } => vec![
                ("topic", name.to_string()),
                ("partition", partition.to_string()),
                ("move", by.to_string()),
            ],
            Self::LevelNotRead { node, known, levels } => vec![
                ("node", node.to_string()),
                ("expected", known.to_string()),
                ("found", levels.to_string()),
            ],
            Self::LevelNotEverywhere { given, behind } => {
                let nodes: Vec<String> = behind.iter().map(|(node, _)| node.to_string()).collect();
                vec![("actual", given.to_string()), ("nodes", nodes.join(","))]
            }
            Self::LevelFalls { given, known }
            | Self::LevelRequired { known: given, required: known } => {
                vec![("actual", given.to_string()), ("expected", known.to_string())]
            }
            Self::WrongCluster { known, given } => {
                vec![("expected", known.to_string()), ("found", given.to_string())]
            }
        }
    }
}

fn config_fields(invalid: &InvalidConfig) -> Vec<(&'static str, String)> {
    match invalid {
        InvalidConfig::UnknownKey { key, suggestion } => {
            let suggestion = suggestion.iter().map(|key| ("suggestion", key.clone()));
            std::iter::once(("key", key.clone())).chain(suggestion).collect()
        }
        InvalidConfig::Value { key, value, rule } => {
            vec![("key", key.to_string()), ("value", value.clone()), ("rule", rule.clone())]
        }
        InvalidConfig::SetAndReset { key } | InvalidConfig::NotByPolicy { key } => {
            vec![("key", key.to_string())]
        }
        InvalidConfig::EmptyPolicy => Vec::new(),
    }
}
