//! The error of routing a request, and the delays that errors advise before a retry.

use std::time::Duration;

use quipu_access::AccessError;
use quipu_metadata::restore::RestoreRefusal;
use quipu_types::{NodeId, OperationError, PartitionIndex, Retry, TopicId};

/// Backoff before a retry, when the request is waiting for an election or for a partition to open.
pub const RETRY_SOON: Duration = Duration::from_millis(20);
/// Backoff before a retry, when the request is waiting for a node, a disk or a queue.
pub const RETRY_LATER: Duration = Duration::from_millis(250);

/// A request could not be routed to a partition's leader. It had no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
#[op(no_effect)]
pub enum RouteError {
    /// The caller may not make the request.
    #[error(transparent)]
    Access(#[from] AccessError),
    /// No topic has the id; the metadata group confirmed it.
    #[error(
        "there is no topic with id {topic}: it was deleted, and may have been recreated under the \
         same name; look up the topic by name again"
    )]
    #[op(UnknownTopicId, topic_id = topic)]
    UnknownTopicId {
        /// The requested id.
        topic: TopicId,
    },
    /// The topic has fewer partitions.
    #[error(
        "the topic has {partitions} partitions, numbered from 0; there is no partition {index}"
    )]
    #[op(UnknownPartition, partition = index, partitions)]
    UnknownPartition {
        /// The requested index.
        index: PartitionIndex,
        /// The number of partitions.
        partitions: usize,
    },
    /// This node does not lead the partition.
    #[error("{}", not_leader_message(*.leader))]
    #[op(Some(node) => NotLeader, retry = Retry::At(*node), leader = node)]
    #[op(None => LeaderUnknown, retry = RETRY_SOON)]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The partition is being opened on its leader.
    #[error("the partition is being opened")]
    #[op(PartitionNotReady, retry = RETRY_SOON)]
    NotReady,
    /// The topic is being restored.
    #[error(transparent)]
    Restoring(#[from] RestoreRefusal),
    /// This node could not find out whether the topic exists.
    #[error("the topic is unknown to this node, and the metadata group is currently unavailable")]
    #[op(ControllerUnavailable, retry = RETRY_LATER)]
    MetadataUnavailable,
    /// The node is shutting down.
    #[error("the node is shutting down")]
    #[op(Stopping, retry = RETRY_LATER)]
    Stopping,
}

/// The error of a node that does not lead the partition.
#[must_use]
pub const fn not_leader(leader: Option<NodeId>) -> RouteError {
    RouteError::NotLeader { leader }
}

fn not_leader_message(leader: Option<NodeId>) -> String {
    leader.map_or_else(
        || "no leader is currently known; an election may be in progress".to_owned(),
        |node| format!("node {node} leads the partition"),
    )
}
