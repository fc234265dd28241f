//! Reads and parses the PEM files of certificates, keys and revocation lists.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use crate::certificate::Certificate;
use crate::provider::provider;

/// Size limit of a file. It is far above the size of a system's CA bundle.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The PEM files of one port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// The node's certificate, followed by any intermediate certificates.
    pub certificate: PathBuf,
    /// The certificate's private key, not encrypted.
    pub key: PathBuf,
    /// The CAs whose certificates are accepted from the other side.
    pub ca: Option<PathBuf>,
    /// Certificate revocation lists.
    pub crl: Option<PathBuf>,
}

/// A file cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {reason}", path.display())]
pub struct FileError {
    /// The file.
    pub path: PathBuf,
    /// What is wrong, and what to do.
    pub reason: String,
}

/// A file and its contents. It has no `Debug`, because it may be a key.
#[derive(PartialEq, Eq)]
pub(crate) struct Pem {
    path: PathBuf,
    bytes: Vec<u8>,
}

/// Removes what editors and `cat` do to PEM files, and the parser would silently skip: byte order
/// marks, indentation, and a missing line break between two blocks.
fn normalize(bytes: &[u8]) -> Vec<u8> {
    let text = String::from_utf8_lossy(bytes)
        .replace('\u{feff}', "")
        .replace("-----BEGIN ", "\n-----BEGIN ");
    text.lines().map(str::trim).collect::<Vec<_>>().join("\n").into_bytes()
}

