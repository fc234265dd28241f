//! The verification of JSON Web Tokens (RFC 7519), with the precautions of RFC 8725.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserializer;
use serde::de::{Error as _, MapAccess, Visitor};
use serde_json::{Map, Value};

use crate::claims::is_group_name;
use crate::role::LIST_MAX;
use crate::{Action, Algorithm, Claims, Issuer, KeySet, Principal, Role, Rule};

#[cfg(test)]
mod tests;

/// How far the clocks of issuer and node may differ.
const LEEWAY_MS: i64 = 30_000;
const GROUPS_MAX: usize = 1_000;
/// The header fields for which a JWT is rejected. `crit` names extensions that the verifier must
/// understand. `jku`, `x5u` and `jwk` offer verification keys that the sender has chosen.
const REJECTED_HEADERS: [&str; 4] = ["crit", "jku", "x5u", "jwk"];
/// The claims in which Keycloak, Amazon Cognito and others name the type of a token.
const TYPE_CLAIMS: [&str; 2] = ["typ", "token_use"];
/// The values that an access token may have in [`TYPE_CLAIMS`], in lower case.
const ACCESS_TYPES: [&str; 5] = ["bearer", "access", "access_token", "at+jwt", "jwt"];
/// The usual claims with scopes. Microsoft Entra ID and Okta use the second.
const SCOPE_CLAIMS: [&str; 2] = ["scope", "scp"];
/// Only ID tokens have these claims (OpenID Connect Core §3.1.3.6 and §3.3.2.11, FAPI).
const ID_TOKEN_CLAIMS: [&str; 3] = ["at_hash", "c_hash", "s_hash"];
/// The claims in which providers name the client that requested an access token.
const CLIENT_CLAIMS: [&str; 4] = ["azp", "client_id", "cid", "appid"];

/// A well-formed JWT that is not verified. It has no `Debug`, because it is a secret.
pub struct Jwt {
    algorithm: Algorithm,
    key_id: Option<String>,
    /// The header `typ` in lower case, or an empty text.
    media_type: String,
    claims: Value,
    /// The encoded header and claims, which the signature covers.
    message: String,
    signature: Vec<u8>,
}

/// What a JWT with a valid signature states. The caller compares the times with its clock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedJwt {
    /// The name, with the issuer's prefix.
    pub principal: Principal,
    /// The claim `exp`, in milliseconds since 1970.
    pub expires_ms: i64,
    /// The claim `nbf`, in milliseconds since 1970.
    pub not_before_ms: Option<i64>,
    /// If not empty, the JWT allows only what these rules include.
    pub scopes: Arc<[Rule]>,
    /// What it adds to the rules of the principal.
    pub claims: Arc<Claims>,
    /// Whether it is an ID token for the console, which may only be exchanged for a browser token.
    pub is_for_console: bool,
    /// The claims `sub`, `jti` and `sid` and the tenant, by which the provider's log knows it.
    pub identity: Arc<str>,
}

/// Why a JWT was rejected. The text is for the node's log, and never contains the signature.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidJwt {
    /// The issuer may have a key that is not in the key set yet.
    #[error("no key of its issuer has the JWT's kid")]
    UnknownKey,
    /// The issuer may have replaced a key and kept its id.
    #[error("the signature or the algorithm does not match the issuer's key")]
    WrongKey,
    /// Every other reason.
    #[error("{0}")]
    Rejected(String),
}

fn rejected(why: impl Into<String>) -> InvalidJwt {
    InvalidJwt::Rejected(why.into())
}

impl Jwt {
    /// Maximum size of a JWT.
    pub const BYTES_MAX: usize = 16 << 10;

    /// Whether a text has the three parts of a JWT. An API token never has.
    #[must_use]
    pub fn has_form(text: &str) -> bool {
        let is_allowed = |it: u8| it.is_ascii_alphanumeric() || b"-_.".contains(&it);
        text.split('.').count() == 3 && text.bytes().all(is_allowed)
    }

