//! The fields of an X.509 certificate that Quipu uses.

use std::net::IpAddr;

use jiff::Timestamp;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// The maximum length of a serial number (RFC 5280 §4.1.2.2).
const SERIAL_BYTES_MAX: usize = 20;

/// The names, the validity period and the usages of a certificate. Parsing verifies nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Certificate {
    /// The subject, such as `CN=node 1`.
    pub subject: String,
    /// The subject of the CA that signed it.
    pub issuer: String,
    /// The subject's common name, if it has exactly one.
    pub common_name: Option<String>,
    /// The URIs among the subject alternative names.
    pub uris: Vec<String>,
    /// The DNS names among the subject alternative names.
    pub dns_names: Vec<String>,
    /// The IP addresses among the subject alternative names.
    pub addresses: Vec<IpAddr>,
    /// The start of the validity period.
    pub not_before: Timestamp,
    /// The end of the validity period.
    pub not_after: Timestamp,
    /// Whether a server may present it.
    pub is_for_servers: bool,
    /// Whether a client may present it.
    pub is_for_clients: bool,
    /// The serial number, big endian.
    pub serial: Vec<u8>,
}

impl Certificate {
    /// Parses a certificate in DER encoding. Returns `None` if it is malformed.
    #[must_use]
    pub fn parse(der: &[u8]) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(der).ok()?;
        let time = |seconds| Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX);
        // A certificate without this extension may be used for any purpose (RFC 5280 §4.2.1.12).
        let usages = parsed.extended_key_usage().ok()?.map(|extension| extension.value);
        let common_names: Vec<_> = parsed.subject().iter_common_name().collect();

        let mut certificate = Self {
            subject: parsed.subject().to_string(),
            issuer: parsed.issuer().to_string(),
            common_name: match common_names[..] {
                [only] => only.as_str().ok().map(str::to_owned),
                _ => None,
            },
            not_before: time(parsed.validity().not_before.timestamp()),
            not_after: time(parsed.validity().not_after.timestamp()),
            is_for_servers: usages.is_none_or(|usages| usages.server_auth),
            is_for_clients: usages.is_none_or(|usages| usages.client_auth),
            serial: parsed.raw_serial().to_vec(),
            ..Self::default()
        };

        let names = parsed.subject_alternative_name().ok()?;
        for name in names.iter().flat_map(|extension| &extension.value.general_names) {
            if let GeneralName::URI(uri) = name {
                certificate.uris.push((*uri).to_owned());
            } else if let GeneralName::DNSName(dns) = name {
                certificate.dns_names.push((*dns).to_owned());
            } else if let GeneralName::IPAddress(bytes) = name {
                if let Ok(v4) = <[u8; 4]>::try_from(*bytes) {
                    certificate.addresses.push(IpAddr::from(v4));
                } else if let Ok(v6) = <[u8; 16]>::try_from(*bytes) {
                    certificate.addresses.push(IpAddr::from(v6));
                }
            }
        }
        Some(certificate)
    }

    /// The DNS names and IP addresses for which a server may present the certificate.
    #[must_use]
    pub fn hosts(&self) -> Vec<String> {
        self.dns_names.iter().cloned().chain(self.addresses.iter().map(IpAddr::to_string)).collect()
    }

    /// The serial number as OpenSSL prints it, cut to the 20 bytes that it may have.
    #[must_use]
    pub fn serial_text(&self) -> String {
        let bytes = self.serial.strip_prefix(&[0]).unwrap_or(&self.serial);
        Vec::from_iter(bytes.iter().take(SERIAL_BYTES_MAX).map(|byte| format!("{byte:02X}")))
            .concat()
    }

    /// The subject, serial number and issuer, shortened and escaped for a log.
    #[must_use]
    pub fn identity(&self) -> String {
        let subject = format!("{:.150}", self.subject);
        let issuer = format!("{:.150}", self.issuer);
        format!("subject {subject:?}, serial {}, issuer {issuer:?}", self.serial_text())
    }

    /// This certificate, followed by its issuers among `candidates`, their issuers, and so on.
    /// Issuers are found by name. An issuer that is not valid at `now` is omitted if a valid one
    /// has the same subject.
    pub(crate) fn build_chain(self, mut candidates: Vec<Self>, now: Timestamp) -> Vec<Self> {
        let mut chain = vec![self];
        let mut next = 0;
        while let Some(signed) = chain.get(next) {
            let mut issuers: Vec<Self> =
                candidates.extract_if(.., |candidate| candidate.subject == signed.issuer).collect();
            if issuers.iter().any(|it| it.check_period(now).is_ok()) {
                issuers.retain(|it| it.check_period(now).is_ok());
            }
            chain.extend(issuers);
            next += 1;
        }
        chain
    }

    /// Checks that `now` is within the validity period.
    ///
    /// # Errors
    /// Both times, and what to do.
    pub fn check_period(&self, now: Timestamp) -> Result<(), String> {
        let Self { subject, not_before, not_after, .. } = self;
        if now < *not_before {
            return Err(format!(
                "the certificate {subject:?} is valid from {not_before}, but this machine's clock \
                 shows {now:.0}: correct the clock, or wait"
            ));
        }
        if now > *not_after {
            return Err(format!(
                "the certificate {subject:?} expired at {not_after}, and this machine's clock shows \
                 {now:.0}: renew the certificate, or correct the clock"
            ));
        }
        Ok(())
    }
}

/// A list of names for an error message.
pub(crate) fn format_names(names: &[String]) -> String {
    if names.is_empty() { "no name".to_owned() } else { format!("{names:?}") }
}
