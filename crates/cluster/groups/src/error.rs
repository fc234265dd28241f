//! Errors of consumer group operations.

use quipu_consensus::ReadIndexError;
use quipu_group_state::classic::Rejection;
use quipu_group_state::{GroupName, InvalidGroupName, InvalidMemberId, Refusal};
use quipu_node::error::{RETRY_LATER, RETRY_SOON, RouteError, not_leader};
use quipu_shard::ControlError;
use quipu_types::limits::PARTICIPANT_TRANSACTIONS_MAX;
use quipu_types::{NodeId, OperationError, PartitionId, TopicName};

/// A failure of an operation on a group or a transaction.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
pub enum GroupError {
    /// The group name is invalid.
    #[error(transparent)]
    #[op(InvalidGroup, effect = None)]
    InvalidGroup(#[from] InvalidGroupName),
    /// The member id is invalid.
    #[error("{field}: {source}")]
    #[op(InvalidGroup, effect = None, field)]
    InvalidMember {
        /// Which field.
        field: &'static str,
        /// What is wrong.
        source: InvalidMemberId,
    },
    /// The subscription is invalid.
    #[error("{0}")]
    #[op(InvalidSubscription, effect = None)]
    InvalidSubscription(String),
    /// A value is out of its bounds.
    #[error("{field} is {actual}; it must be {bounds}")]
    #[op(Malformed, effect = None, field, actual, limit = bounds)]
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
    #[op(InvalidGroup, effect = None, group)]
    Reserved {
        /// The group.
        group: &'static str,
    },
    /// A position that cannot be stored.
    #[error("position in partition {partition}: {reason}")]
    #[op(InvalidCommit, effect = None, partition)]
    InvalidCommit {
        /// The partition.
        partition: PartitionId,
        /// What is wrong.
        reason: String,
    },
    /// The change does not fit into one log entry.
    #[error("the group change is {actual} bytes; the limit is {limit}")]
    #[op(RequestTooLarge, effect = None, actual, limit)]
    TooLarge {
        /// Its size.
        actual: usize,
        /// The maximum size.
        limit: usize,
    },
    /// Another node coordinates the group, or the group currently has no coordinator.
    #[error("{}", not_coordinator(*.leader))]
    #[op(as not_leader(*leader))]
    NotCoordinator {
        /// The coordinator, if known.
        leader: Option<NodeId>,
    },
    /// This node cannot serve the request yet, or can no longer serve it.
    #[error(transparent)]
    Route(RouteError),
    /// The cluster is being formed.
    #[error("the cluster is being formed: it has no coordinator yet")]
    #[op(ControllerUnavailable, effect = None, retry = RETRY_LATER)]
    NotFormed,
    /// The group's state machine rejected the change.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// A classic group rejected the request of a member.
    #[error(transparent)]
    Classic(#[from] Rejection),
    /// Classic and native members cannot share a group.
    #[error(
        "the members of consumer group {:?} are {members} clients, and Quipu clients cannot share \
         a group with Kafka's classic protocol: set group.protocol=consumer in the Kafka clients, \
         stop those members first, or use another group",
        group.as_str()
    )]
    #[op(InvalidGroup, effect = None, group)]
    OtherProtocol {
        /// The group.
        group: GroupName,
        /// The kind of its members: "Kafka" or "Quipu".
        members: &'static str,
    },
    /// The group's members use the other of Kafka's two protocols.
    #[error(
        "the members of consumer group {:?} use group.protocol={protocol}: this consumer can join \
         when all of them have left",
        group.as_str()
    )]
    #[op(PartitionNotReady, effect = None, retry = RETRY_LATER)]
    WaitsForProtocol {
        /// The group.
        group: GroupName,
        /// The protocol of its members: "classic" or "consumer".
        protocol: &'static str,
    },
    /// The request of a Kafka client that is a native member was rejected.
    #[error(transparent)]
    Heartbeat(#[from] HeartbeatError),
    /// A position cannot be deleted while the group reads its topic.
    #[error("a member of the group subscribes to topic {topic}: stop it first")]
    #[op(GroupNotEmpty, effect = None)]
    Subscribed {
        /// The topic.
        topic: TopicName,
    },
    /// The request timed out before it was known whether the group has classic members.
    #[error("the coordinator does not know yet whether Kafka clients use the group: retry")]
    #[op(DeadlineExceeded, effect = None, retry = RETRY_SOON)]
    MembersUnknown,
    /// The node, or the share of one client host, has no memory left for classic groups.
    #[error("the memory for the groups of Kafka clients is used up: retry when members have left")]
    #[op(Overloaded, effect = None, retry = RETRY_LATER)]
    MemoryFull,
    /// Proposing the change failed or returned no result.
    #[error("change the group: {0}")]
    #[op(as _0)]
    Control(ControlError),
    /// Leadership could not be confirmed.
    #[error("confirm that this node coordinates the group: {0}")]
    #[op(
        ReadIndexError::NotLeader { leader } => not_leader(*leader).code(),
        effect = None,
        retry = not_leader(*leader).retry()
    )]
    #[op(ReadIndexError::NoQuorum => LeadershipLost, effect = None, retry = RETRY_SOON)]
    #[op(ReadIndexError::Deadline => DeadlineExceeded, effect = None, retry = RETRY_SOON)]
    #[op(ReadIndexError::Stopped => Stopping, effect = None, retry = RETRY_SOON)]
    Unconfirmed(ReadIndexError),
    /// Another stream of the same member took over.
    #[error("another stream of member {member} took over")]
    #[op(UnknownMember, effect = None, member)]
    Superseded {
        /// The member.
        member: String,
    },
    /// The transactional id is invalid.
    #[error("a transactional id follows the rules for the name of a group: {0}")]
    #[op(InvalidTransaction, effect = None)]
    InvalidTransactionalId(InvalidGroupName),
    /// The timeout of transactions is out of bounds.
    #[error("the transaction timeout is {actual} ms; it must be 1 to {limit} ms")]
    #[op(InvalidTransactionTimeout, effect = None, actual, limit)]
    TransactionTimeout {
        /// The given timeout.
        actual: i64,
        /// The longest timeout.
        limit: u32,
    },
    /// A partition of a store was added to a transaction.
    #[error("topic {0} is a store, which cannot be part of a transaction: append to its streams")]
    #[op(StreamsOnly, effect = None, topic = _0)]
    Store(TopicName),
    /// The request may have been delayed on a connection that its client has abandoned.
    #[error("the producer's last request came on another connection: repeat this one")]
    #[op(TransactionBusy, effect = None, retry = RETRY_SOON)]
    OtherConnection,
    /// A participant is stored in the transaction, but does not accept its writes yet.
    #[error(
        "{participant} has no reachable leader, or already has {PARTICIPANT_TRANSACTIONS_MAX} open \
         transactions: retry"
    )]
    #[op(TransactionBusy, effect = Unknown, retry = RETRY_SOON)]
    NotEnlisted {
        /// The partition or group.
        participant: String,
    },
    /// A position depends on the result of a transaction.
    #[error(
        "an open transaction has staged the position in {partition}: retry, or see `quipu \
         transaction list`"
    )]
    #[op(TransactionBusy, effect = None, retry = RETRY_SOON)]
    Staged {
        /// The partition.
        partition: String,
    },
}

