//! The public keys of an issuer (RFC 7517), and the verification of signatures (RFC 7518).

use std::str::FromStr;

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED, ED25519, RSA_PKCS1_2048_8192_SHA256, RSA_PSS_2048_8192_SHA256,
    RsaPublicKeyComponents, UnparsedPublicKey,
};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::InvalidAccess;

const KEYS_MAX: usize = 1_000;
/// Maximum number of keys that are tried for one JWT. It bounds the work for a JWT that does not
/// name exactly one key.
const ATTEMPTS_MAX: usize = 4;
/// The accepted sizes of an RSA modulus in bytes, which are 2048 to 8192 bits.
const MODULUS_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;
const COORDINATE_BYTES: usize = 32;
/// The first byte of an uncompressed point (SEC 1 §2.3.3).
const UNCOMPRESSED_POINT: u8 = 4;

/// A signature algorithm. `none` and the algorithms with shared secrets are never accepted. Names
/// are persisted; never reuse one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Algorithm {
    /// RSA with PKCS #1 v1.5 padding and SHA-256.
    Rs256,
    /// RSA with PSS padding and SHA-256.
    Ps256,
    /// ECDSA with P-256 and SHA-256.
    Es256,
    /// Ed25519.
    EdDsa,
}

impl Algorithm {
    /// Its name in the header of a JWT.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Rs256 => "RS256",
            Self::Ps256 => "PS256",
            Self::Es256 => "ES256",
            Self::EdDsa => "EdDSA",
        }
    }
}

impl FromStr for Algorithm {
    type Err = InvalidAccess;

    fn from_str(text: &str) -> Result<Self, InvalidAccess> {
        let all = [Self::Rs256, Self::Ps256, Self::Es256, Self::EdDsa];
        all.into_iter().find(|it| it.name() == text).ok_or_else(|| {
            InvalidAccess::Invalid(format!(
                "the algorithm {:?} is not one of RS256, PS256, ES256 and EdDSA",
                format!("{text:.16}")
            ))
        })
    }
}

/// The keys of a JSON Web Key Set that can verify a signature with an [`Algorithm`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeySet(Vec<Key>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Key {
    id: Option<String>,
    /// If the key names its algorithm, it is used with no other.
    algorithm: Option<Algorithm>,
    material: Material,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Material {
    Rsa {
        n: Vec<u8>,
        e: Vec<u8>,
    },
    /// An uncompressed point (SEC 1 §2.3.3).
    P256(Vec<u8>),
    Ed25519(Vec<u8>),
}

impl KeySet {
    /// Reads a JSON Web Key Set. Keys of other types, such as `oct`, and keys for encryption are
    /// skipped (RFC 7517 §5), so the result may be empty.
    ///
    /// # Errors
    /// If the text is not a key set, or has more than 1,000 keys.
    pub fn parse(json: &[u8]) -> Result<Self, String> {
        Ok(Self(parse_entries(json)?.iter().filter_map(Key::parse).collect()))
    }

    /// Checks keys that will be stored in the metadata.
    pub(crate) fn check_inline(json: &str) -> Result<(), String> {
        let entries = parse_entries(json.as_bytes())?;
        let why = if entries.iter().any(|key| key.get("d").is_some()) {
            "the key set contains a private key: give only public keys"
        } else if entries.iter().all(|key| Key::parse(key).is_none()) {
            "the key set has no signing key of the types RSA (2048 to 8192 bits), P-256 or Ed25519"
        } else {
            return Ok(());
        };
        Err(why.to_owned())
    }

    /// Whether a key has this id.
    pub(crate) fn has(&self, id: &str) -> bool {
        self.0.iter().any(|key| key.id.as_deref() == Some(id))
    }

    /// Whether a key with this id has made the signature. If `id` is `None`, any key counts.
    pub(crate) fn verify(
        &self,
        algorithm: Algorithm,
        id: Option<&str>,
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        self.0
            .iter()
            .filter(|key| id.is_none() || key.id.as_deref() == id)
            .filter_map(|key| key.verify(algorithm, message, signature))
            .take(ATTEMPTS_MAX)
            .any(|is_valid| is_valid)
    }
}

fn parse_entries(json: &[u8]) -> Result<Vec<Value>, String> {
    #[derive(Deserialize)]
    struct Document {
        keys: Vec<Value>,
    }

    // The parser's message is not shown, because it may quote a private key.
    let Document { keys } = quipu_json::from_slice(json).map_err(|error| {
        format!(
            "the keys are not a JSON Web Key Set such as {{\"keys\": [...]}} (line {}, column {})",
            error.line(),
            error.column()
        )
    })?;

    if keys.len() > KEYS_MAX {
        return Err(format!("there are {} keys; at most {KEYS_MAX} are allowed", keys.len()));
    }
    Ok(keys)
}

impl Key {
    /// Returns `None` if the key is malformed, or cannot verify a signature with an [`Algorithm`].
    fn parse(key: &Value) -> Option<Self> {
        let text = |name: &str| key.get(name).and_then(Value::as_str);
        let bytes = |name: &str| URL_SAFE_NO_PAD.decode(text(name)?.trim_end_matches('=')).ok();
        // Strip leading zeros, because some issuers add the sign byte of a two's complement number.
        let number = |name: &str| {
            bytes(name).map(|it| it.into_iter().skip_while(|byte| *byte == 0).collect::<Vec<u8>>())
        };
        let coordinate = |name: &str| bytes(name).filter(|it| it.len() == COORDINATE_BYTES);

        let operations = key.get("key_ops").and_then(Value::as_array);
        if text("use").is_some_and(|usage| usage != "sig")
            || operations.is_some_and(|names| names.iter().all(|it| it.as_str() != Some("verify")))
        {
            return None;
        }

        let material = match (text("kty")?, text("crv")) {
            ("RSA", _) => Material::Rsa {
                n: number("n").filter(|n| MODULUS_BYTES.contains(&n.len()))?,
                e: number("e")?,
            },
            ("EC", Some("P-256")) => Material::P256(
                [vec![UNCOMPRESSED_POINT], coordinate("x")?, coordinate("y")?].concat(),
            ),
            ("OKP", Some("Ed25519")) => Material::Ed25519(coordinate("x")?),
            _ => return None,
        };

        let algorithm = text("alg").map(str::parse).transpose().ok()?;
        Some(Self { id: text("kid").map(str::to_owned), algorithm, material })
    }

    /// Returns `None` if the key is not for this algorithm.
    fn verify(&self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> Option<bool> {
        if self.algorithm.is_some_and(|key_algorithm| key_algorithm != algorithm) {
            return None;
        }

        let result =
            match (&self.material, algorithm) {
                (Material::Rsa { n, e }, Algorithm::Rs256) => RsaPublicKeyComponents { n, e }
                    .verify(&RSA_PKCS1_2048_8192_SHA256, message, signature),
                (Material::Rsa { n, e }, Algorithm::Ps256) => RsaPublicKeyComponents { n, e }
                    .verify(&RSA_PSS_2048_8192_SHA256, message, signature),
                (Material::P256(point), Algorithm::Es256) => {
                    UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point)
                        .verify(message, signature)
                }
                (Material::Ed25519(point), Algorithm::EdDsa) => {
                    UnparsedPublicKey::new(&ED25519, point).verify(message, signature)
                }
                _ => return None,
            };
        Some(result.is_ok())
    }
}
