//! What errors of all operations have in common.

use std::time::Duration;

use quipu_access::AccessError;
use quipu_metadata::MetadataError;
use quipu_types::{Effect, ErrorCode, NodeId, PartitionIndex, Retry, TopicId};

/// Backoff before a retry, when the request is waiting for an election or for a partition to open.
pub const RETRY_SOON: Duration = Duration::from_millis(20);
/// Backoff before a retry, when the request is waiting for a node, a disk or a queue.
pub const RETRY_LATER: Duration = Duration::from_millis(250);

/// The properties that the error of every operation has. Each error type implements them with an
/// exhaustive match.
pub trait OperationError: std::error::Error {
    /// The code, the effect and the retry advice: one row for each variant.
    fn classify(&self) -> (ErrorCode, Effect, Retry);
    /// The stable code.
    fn code(&self) -> ErrorCode {
        self.classify().0
    }
    /// Whether the operation may have happened.
    fn effect(&self) -> Effect {
        self.classify().1
    }
    /// Whether, when and where to retry.
    fn retry(&self) -> Retry {
        self.classify().2
    }
    /// The values in the error message as named fields, for programs.
    fn fields(&self) -> Vec<(&'static str, String)>;
}

/// A request could not be routed to a partition's leader. It had no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RouteError {
    /// The caller may not make the request.
    #[error(transparent)]
    Access(#[from] AccessError),
    /// No topic has the id; the metadata group confirmed it.
    #[error(
        "there is no topic with id {topic}: it was deleted, and may have been recreated under the \
         same name; look up the topic by name again"
    )]
    UnknownTopicId {
        /// The requested id.
        topic: TopicId,
    },
    /// The topic has fewer partitions.
    #[error(
        "the topic has {partitions} partitions, numbered from 0; there is no partition {index}"
    )]
    UnknownPartition {
        /// The requested index.
        index: PartitionIndex,
        /// The number of partitions.
        partitions: usize,
    },
    /// This node does not lead the partition.
    #[error("{}", not_leader(*.leader))]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The partition is being opened on its leader.
    #[error("the partition is being opened")]
    NotReady,
    /// This node could not find out whether the topic exists.
    #[error("the topic is unknown to this node, and the metadata group is currently unavailable")]
    MetadataUnavailable,
    /// The node is shutting down.
    #[error("the node is shutting down")]
    Stopping,
}

/// The message of a not-leader error.
pub fn not_leader(leader: Option<NodeId>) -> String {
    leader.map_or_else(
        || "no leader is currently known; an election may be in progress".to_owned(),
        |node| format!("node {node} leads the partition"),
    )
}

/// The code of a not-leader error.
pub const fn not_leader_code(leader: Option<NodeId>) -> ErrorCode {
    match leader {
        Some(_) => ErrorCode::NotLeader,
        None => ErrorCode::LeaderUnknown,
    }
}

/// The retry advice for a not-leader error.
pub const fn not_leader_retry(leader: Option<NodeId>) -> Retry {
    match leader {
        Some(node) => Retry::At(node),
        None => Retry::After(RETRY_SOON),
    }
}

/// The fields of a not-leader error.
pub fn not_leader_fields(leader: Option<NodeId>) -> Vec<(&'static str, String)> {
    leader.map(|node| ("leader", node.to_string())).into_iter().collect()
}

/// Implements [`OperationError`] for errors of lower crates, which have methods of the same names.
macro_rules! operation_errors {
    ($($error:ty),+) => {$(
        impl OperationError for $error {
            fn classify(&self) -> (ErrorCode, Effect, Retry) {
                <$error>::classify(self)
            }

            fn fields(&self) -> Vec<(&'static str, String)> {
                <$error>::fields(self)
            }
        }
    )+};
}

operation_errors!(AccessError, MetadataError);

impl OperationError for RouteError {
    fn classify(&self) -> (ErrorCode, Effect, Retry) {
        match self {
            Self::Access(error) => error.classify(),
            Self::UnknownTopicId { .. } => (ErrorCode::UnknownTopicId, Effect::None, Retry::Never),
            Self::UnknownPartition { .. } => {
                (ErrorCode::UnknownPartition, Effect::None, Retry::Never)
            }
            Self::NotLeader { leader } => {
                (not_leader_code(*leader), Effect::None, not_leader_retry(*leader))
            }
            Self::NotReady => {
                (ErrorCode::PartitionNotReady, Effect::None, Retry::After(RETRY_SOON))
            }
            Self::MetadataUnavailable => {
                (ErrorCode::ControllerUnavailable, Effect::None, Retry::After(RETRY_LATER))
            }
            Self::Stopping => (ErrorCode::Stopping, Effect::None, Retry::After(RETRY_LATER)),
        }
    }

    fn fields(&self) -> Vec<(&'static str, String)> {
        match self {
            Self::Access(error) => error.fields(),
            Self::UnknownTopicId { topic } => vec![("topic_id", topic.to_string())],
            Self::UnknownPartition { index, partitions } => {
                vec![("partition", index.to_string()), ("partitions", partitions.to_string())]
            }
            Self::NotLeader { leader } => not_leader_fields(*leader),
            Self::NotReady | Self::MetadataUnavailable | Self::Stopping => Vec::new(),
        }
    }
}
