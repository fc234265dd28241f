//! The nodes that a Raft group is missing for a quorum.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::NodeId;

/// The unreachable voters, and how many of them are needed for a quorum. The `Display` output is
/// meant to be appended to an error message, for example "node 2 is needed".
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingVoters {
    nodes: Vec<NodeId>,
    needed: usize,
}

impl MissingVoters {
    /// The voters that a Raft group is missing. `None` if it has a quorum.
    #[must_use]
    pub fn among(voters: &[NodeId], is_alive: impl Fn(NodeId) -> bool) -> Option<Self> {
        let nodes: Vec<NodeId> = voters.iter().copied().filter(|node| !is_alive(*node)).collect();
        let quorum = voters.len() / 2 + 1;
        let alive_count = voters.len() - nodes.len();
        if alive_count >= quorum || nodes.is_empty() {
            return None;
        }
        Some(Self { nodes, needed: quorum - alive_count })
    }
}

impl fmt::Display for MissingVoters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = Vec::from_iter(self.nodes.iter().map(ToString::to_string)).join(", ");
        match (self.needed, self.nodes.len()) {
            (1, 1) => write!(f, "node {nodes} is needed"),
            (needed, missing) if needed == missing => write!(f, "nodes {nodes} are needed"),
            (1, _) => write!(f, "one of nodes {nodes} is needed"),
            (needed, _) => write!(f, "{needed} of nodes {nodes} are needed"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nodes_that_a_majority_lacks_are_named() {
        let told = |voters: u64, dead: &[u64]| {
            let voters: Vec<NodeId> = (1..=voters).map(NodeId::new).collect();
            let is_alive = |node: NodeId| !dead.contains(&node.get());
            MissingVoters::among(&voters, is_alive).map(|missing| missing.to_string())
        };
        assert_eq!(told(3, &[2]), None);
        assert_eq!(told(2, &[2]).as_deref(), Some("node 2 is needed"));
        assert_eq!(told(3, &[2, 3]).as_deref(), Some("one of nodes 2, 3 is needed"));
        assert_eq!(told(3, &[1, 2, 3]).as_deref(), Some("2 of nodes 1, 2, 3 are needed"));
        assert_eq!(told(0, &[]), None, "a Raft group without voters is missing no specific node");
    }
}
