//! The names in node certificates. A node is identified by such a name and not by its host name, so
//! its address may change.

use quipu_types::NodeId;
use serde::{Deserialize, Serialize};

use crate::certificate::{Certificate, listed};

const NODE: &str = "{node}";

/// The form of the URI or DNS name that a node's certificate must have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerNames(String);

/// A certificate does not belong to a node of this cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error(
    "the certificate is for {}, but a node of this cluster has {wanted:?} (cluster.name, tls.peer-names)",
    listed(found)
)]
pub struct WrongName {
    /// Whether it belongs to a node of a cluster with another name.
    pub is_of_other_cluster: bool,
    wanted: String,
    found: Vec<String>,
}

impl PeerNames {
    /// The names that `quipu cert` issues for a cluster: `spiffe://NAME/node/3`.
    #[must_use]
    pub fn of_cluster(name: &str) -> Self {
        Self(format!("spiffe://{name}/node/{NODE}"))
    }

    /// A custom form, in which `{node}` stands for the node id. Without `{node}`, all nodes have the
    /// same name, which proves only that they belong to the cluster.
    #[must_use]
    pub fn new(form: &str) -> Self {
        Self(form.to_owned())
    }

    /// The node that a certificate identifies, or `None` if all nodes share the name.
    ///
    /// # Errors
    /// If no name of the certificate has this form.
    pub fn node(&self, certificate: &Certificate) -> Result<Option<NodeId>, WrongName> {
        let names = || certificate.uris.iter().chain(&certificate.dns_names);
        names().find_map(|name| self.parse(name)).ok_or_else(|| WrongName {
            is_of_other_cluster: certificate.uris.iter().any(|uri| {
                let path = uri.strip_prefix("spiffe://").and_then(|rest| rest.split_once('/'));
                path.is_some_and(|(_, path)| path.starts_with("node/"))
            }),
            wanted: self.0.clone(),
            found: names().cloned().collect(),
        })
    }

    fn parse(&self, name: &str) -> Option<Option<NodeId>> {
        let Some((before, after)) = self.0.split_once(NODE) else {
            return (self.0 == name).then_some(None);
        };
        let digits = name.strip_prefix(before)?.strip_suffix(after)?;
        // Each node has one spelling: not `03` or `+3`.
        let id = digits.parse::<u64>().ok().filter(|id| id.to_string() == digits)?;
        Some(Some(NodeId::new(id)))
    }
}