    /// Decodes a JWT without verifying it.
    ///
    /// # Errors
    /// If it is malformed or too large, or its header asks for something that is not supported.
    pub fn parse(text: &str) -> Result<Self, InvalidJwt> {
        if text.len() > Self::BYTES_MAX {
            let bytes = text.len();
            let limit = Self::BYTES_MAX;
            return Err(rejected(format!("the JWT has {bytes} bytes; the limit is {limit}")));
        }

        let malformed = || rejected("the JWT is malformed, or has a header or a claim twice");
        let (message, signature) = text.rsplit_once('.').ok_or_else(malformed)?;
        let (header, claims) = message.split_once('.').ok_or_else(malformed)?;
        let header = decode_object(header).ok_or_else(malformed)?;
        let claims = decode_object(claims).ok_or_else(malformed)?;
        if let Some(name) = REJECTED_HEADERS.into_iter().find(|name| header.get(name).is_some()) {
            return Err(rejected(format!("the JWT has the header {name}, which is not accepted")));
        }

        let algorithm = header["alg"].as_str().unwrap_or_default().parse::<Algorithm>();
        Ok(Self {
            algorithm: algorithm.map_err(|error| rejected(error.to_string()))?,
            key_id: header["kid"].as_str().map(str::to_owned),
            media_type: header["typ"].as_str().unwrap_or_default().to_ascii_lowercase(),
            claims,
            message: message.to_owned(),
            signature: URL_SAFE_NO_PAD.decode(signature).map_err(|_| malformed())?,
        })
    }

    /// The claim `iss`, or an empty text. It only selects the issuer, and must not be trusted.
    #[must_use]
    pub fn iss(&self) -> &str {
        self.claims["iss"].as_str().unwrap_or_default()
    }

    /// Verifies the signature and the claims, for the issuer with this name. This takes the time of
    /// up to four signature checks.
    ///
    /// # Errors
    /// [`InvalidJwt`].
    pub fn verify(
        &self,
        name: &str,
        issuer: &Issuer,
        keys: &KeySet,
    ) -> Result<VerifiedJwt, InvalidJwt> {
        if issuer.is_suspended {
            return Err(rejected("the issuer is suspended: `quipu issuer resume` ends that"));
        }
        self.check_signature(issuer, keys)?;

        if self.iss() != issuer.iss {
            return Err(rejected("the claim iss names another issuer"));
        }
        let audiences = self.texts("aud")?;
        let is_for_console = self.is_for_console(issuer, &audiences);
        let has_accepted_audience =
            issuer.audiences.iter().any(|accepted| audiences.contains(&accepted.as_str()));
        if !is_for_console && !has_accepted_audience {
            return Err(rejected(format!(
                "the claim aud is {:.300}, but must contain one of {:?}",
                format!("{audiences:?}"),
                issuer.audiences
            )));
        }

        // The claim `cnf` binds the JWT to a key, whose possession the sender must prove (RFC 9449
        // §7.2). A node does not check that proof, so it must reject the JWT.
        if self.claim("cnf").is_some() {
            return Err(rejected("the JWT is bound to a key (claim cnf): request a bearer token"));
        }
        if is_for_console {
            self.check_console_token(&audiences)?;
        } else {
            self.check_access_token(issuer)?;
        }
        self.check_required(issuer, is_for_console)?;

        let scopes = self.scopes(issuer)?;
        let groups_claim = non_empty_or(&issuer.groups_claim, "groups");
        let granted = scopes.iter().filter(|rule| issuer.may_grant && rule.is_grantable());
        let claims = Claims {
            groups: self.groups(name, groups_claim)?,
            lacks_groups: self.claim(groups_claim).is_none(),
            tenant: self.tenant(&issuer.tenant_claim)?,
            granted: Arc::new(Role { allow: granted.cloned().collect(), deny: Vec::new() }),
        };

        Ok(VerifiedJwt {
            identity: self.identity(claims.tenant.as_deref()).into(),
            principal: self.principal(name, non_empty_or(&issuer.name_claim, "sub"))?,
            expires_ms: self.time_ms("exp")?.ok_or_else(|| rejected("the claim exp is missing"))?,
            not_before_ms: self.time_ms("nbf")?,
            scopes: scopes.into(),
            claims: Arc::new(claims),
            is_for_console,
        })
    }

    fn check_signature(&self, issuer: &Issuer, keys: &KeySet) -> Result<(), InvalidJwt> {
        let algorithm = self.algorithm;
        if !issuer.algorithms.is_empty() && !issuer.algorithms.contains(&algorithm) {
            return Err(rejected(format!("the issuer does not allow {}", algorithm.name())));
        }

        let key_id = self.key_id.as_deref();
        if keys.verify(algorithm, key_id, self.message.as_bytes(), &self.signature) {
            Ok(())
        } else if key_id.is_some_and(|id| keys.has(id)) {
            Err(InvalidJwt::WrongKey)
        } else {
            Err(InvalidJwt::UnknownKey)
        }
    }

