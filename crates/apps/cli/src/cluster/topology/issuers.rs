//! The issuers and user groups of a topology file.

use quipu_client::{Issuer, UserGroup};
use serde::{Deserialize, Serialize};

/// An issuer with all its settings. `keys` and `ca` are texts, not paths.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct IssuerSpec {
    pub(crate) name: String,
    iss: String,
    audiences: Vec<String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    keys_url: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    keys: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    ca: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    keys_token_file: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    algorithms: Vec<String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    name_claim: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    groups_claim: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    tenant_claim: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    scope_claim: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    may_grant: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    required_claims: Vec<String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    console_client: String,
    /// Applying a file never resumes an issuer that was suspended.
    #[serde(default, rename = "suspended", skip_serializing_if = "std::ops::Not::not")]
    is_suspended: bool,
}

/// A user group with all its roles.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct UserGroupSpec {
    pub(crate) name: String,
    #[serde(default)]
    pub(crate) roles: Vec<String>,
}

/// Converts between two types with the same fields, in both directions.
macro_rules! same_fields {
    ($spec:ident, $item:ident: $($field:ident)*) => {
        impl From<$spec> for $item {
            fn from($spec { $($field),* }: $spec) -> Self {
                Self { $($field),* }
            }
        }

        impl From<$item> for $spec {
            fn from($item { $($field),* }: $item) -> Self {
                Self { $($field),* }
            }
        }
    };
}

same_fields!(UserGroupSpec, UserGroup: name roles);
same_fields! {
    IssuerSpec, Issuer: name iss audiences keys_url keys ca keys_token_file algorithms name_claim
        groups_claim tenant_claim scope_claim may_grant required_claims console_client is_suspended
}
