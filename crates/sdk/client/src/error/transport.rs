//! Connection errors, which occur below the level of the API.

use std::error::Error as StdError;
use std::sync::Arc;
use std::{fmt, io};

use quipu_tls::HandshakeError;
use quipu_types::Effect;
use tonic::{Code, Status};

use super::{Error, ServerError};

/// A connection failed or could not be established.
#[derive(Clone, Debug)]
pub struct TransportError {
    /// The address that was called.
    pub address: String,
    /// The operation: "connect", "produce".
    pub action: &'static str,
    /// `Effect::None` if the request certainly had no effect, for example because it was never
    /// sent. Otherwise `Effect::Unknown`.
    pub effect: Effect,
    /// A troubleshooting hint, if the address came from a server and not from the caller.
    pub hint: Option<String>,
    /// The transport's error messages, outermost first.
    pub causes: Vec<String>,
    /// The cause, for programs.
    pub kind: TransportErrorKind,
}

/// The cause of a [`TransportError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TransportErrorKind {
    /// The TLS settings of client and server do not match.
    Tls,
    /// The node belongs to another cluster than the one to which this client first connected.
    OtherCluster,
    /// The server responded that it has no such method.
    Unimplemented,
    /// Any other cause, such as a connection that was refused or broke.
    Other,
}

impl TransportErrorKind {
    /// Finds the kind in a chain of causes.
    fn of(error: &(dyn StdError + 'static)) -> Self {
        if let Some(mismatch) = error.downcast_ref() {
            return match mismatch {
                Mismatch::TlsNotOffered | Mismatch::TokenExposed => Self::Tls,
                Mismatch::OtherCluster { .. } => Self::OtherCluster,
            };
        }

        // A port that requires TLS closes a plain-text connection with `INADEQUATE_SECURITY`.
        let http2_code = error.downcast_ref().and_then(h2::Error::reason);
        if http2_code == Some(h2::Reason::INADEQUATE_SECURITY) || error.is::<HandshakeError>() {
            return Self::Tls;
        }

        // `io::Error::source` skips the error that it wraps, so get that error with `get_ref`.
        match error.downcast_ref().and_then(io::Error::get_ref) {
            Some(wrapped) => Self::of(wrapped),
            None => error.source().map_or(Self::Other, Self::of),
        }
    }
}

/// Why the client does not use a server that it has reached.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Mismatch {
    #[error(
        "the server does not use TLS: check the port and the node's tls.client, or connect with \
         quipu:// and without a CA"
    )]
    TlsNotOffered,
    #[error(
        "the token would cross the network without TLS: connect with quipus://, or pass --insecure \
         if the network itself is encrypted"
    )]
    TokenExposed,
    #[error(
        "it belongs to cluster {found}, this client is connected to {known}; after `quipu backup \
         restore` or `quipu recover`, restart the client"
    )]
    OtherCluster { found: String, known: String },
}

impl StdError for TransportError {}

impl fmt::Display for TransportError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}: {}", self.action, self.address, self.causes.join(": "))?;
        match &self.hint {
            Some(hint) => write!(f, " ({hint})"),
            None => Ok(()),
        }
    }
}

/// No bootstrap address responded.
#[derive(Clone, Debug)]
pub struct ConnectError {
    /// Each address with its error.
    pub attempts: Vec<(String, Error)>,
}

impl ConnectError {
    /// Whether a server responded, but the TLS settings of client and server do not match.
    #[must_use]
    pub fn is_about_tls(&self) -> bool {
        self.attempts.iter().any(|(_, error)| error.is_about_tls())
    }

    /// Whether a server responded with an error of its own.
    #[must_use]
    pub fn has_response(&self) -> bool {
        self.attempts.iter().any(|(_, error)| matches!(error, Error::Server(_)))
    }
}

