//! The server's side of SCRAM (RFC 5802 and RFC 7677), with an API token as the password.
//!
//! The client's first message becomes a [`ScramChallenge`], and its final message a [`ScramProof`],
//! which is checked against the [`ScramKeys`] of a token. Errors are for the node's log, and repeat
//! nothing that the client sent.
//!
//! Source: `docs/adr/2027-01-02-scram-on-tokens.md`.

#[cfg(test)]
mod tests;

use std::fmt;
use std::num::NonZeroU32;

use aws_lc_rs::{constant_time, digest, hmac, pbkdf2};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quipu_types::Secret;
use serde::{Deserialize, Serialize};

use crate::Principal;

/// The least that clients accept. A token cannot be guessed, so more would gain nothing. Stored keys
/// depend on it.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(4_096).expect("the number is not zero");
/// The messages are hashed once for each token of the user. The longest user name fits twice.
const MESSAGE_BYTES_MAX: usize = 2_048;
const MALFORMED: &str = "the SCRAM message is malformed";

/// The hash function of a SCRAM mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScramHash {
    Sha256,
    Sha512,
}

/// The keys that check a proof of one token. They do not suffice to compute a proof. Names of fields
/// are persisted; never reuse one.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScramKeys {
    sha256: KeyPair,
    sha512: KeyPair,
}

/// `StoredKey` and `ServerKey` of the RFC, in Base64.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct KeyPair {
    stored: String,
    server: String,
}

/// An exchange after the client's first message.
pub struct ScramChallenge {
    hash: ScramHash,
    first: ClientFirst,
    /// The client's nonce, followed by the server's.
    nonce: String,
    message: String,
}

struct ClientFirst {
    /// The GS2 header, such as `n,,`.
    header: String,
    /// The rest of the message.
    bare: String,
    user: String,
    nonce: String,
}

/// A client's claim to know a token of a user. It holds for one challenge.
pub struct ScramProof {
    hash: ScramHash,
    user: String,
    /// `AuthMessage` of the RFC, which both sides sign.
    transcript: String,
    proof: Vec<u8>,
}

impl ScramHash {
    const fn algorithm(self) -> hmac::Algorithm {
        match self {
            Self::Sha256 => hmac::HMAC_SHA256,
            Self::Sha512 => hmac::HMAC_SHA512,
        }
    }

    fn digest(self, bytes: &[u8]) -> digest::Digest {
        digest::digest(self.algorithm().digest_algorithm(), bytes)
    }

    fn sign(self, key: &[u8], text: &str) -> hmac::Tag {
        hmac::sign(&hmac::Key::new(self.algorithm(), key), text.as_bytes())
    }

    fn derive(self, password: &[u8], salt: &[u8]) -> KeyPair {
        let algorithm = match self {
            Self::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            Self::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        };
        let mut salted = vec![0; self.algorithm().tag_len()];
        pbkdf2::derive(algorithm, ITERATIONS, salt, password, &mut salted);

        let client_key = self.sign(&salted, "Client Key");
        KeyPair {
            stored: STANDARD.encode(self.digest(client_key.as_ref())),
            server: STANDARD.encode(self.sign(&salted, "Server Key")),
        }
    }
}

/// The salt of all tokens of a user. It depends only on the name, so a challenge does not reveal
/// whether the user exists. Stored keys depend on it.
fn salt_of(user: &str) -> digest::Digest {
    ScramHash::Sha256.digest(format!("quipu scram {user}").as_bytes())
}

impl ScramKeys {
    /// Computes the keys of a token, which takes several milliseconds.
    #[must_use]
    pub fn derive(user: &Principal, token: &Secret) -> Self {
        Self::with_salt(token.expose().as_bytes(), salt_of(user.as_str()).as_ref())
    }

    fn with_salt(password: &[u8], salt: &[u8]) -> Self {
        Self {
            sha256: ScramHash::Sha256.derive(password, salt),
            sha512: ScramHash::Sha512.derive(password, salt),
        }
    }
}

impl fmt::Debug for ScramKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ScramKeys")
    }
}

