//! Adds a remedy to the errors of rustls.

use std::io;

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage, OtherError};

use crate::RejectedCertificate;

/// Why a TLS connection could not be established.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The other side responded in plain text.
    #[error("the other side does not use TLS")]
    NotTls,
    /// This side accepted the connection, but not the other side's certificate.
    #[error("TLS handshake: {error}; {}", certificate.identity)]
    Rejected {
        /// The certificate.
        certificate: RejectedCertificate,
        /// The reason, with a remedy if one is known.
        error: io::Error,
    },
    /// Any other failure, with a remedy if one is known.
    #[error("TLS handshake: {0}")]
    Failed(io::Error),
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        match rustls_error(&error) {
            Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)) => Self::NotTls,
            _ => Self::Failed(with_remedy(error)),
        }
    }
}

fn rustls_error(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// The error with its remedy, if it has one.
pub(crate) fn with_remedy(error: io::Error) -> io::Error {
    let Some(remedy) = rustls_error(&error).and_then(remedy) else { return error };

    // The message of rustls gives the time of an expiry in seconds since 1970.
    let text = match expiry_time(&error) {
        Some(end) => format!("the certificate expired at {end}"),
        None => error.to_string(),
    };
    io::Error::new(error.kind(), format!("{text} ({remedy})"))
}

/// When the certificate expired, if its expiry is the error.
fn expiry_time(error: &io::Error) -> Option<jiff::Timestamp> {
    let Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) =
        rustls_error(error)?
    else {
        return None;
    };
    jiff::Timestamp::from_second(not_after.as_secs().cast_signed()).ok()
}

/// Why a certificate is rejected whatever CAs are trusted, and the remedy.
pub(crate) fn unusable_reason(error: &Error) -> Option<&'static str> {
    let Error::InvalidCertificate(error) = error else { return None };
    if let CertificateError::UnsupportedSignatureAlgorithmContext { .. } = error {
        return Some("it is signed with an unsupported algorithm: issue it again with SHA-256");
    }
    if let CertificateError::Other(OtherError(cause)) = error
        && let Some(webpki::Error::CaUsedAsEndEntity) = cause.downcast_ref()
    {
        return Some(
            "it is the certificate of a CA (CA:TRUE): use a certificate that this CA has signed",
        );
    }
    None
}

fn remedy(error: &Error) -> Option<&'static str> {
    use {AlertDescription as Alert, CertificateError as Theirs};
    #[expect(clippy::wildcard_enum_match_arm, reason = "the enums are non-exhaustive")]
    Some(match error {
        Error::InvalidCertificate(Theirs::UnknownIssuer | Theirs::BadSignature) => {
            "no trusted CA signed the other side's certificate: set the CA file to the CA that \
             issued it, and check that the other side sends its intermediate certificates"
        }
        Error::InvalidCertificate(
            Theirs::NotValidForName | Theirs::NotValidForNameContext { .. },
        ) => {
            "connect to a host that the certificate names, or issue it again with this host; a \
             common name does not count"
        }
        Error::InvalidCertificate(
            Theirs::ExpiredContext { .. } | Theirs::NotValidYetContext { .. },
        ) => "renew the other side's certificate, or correct this machine's clock",
        Error::AlertReceived(Alert::UnknownCA | Alert::DecryptError) => {
            "the other side does not trust the CA of this side's certificate, or the certificate's \
             file lacks an intermediate certificate"
        }
        Error::AlertReceived(Alert::CertificateExpired) => {
            "by the other side's clock, this side's certificate has expired or is not valid yet"
        }
        Error::AlertReceived(Alert::CertificateRevoked) => "this side's certificate is revoked",
        Error::AlertReceived(Alert::CertificateRequired) => {
            "the other side requires a client certificate"
        }
        Error::AlertReceived(Alert::UnsupportedCertificate) => {
            "this side's certificate lacks the extended key usage for its role"
        }
        _ => return unusable_reason(error),
    })
}