impl fmt::Display for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_about_tls() || self.has_response() {
            "cannot connect: "
        } else {
            "no server responded: "
        })?;
        for (index, (address, error)) in self.attempts.iter().enumerate() {
            let separator = if index == 0 { "" } else { "; " };
            // A transport error names its address itself.
            if let Error::Transport(error) = error {
                write!(f, "{separator}{error}")?;
            } else {
                write!(f, "{separator}{address} ({error})")?;
            }
        }
        Ok(())
    }
}

/// The message contains all causes, so the error has no source.
impl StdError for ConnectError {}

impl Error {
    /// The error for a connection that could not be established. Nothing was sent.
    pub(crate) fn unreachable(address: &str, cause: &(dyn StdError + 'static)) -> Self {
        Self::Transport(Arc::new(TransportError {
            address: address.to_owned(),
            action: "connect to",
            effect: Effect::None,
            hint: None,
            causes: causes(cause),
            kind: TransportErrorKind::of(cause),
        }))
    }

    /// The error for a call that ended with a gRPC status instead of a response. A request was
    /// sent, so its effect is unknown unless the server reports otherwise.
    pub(crate) fn from_status(status: &Status, action: &'static str, address: &str) -> Self {
        if let Some(error) = ServerError::from_status(status, address) {
            return Self::Server(Arc::new(error));
        }

        let mut causes = vec![format!("{:?}: {}", status.code(), status.message())];
        // Skip a `HandshakeError`, because its text is already the message of the status.
        if let Some(source) = status.source()
            && !source.is::<HandshakeError>()
        {
            causes.extend(self::causes(source));
        }
        causes.dedup_by(|next, kept| kept.ends_with(next.as_str()));

        // These codes mean that the request was rejected before the method ran, or that the method
        // does not exist.
        let is_certain = matches!(
            status.code(),
            Code::Unimplemented | Code::Unauthenticated | Code::PermissionDenied
        );
        let effect = if is_certain { Effect::None } else { Effect::Unknown };
        let is_unimplemented = status.code() == Code::Unimplemented;
        let kind = if is_unimplemented {
            TransportErrorKind::Unimplemented
        } else {
            TransportErrorKind::of(status)
        };

        let hint = "this is probably not the client port of a Quipu node, 9192 by default";
        Self::Transport(Arc::new(TransportError {
            address: address.to_owned(),
            action,
            effect,
            hint: is_unimplemented.then(|| hint.to_owned()),
            causes,
            kind,
        }))
    }

    /// The error for a stream that ended while responses were outstanding.
    pub(crate) fn stream_ended(action: &'static str, address: &str, why: &str) -> Self {
        Self::Transport(Arc::new(TransportError {
            address: address.to_owned(),
            action,
            effect: Effect::Unknown,
            hint: None,
            causes: vec![why.to_owned()],
            kind: TransportErrorKind::Other,
        }))
    }

    /// Whether the TLS settings of client and server do not match.
    pub(crate) fn is_about_tls(&self) -> bool {
        matches!(self, Self::Transport(error) if error.kind == TransportErrorKind::Tls)
    }

    /// Whether the server responded that it has no such method.
    pub(crate) fn is_unimplemented(&self) -> bool {
        matches!(self, Self::Transport(error) if error.kind == TransportErrorKind::Unimplemented)
    }

    /// Adds a troubleshooting hint.
    pub(crate) fn with_hint(self, hint: impl FnOnce() -> String) -> Self {
        let Self::Transport(error) = self else { return self };
        let mut error = Arc::unwrap_or_clone(error);
        error.hint = Some(hint());
        Self::Transport(Arc::new(error))
    }
}

/// The chain of causes as text, without duplicates.
fn causes(error: &(dyn StdError + 'static)) -> Vec<String> {
    let mut causes: Vec<String> = Vec::new();
    let mut next = Some(error);
    while let Some(error) = next {
        let text = error.to_string();
        if !causes.iter().any(|known| known.contains(&text)) {
            causes.push(text);
        }
        next = error.source();
    }
    causes
}