impl Pem {
    pub(crate) fn read(path: &Path) -> Result<Self, FileError> {
        let mut pem = Self { path: path.to_owned(), bytes: Vec::new() };
        let read_bytes = std::fs::File::open(path)
            .and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut pem.bytes));
        match read_bytes {
            Ok(0) => Err(pem.error("the file is empty: copy it again")),
            Ok(_) => Ok(Self { bytes: normalize(&pem.bytes), ..pem }),
            Err(error) => Err(pem.error(format!(
                "{error}: check the path, and that the user of this process may read the file"
            ))),
        }
    }

    /// PEM text that is not from a file. `name` stands for the path in errors.
    pub(crate) fn of_text(name: &str, text: &str) -> Self {
        Self { path: name.into(), bytes: normalize(text.as_bytes()) }
    }

    pub(crate) fn error(&self, reason: impl Into<String>) -> FileError {
        FileError { path: self.path.clone(), reason: reason.into() }
    }

    /// Rejects a key file that every user of the machine may read.
    pub(crate) fn check_private(&self) -> Result<(), FileError> {
        #[cfg(unix)]
        {
            use std::os::unix::fs::PermissionsExt;
            const READABLE_BY_OTHERS: u32 = 0o004;

            // The file has just been read. If it was removed since then, no user can read it.
            let Ok(metadata) = std::fs::metadata(&self.path) else { return Ok(()) };
            let mode = metadata.permissions().mode();
            if mode & READABLE_BY_OTHERS != 0 {
                return Err(self.error(format!(
                    "every user may read this key (mode {:04o}): run `chmod 600 {}`, or in \
                     Kubernetes set the volume's defaultMode to 0440",
                    mode & 0o7777,
                    self.path.display()
                )));
            }
        }
        Ok(())
    }

    /// All objects of one type. The parser's errors are not shown, because they quote the file.
    fn objects<T: PemObject>(&self, label: &str) -> Result<Vec<T>, FileError> {
        match T::pem_slice_iter(&self.bytes).collect::<Result<Vec<T>, _>>() {
            Ok(objects) if objects.is_empty() => Err(self.missing_block_error(label)),
            Ok(objects) => Ok(objects),
            Err(_) => Err(self.error("a PEM block is damaged or incomplete: copy the file again")),
        }
    }

    fn missing_block_error(&self, label: &str) -> FileError {
        let contains = |text| String::from_utf8_lossy(&self.bytes).contains(text);
        let remedy = if contains("ENCRYPTED") {
            "if the key is encrypted, decrypt it with `openssl pkey`"
        } else if contains("-----BEGIN ") {
            "it has another kind of block, so check that certificate and key are not swapped"
        } else {
            "convert DER or PKCS#12 with openssl, and decode base64 or UTF-16"
        };
        self.error(format!("the file has no PEM block \"-----BEGIN {label}-----\": {remedy}"))
    }

    /// The parsed certificates, of which there is at least one.
    pub(crate) fn certificates(&self) -> Result<Vec<Certificate>, FileError> {
        self.objects::<CertificateDer<'_>>("CERTIFICATE")?
            .iter()
            .map(|der| {
                Certificate::parse(der)
                    .ok_or_else(|| self.error("a certificate is not valid X.509"))
            })
            .collect()
    }

    pub(crate) fn roots(&self) -> Result<RootCertStore, FileError> {
        let mut roots = RootCertStore::empty();
        for certificate in self.objects("CERTIFICATE")? {
            roots.add(certificate).map_err(|error| self.error(format!("not a CA: {error}")))?;
        }
        Ok(roots)
    }

    /// Like [`Self::roots`], but omits each CA that `lists` revoke, and each CA that an omitted CA
    /// has signed. This is needed because rustls does not check trusted CAs against revocation
    /// lists.
    pub(crate) fn unrevoked_roots(
        &self,
        lists: &[CertificateRevocationListDer<'_>],
    ) -> Result<RootCertStore, FileError> {
        let lists: Vec<_> = lists.iter().filter_map(|der| parse_revocation_list(der)).collect();

        let mut trusted = Vec::from_iter(self.certificates()?.into_iter().zip(self.roots()?.roots));
        let mut revoked = Vec::from_iter(trusted.extract_if(.., |(ca, _)| is_revoked(ca, &lists)));
        while let Some((signer, _)) = revoked.pop() {
            revoked.extend(trusted.extract_if(.., |(ca, _)| ca.issuer == signer.subject));
        }
        Ok(trusted.into_iter().map(|(_, root)| root).collect())
    }

    /// The lists, newest first, because the verifier reads only the first list of each CA.
    pub(crate) fn revocation_lists(
        &self,
    ) -> Result<Vec<CertificateRevocationListDer<'static>>, FileError> {
        let mut lists: Vec<CertificateRevocationListDer<'_>> = self.objects("X509 CRL")?;
        lists.sort_by_cached_key(|der| {
            let list = parse_revocation_list(der)?;
            Some(Reverse((list.crl_number().cloned(), list.last_update())))
        });
        Ok(lists)
    }

    /// The number of different certificates in the lists.
    pub(crate) fn revoked_count(&self) -> Result<usize, FileError> {
        let mut serials = BTreeSet::new();
        for der in self.revocation_lists()? {
            if let Some(list) = parse_revocation_list(&der) {
                serials.extend(list.iter_revoked_certificates().map(|it| it.raw_serial().to_vec()));
            }
        }
        Ok(serials.len())
    }

    /// Rejects a revocation list if `in_use` has a list of the same CA with a higher number,
    /// because the older list would undo revocations.
    pub(crate) fn check_not_older(&self, in_use: &Self) -> Result<(), FileError> {
        let ca_and_number = |der: &CertificateRevocationListDer<'_>| {
            let list = parse_revocation_list(der)?;
            Some((list.issuer().as_raw().to_vec(), list.crl_number()?.clone()))
        };

        let numbers_in_use: Vec<_> =
            in_use.revocation_lists()?.iter().filter_map(ca_and_number).collect();
        // Oldest first, so that the map keeps the newest list of each CA.
        let new_numbers: BTreeMap<_, _> =
            self.revocation_lists()?.iter().rev().filter_map(ca_and_number).collect();
        for (ca, number_in_use) in &numbers_in_use {
            if new_numbers.get(ca).is_some_and(|new_number| new_number < number_in_use) {
                return Err(
                    self.error("this list is older than the one in use: copy the latest list")
                );
            }
        }
        Ok(())
    }

    /// This certificate chain with its private key.
    pub(crate) fn with_key(&self, key: &Self) -> Result<Arc<CertifiedKey>, FileError> {
        let chain = self.objects("CERTIFICATE")?;
        let der = PrivateKeyDer::from_pem_slice(&key.bytes)
            .map_err(|_| key.missing_block_error("PRIVATE KEY"))?;
        CertifiedKey::from_der(chain, der, &provider()).map(Arc::new).map_err(|error| {
            if let rustls::Error::InconsistentKeys(_) = error {
                let certificate = self.path.display();
                key.error(format!(
                    "this key does not belong to the first certificate in {certificate}: use the \
                     two files that were issued together, and put any intermediate certificates last"
                ))
            } else if let rustls::Error::InvalidCertificate(_) = error {
                self.error(format!("{error}: issue an X.509 version 3 certificate"))
            } else {
                key.error(format!("{error}: use an ECDSA, Ed25519 or RSA (2048 bits or more) key"))
            }
        })
    }
}

/// Returns `None` for a malformed list. Callers may skip it, because rustls parses the lists itself
/// when it builds the verifier, and reports the error then.
pub(crate) fn parse_revocation_list(der: &[u8]) -> Option<CertificateRevocationList<'_>> {
    let (_, list) = CertificateRevocationList::from_der(der).ok()?;
    Some(list)
}

/// Whether a list of the CA's issuer revokes the CA.
fn is_revoked(ca: &Certificate, lists: &[CertificateRevocationList<'_>]) -> bool {
    // A self-signed CA does not revoke itself. If its serial number is in its own list, the entry
    // means another certificate to which the CA gave that number.
    if ca.issuer == ca.subject {
        return false;
    }
    lists
        .iter()
        .filter(|list| list.issuer().to_string() == ca.issuer)
        .flat_map(|list| list.iter_revoked_certificates())
        .any(|entry| entry.raw_serial() == ca.serial)
}

/// The certificates in a PEM file, of which there is at least one. Blocks.
///
/// # Errors
/// If the file cannot be read or contains no valid certificate.
pub fn read_certificates(path: &Path) -> Result<Vec<Certificate>, FileError> {
    Pem::read(path)?.certificates()
}