    fn check_console_token(&self, audiences: &[&str]) -> Result<(), InvalidJwt> {
        if self.claim("nonce").is_none() {
            return Err(rejected(
                "the JWT for the console has no nonce, so it is not from a login",
            ));
        }
        if audiences.len() > 1 && self.claim("azp").is_none() {
            return Err(rejected(
                "the JWT for the console has several audiences, but no claim azp",
            ));
        }
        Ok(())
    }

    fn identity(&self, tenant: Option<&str>) -> String {
        let claims = ["sub", "jti", "sid"].map(|name| (name, self.claims[name].as_str()));
        let mut parts = Vec::new();
        for (name, value) in claims.into_iter().chain([("tenant", tenant)]) {
            if let Some(value) = value {
                parts.push(format!("{name} {:?}", format!("{value:.100}")));
            }
        }
        parts.join(", ")
    }

    /// Whether this is an ID token that was issued to the console (OpenID Connect Core §3.1.3.7). The
    /// audience is not enough, because Keycloak also adds it to the access tokens of other clients.
    fn is_for_console(&self, issuer: &Issuer, audiences: &[&str]) -> bool {
        let client = issuer.console_client.as_str();
        let is_id =
            |claim: &Value| claim.as_str().is_some_and(|text| text.eq_ignore_ascii_case("id"));
        !client.is_empty()
            && audiences.contains(&client)
            && self.claim("azp").is_none_or(|it| it.as_str() == Some(client))
            && TYPE_CLAIMS.into_iter().all(|name| self.claim(name).is_none_or(is_id))
            && !self.media_type.ends_with("+jwt")
            && self.claim("events").is_none()
    }

    /// Rejects the other tokens that a provider signs with the same key, often for the same audience.
    /// They lack the claims that limit an access token, and are passed on with less care.
    fn check_access_token(&self, issuer: &Issuer) -> Result<(), InvalidJwt> {
        let is_access_type =
            |value: &str| ACCESS_TYPES.iter().any(|known| known.eq_ignore_ascii_case(value));
        let is_other_type = |name: &&str| {
            self.claim(name).is_some_and(|value| !value.as_str().is_some_and(is_access_type))
        };

        // The access tokens of some providers, such as Dex, look exactly like ID tokens. An
        // operator accepts them by requiring `at_hash`, a claim of ID tokens.
        let wants_id_tokens = issuer.required_claims.iter().any(|value| value == "at_hash");

        let evidence = if self.media_type.ends_with("+jwt") && !self.media_type.ends_with("at+jwt")
        {
            format!("its header typ is {:?}", format!("{:.64}", self.media_type))
        } else if let Some(name) = TYPE_CLAIMS.into_iter().find(is_other_type) {
            format!("its claim {name} is {:.64}", self.claims[name].to_string())
        } else if self.claim("events").is_some() {
            "it has the claim events, as a logout token does".to_owned()
        } else if !wants_id_tokens && let Some(name) = self.id_token_claim() {
            format!("it has the claim {name}, as an ID token does")
        } else {
            return Ok(());
        };
        Err(rejected(format!("the JWT is not an access token ({evidence}): send the access token")))
    }

    /// The name of a claim which shows that this is an ID token.
    fn id_token_claim(&self) -> Option<&'static str> {
        let has_claim = |name: &str| self.claim(name).is_some();
        if let Some(name) = ID_TOKEN_CLAIMS.into_iter().find(|name| has_claim(name)) {
            return Some(name);
        }

