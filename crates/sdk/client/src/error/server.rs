//! Errors that a server returned.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use quipu_proto::v1;
use quipu_types::{Effect, ErrorCode, NodeId, OperationError, ProducerId, Retry};

use super::Error;

/// A server rejected a request. The code is stable, but the message may change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerError {
    /// The code, if this client knows it.
    pub code: Option<ErrorCode>,
    /// The code as it was received: `QP1203`.
    pub code_text: String,
    /// The code's name: `UNKNOWN_TOPIC`.
    pub name: String,
    /// A human-readable message that includes the values.
    pub message: String,
    /// Whether the operation may have happened.
    pub effect: Effect,
    /// Whether, when and where to retry.
    pub retry: Retry,
    /// The values in the message, by name.
    pub fields: BTreeMap<String, String>,
    /// The address of the server that responded.
    pub address: String,
}

/// The source of an error with the code `ARCHIVE_UNAVAILABLE`, by which a worker finds it. A wrapper
/// such as `anyhow` hides an error's own type, but not its sources.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("retry when the archive is available")]
pub struct ArchiveOutage;

impl ArchiveOutage {
    pub(super) fn source_for(
        code: ErrorCode,
    ) -> Option<&'static (dyn std::error::Error + 'static)> {
        if code == ErrorCode::ArchiveUnavailable { Some(&Self) } else { None }
    }
}

impl std::error::Error for ServerError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        ArchiveOutage::source_for(self.code?)
    }
}

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.code_text, self.message)?;
        if !self.address.is_empty() {
            write!(f, " (reported by {})", self.address)?;
        }
        Ok(())
    }
}

impl ServerError {
    /// Converts from the wire format. Codes that only a newer server knows are kept as text.
    pub(crate) fn from_proto(error: v1::Error, address: &str) -> Self {
        let number = error.code.strip_prefix("QP").and_then(|digits| digits.parse().ok());
        let effect = match error.effect() {
            v1::Effect::None => Effect::None,
            // If the server does not specify the effect, assume conservatively that it is unknown.
            v1::Effect::Unknown | v1::Effect::Unspecified => Effect::Unknown,
        };
        Self {
            code: number.and_then(ErrorCode::from_number),
            effect,
            retry: retry_from_proto(error.retry),
            code_text: error.code,
            name: error.name,
            message: error.message,
            fields: error.fields,
            address: address.to_owned(),
        }
    }

    /// An error that the client creates itself, for a request that a server would reject.
    pub(crate) fn local(code: ErrorCode, message: String) -> Self {
        Self {
            code: Some(code),
            code_text: code.to_string(),
            name: code.name().to_owned(),
            message,
            effect: Effect::None,
            retry: Retry::Never,
            fields: BTreeMap::new(),
            address: String::new(),
        }
    }

    /// The server error in the details of a gRPC status, if there is one.
    pub(crate) fn from_status(status: &tonic::Status, address: &str) -> Option<Self> {
        let error = v1::Error::decode(status.details()).ok()?;
        if !error.code.starts_with("QP") {
            return None;
        }
        Some(Self::from_proto(error, address))
    }

    /// A numeric field by name.
    pub(crate) fn number(&self, field: &str) -> Option<u64> {
        self.fields.get(field)?.parse().ok()
    }
}

/// Converts the retry advice from the wire format. A redirect to a node takes precedence over a
/// delay, because it makes a pause unnecessary.
fn retry_from_proto(retry: Option<v1::Retry>) -> Retry {
    match retry {
        Some(v1::Retry { node_id: Some(node), .. }) => Retry::At(NodeId::new(node)),
        Some(v1::Retry { after_ms: Some(ms), .. }) => {
            Retry::After(Duration::from_millis(u64::from(ms)))
        }
        Some(v1::Retry { after_ms: None, node_id: None }) | None => Retry::Never,
    }
}

/// The error with which a server would reject a request that is therefore not sent.
pub(crate) fn rejected(error: impl OperationError) -> Error {
    let fields = error.fields().into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    let local = ServerError::local(error.code(), error.to_string());
    Error::Server(Arc::new(ServerError { fields, ..local }))
}

impl Error {
    pub(crate) fn from_proto(error: v1::Error, address: &str) -> Self {
        Self::Server(Arc::new(ServerError::from_proto(error, address)))
    }

    /// The pause that a node requests with `THROTTLED`. `None` for other errors.
    pub(crate) fn throttle_pause(&self) -> Option<Duration> {
        let Retry::After(pause) = self.retry() else { return None };
        (self.code() == Some(ErrorCode::Throttled)).then_some(pause)
    }

    /// Whether a request was throttled on a connection that the node has accepted, so that the client
    /// should keep it.
    pub(crate) fn is_above_rate(&self) -> bool {
        let Self::Server(error) = self else { return false };
        error.code == Some(ErrorCode::Throttled)
            && error.fields.get("quota").is_some_and(|quota| quota != "connections")
    }

    /// The producer id that the client may not use, if that is why a request was denied. The id
    /// belongs to the principal that received it.
    pub(crate) fn denied_producer_id(&self) -> Option<ProducerId> {
        if !self.is_denied() {
            return None;
        }
        self.number("producer").map(|id| ProducerId::new(id.cast_signed()))
    }

    /// A numeric field of a server error, by name.
    pub(crate) fn number(&self, field: &str) -> Option<u64> {
        let Self::Server(error) = self else { return None };
        error.number(field)
    }

    #[doc(hidden)]
    pub fn local(code: ErrorCode, message: String) -> Self {
        Self::Server(Arc::new(ServerError::local(code, message)))
    }
}
