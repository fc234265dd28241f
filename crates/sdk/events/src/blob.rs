//! A reference to data that is too large for an event.

use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

/// A field of an event that refers to data in another store. The service uploads and downloads the
/// data with its own storage client.
///
/// ```
/// use quipu_events::Blob;
///
/// let blob = Blob::of("s3://scans/7f3a", b"abc");
/// assert_eq!(blob.sha256, "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
/// assert!(blob.verify(b"abc").is_ok());
/// assert!(blob.verify(b"abd").is_err());
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(description = "A reference to data in another store."))]
pub struct Blob {
    /// Where the data is stored.
    pub url: String,
    /// The size of the data.
    pub bytes: u64,
    /// The SHA-256 hash of the data, in hexadecimal.
    pub sha256: String,
}

/// The data does not match the [`Blob`]. The message omits the URL, which may contain a signature.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the data has {} bytes and the SHA-256 hash {}, but the event states {} and {:.64}: it is \
     incomplete or was replaced", found.bytes, found.sha256, expected.bytes, expected.sha256
)]
pub struct BlobMismatch {
    expected: Fingerprint,
    found: Fingerprint,
}

/// The size and the hash of data.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Fingerprint {
    bytes: u64,
    sha256: String,
}

impl Fingerprint {
    fn of(data: &[u8]) -> Self {
        let sha256 =
            digest(&SHA256, data).as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        Self { bytes: data.len() as u64, sha256 }
    }
}

impl Blob {
    /// Describes the data that is stored at `url`.
    pub fn of(url: impl Into<String>, data: &[u8]) -> Self {
        let Fingerprint { bytes, sha256 } = Fingerprint::of(data);
        Self { url: url.into(), bytes, sha256 }
    }

    /// Checks downloaded data.
    ///
    /// # Errors
    /// If its size or its hash differs.
    pub fn verify(&self, data: &[u8]) -> Result<(), BlobMismatch> {
        let found = Fingerprint::of(data);
        if found.bytes == self.bytes && found.sha256.eq_ignore_ascii_case(&self.sha256) {
            return Ok(());
        }
        let expected = Fingerprint { bytes: self.bytes, sha256: self.sha256.clone() };
        Err(BlobMismatch { expected, found })
    }
}
