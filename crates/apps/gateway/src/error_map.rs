//! Errors in the form of Confluent's registry: `{"error_code": 40401, "message": "…"}`.

use axum::http::header::{CONTENT_TYPE, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use quipu_client::{Error, ErrorCode};
use serde_json::json;

use crate::problem::Problem;

/// The type of every response.
pub(crate) const MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";

/// The codes of Confluent's registry that the gateway reports itself.
pub(crate) mod codes {
    pub(crate) const BAD_REQUEST: u32 = 400;
    pub(crate) const UNAUTHORIZED: u32 = 40_101;
    pub(crate) const FORBIDDEN: u32 = 40_301;
    pub(crate) const SUBJECT_NOT_FOUND: u32 = 40_401;
    pub(crate) const SCHEMA_NOT_FOUND: u32 = 40_403;
    pub(crate) const COMPATIBILITY_NOT_CONFIGURED: u32 = 40_408;
    pub(crate) const MODE_NOT_CONFIGURED: u32 = 40_409;
    pub(crate) const INVALID_SCHEMA: u32 = 42_201;
    pub(crate) const INVALID_VERSION: u32 = 42_202;
    pub(crate) const INVALID_COMPATIBILITY: u32 = 42_203;
    pub(crate) const INVALID_MODE: u32 = 42_204;
    pub(crate) const NOT_PERMITTED: u32 = 42_205;
    pub(crate) const STORE_ERROR: u32 = 50_001;
    pub(crate) const TIMEOUT: u32 = 50_002;
}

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
        let number = if self.code < 1_000 { self.code } else { self.code / 100 };
        u16::try_from(number)
            .ok()
            .and_then(|number| StatusCode::from_u16(number).ok())
            .unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }
}

impl From<Problem> for ApiError {
    fn from(Problem { status, detail, .. }: Problem) -> Self {
        if status == StatusCode::UNAUTHORIZED {
            Self::new(codes::UNAUTHORIZED, detail)
        } else {
            Self::of_status(status, detail)
        }
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        if let Error::Server(rejection) = &error
            && let Some((_, code)) = CODES.iter().find(|(ours, _)| Some(*ours) == rejection.code)
        {
            return Self::new(*code, rejection.message.clone());
        }
        let code =
            if matches!(error, Error::Timeout(_)) { codes::TIMEOUT } else { codes::STORE_ERROR };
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
