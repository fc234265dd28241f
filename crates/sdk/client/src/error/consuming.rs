//! Errors of a consumer group member.

use std::sync::Arc;
use std::time::Duration;

use quipu_types::ErrorCode;

use super::Error;

/// The reason why a message does not count as processed. It will be delivered again, possibly to
/// another member.
///
/// ```
/// use quipu_client::{AckError, Error};
///
/// fn is_worth_an_alarm(error: &AckError) -> bool {
///     matches!(error, AckError::Failed(_))
/// }
/// # assert!(is_worth_an_alarm(&AckError::Failed(Error::Closed)));
/// ```
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AckError {
    /// The partition no longer belongs to this member, or its position was changed in the meantime.
    #[error("the partition was taken from this member before the position was committed")]
    AssignmentLost,
    /// The member was removed from the group, because it sent no heartbeat for too long or its
    /// handler ran for too long.
    #[error("the membership expired before the position was committed")]
    Expired,
    /// The acknowledgement is recorded, but the partition's position cannot advance past an earlier
    /// message that was dropped without an acknowledgement. Both messages are delivered again after
    /// the partition is reassigned, the member restarts, or the processing timeout expires.
    #[error(
        "the group's position stays at offset {dropped}: that message was dropped without an \
         acknowledgement, and will be delivered again with those after it"
    )]
    HeldBack {
        /// The offset of the earlier message.
        dropped: u64,
    },
    /// Committing the position failed. If the error's effect is unknown, it may still have been
    /// committed.
    #[error(transparent)]
    Failed(Error),
}

impl From<AckError> for Error {
    fn from(error: AckError) -> Self {
        let text = error.to_string();
        match error {
            AckError::AssignmentLost => Self::local(ErrorCode::StaleMemberEpoch, text),
            AckError::Expired => Self::local(ErrorCode::UnknownMember, text),
            AckError::HeldBack { .. } => Self::invalid(text),
            AckError::Failed(error) => error,
        }
    }
}

/// A group has no position in a partition, and is configured not to choose a start position.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "group {group:?} has no position in {topic}/{partition} and is configured not to choose one; \
     commit a position, or set a start position"
)]
pub struct NoPosition {
    /// The group.
    pub group: Arc<str>,
    /// The topic's name.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: u32,
}

/// A message was not acknowledged within the processing timeout; the member left its group.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{topic}/{partition}@{offset} was not acknowledged within {} s: the member left its group; \
     the next call joins again", limit.as_secs_f64()
)]
pub struct ProcessingTimeout {
    /// The topic's name.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: u32,
    /// The offset of the overdue message that was delivered first.
    pub offset: u64,
    /// The processing timeout.
    pub limit: Duration,
}

/// Why a run ended.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RunError<E> {
    /// The handler failed; its message is not acknowledged.
    #[error("handle {topic}/{partition}@{offset}: {error}")]
    Handler {
        /// The handler's error.
        error: E,
        /// The topic's name.
        topic: Arc<str>,
        /// The partition.
        partition: u32,
        /// The offset of the message.
        offset: u64,
    },
    /// The consumer failed.
    #[error(transparent)]
    Consumer(Error),
}

/// Why a step of a [`Pipe`](crate::Pipe) failed.
#[derive(Debug, thiserror::Error)]
pub enum StepError {
    /// The handler failed, and nothing was written. The next step gets the same events.
    #[error(transparent)]
    Handler(Box<dyn std::error::Error + Send + Sync>),
    /// Reading or the transaction failed, for example because a partition was reassigned or no node
    /// responded. The pipe may continue.
    #[error(transparent)]
    Failed(Error),
    /// The pipe has left its group, and every further step returns this error. Its code is
    /// `PRODUCER_FENCED` if another producer has started with the same transactional id.
    #[error(transparent)]
    Closed(Error),
}
