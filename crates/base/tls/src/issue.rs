//! A certificate authority for `quipu cert`. Keys are ECDSA P-256. Nothing here touches files.

use std::time::Duration;

use jiff::Timestamp;
use quipu_types::NodeId;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    RevokedCertParams, SanType, SerialNumber,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use time::OffsetDateTime;
use uuid::Uuid;
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use crate::certificate::Certificate;
use crate::client::server_name;

/// A certificate is valid from a day before it was issued, for machines whose clocks are behind.
const BACKDATED_SECONDS: i64 = 86_400;
const URI_SCHEME: &str = "spiffe://";

/// A certificate and its private key, as PEM. It has no `Debug`, so that the key is never logged.
pub struct Issued {
    /// The certificate.
    pub certificate: String,
    /// The key, in PKCS #8.
    pub key: String,
}

/// What a certificate identifies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// A node, or with `None` any node of the cluster. Clients may reach it under these DNS names
    /// and IP addresses, and under `localhost`.
    Node(Option<NodeId>, Vec<String>),
    /// A user.
    User(String),
}

/// Why a certificate was not issued.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct IssueError(String);

impl From<rcgen::Error> for IssueError {
    fn from(error: rcgen::Error) -> Self {
        Self(error.to_string())
    }
}

/// A CA with its key.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: Certificate,
    cluster: String,
}

impl Authority {
    /// Creates the CA of the cluster with this name.
    ///
    /// # Errors
    /// If the name is not ASCII.
    pub fn create(cluster: &str, now: Timestamp, lifetime: Duration) -> Result<Issued, IssueError> {
        // The subject is unique, so that an old and a new CA can be trusted at the same time.
        let name = format!("Quipu CA {:.8}", Uuid::new_v4().simple().to_string());
        let mut params =
            params(&name, format!("{URI_SCHEME}{cluster}"), now, end_of_validity(now, lifetime))?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate()?;
        Ok(Issued { certificate: params.self_signed(&key)?.pem(), key: key.serialize_pem() })
    }

    /// Opens a CA that [`Self::create`] made.
    ///
    /// # Errors
    /// If the certificate is not such a CA, or the key is not its key.
    pub fn open(ca: &Issued) -> Result<Self, IssueError> {
        let foreign_ca_error =
            || IssueError("the CA was not created by `quipu cert init`".to_owned());
        let der = CertificateDer::from_pem_slice(ca.certificate.as_bytes())
            .map_err(|_| foreign_ca_error())?;
        let certificate = Certificate::parse(&der).ok_or_else(foreign_ca_error)?;
        let cluster = match certificate.uris.iter().find_map(|uri| uri.strip_prefix(URI_SCHEME)) {
            Some(name) if !name.contains('/') => name.to_owned(),
            _ => return Err(foreign_ca_error()),
        };

        let key = KeyPair::from_pem(&ca.key)?;
        let public_key = key.public_key_raw();
        if !der.windows(public_key.len()).any(|window| window == public_key) {
            return Err(IssueError(
                "the key does not belong to the CA's first certificate".to_owned(),
            ));
        }
        Ok(Self { issuer: Issuer::from_ca_cert_der(&der, key)?, certificate, cluster })
    }

    /// The name of the cluster.
    #[must_use]
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Issues a certificate that lasts for the given time, but not longer than the CA.
    ///
    /// # Errors
    /// If a host is not a DNS name or an IP address.
    pub fn issue(
        &self,
        subject: &Subject,
        now: Timestamp,
        lifetime: Duration,
    ) -> Result<Issued, IssueError> {
        let path = match subject {
            Subject::Node(Some(node), _) => format!("node/{node}"),
            Subject::Node(None, _) => "node".to_owned(),
            Subject::User(name) => format!("user/{name}"),
        };
        let uri = format!("{URI_SCHEME}{}/{path}", self.cluster);
        let end = end_of_validity(now, lifetime).min(self.certificate.not_after);

        let mut params = params(&path.replacen('/', " ", 1), uri, now, end)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if let Subject::Node(_, hosts) = subject {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
            for host in hosts.iter().map(String::as_str).chain(["localhost", "127.0.0.1", "::1"]) {
                let name = host_name(host)?;
                if !params.subject_alt_names.contains(&name) {
                    params.subject_alt_names.push(name);
                }
            }
        }

        let key = KeyPair::generate()?;
        Ok(Issued {
            certificate: params.signed_by(&key, &self.issuer)?.pem(),
            key: key.serialize_pem(),
        })
    }

