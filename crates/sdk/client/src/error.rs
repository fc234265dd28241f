//! The client's errors. Each says whether the operation may have taken effect, and whether to
//! retry.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quipu_types::{Effect, ErrorCode, OffsetGaps, Retry};

use crate::metrics::SkipReason;

mod consuming;
mod server;
mod transport;

pub use consuming::{AckError, NoPosition, ProcessingTimeout, RunError, StepError};
pub(crate) use server::rejected;
pub use server::{ArchiveOutage, ServerError};
pub(crate) use transport::Mismatch;
pub use transport::{ConnectError, TransportError, TransportErrorKind};

/// The reason why a call failed. Cheap to clone, because all records of a batch share one error.
///
/// ```
/// use quipu_client::{Effect, Error};
///
/// fn is_safe_to_send_again(error: &Error) -> bool {
///     error.effect() == Effect::None
/// }
/// # assert!(is_safe_to_send_again(&Error::Closed));
/// ```
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A server rejected the request.
    #[error(transparent)]
    Server(Arc<ServerError>),
    /// No address responded.
    #[error(transparent)]
    Connect(Arc<ConnectError>),
    /// A connection failed or could not be established.
    #[error(transparent)]
    Transport(Arc<TransportError>),
    /// The operation timed out.
    #[error(transparent)]
    Timeout(Arc<TimeoutError>),
    /// The requested records were deleted or do not exist yet.
    #[error(transparent)]
    OffsetOutOfRange(Arc<OffsetOutOfRange>),
    /// A group has no position in a partition, and no start position is configured.
    #[error(transparent)]
    NoPosition(Arc<NoPosition>),
    /// A message was not acknowledged in time.
    #[error(transparent)]
    ProcessingTimeout(Arc<ProcessingTimeout>),
    /// The event is above a limit.
    #[error(transparent)]
    TooLarge(Arc<TooLarge>),
    /// The call is invalid. Nothing was sent.
    #[error("{0}")]
    Invalid(Arc<str>),
    /// Bytes from a server are damaged.
    #[error(transparent)]
    Corrupt(Arc<Corrupt>),
    /// The events are stored exactly as their producer sent them, but cannot be decoded.
    #[error(transparent)]
    Undecodable(Arc<Corrupt>),
    /// The producer or consumer is already closed.
    #[error("already closed")]
    Closed,
}

/// A timeout, with a description of the operation.
#[derive(Clone, Debug)]
pub struct TimeoutError {
    /// The operation that timed out: "deliver to fees/3".
    pub action: String,
    /// How long the client waited.
    pub waited: Duration,
    /// The number of attempts.
    pub attempts: u32,
    /// Whether the operation may have taken effect.
    pub effect: Effect,
    /// Why the last attempt failed. It is part of the message, and therefore not the error's source.
    pub last: Option<Error>,
}

impl std::error::Error for TimeoutError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        ArchiveOutage::source_for(self.last.as_ref()?.code()?)
    }
}

impl fmt::Display for TimeoutError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { action, attempts, effect, .. } = self;
        let waited = self.waited.as_secs_f64();
        write!(f, "{action}: timed out after {waited:.1} s and {attempts} attempt(s)")?;
        match &self.last {
            Some(last) => write!(f, "; last cause: {last}")?,
            None => f.write_str("; no response received")?,
        }
        write!(f, " (effect: {effect})")
    }
}

/// The requested offset is not readable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct OffsetOutOfRange {
    /// The topic's name.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: u32,
    /// The requested offset.
    pub offset: u64,
    /// First kept offset.
    pub log_start: u64,
    /// Next offset to be written.
    pub high_watermark: u64,
    /// The offsets that restores have left unused.
    pub gaps: OffsetGaps,
}

impl OffsetOutOfRange {
    /// Whether retention removed the records before they were read.
    #[must_use]
    pub const fn is_below_start(&self) -> bool {
        self.offset < self.log_start
    }

    /// The number of events that were removed before they were read.
    #[must_use]
    pub fn removed_events(&self) -> u64 {
        self.gaps.count(self.offset..self.log_start)
    }

    /// The number of events that are skipped by continuing at `next`, by reason.
    pub(crate) fn skipped(&self, next: u64) -> [(SkipReason, u64); 2] {
        let kept_from = if self.is_below_start() { self.log_start } else { self.offset };
        [
            (SkipReason::Removed, self.removed_events()),
            (SkipReason::Reset, self.gaps.count(kept_from..next)),
        ]
    }
}

