//! Finds out which client certificate a handshake has rejected. The errors of rustls do not name it.

use std::cell::Cell;
use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::Certificate;

tokio::task_local! {
    /// The certificate that was rejected in the handshake that is being polled. It is task-local,
    /// because all connections share one verifier, which does not know which of them is calling.
    static REJECTED: Cell<Option<RejectedCertificate>>;
}

/// A certificate that a port did not accept. Its sender has not proved that it has the key.
#[derive(Clone, Debug)]
pub struct RejectedCertificate {
    /// `revoked`, `expired`, `unknown` (its CA) or `invalid`.
    pub reason: &'static str,
    /// See [`Certificate::identity`].
    pub identity: String,
}

/// Runs a handshake. Returns its result, and the certificate that a [`ReportingVerifier`] rejected.
pub(crate) async fn capture_certificate<T>(
    handshake: impl Future<Output = T>,
) -> (T, Option<RejectedCertificate>) {
    REJECTED.scope(Cell::new(None), async { (handshake.await, REJECTED.with(Cell::take)) }).await
}

/// A verifier that reports its rejections to [`capture_certificate`].
#[derive(Debug)]
pub(crate) struct ReportingVerifier(pub(crate) Arc<dyn ClientCertVerifier>);

#[expect(clippy::wildcard_enum_match_arm, reason = "the enum is non-exhaustive")]
const fn reason(error: &Error) -> &'static str {
    use CertificateError::{BadSignature, ExpiredContext, Revoked, UnknownIssuer};
    match error {
        Error::InvalidCertificate(Revoked) => "revoked",
        Error::InvalidCertificate(ExpiredContext { .. }) => "expired",
        Error::InvalidCertificate(UnknownIssuer | BadSignature) => "unknown",
        _ => "invalid",
    }
}

impl ClientCertVerifier for ReportingVerifier {
    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let result = self.0.verify_client_cert(certificate, intermediates, now);
        if let Err(error) = &result {
            let identity = match Certificate::parse(certificate) {
                Some(certificate) => certificate.identity(),
                None => "a malformed certificate".to_owned(),
            };
            let rejected = RejectedCertificate { reason: reason(error), identity };
            REJECTED.with(|slot| slot.set(Some(rejected)));
        }
        result
    }

    fn offer_client_auth(&self) -> bool {
        self.0.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
