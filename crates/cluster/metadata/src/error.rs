//! Errors of metadata changes.

use std::time::Duration;

use quipu_types::{Effect, ErrorCode, Retry};

use crate::majority::MissingVoters;
use crate::refusal::Refusal;

/// Backoff before a retry, to allow for an election.
const SOON: Duration = Duration::from_millis(100);

/// A change of metadata failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetadataError {
    /// The metadata group rejected the change.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The metadata group had no leader before the deadline. The change had no effect.
    #[error("the metadata group currently has no leader: a majority of its nodes must be up")]
    ControllerUnavailable,
    /// Too few voters of the metadata group responded before the deadline.
    #[error("the metadata group has no majority: {missing}{}", may_happen(*.effect))]
    NoMajority {
        /// The voters that do not respond.
        missing: MissingVoters,
        /// Whether the change may still take effect, because a leader that has no quorum may have
        /// accepted it.
        effect: Effect,
    },
    /// The deadline passed after the change was submitted.
    #[error("the deadline passed before the metadata group responded; the change may still happen")]
    Deadline,
    /// The change does not fit in one Raft entry.
    #[error("the request has {bytes} bytes, at most {max} fit")]
    TooLarge {
        /// The size of the change, in bytes.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// The response is invalid, because the nodes run different releases or because of a bug.
    #[error("the metadata group returned an unreadable response: {0}")]
    Unreadable(String),
}

const fn may_happen(effect: Effect) -> &'static str {
    match effect {
        Effect::None => "",
        Effect::Unknown => "; the change may still happen",
    }
}

impl MetadataError {
    /// The stable code.
    #[must_use]
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::Refused(refusal) => refusal.code(),
            Self::ControllerUnavailable | Self::NoMajority { .. } => {
                ErrorCode::ControllerUnavailable
            }
            Self::Deadline => ErrorCode::DeadlineExceeded,
            Self::TooLarge { .. } => ErrorCode::RequestTooLarge,
            Self::Unreadable(_) => ErrorCode::Internal,
        }
    }

    /// Whether the change may have happened, or may still happen.
    #[must_use]
    pub const fn effect(&self) -> Effect {
        match self {
            Self::Refused(_) | Self::ControllerUnavailable | Self::TooLarge { .. } => Effect::None,
            Self::Deadline | Self::Unreadable(_) => Effect::Unknown,
            Self::NoMajority { effect, .. } => *effect,
        }
    }

    /// Whether and when the caller may retry.
    #[must_use]
    pub const fn retry(&self) -> Retry {
        match self {
            Self::Refused(refusal) => refusal.retry(),
            Self::ControllerUnavailable | Self::NoMajority { .. } | Self::Deadline => {
                Retry::After(SOON)
            }
            Self::TooLarge { .. } | Self::Unreadable(_) => Retry::Never,
        }
    }

    /// [`Self::code`], [`Self::effect`] and [`Self::retry`] together.
    #[must_use]
    pub const fn classify(&self) -> (ErrorCode, Effect, Retry) {
        (self.code(), self.effect(), self.retry())
    }

    /// The values in the message as named fields, for programs.
    #[must_use]
    pub fn fields(&self) -> Vec<(&'static str, String)> {
        match self {
            Self::Refused(refusal) => refusal.fields(),
            Self::TooLarge { bytes, max } => {
                vec![("limit", max.to_string()), ("actual", bytes.to_string())]
            }
            Self::ControllerUnavailable
            | Self::NoMajority { .. }
            | Self::Deadline
            | Self::Unreadable(_) => Vec::new(),
        }
    }
}