impl fmt::Display for OffsetOutOfRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { topic, partition, offset, log_start, high_watermark, .. } = self;
        let code = ErrorCode::OffsetOutOfRange;
        if self.is_below_start() {
            let removed_events = self.removed_events();
            write!(
                f,
                "{code} offset {offset} of {topic}/{partition} is below the log start {log_start}: \
                 {removed_events} event(s) were removed before they were read"
            )
        } else {
            write!(
                f,
                "{code} offset {offset} of {topic}/{partition} is above the end {high_watermark}: \
                 no event has this offset yet"
            )
        }
    }
}

/// An event is above a limit; checked before anything is sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "event of {actual} bytes for topic {topic:?} is above the limit of {limit} ({limited_by}), \
     which includes key, headers and framing; store the blob elsewhere and send a reference"
)]
pub struct TooLarge {
    /// The topic's name.
    pub topic: Arc<str>,
    /// Bytes of the event with its frame.
    pub actual: usize,
    /// Bytes allowed.
    pub limit: usize,
    /// The setting that imposes the limit.
    pub limited_by: &'static str,
}

/// Bytes from a server are corrupt: a checksum, a length or a codec is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "records of {topic}/{partition} from offset {offset}, read from {address}, are damaged: {reason}"
)]
pub struct Corrupt {
    /// The topic's name.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: u32,
    /// The offset that was being read.
    pub offset: u64,
    /// The address of the server that sent the bytes.
    pub address: String,
    /// What is invalid.
    pub reason: String,
}

