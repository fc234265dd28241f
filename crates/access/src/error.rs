//! Errors of access control.

use std::time::Duration;

use quipu_types::{Effect, ErrorCode, Retry};
use serde::{Deserialize, Serialize};

use crate::{Permission, Principal};

const RETRY_AFTER: Duration = Duration::from_millis(50);

/// Why a request was not admitted. It had no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccessError {
    /// The credential is missing or invalid. The text is the same for all causes, so that it does
    /// not help an attacker.
    #[error(
        "the client is not authenticated: connect with TLS and a valid token or client \
         certificate; the node's log has the reason"
    )]
    Unauthenticated,
    /// The token is unknown to this node, which may not have the latest metadata.
    #[error(
        "this node cannot check the token, because the metadata group is currently unavailable"
    )]
    Unconfirmed,
    /// The credential was valid once.
    #[error("the credential has expired or was revoked, or its user is disabled: get a new one")]
    Expired,
    /// The credential of an open stream or connection is no longer valid. The client may have a
    /// newer one.
    #[error(
        "the credential of this connection is no longer valid: connect again with a current one"
    )]
    Ended,
    /// The principal lacks a permission.
    #[error("denied: {reason}")]
    Denied {
        /// The caller.
        principal: Principal,
        /// What the request needs.
        permission: Box<Permission>,
        /// The deciding rule, or the roles that lack one.
        reason: String,
    },
}

impl AccessError {
    /// The code, the effect and the retry advice.
    #[must_use]
    pub const fn classify(&self) -> (ErrorCode, Effect, Retry) {
        let (code, retry) = match self {
            Self::Unauthenticated => (ErrorCode::Unauthenticated, Retry::Never),
            Self::Unconfirmed => (ErrorCode::ControllerUnavailable, Retry::After(RETRY_AFTER)),
            Self::Expired => (ErrorCode::CredentialExpired, Retry::Never),
            Self::Ended => (ErrorCode::CredentialExpired, Retry::After(RETRY_AFTER)),
            Self::Denied { .. } => (ErrorCode::Denied, Retry::Never),
        };
        (code, Effect::None, retry)
    }

    /// The values in the message as named fields, for programs.
    #[must_use]
    pub fn fields(&self) -> Vec<(&'static str, String)> {
        let Self::Denied { principal, permission, .. } = self else { return Vec::new() };
        vec![("principal", principal.to_string()), ("permission", permission.to_string())]
    }
}

/// Why a name, a rule or a change of the directory was rejected. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum InvalidAccess {
    /// What is wrong, and what would be valid.
    #[error("{0}")]
    Invalid(String),
    /// A user, a role or a token does not exist.
    #[error("there is no {kind} {name:?}; `quipu {kind} list` shows those that exist")]
    Unknown {
        /// `user`, `role` or `token`.
        kind: String,
        /// Its name or id.
        name: String,
    },
}

impl InvalidAccess {
    /// The error for an entry that does not exist.
    #[must_use]
    pub fn unknown(kind: &str, name: &impl ToString) -> Self {
        Self::Unknown { kind: kind.to_owned(), name: name.to_string() }
    }

    /// The stable code.
    #[must_use]
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::Invalid(_) => ErrorCode::InvalidAccess,
            Self::Unknown { .. } => ErrorCode::UnknownAccessEntry,
        }
    }
}
