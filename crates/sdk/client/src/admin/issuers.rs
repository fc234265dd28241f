//! Issuers of JWTs, and user groups. Field names are those of the CLI's JSON.

use quipu_proto::v1;
use serde::Serialize;

/// An identity provider whose JWTs the cluster accepts. A claim is named by its key, or by a JSON
/// pointer such as `/realm_access/roles`. An empty field has its default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Issuer {
    /// The prefix of its principals and user groups: `corp` gives `corp/ana`.
    pub name: String,
    /// The exact value of the claim `iss`.
    pub iss: String,
    /// The claim `aud` must contain one of these.
    pub audiences: Vec<String>,
    /// The https URL of its keys. Without this field and `keys`, it is found by OpenID discovery.
    pub keys_url: String,
    /// A JSON Web Key Set, instead of a URL.
    pub keys: String,
    /// The CAs of its HTTPS server, as PEM. Default: the nodes' system CAs.
    pub ca: String,
    /// The absolute path of a file on each node, with a JWT that is sent with requests for keys.
    pub keys_token_file: String,
    /// Some of `RS256`, `PS256`, `ES256` and `EdDSA`. Default: all.
    pub algorithms: Vec<String>,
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
    pub required_claims: Vec<String>,
    /// Whether all its JWTs are rejected. In a request, `false` leaves a suspended issuer suspended.
    pub is_suspended: bool,
}

/// Gives roles to every caller whose JWT lists a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct UserGroup {
    /// The issuer's name, `/` and a value of its groups claim.
    pub name: String,
    /// The names of its roles.
    pub roles: Vec<String>,
}

/// Converts between two types that have the fields of an issuer.
macro_rules! convert {
    ($source:ty => $target:ty) => {
        impl From<$source> for $target {
            fn from(it: $source) -> Self {
                Self {
                    name: it.name,
                    iss: it.iss,
                    audiences: it.audiences,
                    keys_url: it.keys_url,
                    keys: it.keys,
                    ca: it.ca,
                    keys_token_file: it.keys_token_file,
                    algorithms: it.algorithms,
                    name_claim: it.name_claim,
                    groups_claim: it.groups_claim,
                    tenant_claim: it.tenant_claim,
                    scope_claim: it.scope_claim,
                    may_grant: it.may_grant,
                    required_claims: it.required_claims,
                    is_suspended: it.is_suspended,
                }
            }
        }
    };
}

convert!(v1::Issuer => Issuer);
convert!(Issuer => v1::Issuer);
