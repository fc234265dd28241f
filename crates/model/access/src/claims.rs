//! User groups, tenants and granting scopes: the claims of a JWT that affect its rights.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{InvalidAccess, Role};

pub(crate) const GROUP_NAME_BYTES_MAX: usize = 255;
const TENANT_BYTES_MAX: usize = 64;

/// What a JWT adds to the rules of its principal. Names of fields are persisted; never reuse one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Claims {
    /// The user groups, with the issuer's prefix.
    pub groups: BTreeSet<Arc<str>>,
    /// The value of `{tenant}` in rules.
    pub tenant: Option<Arc<str>>,
    /// The scopes that allow their actions without a role.
    pub granted: Arc<Role>,
    /// Whether the JWT has no groups claim, so that its holder may be in any user group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_groups: bool,
}

impl Claims {
    /// Checks the name of a tenant. It has no `.` and does not start with `_`, so that
    /// `{tenant}.*` matches neither the topics of another tenant nor internal topics.
    ///
    /// # Errors
    /// If the name is malformed.
    pub fn parse_tenant(name: &str) -> Result<Arc<str>, InvalidAccess> {
        let is_allowed = |it: u8| it.is_ascii_alphanumeric() || b"_-".contains(&it);
        if name.starts_with(|it: char| it.is_ascii_alphanumeric())
            && name.len() <= TENANT_BYTES_MAX
            && name.bytes().all(is_allowed)
        {
            return Ok(name.into());
        }
        Err(InvalidAccess::Invalid(format!(
            "{:?} is not a tenant: use 1 to 64 of A-Z a-z 0-9 _ -, with a letter or digit first",
            format!("{name:.64}")
        )))
    }
}

/// Whether a name is a prefix and a value that a groups claim can have.
pub(crate) fn is_group_name(name: &str) -> bool {
    name.len() <= GROUP_NAME_BYTES_MAX
        && !name.contains(char::is_control)
        && name.split_once('/').is_some_and(|(_, value)| !value.is_empty())
}