        // A `nonce` usually indicates an ID token, but Keycloak before version 25 and Azure AD B2C
        // copy it into access tokens. So it counts only if nothing marks the JWT as an access
        // token.
        let is_marked_as_access_token = self.media_type.ends_with("at+jwt")
            || TYPE_CLAIMS.into_iter().any(has_claim)
            || SCOPE_CLAIMS.into_iter().any(has_claim);
        if has_claim("nonce") && !is_marked_as_access_token { Some("nonce") } else { None }
    }

    fn check_required(&self, issuer: &Issuer, is_for_console: bool) -> Result<(), InvalidJwt> {
        let missing = |claim: &str| rejected(format!("the issuer requires the claim {claim}"));
        for requirement in &issuer.required_claims {
            let is_exempt = is_for_console && selects_access_tokens(requirement);
            if !is_exempt && !self.meets(requirement) {
                return Err(missing(requirement));
            }
        }

        if !issuer.scope_claim.is_empty() && self.claim(&issuer.scope_claim).is_none() {
            return Err(missing(&issuer.scope_claim));
        }
        Ok(())
    }

    /// Whether the JWT meets a requirement of the form `CLAIM` or `CLAIM=VALUE`.
    fn meets(&self, requirement: &str) -> bool {
        let Some((name, required_text)) = requirement.split_once('=') else {
            return self.claim(requirement).is_some();
        };
        self.values(name).iter().any(|value| {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            text == required_text
        })
    }

    fn claim(&self, name: &str) -> Option<&Value> {
        let claims = &self.claims;
        let found = if name.starts_with('/') { claims.pointer(name) } else { claims.get(name) };
        found.filter(|value| !value.is_null())
    }

    /// The values of a claim that is missing, one value, or a list.
    fn values(&self, name: &str) -> &[Value] {
        let Some(value) = self.claim(name) else { return &[] };
        value.as_array().map_or_else(|| std::slice::from_ref(value), Vec::as_slice)
    }

    /// A claim that is missing, one text, or a list of texts.
    fn texts(&self, name: &str) -> Result<Vec<&str>, InvalidJwt> {
        let texts: Option<Vec<&str>> = self.values(name).iter().map(Value::as_str).collect();
        texts.ok_or_else(|| rejected(format!("the claim {name} is not a text or a list of texts")))
    }

    fn time_ms(&self, name: &str) -> Result<Option<i64>, InvalidJwt> {
        let Some(value) = self.claim(name) else { return Ok(None) };
        let since_1970 =
            value.as_f64().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        let ms = since_1970.and_then(|since_1970| i64::try_from(since_1970.as_millis()).ok());
        ms.map(Some).ok_or_else(|| rejected(format!("the claim {name} is not a time in seconds")))
    }

    fn principal(&self, prefix: &str, claim: &str) -> Result<Principal, InvalidJwt> {
        let required_text = |name: &str| {
            let found = self.claim(name).and_then(Value::as_str).filter(|it| !it.is_empty());
            found.ok_or_else(|| rejected(format!("the claim {name} is missing or not a text")))
        };
        let subject = required_text("sub")?;
        let name = required_text(claim)?;

        // Many issuers let a person enter any email address or phone number, and some copy it to
        // other claims. A name from that source must be verified, or anyone could take another
        // person's name.
        for (contact, typical_character) in [("email", '@'), ("phone_number", '+')] {
            let flag = format!("{contact}_verified");
            let is_contact_claim = claim.to_ascii_lowercase().ends_with(contact);
            let mut flag_value = self.claim(&flag);
            if is_contact_claim && let Some(value) = self.claim(&format!("{claim}_verified")) {
                flag_value = Some(value);
            }

            let resembles_contact = match required_text(contact) {
                Ok(address) => address.eq_ignore_ascii_case(name),
                // The JWT has no address or number to compare with, so guess from the `@` or `+` in
                // the name.
                Err(_) => name.contains(typical_character),
            };
            let is_copy = flag_value.is_some() && name != subject && resembles_contact;

            let is_true = |it: &Value| it.as_bool() == Some(true) || it.as_str() == Some("true");
            if (is_contact_claim || is_copy) && !flag_value.is_some_and(is_true) {
                return Err(rejected(format!(
                    "the claim {claim} has the person's {contact}, but {flag} is not true: verify \
                     it at the provider, or use another --name-claim"
                )));
            }
        }

        Principal::user(&format!("{prefix}/{name}"))
            .map_err(|error| rejected(format!("the claim {claim}: {error}")))
    }

    fn groups(&self, prefix: &str, claim: &str) -> Result<BTreeSet<Arc<str>>, InvalidJwt> {
        let values = self.texts(claim)?;
        if values.len() > GROUPS_MAX {
            return Err(rejected(format!("the claim {claim} has more than {GROUPS_MAX} groups")));
        }
        let names = values.into_iter().map(|value| format!("{prefix}/{value}"));
        Ok(names.filter(|name| is_group_name(name)).map(Arc::from).collect())
    }

    fn tenant(&self, claim: &str) -> Result<Option<Arc<str>>, InvalidJwt> {
        if claim.is_empty() || self.claim(claim).is_none() {
            return Ok(None);
        }

        // Some providers send a list even for one tenant, as Keycloak does for organizations. An
        // empty list is rejected, because it would meet `--require-claim` without naming a tenant.
        let names = self.texts(claim)?;
        let [name] = names.as_slice() else {
            return Err(rejected(format!(
                "the claim {claim} has {} tenants: request a JWT for exactly one",
                names.len()
            )));
        };

        let tenant = Claims::parse_tenant(name);
        tenant.map(Some).map_err(|error| rejected(format!("the claim {claim}: {error}")))
    }

    /// The rules in the JWT's scopes. Scopes that name no action, such as `openid`, are for other
    /// programs and are skipped. A malformed rule is an error: skipping it could leave no scopes,
    /// and a JWT without scopes is not limited at all.
    fn scopes(&self, issuer: &Issuer) -> Result<Vec<Rule>, InvalidJwt> {
        let [claim, second_claim] =
            SCOPE_CLAIMS.map(|usual| non_empty_or(&issuer.scope_claim, usual));
        let second_texts =
            if second_claim == claim { Vec::new() } else { self.texts(second_claim)? };
        let rules: Vec<&str> = self
            .texts(claim)?
            .into_iter()
            .chain(second_texts)
            .flat_map(str::split_whitespace)
            .map(|scope| without_scope_prefix(scope, &issuer.audiences))
            .filter(|scope| names_action(scope))
            .collect();

        if rules.len() > LIST_MAX {
            return Err(rejected(format!("the claim {claim} has more than {LIST_MAX} rules")));
        }
        Rule::parse_all(&rules).map_err(|error| rejected(format!("the claim {claim}: {error}")))
    }
}

