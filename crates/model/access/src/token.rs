//! API tokens: `qt_ID_SECRET_CRC`, in hexadecimal.
//!
//! The secret has 256 random bits, so a fast hash is enough to protect it. The checksum lets a node
//! reject a mistyped token without a lookup, and lets a scanner recognize a leaked one.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use quipu_types::{Secret, hex};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::{Claims, InvalidAccess, Principal, Rule, ScramKeys};

const PREFIX: &str = "qt_";
const ID_BYTES: usize = 8;
const SECRET_BYTES: usize = 32;

/// The public part of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TokenId(u64);

/// A SHA-256 hash of a token, in hexadecimal. Comparing hashes takes a time that reveals nothing
/// useful about a token.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Digest(String);

/// A well-formed token, without its secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    pub id: TokenId,
    /// Its hash.
    pub digest: Digest,
}

/// A stored token. Names of fields are persisted; never reuse one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TokenRecord {
    /// The user that it authenticates.
    pub user: Principal,
    /// Its hash.
    pub digest: Digest,
    /// If not empty, the token allows only what these rules include.
    pub scopes: Arc<[Rule]>,
    /// When it was created, in milliseconds since 1970.
    pub created_ms: i64,
    /// When it expires, in milliseconds since 1970.
    pub expires_ms: Option<i64>,
    /// Whether it was revoked.
    pub is_revoked: bool,
    /// For a browser token, the credential that created it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<Parent>,
    /// For an API token, the caller that created it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub creator: Option<Creator>,
    /// For an API token, the keys that check a login with SCRAM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scram: Option<Arc<ScramKeys>>,
}

/// The caller that created an API token. Names of fields are persisted; never reuse one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Creator {
    /// Its name.
    pub principal: String,
    /// Its credential, if that was a token.
    pub token: Option<TokenId>,
}

/// The credential that created a browser token. Names are persisted; never reuse one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Parent {
    /// A client certificate.
    Certificate,
    /// `auth.admin-token`, with its hash [salted](Digest::salted) with the browser token.
    AdminToken(Digest),
    /// An API token.
    Token(TokenId),
    /// A JWT.
    Jwt {
        /// The hash of the issuer's settings when it was verified.
        issuer: Digest,
        /// Its groups, tenant and granting scopes.
        claims: Arc<Claims>,
    },
}

impl fmt::Display for Parent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Certificate => f.write_str("certificate"),
            Self::AdminToken(_) => f.write_str("auth.admin-token"),
            Self::Token(id) => write!(f, "token {id}"),
            Self::Jwt { .. } => f.write_str("jwt"),
        }
    }
}

impl TokenRecord {
    /// For a browser token that a JWT created, the claims of that JWT.
    #[must_use]
    pub fn claims(&self) -> Option<&Arc<Claims>> {
        if let Some(Parent::Jwt { claims, .. }) = &self.parent { Some(claims) } else { None }
    }

    pub(crate) fn has_ended(&self, now_ms: i64) -> bool {
        self.is_revoked || self.expires_ms.is_some_and(|end| end <= now_ms)
    }
}

impl Token {
    /// The number of random bytes in a token.
    pub const RANDOM_BYTES: usize = ID_BYTES + SECRET_BYTES;

    /// Builds a token from bytes of a cryptographically secure generator, and returns it with its
    /// full text.
    #[must_use]
    pub fn generate(random: &[u8; Self::RANDOM_BYTES]) -> (Self, Secret) {
        let (id, secret) = random.split_at(ID_BYTES);
        let body = format!("{PREFIX}{}_{}", hex(id), hex(secret));
        let text = Secret::new(format!("{body}_{:08x}", crc32c::crc32c(body.as_bytes())));
        (Self::parse(text.expose()).expect("a generated token is well-formed"), text)
    }

    /// Returns `None` if the text is not a token, or its checksum does not match.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (body, checksum) = text.rsplit_once('_')?;
        let (id, secret) = body.strip_prefix(PREFIX)?.split_once('_')?;
        let is_intact = secret.len() == 2 * SECRET_BYTES
            && checksum == format!("{:08x}", crc32c::crc32c(body.as_bytes()));
        if !is_intact {
            return None;
        }
        Some(Self { id: id.parse().ok()?, digest: Digest::of(text) })
    }
}

impl Digest {
    /// Hashes a token after a prefix. The hash of the token alone would work as its password in
    /// SCRAM-SHA-256, because HMAC replaces a key of more than 64 bytes by that hash.
    #[must_use]
    pub fn of(text: &str) -> Self {
        Self(hex(&Sha256::new_with_prefix("quipu digest ").chain_update(text).finalize()))
    }

    /// Hashes this hash with a secret, so that the result can be stored even if the original text
    /// could be guessed.
    #[must_use]
    pub fn salted(&self, secret: &str) -> Self {
        Self::of(&format!("{secret} {}", self.0))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Digest")
    }
}

impl fmt::Display for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for TokenId {
    type Err = InvalidAccess;

    /// The error does not repeat the text, which may be a whole token.
    fn from_str(text: &str) -> Result<Self, InvalidAccess> {
        // Only the form that `Display` writes is accepted: 16 digits, in lower case.
        let id = u64::from_str_radix(text, 16).map(Self).ok().filter(|id| id.to_string() == text);
        id.ok_or_else(|| {
            InvalidAccess::Invalid(
                "a token id is the 16 hexadecimal digits after qt_; `quipu token list` shows the ids"
                    .to_owned(),
            )
        })
    }
}

impl TryFrom<String> for TokenId {
    type Error = InvalidAccess;

    fn try_from(text: String) -> Result<Self, InvalidAccess> {
        text.parse()
    }
}

impl From<TokenId> for String {
    fn from(id: TokenId) -> Self {
        id.to_string()
    }
}