impl Error {
    /// The server's stable error code. `None` if the error has no server-side equivalent.
    #[must_use]
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Server(error) => error.code,
            Self::Timeout(error) => error.last.as_ref().and_then(Self::code),
            Self::OffsetOutOfRange(_) => Some(ErrorCode::OffsetOutOfRange),
            Self::TooLarge(_) => Some(ErrorCode::RecordTooLarge),
            Self::Corrupt(_) | Self::Undecodable(_) => Some(ErrorCode::DataCorrupt),
            Self::Connect(_)
            | Self::Transport(_)
            | Self::NoPosition(_)
            | Self::ProcessingTimeout(_)
            | Self::Invalid(_)
            | Self::Closed => None,
        }
    }

    /// Whether the operation may have happened.
    #[must_use]
    pub fn effect(&self) -> Effect {
        match self {
            Self::Server(error) => error.effect,
            Self::Transport(error) => error.effect,
            Self::Timeout(error) => error.effect,
            Self::Connect(_)
            | Self::OffsetOutOfRange(_)
            | Self::NoPosition(_)
            | Self::ProcessingTimeout(_)
            | Self::TooLarge(_)
            | Self::Invalid(_)
            | Self::Corrupt(_)
            | Self::Undecodable(_)
            | Self::Closed => Effect::None,
        }
    }

    /// Whether, when and where to retry.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Server(error) => error.retry,
            Self::Connect(_) | Self::Transport(_) | Self::Timeout(_) => {
                Retry::After(Duration::from_millis(100))
            }
            Self::OffsetOutOfRange(_)
            | Self::NoPosition(_)
            | Self::ProcessingTimeout(_)
            | Self::TooLarge(_)
            | Self::Invalid(_)
            | Self::Corrupt(_)
            | Self::Undecodable(_)
            | Self::Closed => Retry::Never,
        }
    }

    /// Whether the cluster was unreachable or did not respond in time, or the client is waiting for
    /// a new token.
    #[must_use]
    pub fn is_unavailable(&self) -> bool {
        match self {
            Self::Connect(_) | Self::Transport(_) | Self::Timeout(_) => true,
            Self::Server(error) => error.code.is_some_and(|code| {
                let is_temporary = matches!(
                    code,
                    ErrorCode::NotEnoughReplicas
                        | ErrorCode::Overloaded
                        | ErrorCode::Throttled
                        | ErrorCode::DeadlineExceeded
                        | ErrorCode::Stopping
                        | ErrorCode::ArchiveUnavailable
                );
                let awaits_token =
                    matches!(code, ErrorCode::Unauthenticated | ErrorCode::CredentialExpired)
                        && error.retry != Retry::Never;
                code.is_routing() || is_temporary || awaits_token
            }),
            Self::OffsetOutOfRange(_)
            | Self::NoPosition(_)
            | Self::ProcessingTimeout(_)
            | Self::TooLarge(_)
            | Self::Invalid(_)
            | Self::Corrupt(_)
            | Self::Undecodable(_)
            | Self::Closed => false,
        }
    }

    /// Whether the cluster rejected the client's credentials, or the client lacks a permission. A
    /// retry with the same credentials and rules fails again.
    #[must_use]
    pub fn is_denied(&self) -> bool {
        use ErrorCode::{CredentialExpired, Denied, Unauthenticated};
        self.retry() == Retry::Never
            && matches!(self.code(), Some(Unauthenticated | CredentialExpired | Denied))
    }

    /// Whether a named object does not exist.
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        self.code().is_some_and(|code| {
            matches!(
                code,
                ErrorCode::UnknownTopic
                    | ErrorCode::UnknownTopicId
                    | ErrorCode::UnknownAlias
                    | ErrorCode::UnknownPartition
                    | ErrorCode::UnknownGroup
                    | ErrorCode::UnknownQueue
                    | ErrorCode::UnknownFlow
                    | ErrorCode::UnknownInstance
                    | ErrorCode::UnknownErasure
                    | ErrorCode::UnknownNode
                    | ErrorCode::UnknownShard
                    | ErrorCode::UnknownAccessEntry
                    | ErrorCode::UnknownSubject
                    | ErrorCode::UnknownSchemaVersion
                    | ErrorCode::UnknownSchema
            )
        })
    }

    /// Whether the object to be created already exists, the object to be changed is in use or not
    /// in the expected state, or a schema is incompatible.
    #[must_use]
    pub fn is_conflict(&self) -> bool {
        self.code().is_some_and(|code| {
            matches!(
                code,
                ErrorCode::TopicExists
                    | ErrorCode::RecordsHeld
                    | ErrorCode::StreamHeld
                    | ErrorCode::StreamExpired
                    | ErrorCode::GroupNotEmpty
                    | ErrorCode::QueueConflict
                    | ErrorCode::QueueDeleted
                    | ErrorCode::StreamConflict
                    | ErrorCode::EventIdInUse
                    | ErrorCode::InstanceExists
                    | ErrorCode::ErasureInProgress
                    | ErrorCode::RestoreConflict
                    | ErrorCode::StreamNotOpen
                    | ErrorCode::RequestLimit
                    | ErrorCode::WrongFlowState
                    | ErrorCode::WrongTransactionState
                    | ErrorCode::TooLate
                    | ErrorCode::InstanceInUse
                    | ErrorCode::IncompatibleSchema
                    | ErrorCode::SchemaReferenced
            )
        })
    }

    /// For `STREAM_CONFLICT` and `STREAM_NOT_OPEN`, the stream's last revision, or 0 if it does not
    /// exist.
    #[must_use]
    pub fn actual_revision(&self) -> Option<u64> {
        if !matches!(self.code(), Some(ErrorCode::StreamConflict | ErrorCode::StreamNotOpen)) {
            return None;
        }
        self.number("actual")
    }

    /// A value of the metrics' label `error`.
    pub(crate) fn label(&self) -> &str {
        match self {
            Self::Server(error) => &error.name,
            Self::Connect(_) | Self::Transport(_) => "TRANSPORT",
            Self::Timeout(_) => "TIMEOUT",
            Self::OffsetOutOfRange(_) => ErrorCode::OffsetOutOfRange.name(),
            Self::NoPosition(_) => "NO_POSITION",
            Self::ProcessingTimeout(_) => "PROCESSING_TIMEOUT",
            Self::TooLarge(_) => ErrorCode::RecordTooLarge.name(),
            Self::Invalid(_) => ErrorCode::Malformed.name(),
            Self::Corrupt(_) | Self::Undecodable(_) => ErrorCode::DataCorrupt.name(),
            Self::Closed => "CLOSED",
        }
    }

    #[doc(hidden)]
    pub fn invalid(reason: impl Into<String>) -> Self {
        Self::Invalid(reason.into().into())
    }

    pub(crate) fn timeout(error: TimeoutError) -> Self {
        Self::Timeout(Arc::new(error))
    }

    /// The same error with its effect set to unknown, because an earlier attempt may have
    /// succeeded.
    pub(crate) fn with_unknown_effect(self) -> Self {
        match self {
            Self::Server(error) => {
                let mut error = Arc::unwrap_or_clone(error);
                error.effect = Effect::Unknown;
                Self::Server(Arc::new(error))
            }
            Self::Transport(error) => {
                let mut error = Arc::unwrap_or_clone(error);
                error.effect = Effect::Unknown;
                Self::Transport(Arc::new(error))
            }
            Self::Timeout(error) => {
                let mut error = Arc::unwrap_or_clone(error);
                error.effect = Effect::Unknown;
                Self::Timeout(Arc::new(error))
            }
            // The remaining variants have no field for the effect, so wrap them in a
            // `TimeoutError`, which has one.
            other @ (Self::Connect(_)
            | Self::OffsetOutOfRange(_)
            | Self::NoPosition(_)
            | Self::ProcessingTimeout(_)
            | Self::TooLarge(_)
            | Self::Invalid(_)
            | Self::Corrupt(_)
            | Self::Undecodable(_)
            | Self::Closed) => Self::timeout(TimeoutError {
                action: "deliver".to_owned(),
                waited: Duration::ZERO,
                attempts: 1,
                effect: Effect::Unknown,
                last: Some(other),
            }),
        }
    }
}

#[cfg(test)]
mod tests;
