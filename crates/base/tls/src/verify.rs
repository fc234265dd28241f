//! Verifies the certificate of the side that accepted a connection.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    SupportedProtocolVersion,
};

use crate::provider::provider;

/// What the dialing side requires of the certificate.
#[derive(Debug)]
pub(crate) enum Trust {
    /// A chain to one of the roots, and the host name that was dialed.
    Host(Arc<RootCertStore>),
    /// A chain to one of the roots. For loopback addresses, where a health check in a container
    /// knows no name of its node.
    AnyHost(Arc<RootCertStore>),
    /// Nothing. Only for a database whose URL does not request verification.
    AnyCertificate,
    /// What a node requires of the nodes that dial it. Unlike rustls's functions for server
    /// certificates, this verifier applies revocation lists. The caller checks the node's name.
    Peer(Arc<dyn ClientCertVerifier>),
}

impl Trust {
    /// The configuration for dialing with this requirement.
    pub(crate) fn config(
        self,
        versions: &[&'static SupportedProtocolVersion],
        certified_key: Option<Arc<CertifiedKey>>,
    ) -> Arc<ClientConfig> {
        let builder = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(versions)
            .expect("the provider supports TLS 1.2 and 1.3")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self));
        let mut config = match certified_key {
            Some(key) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))),
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        Arc::new(config)
    }
}

fn algorithms() -> WebPkiSupportedAlgorithms {
    provider().signature_verification_algorithms
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self {
            Self::AnyCertificate => {}
            Self::Peer(verifier) => {
                verifier.verify_client_cert(certificate, intermediates, now)?;
            }
            Self::Host(roots) | Self::AnyHost(roots) => {
                let parsed = ParsedCertificate::try_from(certificate)?;
                verify_server_cert_signed_by_trust_anchor(
                    &parsed,
                    roots,
                    intermediates,
                    now,
                    algorithms().all,
                )?;
                if let Self::Host(_) = self {
                    verify_server_name(&parsed, host)?;
                }
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}
