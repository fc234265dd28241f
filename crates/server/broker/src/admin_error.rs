//! The error of all changes of topics, queues, policies, aliases and the naming rule.

use quipu_metadata::approval::ApprovalRefusal;
use quipu_metadata::policy::InvalidPattern;
use quipu_metadata::{InvalidConfig, MetadataError, Refusal};
use quipu_node::name_rule::RuleError;
use quipu_types::queue::QueueError;
use quipu_types::{InvalidTopicName, OperationError, TopicName, limits};

use crate::error::RETRY_LATER;
use crate::health::{Isolation, LostMajority, TargetDown};
use crate::topics::LookupError;

/// The reason why a change of the metadata failed or has an unknown outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
pub enum AdminError {
    /// The name of a topic or an alias is invalid.
    #[error(transparent)]
    Name(#[from] InvalidTopicName),
    /// The topic name could not be resolved.
    #[error(transparent)]
    Lookup(#[from] LookupError),
    /// The pattern of a policy is invalid.
    #[error(transparent)]
    #[op(InvalidPolicy, effect = None)]
    Pattern(#[from] InvalidPattern),
    /// A setting is invalid.
    #[error(transparent)]
    Config(#[from] InvalidConfig),
    /// A start offset of a queue is invalid.
    #[error(transparent)]
    Queue(#[from] QueueError),
    /// The replication factor is above the limit.
    #[error("replication {given} is out of bounds: use 1 to {}", limits::REPLICATION_MAX)]
    #[op(InvalidReplication, effect = None, actual = given, limit = limits::REPLICATION_MAX)]
    Replication {
        /// The requested replication factor.
        given: u32,
    },
    /// The naming rule is invalid, or does not allow the name.
    #[error(transparent)]
    Rule(#[from] RuleError),
    /// The metadata group rejected the change or did not respond.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// Partitions cannot leave shards that have no majority.
    #[error(transparent)]
    NoMajority(#[from] LostMajority),
    /// Partitions cannot arrive in shards that have no majority.
    #[error(transparent)]
    TargetDown(#[from] TargetDown),
    /// This node cannot know which nodes are alive.
    #[error(transparent)]
    Isolated(#[from] Isolation),
    /// The topic exists, but not all of it is served yet.
    #[error(
        "topic {name} was created, but {waiting} of its {partitions} partitions are not served yet"
    )]
    #[op(
        DeadlineExceeded, effect = Unknown, retry = RETRY_LATER, topic = name, waiting, partitions
    )]
    CreatedNotServed {
        /// The topic's name.
        name: TopicName,
        /// Number of partitions that have no serving leader.
        waiting: usize,
        /// Total number of partitions.
        partitions: usize,
    },
    /// The partitions were added, but not all of them are served yet.
    #[error(
        "topic {name} has {partitions} partitions now, but {waiting} of them are not served yet"
    )]
    #[op(
        DeadlineExceeded, effect = Unknown, retry = RETRY_LATER, topic = name, waiting, partitions
    )]
    AddedNotServed {
        /// The topic's name.
        name: TopicName,
        /// Number of new partitions that have no serving leader.
        waiting: usize,
        /// Total number of partitions.
        partitions: usize,
    },
}

impl From<ApprovalRefusal> for AdminError {
    fn from(refusal: ApprovalRefusal) -> Self {
        Self::Metadata(Refusal::from(refusal).into())
    }
}
