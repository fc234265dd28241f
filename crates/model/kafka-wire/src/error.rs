//! Why the contents of a frame were rejected.

use crate::ApiKey;

/// Why a frame could not be decoded. `field` is Kafka's name of the field, in snake case.
///
/// The server closes the connection, unless [`DecodeError::response`] returns a response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("API key {key} is not supported")]
    UnknownApi { key: i16 },
    #[error(
        "version {version} of {} is not supported, only versions {} to {} are",
        api.name(), api.versions().start(), api.versions().end()
    )]
    UnsupportedVersion { api: ApiKey, version: i16, correlation_id: i32 },
    #[error("the frame ends inside {field}")]
    Truncated { field: &'static str },
    #[error("{field} has length {length}, but must have a length from 0 to {limit}")]
    Length { field: &'static str, length: i64, limit: usize },
    #[error("{field} must not be null in this version")]
    Null { field: &'static str },
    #[error("{field} is not valid UTF-8")]
    Utf8 { field: &'static str },
    #[error("a varint in {field} has more than 32 bits")]
    Varint { field: &'static str },
    #[error("{field} has too many elements: the decoded message would exceed {limit} bytes")]
    TooManyElements { field: &'static str, limit: usize },
    /// Only responses contain error codes, so a server never sees this error.
    #[error("error code {code} is unknown")]
    UnknownErrorCode { code: i16 },
}
