//! Errors of metadata changes.

use std::time::Duration;

use quipu_types::health::MissingVoters;
use quipu_types::{Effect, OperationError};

use crate::refusal::Refusal;

/// Backoff before a retry, to allow for an election.
const SOON: Duration = Duration::from_millis(100);

/// A change of metadata failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
pub enum MetadataError {
    /// The metadata group rejected the change.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The metadata group had no leader before the deadline. The change had no effect.
    #[error("the metadata group currently has no leader: a majority of its nodes must be up")]
    #[op(ControllerUnavailable, effect = None, retry = SOON)]
    ControllerUnavailable,
    /// Too few voters of the metadata group responded before the deadline.
    #[error("the metadata group has no majority: {missing}{}", effect_suffix(*.effect))]
    #[op(ControllerUnavailable, effect = *effect, retry = SOON)]
    NoMajority {
        /// The voters that do not respond.
        missing: MissingVoters,
        /// Whether the change may still take effect, because a leader that has no quorum may have
        /// accepted it.
        effect: Effect,
    },
    /// The deadline passed after the change was submitted.
    #[error("the deadline passed before the metadata group responded; the change may still happen")]
    #[op(DeadlineExceeded, effect = Unknown, retry = SOON)]
    Deadline,
    /// The change does not fit in one Raft entry.
    #[error("the request has {bytes} bytes, at most {max} fit")]
    #[op(RequestTooLarge, effect = None, limit = max, actual = bytes)]
    TooLarge {
        /// The size of the change, in bytes.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// The response is invalid, because the nodes run different releases or because of a bug.
    #[error("the metadata group returned an unreadable response: {0}")]
    #[op(Internal, effect = Unknown)]
    Unreadable(String),
}

const fn effect_suffix(effect: Effect) -> &'static str {
    match effect {
        Effect::None => "",
        Effect::Unknown => "; the change may still happen",
    }
}
