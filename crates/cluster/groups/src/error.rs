//! Errors of consumer group operations.

use quipu_consensus::ReadIndexError;
use quipu_group_state::classic::Rejection;
use quipu_group_state::{GroupName, InvalidGroupName, InvalidMemberId, Refusal};
use quipu_node::error::{
    OperationError, RETRY_LATER, RETRY_SOON, RouteError, not_leader_code, not_leader_fields,
    not_leader_retry,
};
use quipu_shard::ControlError;
use quipu_types::{Effect, ErrorCode, FormatLevel, NodeId, PartitionId, Retry, TopicName};

/// A failure of a group's operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// The group name is invalid.
    #[error(transparent)]
    InvalidGroup(#[from] InvalidGroupName),
    /// The member id is invalid.
    #[error("{field}: {source}")]
    InvalidMember {
        /// Which field.
        field: &'static str,
        /// What is wrong.
        source: InvalidMemberId,
    },
    /// The subscription is invalid.
    #[error("{0}")]
    InvalidSubscription(String),
    /// A value is out of its bounds.
    #[error("{field} is {actual}; it must be {bounds}")]
    OutOfBounds {
        /// Which field.
        field: &'static str,
        /// The given value.
        actual: u64,
        /// The allowed range.
        bounds: String,
    },
    /// The group is reserved for the cluster's internal state.
    #[error(
        "group {group:?} records which dead letters are settled: without it, open dead letters \
         would no longer be visible and settled ones would be sent again"
    )]
    Reserved {
        /// The group.
        group: &'static str,
    },
    /// A position that cannot be stored.
    #[error("position in partition {partition}: {reason}")]
    InvalidCommit {
        /// The partition.
        partition: PartitionId,
        /// What is wrong.
        reason: String,
    },
    /// An offset commit arrived after a later commit of the same member.
    #[error(
        "commit {sequence} of member {member} in epoch {epoch} is not newer than its last accepted \
         commit: send the current positions with a higher sequence number"
    )]
    StaleCommit {
        /// The member.
        member: String,
        /// The member epoch of the rejected commit.
        epoch: u64,
        /// Its sequence number.
        sequence: u64,
    },
    /// The change does not fit into one log entry.
    #[error("the group change is {actual} bytes; the limit is {limit}")]
    TooLarge {
        /// Its size.
        actual: usize,
        /// The maximum size.
        limit: usize,
    },
    /// Another node coordinates the group, or the group currently has no coordinator.
    #[error("{}", not_coordinator(*.leader))]
    NotCoordinator {
        /// The coordinator, if known.
        leader: Option<NodeId>,
    },
    /// This node cannot serve the request yet, or can no longer serve it.
    #[error(transparent)]
    Route(RouteError),
    /// The cluster is being formed.
    #[error("the cluster is being formed: it has no coordinator yet")]
    NotFormed,
    /// The group's state machine rejected the change.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// A classic group rejected the request of a member.
    #[error(transparent)]
    Classic(#[from] Rejection),
    /// Classic and native members cannot share a group.
    #[error(
        "the members of consumer group {:?} are {members} clients, and Kafka and Quipu clients \
         cannot share a group: stop those members first, or use another group",
        group.as_str()
    )]
    OtherProtocol {
        /// The group.
        group: GroupName,
        /// The kind of its members: "Kafka" or "Quipu".
        members: &'static str,
    },
    /// A position cannot be deleted while the group reads its topic.
    #[error("a member of the group subscribes to topic {topic}: stop it first")]
    Subscribed {
        /// The topic.
        topic: TopicName,
    },
    /// The request timed out before it was known whether the group has classic members.
    #[error("the coordinator does not know yet whether Kafka clients use the group: retry")]
    MembersUnknown,
    /// The command belongs to a format level that the cluster has not reached.
    #[error(
        "this requires format level {required}: upgrade all nodes, then run `quipu cluster upgrade \
         finalize`"
    )]
    LevelRequired {
        /// The level that introduced the command.
        required: FormatLevel,
    },
    /// The node, or the share of one client host, has no memory left for classic groups.
    #[error("the memory for the groups of Kafka clients is used up: retry when members have left")]
    MemoryFull,
    /// Proposing the change failed or returned no result.
    #[error("change the group: {0}")]
    Control(ControlError),
    /// Leadership could not be confirmed.
    #[error("confirm that this node coordinates the group: {0}")]
    Unconfirmed(ReadIndexError),
    /// Another stream of the same member took over.
    #[error("another stream of member {member} took over")]
    Superseded {
        /// The member.
        member: String,
    },
}

fn not_coordinator(leader: Option<NodeId>) -> String {
    leader.map_or_else(
        || "no coordinator is currently known; an election may be in progress".to_owned(),
        |node| format!("node {node} coordinates the group"),
    )
}

