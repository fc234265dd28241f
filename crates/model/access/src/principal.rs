//! The names of callers.

use std::fmt;
use std::sync::Arc;

use quipu_types::NodeId;
use quipu_types::stream::ANONYMOUS;
use serde::{Deserialize, Serialize};

use crate::InvalidAccess;

const BYTES_MAX: usize = 255;
const NODE_PREFIX: &str = "node/";
/// The name of every node whose certificate is shared by all nodes.
const ANY_NODE: &str = "node/any";

/// The name of a caller: a user (`fees`), a name from an external CA with its prefix (`corp/ana`),
/// a node (`node/3`), or `anonymous`. Names are case-sensitive.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Principal(Arc<str>);

impl Principal {
    /// Checks the name of a user, which may have a prefix.
    ///
    /// # Errors
    /// If the name is malformed, or reserved for Quipu's own principals.
    pub fn user(name: &str) -> Result<Self, InvalidAccess> {
        let is_part = |part: &str| {
            let is_allowed = |it: u8| it.is_ascii_alphanumeric() || b"._@:|+=-".contains(&it);
            !part.is_empty() && part.bytes().all(is_allowed)
        };
        let rule = if name.len() > BYTES_MAX || !name.splitn(2, '/').all(is_part) {
            "use 1 to 255 of A-Z a-z 0-9 . _ @ : | + = -, with at most one prefix such as corp/"
        } else if name == ANONYMOUS || name.starts_with(NODE_PREFIX) || name.starts_with("rules/") {
            "anonymous and the prefixes node/ and rules/ are reserved"
        } else {
            return Ok(Self(name.into()));
        };
        Err(InvalidAccess::Invalid(format!(
            "{:?} is not a user name: {rule}",
            format!("{name:.255}")
        )))
    }

    /// A caller without credentials.
    #[must_use]
    pub fn anonymous() -> Self {
        Self(ANONYMOUS.into())
    }

    /// A node, or with `None` a node that has the certificate that all nodes share.
    #[must_use]
    pub fn node(node: Option<NodeId>) -> Self {
        Self(node.map_or_else(|| ANY_NODE.into(), |node| format!("{NODE_PREFIX}{node}").into()))
    }

    /// Whether this is a node.
    #[must_use]
    pub fn is_node(&self) -> bool {
        self.0.starts_with(NODE_PREFIX)
    }

    /// Whether this is the given node, or may be because all nodes share a certificate.
    #[must_use]
    pub fn may_be(&self, node: NodeId) -> bool {
        &*self.0 == ANY_NODE || *self == Self::node(Some(node))
    }

    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl TryFrom<String> for Principal {
    type Error = InvalidAccess;

    fn try_from(name: String) -> Result<Self, InvalidAccess> {
        Self::user(&name)
    }
}

impl From<Principal> for String {
    fn from(principal: Principal) -> Self {
        principal.to_string()
    }
}
