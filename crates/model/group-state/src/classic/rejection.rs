//! The reasons for which a classic group rejects a request.

use std::time::Duration;

use quipu_types::ErrorCode;

use crate::MemberId;

/// A rejected request of a classic group's member.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// The member left, expired or was fenced, or a previous coordinator did not save it.
    #[error("the group does not know the member: join again without a member id")]
    UnknownMember,
    /// Another member has joined with the sender's instance id.
    #[error("another member has joined with this instance id: give each process its own id")]
    FencedInstance,
    /// The instance id is too long.
    #[error("the instance id may have at most {limit} bytes")]
    InstanceTooLong {
        /// The maximum length.
        limit: usize,
    },
    /// The request names another generation than the current one.
    #[error("the group is in another generation: join again")]
    IllegalGeneration,
    /// The request cannot be served during a rebalance.
    #[error("the group is rebalancing: join again")]
    RebalanceInProgress,
    /// The id of a new member was reserved (KIP-394).
    #[error("join again with the member id {member}")]
    MemberIdRequired {
        /// The reserved id.
        member: MemberId,
    },
    /// The member's protocols are invalid, or do not match those of the other members.
    #[error("{reason}")]
    InconsistentProtocol {
        /// What is wrong.
        reason: &'static str,
    },
    /// The session timeout is out of bounds.
    #[error("the session timeout must be between {min:?} and {max:?}")]
    InvalidSessionTimeout {
        /// The shortest timeout.
        min: Duration,
        /// The longest timeout.
        max: Duration,
    },
    /// The group has too many members.
    #[error("the group has reached its limit of {limit} members")]
    Full {
        /// The maximum number of members.
        limit: usize,
    },
    /// The group would need too much memory.
    #[error("the group's members, subscriptions and assignments would exceed {limit} bytes")]
    TooLarge {
        /// The maximum size.
        limit: usize,
    },
}

impl Rejection {
    /// The closest stable code. Kafka's protocol has a code of its own for each variant.
    #[must_use]
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::UnknownMember | Self::MemberIdRequired { .. } => ErrorCode::UnknownMember,
            Self::IllegalGeneration | Self::RebalanceInProgress => ErrorCode::StaleMemberEpoch,
            Self::InconsistentProtocol { .. } => ErrorCode::InvalidSubscription,
            Self::InvalidSessionTimeout { .. } | Self::InstanceTooLong { .. } => {
                ErrorCode::Malformed
            }
            Self::FencedInstance => ErrorCode::InstanceInUse,
            Self::Full { .. } | Self::TooLarge { .. } => ErrorCode::GroupFull,
        }
    }
}
