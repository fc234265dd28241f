//! The names in node certificates. A node is identified by such a name and not by its host name, so
//! its address may change.

use quipu_types::NodeId;
use serde::{Deserialize, Serialize};

use crate::certificate::{Certificate, format_names};

const NODE: &str = "{node}";

/// The form of the URI or DNS name that a node's certificate must have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerNames(String);

/// A certificate does not belong to a node of this cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error(
    "the certificate is for {}, but a node of this cluster has {wanted:?} (cluster.name, tls.peer-names)",
    format_names(found)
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
        let names = certificate.uris.iter().chain(&certificate.dns_names);
        for name in names.clone() {
            if self.is_shared_name(name) {
                return Ok(None);
            }
            if let Some(node) = self.parse_node(name) {
                return Ok(Some(node));
            }
        }

        Err(WrongName {
            is_of_other_cluster: certificate.uris.iter().any(|uri| is_node_uri(uri)),
            wanted: self.0.clone(),
            found: names.cloned().collect(),
        })
    }

    /// The error for a connection whose other side has presented no certificate.
    pub(crate) fn missing_name(&self) -> WrongName {
        WrongName { is_of_other_cluster: false, wanted: self.0.clone(), found: Vec::new() }
    }

    fn is_shared_name(&self, name: &str) -> bool {
        !self.0.contains(NODE) && self.0 == name
    }

    fn parse_node(&self, name: &str) -> Option<NodeId> {
        let (before, after) = self.0.split_once(NODE)?;
        let digits = name.strip_prefix(before)?.strip_suffix(after)?;
        // Each node has one spelling: not `03` or `+3`.
        let id = digits.parse::<u64>().ok().filter(|id| id.to_string() == digits)?;
        Some(NodeId::new(id))
    }
}

/// Whether the URI has the form that `quipu cert` issues to a node of any cluster.
fn is_node_uri(uri: &str) -> bool {
    uri.strip_prefix("spiffe://")
        .and_then(|rest| rest.split_once('/'))
        .is_some_and(|(_cluster, path)| path.starts_with("node/"))
}
