//! The settings with which a node finds its cluster and registers.

use std::time::Duration;

use quipu_types::NodeId;

use super::permit::FormPermit;
use crate::command::NodeRegistration;
use crate::identity::Identity;
use crate::level;

/// The operator's configuration of this node.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The nodes that form the cluster, with their peer addresses. The list must be the same on
    /// each of them. Empty means a single-node cluster.
    pub bootstrap: Vec<(NodeId, String)>,
    /// Further `host:port` at which a node without an id looks for its cluster.
    pub join: Vec<String>,
    /// Whether a removed node joins again as a new node.
    pub rejoins: bool,
    /// How long a fresh node waits before it forms a cluster. If its id already belongs to an
    /// existing cluster, the members of that cluster can connect to it during this time.
    pub form_after: Duration,
    /// What a fresh node needs to form a cluster.
    pub form_permit: FormPermit,
    /// Target number of shard leaders per node. Fixed when the cluster is formed.
    pub shards_per_node: u32,
    /// How long the cluster must be stable before automatic rebalancing starts. Zero disables it.
    pub rebalance_after: Duration,
    /// How long clients may be unable to reach a node after its start.
    pub dns_cache_time: Duration,
    /// `host:port` advertised to clients.
    pub address_client: String,
    /// `host:port` advertised to other nodes.
    pub address_peer: String,
    /// Failure domain; empty when there is none.
    pub rack: String,
    /// The release of this process.
    pub version: String,
    /// Whether the node has `archive.url`.
    pub has_archive: bool,
}

impl Settings {
    pub(super) fn registration(&self, identity: &Identity) -> NodeRegistration {
        let peer = identity.peer_identity();
        NodeRegistration {
            node: peer.node,
            directory: peer.directory,
            incarnation: peer.incarnation,
            starts: peer.starts,
            address_client: self.address_client.clone(),
            address_peer: self.address_peer.clone(),
            rack: self.rack.clone(),
            version: self.version.clone(),
            levels: level::own(),
            has_archive: self.has_archive,
        }
    }

    /// The id that the bootstrap list has for a peer address.
    pub(super) fn listed_at(&self, address: &str) -> Option<NodeId> {
        self.bootstrap
            .iter()
            .find(|(_, listed)| listed.eq_ignore_ascii_case(address))
            .map(|(node, _)| *node)
    }
}
