//! The build digests of a cluster's nodes.

use std::collections::BTreeMap;

use quipu_client::framework::leaders::NODE_WAIT;
use quipu_client::{Admin, NodeDescription, NodeId};
use quipu_types::named;

/// The number of digits of a digest that tables and messages show.
const SHOWN_DIGITS: usize = 16;

/// The digests that nodes reported, by node id.
#[derive(Debug, Default)]
pub struct Builds(BTreeMap<u64, String>);

impl Builds {
    /// Queries the nodes that are alive. A node that reports no digest in time is left out.
    pub async fn collect<'a>(
        admin: &Admin,
        nodes: impl IntoIterator<Item = &'a NodeDescription>,
    ) -> Self {
        let queries = nodes
            .into_iter()
            .filter(|node| node.is_alive)
            .map(|node| query_digest(admin, node.node_id));
        Self(futures::future::join_all(queries).await.into_iter().flatten().collect())
    }

    pub fn of(&self, node: u64) -> Option<&str> {
        self.0.get(&node).map(String::as_str)
    }

    /// A sentence that says which nodes run which build, unless all run the same.
    pub fn mismatch(&self) -> Option<String> {
        let mut by_digest: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
        for (node, digest) in &self.0 {
            by_digest.entry(digest).or_default().push(*node);
        }
        if by_digest.len() <= 1 {
            return None;
        }

        let builds: Vec<String> = by_digest
            .iter()
            .map(|(digest, nodes)| format!("{} on {}", short(digest), named("node", nodes)))
            .collect();
        Some(format!("nodes run different builds: {}", builds.join("; ")))
    }
}

/// The node with its digest, or `None` if it reports no digest in time.
async fn query_digest(admin: &Admin, node: u64) -> Option<(u64, String)> {
    match tokio::time::timeout(NODE_WAIT, admin.build_digest(NodeId::new(node))).await {
        Ok(Ok(Some(digest))) => Some((node, digest)),
        _ => None,
    }
}

/// The beginning of a digest.
pub fn short(digest: &str) -> &str {
    digest.get(..SHOWN_DIGITS).unwrap_or(digest)
}