/// A rejected request of a Kafka client with `group.protocol=consumer`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
#[op(no_effect)]
pub enum HeartbeatError {
    /// The request breaks a rule of the protocol.
    #[error("{0}")]
    #[op(Malformed)]
    Invalid(&'static str),
    /// The group's epoch does not fit into Kafka's protocol.
    #[error("the group's epoch has reached Kafka's limit of 2147483647: use another group")]
    #[op(Malformed)]
    EpochOverflow,
    /// No assignor has this name.
    #[error("there is no assignor {0:?}: set group.remote.assignor to uniform or range")]
    #[op(InvalidSubscription)]
    UnknownAssignor(String),
    /// The regular expression is invalid or too large.
    #[error("{0}")]
    #[op(InvalidSubscription)]
    InvalidRegex(String),
    /// The epoch of a heartbeat does not belong to the current membership.
    #[error("the member does not have epoch {given}: release all partitions and join with epoch 0")]
    #[op(StaleMemberEpoch)]
    FencedEpoch {
        /// The epoch of the request.
        given: i32,
    },
    /// A request on positions has another epoch than the member.
    #[error("the member has another epoch: retry after the next heartbeat")]
    #[op(StaleMemberEpoch)]
    StaleEpoch,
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
            | RouteError::Restoring(_)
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