    /// Returns a revocation list, as PEM, that has the entries of `list` and the certificate. It
    /// lasts as long as the CA.
    ///
    /// # Errors
    /// If this CA did not issue the certificate, or `list` is not a revocation list.
    pub fn revoke(
        &self,
        list: Option<&str>,
        certificate: &Certificate,
        now: Timestamp,
    ) -> Result<String, IssueError> {
        if certificate.issuer != self.certificate.subject
            || certificate.subject == certificate.issuer
        {
            let ca = &self.certificate.subject;
            return Err(IssueError(format!(
                "this is not a node or user certificate of the CA {ca:?}"
            )));
        }

        let mut entries = match list {
            Some(list) => parse_entries(list)?,
            None => Vec::new(),
        };
        if !entries.iter().any(|(serial, _)| *serial == certificate.serial) {
            entries.push((certificate.serial.clone(), date(now)));
        }

        let revoked = entries.iter().map(|(serial, revocation_time)| RevokedCertParams {
            serial_number: SerialNumber::from_slice(serial),
            revocation_time: *revocation_time,
            reason_code: None,
            invalidity_date: None,
        });
        let params = CertificateRevocationListParams {
            this_update: date(now),
            next_update: date(self.certificate.not_after),
            crl_number: SerialNumber::from(entries.len() as u64),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        Ok(params.signed_by(&self.issuer)?.pem()?)
    }
}

impl std::fmt::Debug for Authority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Authority").field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

fn params(
    name: &str,
    uri: String,
    now: Timestamp,
    end: Timestamp,
) -> Result<CertificateParams, IssueError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    // RFC 5280 limits a common name to 64 characters.
    params.distinguished_name.push(DnType::CommonName, format!("{name:.64}"));
    params.subject_alt_names = vec![SanType::URI(uri.try_into()?)];
    params.not_before = date(now) - time::Duration::seconds(BACKDATED_SECONDS);
    params.not_after = date(end);
    Ok(params)
}

fn host_name(host: &str) -> Result<SanType, IssueError> {
    if let Ok(address) = host.trim_matches(['[', ']']).parse() {
        return Ok(SanType::IpAddress(address));
    }
    server_name(host.strip_prefix("*.").unwrap_or(host))
        .map_err(|reason| IssueError(format!("{reason}: give one host without a port")))?;
    Ok(SanType::DnsName(host.try_into()?))
}

/// The serial numbers in a revocation list, each with its time of revocation.
fn parse_entries(list: &str) -> Result<Vec<(Vec<u8>, OffsetDateTime)>, IssueError> {
    let damaged_error = || IssueError("the existing revocation list is damaged".to_owned());
    let der = CertificateRevocationListDer::from_pem_slice(list.as_bytes())
        .map_err(|_| damaged_error())?;
    let (_, list) = CertificateRevocationList::from_der(&der).map_err(|_| damaged_error())?;
    let entries = list.iter_revoked_certificates();
    Ok(entries.map(|it| (it.raw_serial().to_vec(), it.revocation_date.to_datetime())).collect())
}

fn end_of_validity(now: Timestamp, lifetime: Duration) -> Timestamp {
    now.checked_add(lifetime).unwrap_or(Timestamp::MAX)
}

fn date(time: Timestamp) -> OffsetDateTime {
    OffsetDateTime::from_unix_timestamp(time.as_second())
        .expect("both types end with the year 9999")
}
