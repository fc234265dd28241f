//! Why a request is rejected as a whole, before it reaches the broker.

use quipu_access::AccessError;
use quipu_broker::OperationError;
use quipu_types::{Effect, ErrorCode, Retry};

/// A protocol-level error. The request was not executed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    /// The caller may not make the request.
    #[error(transparent)]
    Access(#[from] AccessError),
    /// A field has an invalid value.
    #[error("{field}: {reason}")]
    Malformed {
        /// The field's path, such as `batches[3].topic_id`.
        field: String,
        /// What is wrong.
        reason: String,
    },
    /// A size or count exceeds its limit.
    #[error("{field}: {actual} is above the limit of {limit}")]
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
    Acks {
        /// The value received.
        found: i32,
    },
    /// The handler panicked, which is a bug in the server.
    #[error("the server failed on this request: see its log for details")]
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

impl OperationError for Refusal {
    fn classify(&self) -> (ErrorCode, Effect, Retry) {
        match self {
            Self::Access(error) => error.classify(),
            Self::Malformed { .. } => (ErrorCode::Malformed, Effect::None, Retry::Never),
            Self::TooLarge { .. } => (ErrorCode::RequestTooLarge, Effect::None, Retry::Never),
            Self::Acks { .. } => (ErrorCode::InvalidAcks, Effect::None, Retry::Never),
            Self::Panicked => (ErrorCode::Internal, Effect::Unknown, Retry::Never),
        }
    }

    fn fields(&self) -> Vec<(&'static str, String)> {
        match self {
            Self::Access(error) => error.fields(),
            Self::Malformed { field, .. } => vec![("field", field.clone())],
            Self::TooLarge { field, actual, limit } => vec![
                ("field", field.clone()),
                ("actual", actual.to_string()),
                ("limit", limit.to_string()),
            ],
            Self::Acks { found } => {
                vec![("field", "acks".to_owned()), ("found", found.to_string())]
            }
            Self::Panicked => Vec::new(),
        }
    }
}
