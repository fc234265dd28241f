//! The identity providers whose JWTs a cluster accepts.

use serde::{Deserialize, Serialize};

use crate::{Algorithm, Digest, InvalidAccess, KeySet, Principal};

const NAME_BYTES_MAX: usize = 64;
/// Limits `iss`, an audience, a URL, a path and the name of a claim.
const TEXT_BYTES_MAX: usize = 1_000;
/// Limits inline keys and the certificates of CAs.
const DOCUMENT_BYTES_MAX: usize = 32 << 10;
const AUDIENCES_MAX: usize = 10;
const REQUIRED_CLAIMS_MAX: usize = 10;

/// An identity provider. An empty field has its default. A claim is named by its key, or by a JSON
/// pointer (RFC 6901). Names of fields are persisted; never reuse one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Issuer {
    /// The exact value of the claim `iss`.
    pub iss: String,
    /// The claim `aud` must contain one of these.
    pub audiences: Vec<String>,
    /// The URL of its keys. Without this field and `keys`, the URL is found by OpenID discovery.
    pub keys_url: String,
    /// A JSON Web Key Set, instead of a URL.
    pub keys: String,
    /// The CAs of its HTTPS server, as PEM. Default: the system's CAs.
    pub ca: String,
    /// A file on each node with a JWT that is sent with requests for keys.
    pub keys_token_file: String,
    /// The accepted algorithms. Default: all.
    pub algorithms: Vec<Algorithm>,
    /// The claim with the principal's name. Default: `sub`.
    pub name_claim: String,
    /// The claim with the user groups. Default: `groups`.
    pub groups_claim: String,
    /// The claim with the tenant. By default, there is no tenant.
    pub tenant_claim: String,
    /// The claim with the scopes, which every JWT must then have. Default: `scope`, or else `scp`.
    pub scope_claim: String,
    /// Whether scopes with `publish`, `subscribe` and `describe` allow these actions without a role.
    pub may_grant: bool,
    /// What every JWT must have, each as `CLAIM` or `CLAIM=VALUE`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub required_claims: Vec<String>,
    /// The client id of the console. An ID token for it can only be exchanged for a browser token.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub console_client: String,
    /// Whether all its JWTs are rejected.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_suspended: bool,
    /// How often it was suspended, resumed or refreshed. Nodes treat each revision as a changed
    /// issuer: they discard its keys and end the logins of its JWTs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
}

impl Issuer {
    /// A hash of all fields.
    #[must_use]
    pub fn digest(&self) -> Digest {
        Digest::of(&serde_json::to_string(self).expect("the fields are texts and lists"))
    }

    pub(crate) fn check(&self, name: &str) -> Result<(), InvalidAccess> {
        let invalid =
            |why| InvalidAccess::Invalid(format!("issuer {:?}: {why}", format!("{name:.64}")));
        check_name(name).map_err(invalid)?;
        self.check_token_requirements().map_err(invalid)?;
        self.check_sizes().map_err(invalid)?;
        self.check_keys().map_err(invalid)
    }

    fn check_token_requirements(&self) -> Result<(), String> {
        if self.iss.is_empty() {
            return Err("iss is missing: copy it from the claim iss of a JWT".to_owned());
        }
        if !(1..=AUDIENCES_MAX).contains(&self.audiences.len())
            || self.audiences.iter().any(String::is_empty)
        {
            return Err(format!("name 1 to {AUDIENCES_MAX} audiences, none of them empty"));
        }
        if self.audiences.contains(&self.console_client) {
            return Err(
                "console-client is also an audience, so its ID tokens could pass as access \
                        tokens: register a separate client for the console"
                    .to_owned(),
            );
        }

        for (index, algorithm) in self.algorithms.iter().enumerate() {
            if self.algorithms[..index].contains(algorithm) {
                return Err("an algorithm is listed twice".to_owned());
            }
        }
        if self.required_claims.len() > REQUIRED_CLAIMS_MAX
            || self.required_claims.iter().any(|it| it.is_empty() || it.starts_with('='))
        {
            return Err(format!(
                "require at most {REQUIRED_CLAIMS_MAX} claims, each as CLAIM or CLAIM=VALUE"
            ));
        }
        Ok(())
    }

    fn check_sizes(&self) -> Result<(), String> {
        let texts = [
            ("iss", &self.iss),
            ("keys-url", &self.keys_url),
            ("keys-token-file", &self.keys_token_file),
            ("name-claim", &self.name_claim),
            ("groups-claim", &self.groups_claim),
            ("tenant-claim", &self.tenant_claim),
            ("scope-claim", &self.scope_claim),
            ("console-client", &self.console_client),
        ];
        let audiences = self.audiences.iter().map(|it| ("audience", it));
        let required = self.required_claims.iter().map(|it| ("require-claim", it));
        for (key, text) in texts.into_iter().chain(audiences).chain(required) {
            if text.len() > TEXT_BYTES_MAX || text.contains(char::is_control) {
                return Err(format!(
                    "{key} must have at most {TEXT_BYTES_MAX} bytes and no control characters"
                ));
            }
        }

        for (key, bytes) in [("keys", self.keys.len()), ("ca", self.ca.len())] {
            if bytes > DOCUMENT_BYTES_MAX {
                return Err(format!("{key} has {bytes} bytes; the limit is {DOCUMENT_BYTES_MAX}"));
            }
        }
        Ok(())
    }

    fn check_keys(&self) -> Result<(), String> {
        let Self { iss, keys_url, keys, ca, keys_token_file, .. } = self;
        let why = if !keys.is_empty() {
            if [keys_url, ca, keys_token_file].iter().all(|it| it.is_empty()) {
                return KeySet::check_inline(keys);
            }
            "keys-url, ca and keys-token-file have no effect with inline keys: remove them"
        } else if keys_url.is_empty() && !is_https(iss) {
            "keys can be discovered only if iss starts with https://: give keys-url or keys"
        } else if !keys_url.is_empty() && !is_https(keys_url) {
            "keys-url must have the form https://HOST/PATH, because keys that are fetched without \
             TLS can be replaced"
        } else if ca.contains("PRIVATE KEY") {
            "ca contains a private key: give only the CA's certificate"
        } else if !keys_token_file.is_empty() && !keys_token_file.starts_with('/') {
            "keys-token-file must be an absolute path on the nodes"
        } else {
            return Ok(());
        };
        Err(why.to_owned())
    }
}

fn is_https(url: &str) -> bool {
    let Some(rest) = url.strip_prefix("https://") else { return false };
    let host = rest.split_once(['/', '?']).map_or(rest, |(host, _)| host);
    !host.is_empty() && !host.contains('@') && url.bytes().all(|byte| byte.is_ascii_graphic())
}

fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |it: u8| it.is_ascii_alphanumeric() || b"._-".contains(&it);
    if name.len() <= NAME_BYTES_MAX
        && name.bytes().all(is_allowed)
        && Principal::user(&format!("{name}/x")).is_ok()
    {
        return Ok(());
    }
    Err("the name is the prefix of its principals: use 1 to 64 of A-Z a-z 0-9 . _ -, but not node \
         or rules"
        .to_owned())
}
