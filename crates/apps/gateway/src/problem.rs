//! Errors as problem documents (RFC 9457), and the status of each error code.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use axum::http::header::{ALLOW, CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use quipu_client::{Effect, Error, ErrorCode, Retry};
use quipu_insight::encode::EncodeError;
use quipu_types::OperationError;
use quipu_types::queue::QueueError;
use quipu_types::stream::StreamError;
use serde_json::{Value, json};

/// The codes whose status does not follow from their class in [`status_of`].
const STATUSES: &[(ErrorCode, StatusCode)] = &[
    (ErrorCode::Unauthenticated, StatusCode::UNAUTHORIZED),
    (ErrorCode::CredentialExpired, StatusCode::UNAUTHORIZED),
    (ErrorCode::Denied, StatusCode::FORBIDDEN),
    (ErrorCode::TopicProtected, StatusCode::FORBIDDEN),
    (ErrorCode::TopicNotApproved, StatusCode::CONFLICT),
    (ErrorCode::LockLost, StatusCode::CONFLICT),
    (ErrorCode::TooLate, StatusCode::CONFLICT),
    (ErrorCode::StreamDeleted, StatusCode::GONE),
    (ErrorCode::HistoryTruncated, StatusCode::GONE),
    (ErrorCode::OffsetOutOfRange, StatusCode::GONE),
    (ErrorCode::LogReplaced, StatusCode::GONE),
    (ErrorCode::UnknownTopicId, StatusCode::GONE),
    (ErrorCode::RequestTooLarge, StatusCode::PAYLOAD_TOO_LARGE),
    (ErrorCode::RecordTooLarge, StatusCode::PAYLOAD_TOO_LARGE),
    (ErrorCode::InvalidRecord, StatusCode::UNPROCESSABLE_ENTITY),
    (ErrorCode::KeyRequired, StatusCode::UNPROCESSABLE_ENTITY),
    (ErrorCode::Throttled, StatusCode::TOO_MANY_REQUESTS),
    (ErrorCode::DataCorrupt, StatusCode::INTERNAL_SERVER_ERROR),
    (ErrorCode::Internal, StatusCode::INTERNAL_SERVER_ERROR),
    (ErrorCode::StorageFull, StatusCode::SERVICE_UNAVAILABLE),
    (ErrorCode::ArchiveUnavailable, StatusCode::SERVICE_UNAVAILABLE),
    (ErrorCode::AuditFull, StatusCode::SERVICE_UNAVAILABLE),
];

pub type Result<T, E = Problem> = std::result::Result<T, E>;

/// A request that failed.
#[derive(Clone, Debug)]
pub struct Problem {
    pub status: StatusCode,
    pub code: ErrorCode,
    /// What was wrong, and what to do.
    pub detail: String,
    pub effect: Effect,
    fields: BTreeMap<String, String>,
    pause: Duration,
}

impl Problem {
    /// A problem without an effect, with the usual status of its code.
    pub fn new(code: ErrorCode, detail: impl Into<String>) -> Self {
        Error::local(code, detail.into()).into()
    }

    /// A parameter, a header or a part of the body is invalid.
    pub fn invalid(field: &str, why: impl Display) -> Self {
        Self::new(ErrorCode::Malformed, format!("{field:.128}: {why}"))
            .with("field", format_args!("{field:.128}"))
    }

    #[must_use]
    pub fn status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    /// Adds a value that programs can read.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl Display) -> Self {
        self.fields.insert(name.to_owned(), value.to_string());
        self
    }

    /// Whether the same request may succeed later.
    pub fn is_transient(&self) -> bool {
        matches!(
            self.status,
            StatusCode::TOO_MANY_REQUESTS
                | StatusCode::SERVICE_UNAVAILABLE
                | StatusCode::GATEWAY_TIMEOUT
        )
    }

    pub(crate) fn document(&self) -> Value {
        json!({
            "type": format!("urn:quipu:error:{}", self.code),
            "title": self.code.name(),
            "status": self.status.as_u16(),
            "detail": self.detail,
            "code": self.code.to_string(),
            "effect": self.effect.to_string(),
            "fields": self.fields,
        })
    }
}

fn status_of(error: &Error) -> StatusCode {
    if error.effect() == Effect::Unknown {
        return StatusCode::GATEWAY_TIMEOUT;
    }
    if let Some((_, status)) = STATUSES.iter().find(|(code, _)| Some(*code) == error.code()) {
        return *status;
    }

    let is_transient =
        error.is_unavailable() || error.retry() != Retry::Never || matches!(error, Error::Closed);
    if error.is_not_found() {
        StatusCode::NOT_FOUND
    } else if error.is_conflict() {
        StatusCode::CONFLICT
    } else if is_transient {
        StatusCode::SERVICE_UNAVAILABLE
    } else {
        StatusCode::BAD_REQUEST
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let status = status_of(&error);
        let effect = error.effect();
        let fallback = if status.is_client_error() {
            ErrorCode::Malformed
        } else {
            ErrorCode::DeadlineExceeded
        };
        let code = error.code().unwrap_or(fallback);
        let pause = if let Retry::After(pause) = error.retry() { pause } else { Duration::ZERO };

        let problem = Self {
            status,
            code,
            detail: error.to_string(),
            effect,
            fields: BTreeMap::new(),
            pause,
        };

        if let Error::Server(server_error) = &error {
            let remedy = if code == ErrorCode::UnknownTopic {
                ": `quipu topic create` creates it"
            } else {
                ""
            };
            Self {
                detail: format!("{}{remedy}", server_error.message),
                fields: server_error.fields.clone(),
                ..problem
            }
        } else if let Error::TooLarge(size) = &error {
            problem.with("field", "value").with("actual", size.actual).with("limit", size.limit)
        } else if let Error::OffsetOutOfRange(range) = &error {
            problem
                .with("partition", range.partition)
                .with("log_start", range.log_start)
                .with("high_watermark", range.high_watermark)
        } else {
            problem
        }
    }
}

impl From<EncodeError> for Problem {
    fn from(error: EncodeError) -> Self {
        if let EncodeError::Cluster(error) = error {
            return Self { effect: Effect::None, ..error.into() };
        }
        Self::new(ErrorCode::InvalidRecord, error.to_string())
    }
}

impl From<QueueError> for Problem {
    fn from(error: QueueError) -> Self {
        rejection(&error)
    }
}

impl From<StreamError> for Problem {
    fn from(error: StreamError) -> Self {
        rejection(&error)
    }
}

fn rejection(error: &impl OperationError) -> Problem {
    let mut problem = Problem::new(error.code(), error.to_string());
    for (name, value) in error.fields() {
        problem = problem.with(name, value);
    }
    problem
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let body = format!("{}\n", self.document());
        let mut response =
            (self.status, [(CONTENT_TYPE, "application/problem+json")], body).into_response();

        let headers = response.headers_mut();
        if self.status == StatusCode::UNAUTHORIZED {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"quipu\""));
        }
        if self.is_transient() {
            headers.insert(RETRY_AFTER, (self.pause.as_secs() + 1).into());
        }
        if let Some(methods) = self.fields.get("allow")
            && let Ok(value) = HeaderValue::from_str(methods)
        {
            headers.insert(ALLOW, value);
        }
        response
    }
}
