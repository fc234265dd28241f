//! The reasons for which a classic group rejects a request.

use std::time::Duration;

use quipu_types::OperationError;

use crate::MemberId;

/// A rejected request of a classic group's member. Kafka's protocol has a code of its own for each
/// variant; the codes here are the closest ones.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
#[op(no_effect)]
pub enum Rejection {
    /// The member left, expired or was fenced, or a previous coordinator did not save it.
    #[error("the group does not know the member: join again without a member id")]
    #[op(UnknownMember)]
    UnknownMember,
    /// Another member has joined with the sender's instance id.
    #[error("another member has joined with this instance id: give each process its own id")]
    #[op(InstanceInUse)]
    FencedInstance,
    /// The instance id is too long.
    #[error("the instance id may have at most {limit} bytes")]
    #[op(Malformed)]
    InstanceTooLong {
        /// The maximum length.
        limit: usize,
    },
    /// The request names another generation than the current one.
    #[error("the group is in another generation: join again")]
    #[op(StaleMemberEpoch)]
    IllegalGeneration,
    /// The request cannot be served during a rebalance.
    #[error("the group is rebalancing: join again")]
    #[op(StaleMemberEpoch)]
    RebalanceInProgress,
    /// The id of a new member was reserved (KIP-394).
    #[error("join again with the member id {member}")]
    #[op(UnknownMember)]
    MemberIdRequired {
        /// The reserved id.
        member: MemberId,
    },
    /// The member's protocols are invalid, or do not match those of the other members.
    #[error("{reason}")]
    #[op(InvalidSubscription)]
    InconsistentProtocol {
        /// What is wrong.
        reason: &'static str,
    },
    /// The session timeout is out of bounds.
    #[error("the session timeout must be between {min:?} and {max:?}")]
    #[op(Malformed)]
    InvalidSessionTimeout {
        /// The shortest timeout.
        min: Duration,
        /// The longest timeout.
        max: Duration,
    },
    /// The group has too many members.
    #[error("the group has reached its limit of {limit} members")]
    #[op(GroupFull)]
    Full {
        /// The maximum number of members.
        limit: usize,
    },
    /// The group would need too much memory.
    #[error("the group's members, subscriptions and assignments would exceed {limit} bytes")]
    #[op(GroupFull)]
    TooLarge {
        /// The maximum size.
        limit: usize,
    },
}
