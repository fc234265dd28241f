//! Peer addresses of the other nodes.

use std::collections::BTreeMap;

use quipu_consensus::AddressBook;
use quipu_types::NodeId;

use crate::replica::Images;

/// Resolves peer addresses: the registered address first, then the configured one. The fallback is
/// needed when a node's address changes. The node is then no longer at its registered address, and
/// it cannot register the new address until a quorum has formed.
#[derive(Clone, Debug)]
pub struct Addresses {
    bootstrap: BTreeMap<NodeId, String>,
    images: Images,
}

impl Addresses {
    /// Creates an address book of the configured nodes and of every node that registers.
    #[must_use]
    pub fn new(bootstrap: &[(NodeId, String)], images: Images) -> Self {
        Self { bootstrap: bootstrap.iter().cloned().collect(), images }
    }
}

impl AddressBook for Addresses {
    fn addresses(&self, node: NodeId) -> Vec<String> {
        if self.is_removed(node) {
            return Vec::new();
        }
        let image = self.images.image();
        let mut addresses = Vec::new();
        if let Some(record) = image.nodes.get(&node) {
            addresses.push(record.address_peer.clone());
        }
        if let Some(configured) = self.bootstrap.get(&node)
            && !addresses.contains(configured)
        {
            addresses.push(configured.clone());
        }
        addresses
    }

    fn is_removed(&self, node: NodeId) -> bool {
        self.images.image().is_shut_out(node)
    }

    fn successor(&self, node: NodeId) -> Option<NodeId> {
        self.images.image().successor(node)
    }
}