impl VerifiedJwt {
    /// When the JWT is no longer accepted: 30 s after `exp`, in milliseconds since 1970.
    #[must_use]
    pub const fn ends_ms(&self) -> i64 {
        self.expires_ms.saturating_add(LEEWAY_MS)
    }

    /// Whether `nbf` is more than 30 s after this time, in milliseconds since 1970.
    #[must_use]
    pub fn is_early(&self, now_ms: i64) -> bool {
        self.not_before_ms.is_some_and(|start| start > now_ms.saturating_add(LEEWAY_MS))
    }
}

/// Whether a required claim describes the type or the client of a token, and not the person.
fn selects_access_tokens(required: &str) -> bool {
    let name = required.split_once('=').map_or(required, |(name, _)| name);
    TYPE_CLAIMS.contains(&name) || CLIENT_CLAIMS.contains(&name) || SCOPE_CLAIMS.contains(&required)
}

fn without_scope_prefix<'a>(scope: &'a str, audiences: &[String]) -> &'a str {
    // Amazon Cognito puts the name of the resource before each scope.
    let scope = audiences
        .iter()
        .find_map(|audience| scope.strip_prefix(audience.as_str())?.strip_prefix('/'))
        .unwrap_or(scope);
    scope.strip_prefix("scope:").unwrap_or(scope)
}

fn names_action(scope: &str) -> bool {
    // A scope such as `backup:read` belongs to another program. It cannot be a rule, because
    // Quipu's action `backup` takes no name.
    if scope.starts_with("backup:") {
        return false;
    }
    // The same holds for `request:read`, which has no subject.
    if scope.starts_with("request") && !scope.contains(['/', '*']) {
        return false;
    }
    let word = scope.split_once(':').map_or(scope, |(word, _)| word);
    Action::all().any(|action| action.name() == word)
}

fn non_empty_or<'a>(text: &'a str, default: &'a str) -> &'a str {
    if text.is_empty() { default } else { text }
}

/// Decodes a JSON object in which no key appears twice. Parsers disagree about which one counts.
fn decode_object(encoded: &str) -> Option<Value> {
    struct UniqueKeys;

    impl<'de> Visitor<'de> for UniqueKeys {
        type Value = Value;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
            let mut object = Map::new();
            while let Some((key, value)) = entries.next_entry()? {
                if object.insert(key, value).is_some() {
                    return Err(A::Error::custom("a key appears twice"));
                }
            }
            Ok(Value::Object(object))
        }
    }

    let json = URL_SAFE_NO_PAD.decode(encoded).ok()?;
    quipu_json::check_keys(&json).ok()?;
    let mut parser = serde_json::Deserializer::from_slice(&json);
    let object = parser.deserialize_map(UniqueKeys).ok()?;
    parser.end().ok()?;
    Some(object)
}
