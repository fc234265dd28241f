//! The fixed ids of a simulated cluster and its nodes.

use quipu_types::{ClusterId, DirectoryId, NodeId, ReplicaId};

/// The cluster that all nodes belong to.
pub(crate) const CLUSTER: ClusterId = ClusterId::from_bytes([1; 16]);

/// A node's data directory.
pub(crate) fn directory_of(node: NodeId) -> DirectoryId {
    DirectoryId::from_bytes([u8::try_from(node.get()).expect("the value is small"); 16])
}

/// A node's replica id in runs in which replicas do not move.
pub(crate) const fn replica_on(node: NodeId) -> ReplicaId {
    ReplicaId::new(node.get())
}