impl From<RouteError> for GroupError {
    fn from(error: RouteError) -> Self {
        match error {
            RouteError::NotLeader { leader } => Self::NotCoordinator { leader },
            RouteError::Access(_)
            | RouteError::UnknownTopicId { .. }
            | RouteError::UnknownPartition { .. }
            | RouteError::NotReady
            | RouteError::MetadataUnavailable
            | RouteError::Stopping => Self::Route(error),
        }
    }
}

impl From<ControlError> for GroupError {
    fn from(error: ControlError) -> Self {
        match error {
            ControlError::NotLeader { leader } => Self::NotCoordinator { leader },
            ControlError::LeadershipLost
            | ControlError::Deadline
            | ControlError::Overloaded
            | ControlError::Stopping
            | ControlError::Reply => Self::Control(error),
        }
    }
}

impl OperationError for GroupError {
    fn classify(&self) -> (ErrorCode, Effect, Retry) {
        match self {
            Self::InvalidGroup(_)
            | Self::InvalidMember { .. }
            | Self::Reserved { .. }
            | Self::OtherProtocol { .. } => (ErrorCode::InvalidGroup, Effect::None, Retry::Never),
            Self::InvalidSubscription(_) => {
                (ErrorCode::InvalidSubscription, Effect::None, Retry::Never)
            }
            Self::OutOfBounds { .. } => (ErrorCode::Malformed, Effect::None, Retry::Never),
            Self::InvalidCommit { .. } => (ErrorCode::InvalidCommit, Effect::None, Retry::Never),
            Self::StaleCommit { .. } => (ErrorCode::StaleCommit, Effect::None, Retry::Never),
            Self::TooLarge { .. } => (ErrorCode::RequestTooLarge, Effect::None, Retry::Never),
            Self::NotCoordinator { leader }
            | Self::Unconfirmed(ReadIndexError::NotLeader { leader }) => {
                (not_leader_code(*leader), Effect::None, not_leader_retry(*leader))
            }
            Self::Route(error) => error.classify(),
            Self::NotFormed => {
                (ErrorCode::ControllerUnavailable, Effect::None, Retry::After(RETRY_LATER))
            }
            Self::Refused(refusal) => (refusal.code(), Effect::None, refusal.retry()),
            Self::Classic(rejection) => (rejection.code(), Effect::None, Retry::Never),
            Self::Subscribed { .. } => (ErrorCode::GroupNotEmpty, Effect::None, Retry::Never),
            Self::LevelRequired { .. } => (ErrorCode::LevelUnsupported, Effect::None, Retry::Never),
            Self::MemoryFull => (ErrorCode::Overloaded, Effect::None, Retry::After(RETRY_LATER)),
            Self::Control(error) => {
                let code = match error {
                    ControlError::Deadline => ErrorCode::DeadlineExceeded,
                    ControlError::Overloaded => ErrorCode::Overloaded,
                    ControlError::Stopping => ErrorCode::Stopping,
                    ControlError::LeadershipLost
                    | ControlError::NotLeader { .. }
                    | ControlError::Reply => ErrorCode::LeadershipLost,
                };
                (code, error.effect(), error.retry())
            }
            Self::Unconfirmed(ReadIndexError::NoQuorum) => {
                (ErrorCode::LeadershipLost, Effect::None, Retry::After(RETRY_SOON))
            }
            Self::MembersUnknown | Self::Unconfirmed(ReadIndexError::Deadline) => {
                (ErrorCode::DeadlineExceeded, Effect::None, Retry::After(RETRY_SOON))
            }
            Self::Unconfirmed(ReadIndexError::Stopped) => {
                (ErrorCode::Stopping, Effect::None, Retry::After(RETRY_SOON))
            }
            Self::Superseded { .. } => (ErrorCode::UnknownMember, Effect::None, Retry::Never),
        }
    }

    fn fields(&self) -> Vec<(&'static str, String)> {
        match self {
            Self::OutOfBounds { field, actual, bounds } => vec![
                ("field", (*field).to_owned()),
                ("actual", actual.to_string()),
                ("limit", bounds.clone()),
            ],
            Self::TooLarge { actual, limit } => {
                vec![("actual", actual.to_string()), ("limit", limit.to_string())]
            }
            Self::Reserved { group } => vec![("group", (*group).to_owned())],
            Self::OtherProtocol { group, .. } => vec![("group", group.to_string())],
            Self::InvalidCommit { partition, .. } => vec![("partition", partition.to_string())],
            Self::NotCoordinator { leader } => not_leader_fields(*leader),
            Self::Route(error) => error.fields(),
            Self::InvalidMember { field, .. } => vec![("field", (*field).to_owned())],
            Self::Superseded { member } | Self::StaleCommit { member, .. } => {
                vec![("member", member.clone())]
            }
            Self::InvalidGroup(_)
            | Self::InvalidSubscription(_)
            | Self::NotFormed
            | Self::Refused(_)
            | Self::Classic(_)
            | Self::Subscribed { .. }
            | Self::LevelRequired { .. }
            | Self::MembersUnknown
            | Self::MemoryFull
            | Self::Control(_)
            | Self::Unconfirmed(_) => Vec::new(),
        }
    }
}
