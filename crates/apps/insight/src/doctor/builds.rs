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
        let ask = async |node: u64| {
            let asked = tokio::time::timeout(NODE_WAIT, admin.build_digest(NodeId::new(node)));
            Some((node, asked.await.ok()?.ok()??))
        };
        let asked = nodes.into_iter().filter(|node| node.is_alive).map(|node| ask(node.node_id));
        Self(futures::future::join_all(asked).await.into_iter().flatten().collect())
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

        let builds = by_digest.iter();
        let builds: Vec<String> = builds
            .map(|(it, nodes)| format!("{} on {}", short(it), named("node", nodes)))
            .collect();
        (builds.len() > 1).then(|| format!("nodes run different builds: {}", builds.join("; ")))
    }
}

/// The beginning of a digest.
pub fn short(digest: &str) -> &str {
    digest.get(..SHOWN_DIGITS).unwrap_or(digest)
}
