//! The key of a backup, and the keys that are derived from it.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use aws_lc_rs::{hmac, rand};
use base64::prelude::{BASE64_STANDARD, Engine};
use quipu_types::hex;
use zeroize::Zeroizing;

const PREFIX: &str = "quipu-backup-key-1:";
const KEY_BYTES: usize = 32;
pub(super) const ID_DIGITS: usize = 16;

/// The secret that encrypts and authenticates backups.
#[derive(Clone)]
pub struct Key(Arc<Zeroizing<Vec<u8>>>);

/// The message does not quote the text, which may be another secret.
#[derive(Debug, thiserror::Error)]
#[error(
    "it is not a backup key, which is `{}` and {} bytes in Base64; give the file that \
     `quipu backup keygen` has written",
    PREFIX,
    KEY_BYTES
)]
pub struct InvalidKey;

impl Key {
    pub fn generate() -> Self {
        let mut secret = Zeroizing::new(vec![0; KEY_BYTES]);
        rand::fill(secret.as_mut_slice()).expect("the system has a source of randomness");
        Self(Arc::new(secret))
    }

    /// The content of a key file.
    pub fn to_text(&self) -> Zeroizing<String> {
        let encoded = Zeroizing::new(BASE64_STANDARD.encode(self.0.as_slice()));
        Zeroizing::new([PREFIX, encoded.as_str(), "\n"].concat())
    }

    /// Identifies the key, and is not secret.
    pub fn id(&self) -> String {
        hex(&self.derive("id")[..ID_DIGITS / 2])
    }

    pub(super) fn for_encryption(&self) -> Zeroizing<Vec<u8>> {
        self.derive("encryption")
    }

    pub(super) fn hash(&self, content: &[u8]) -> String {
        hex(sign(&self.derive("hash"), content).as_ref())
    }

    fn derive(&self, purpose: &str) -> Zeroizing<Vec<u8>> {
        Zeroizing::new(sign(self.0.as_slice(), purpose.as_bytes()).as_ref().to_vec())
    }
}

impl FromStr for Key {
    type Err = InvalidKey;

    fn from_str(text: &str) -> Result<Self, InvalidKey> {
        let encoded = text.trim().strip_prefix(PREFIX).ok_or(InvalidKey)?;
        let secret = Zeroizing::new(BASE64_STANDARD.decode(encoded).map_err(|_| InvalidKey)?);
        if secret.len() == KEY_BYTES { Ok(Self(Arc::new(secret))) } else { Err(InvalidKey) }
    }
}

/// Omits the secret.
impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Key").field(&self.id()).finish()
    }
}

fn sign(secret: &[u8], content: &[u8]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), content)
}
