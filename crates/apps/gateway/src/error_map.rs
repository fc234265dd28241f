//! Errors in the form of Confluent's registry: `{"error_code": 40401, "message": "…"}`.

use axum::http::header::{CONTENT_TYPE, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use quipu_client::{Error, ErrorCode};
use serde_json::json;

use crate::problem::Problem;

/// The type of every response.
pub(crate) const MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";

/// Confluent's code for each of our codes that has one.
const CODES: &[(ErrorCode, u32)] = &[
    (ErrorCode::Unauthenticated, 40_101),
    (ErrorCode::CredentialExpired, 40_101),
    (ErrorCode::Denied, 40_301),
    (ErrorCode::UnknownSubject, 40_401),
    (ErrorCode::UnknownSchemaVersion, 40_402),
    (ErrorCode::UnknownSchema, 40_403),
    (ErrorCode::SubjectDeleted, 40_404),
    (ErrorCode::SubjectNotDeleted, 40_405),
    (ErrorCode::SchemaVersionDeleted, 40_406),
    (ErrorCode::SchemaVersionNotDeleted, 40_407),
    (ErrorCode::IncompatibleSchema, 40_901),
    (ErrorCode::InvalidSchema, 42_201),
    (ErrorCode::InvalidSchemaVersion, 42_202),
    (ErrorCode::SchemaChangeForbidden, 42_205),
    (ErrorCode::RegistryFull, 42_205),
    (ErrorCode::LevelUnsupported, 42_205),
    (ErrorCode::SchemaReferenced, 42_206),
    (ErrorCode::InvalidSubject, 42_208),
    (ErrorCode::SchemaTooLarge, 42_209),
    (ErrorCode::Malformed, 400),
];

/// A rejected request.
#[derive(Debug)]
pub(crate) struct ApiError {
    /// An HTTP status, or a status followed by two digits.
    pub(crate) code: u32,
    message: String,
}

impl ApiError {
    pub(crate) fn new(code: u32, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    pub(crate) fn of_status(status: StatusCode, message: impl Into<String>) -> Self {
        Self::new(status.as_u16().into(), message)
    }

    /// The error for a request that reached no handler.
    pub(crate) fn of_router(status: StatusCode) -> Self {
        let problem = match status {
            StatusCode::NOT_FOUND => "the registry has no such path",
            StatusCode::METHOD_NOT_ALLOWED => "the path does not have this method",
            _ => "the path is invalid",
        };
        Self::of_status(status, format!("{problem}: see docs/reference/schema-registry.md"))
    }

    fn status(&self) -> StatusCode {
        let status = if self.code < 1_000 { self.code } else { self.code / 100 };
        let status = u16::try_from(status).ok().and_then(|it| StatusCode::from_u16(it).ok());
        status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }
}

impl From<Problem> for ApiError {
    fn from(Problem { status, detail, .. }: Problem) -> Self {
        if status == StatusCode::UNAUTHORIZED {
            Self::new(40_101, detail)
        } else {
            Self::of_status(status, detail)
        }
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        if let Error::Server(rejected) = &error
            && let Some((_, code)) = CODES.iter().find(|(ours, _)| Some(*ours) == rejected.code)
        {
            return Self::new(*code, rejected.message.clone());
        }
        let code = if matches!(error, Error::Timeout(_)) { 50_002 } else { 50_001 };
        Self::new(code, error.to_string())
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let status = self.status();
        let body = json!({ "error_code": self.code, "message": self.message }).to_string();
        let mut response = (status, [(CONTENT_TYPE, MEDIA_TYPE)], body).into_response();
        if status == StatusCode::UNAUTHORIZED {
            let challenge = HeaderValue::from_static("Basic realm=\"quipu\"");
            response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
        }
        response
    }
}
