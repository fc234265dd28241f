//! Roles: named sets of rules.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use serde::{Deserialize, Serialize};

use crate::Rule;

/// Maximum number of rules in a role, of roles of a user, and of scopes of a token.
pub(crate) const LIST_MAX: usize = 100;

/// The roles that every cluster has. They cannot be changed.
pub static BUILT_IN_ROLES: LazyLock<BTreeMap<Arc<str>, Arc<Role>>> = LazyLock::new(|| {
    let operator = ["operate", "create:*", "alter:*", "delete:*", "reset:*", "forget:*"];
    BTreeMap::from([
        ("admin".into(), Role::allowing(&["govern"])),
        ("operator".into(), Role::allowing(&operator)),
        ("viewer".into(), Role::allowing(&["inspect", "describe:*"])),
        ("auditor".into(), Role::allowing(&["inspect", "describe:*", "subscribe:__audit"])),
    ])
});

/// The rules of a node that acts as a client: its canary, and commands with `--local`.
pub(crate) static NODE_ROLE: LazyLock<Arc<Role>> = LazyLock::new(|| {
    Role::allowing(&[
        "inspect",
        "describe:*",
        "create:quipu.*",
        "publish:quipu.*",
        "subscribe:quipu.*",
    ])
});

/// A named set of rules.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Role {
    /// What the role allows.
    pub allow: Vec<Rule>,
    /// What the role denies, even if another role allows it.
    pub deny: Vec<Rule>,
}

impl Role {
    fn allowing(rules: &[&str]) -> Arc<Self> {
        let allow = Rule::parse_all(rules).expect("the built-in rules are valid");
        Arc::new(Self { allow, deny: Vec::new() })
    }
}