impl ScramChallenge {
    /// Reads the client's first message. `server_nonce` must be random, printable and without commas.
    ///
    /// # Errors
    /// If the message is malformed, requires channel binding, or names two users.
    pub fn new(hash: ScramHash, message: &[u8], server_nonce: &str) -> Result<Self, &'static str> {
        let first = ClientFirst::parse(text_of(message)?)?;
        let salt = salt_of(&first.user);
        Ok(Self::with_salt(hash, first, server_nonce, salt.as_ref()))
    }

    fn with_salt(hash: ScramHash, first: ClientFirst, server_nonce: &str, salt: &[u8]) -> Self {
        let nonce = format!("{}{server_nonce}", first.nonce);
        let message = format!("r={nonce},s={},i={ITERATIONS}", STANDARD.encode(salt));
        Self { hash, first, nonce, message }
    }

    /// The server's first message.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Reads the client's final message, `c=HEADER,r=NONCE[,extensions],p=PROOF`.
    ///
    /// # Errors
    /// If the message is malformed, or belongs to another exchange.
    pub fn finish(self, message: &[u8]) -> Result<ScramProof, &'static str> {
        let (signed, proof) = text_of(message)?.rsplit_once(",p=").ok_or(MALFORMED)?;
        let (header, nonce) = first_two(signed, "c=", "r=").ok_or(MALFORMED)?;
        let proof = STANDARD.decode(proof).map_err(|_| MALFORMED)?;
        if proof.len() != self.hash.algorithm().tag_len() {
            return Err(MALFORMED);
        }

        // franz-go repeats the header without its authorization id.
        let is_shortened = self.first.header.starts_with('n') && header == STANDARD.encode("n,,");
        if header != STANDARD.encode(&self.first.header) && !is_shortened {
            return Err("the final SCRAM message has another header than the first");
        }
        // Older versions of librdkafka put their own nonce in front once more.
        let is_doubled = nonce.strip_prefix(self.first.nonce.as_str()) == Some(self.nonce.as_str());
        if nonce != self.nonce && !is_doubled {
            return Err("the final SCRAM message has another nonce than the challenge");
        }

        let transcript = format!("{},{},{signed}", self.first.bare, self.message);
        Ok(ScramProof { hash: self.hash, user: self.first.user, transcript, proof })
    }
}

impl ClientFirst {
    /// Parses `n,[a=USER],n=USER,r=NONCE[,extensions]`.
    fn parse(text: &str) -> Result<Self, &'static str> {
        let (binding, rest) = text.split_once(',').ok_or(MALFORMED)?;
        let (identity, bare) = rest.split_once(',').ok_or(MALFORMED)?;
        let (name, nonce) = first_two(bare, "n=", "r=").ok_or(MALFORMED)?;

        // `y` means that the client could bind the login to the TLS session, but does not.
        if !matches!(binding, "n" | "y") {
            return Err("the SCRAM message asks for channel binding, which is not supported");
        }
        if !identity.is_empty() && identity.strip_prefix("a=") != Some(name) {
            return Err("the SCRAM message asks to act as another user");
        }
        if nonce.is_empty() || !nonce.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(MALFORMED);
        }

        Ok(Self {
            header: format!("{binding},{identity},"),
            bare: bare.to_owned(),
            user: unescape(name)?,
            nonce: nonce.to_owned(),
        })
    }
}

impl ScramProof {
    /// The user name that the client sent. It may be a token by mistake, so never log it.
    #[must_use]
    pub fn user(&self) -> &str {
        &self.user
    }

    /// If the client knows the token with these keys, returns the server's final message.
    #[must_use]
    pub fn verify(&self, keys: &ScramKeys) -> Option<String> {
        let hash = self.hash;
        let KeyPair { stored, server } = match hash {
            ScramHash::Sha256 => &keys.sha256,
            ScramHash::Sha512 => &keys.sha512,
        };

        let stored_key = STANDARD.decode(stored).ok()?;
        let signature = hash.sign(&stored_key, &self.transcript);
        let client_key: Vec<u8> =
            self.proof.iter().zip(signature.as_ref()).map(|(left, right)| left ^ right).collect();
        let presented_key = hash.digest(&client_key);
        constant_time::verify_slices_are_equal(presented_key.as_ref(), &stored_key).ok()?;

        let server_key = STANDARD.decode(server).ok()?;
        Some(format!("v={}", STANDARD.encode(hash.sign(&server_key, &self.transcript))))
    }
}

fn text_of(message: &[u8]) -> Result<&str, &'static str> {
    if message.len() > MESSAGE_BYTES_MAX {
        return Err("the SCRAM message is longer than 2 KiB");
    }
    str::from_utf8(message).map_err(|_| MALFORMED)
}

/// The values of the first two attributes, if they have these prefixes. Further attributes are
/// extensions, which are ignored.
fn first_two<'a>(text: &'a str, first: &str, second: &str) -> Option<(&'a str, &'a str)> {
    let mut attributes = text.split(',');
    let first = attributes.next()?.strip_prefix(first)?;
    let second = attributes.next()?.strip_prefix(second)?;
    Some((first, second))
}

fn unescape(name: &str) -> Result<String, &'static str> {
    let is_escape = |rest: &str| rest.starts_with("2C") || rest.starts_with("3D");
    if !name.split('=').skip(1).all(is_escape) {
        return Err("the user name in the SCRAM message has a = that is not written as =3D");
    }
    Ok(name.replace("=2C", ",").replace("=3D", "="))
}
