//! The error of a request, with the code that a node would return.

use std::fmt::Display;

use prost::Message;
use quipu_proto::v1;
use quipu_types::queue::QueueError;
use quipu_types::stream::StreamError;
use quipu_types::{ErrorCode, OperationError, Retry};
use tonic::{Code, Status};

pub(crate) type Result<T> = std::result::Result<T, Refusal>;

/// Why a request, or a part of it, was rejected.
#[derive(Clone, Debug)]
pub(crate) struct Refusal {
    code: ErrorCode,
    message: String,
    retry: Retry,
    fields: Vec<(&'static str, String)>,
}

impl Refusal {
    pub(crate) fn new(code: ErrorCode, message: impl Display) -> Self {
        Self { code, message: message.to_string(), retry: Retry::Never, fields: Vec::new() }
    }

    /// Adds a value that programs can read by name.
    pub(crate) fn field(mut self, name: &'static str, value: impl Display) -> Self {
        self.fields.push((name, value.to_string()));
        self
    }
}

impl From<quipu_group_state::Refusal> for Refusal {
    fn from(refusal: quipu_group_state::Refusal) -> Self {
        Self { retry: refusal.retry(), ..Self::new(refusal.code(), refusal) }
    }
}

impl From<QueueError> for Refusal {
    fn from(error: QueueError) -> Self {
        Self { fields: error.fields(), ..Self::new(error.code(), error) }
    }
}

impl From<StreamError> for Refusal {
    fn from(error: StreamError) -> Self {
        Self { fields: error.fields(), ..Self::new(error.code(), error) }
    }
}

impl From<Refusal> for v1::Error {
    fn from(Refusal { code, message, retry, fields }: Refusal) -> Self {
        // `DUPLICATE_SEQUENCE` rejects a batch that an earlier request has stored, so it must not
        // claim that the batch had no effect.
        let is_stored = code == ErrorCode::DuplicateSequence;
        let effect = if is_stored { v1::Effect::Unknown } else { v1::Effect::None };
        let after_ms = match retry {
            Retry::After(pause) => Some(u32::try_from(pause.as_millis()).unwrap_or(u32::MAX)),
            Retry::Never | Retry::At(_) => None,
        };
        Self {
            code: code.to_string(),
            name: code.name().to_owned(),
            message,
            effect: effect.into(),
            retry: Some(v1::Retry { after_ms, node_id: None }),
            fields: fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
        }
    }
}

/// The client reads the error from the details of the status.
impl From<Refusal> for Status {
    fn from(refusal: Refusal) -> Self {
        let error = v1::Error::from(refusal);
        let details = error.encode_to_vec().into();
        Self::with_details(Code::FailedPrecondition, error.message, details)
    }
}
