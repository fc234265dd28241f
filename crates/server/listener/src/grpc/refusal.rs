//! Why a request is rejected as a whole, before it reaches the broker.

use quipu_access::AccessError;
use quipu_types::{ErrorCode, OperationError};

/// A protocol-level error. The request was not executed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
pub(crate) enum Refusal {
    /// The caller may not make the request.
    #[error(transparent)]
    Access(#[from] AccessError),
    /// A field has an invalid value.
    #[error("{field}: {reason}")]
    #[op(Malformed, effect = None, field)]
    Malformed {
        /// The field's path, such as `batches[3].topic_id`.
        field: String,
        /// What is wrong.
        reason: String,
    },
    /// A size or count exceeds its limit.
    #[error("{field}: {actual} is above the limit of {limit}")]
    #[op(RequestTooLarge, effect = None, field, actual, limit)]
    TooLarge {
        /// The field's path.
        field: String,
        /// The value received.
        actual: usize,
        /// The maximum allowed.
        limit: usize,
    },
    /// The acknowledgement level is unknown.
    #[error("acks: {found} is unknown; use 1 (none), 2 (leader), 3 (quorum)")]
    #[op(InvalidAcks, effect = None, field = "acks", found)]
    Acks {
        /// The value received.
        found: i32,
    },
    /// The handler panicked, which is a bug in the server.
    #[error("the server failed on this request: see its log for details")]
    #[op(Internal, effect = Unknown)]
    Panicked,
}

impl Refusal {
    /// All codes that a refusal may have.
    pub(crate) const CODES: [ErrorCode; 4] = [
        ErrorCode::Malformed,
        ErrorCode::RequestTooLarge,
        ErrorCode::InvalidAcks,
        ErrorCode::Internal,
    ];

    /// Creates the error for a field with an invalid value.
    pub(crate) fn malformed(field: impl Into<String>, reason: impl Into<String>) -> Self {
        Self::Malformed { field: field.into(), reason: reason.into() }
    }
}
