//! Errors that prevent a node from joining its cluster.

use quipu_consensus::{InitializeError, OpenRaftGroupError, Rejection};
use quipu_types::{ClusterId, NodeId};

use crate::identity::IdentityError;
use crate::refusal::Refusal;

/// Startup failed. The messages are for operators, and each says what to do.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// This node does not match the cluster's record of it.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// A peer rejects this node.
    #[error("node {node} rejects this node: {why}")]
    RejectedByPeer {
        /// The peer.
        node: NodeId,
        /// The reason that the peer gave.
        why: Rejection,
    },
    /// This node was removed, and has `cluster.rejoin`.
    #[error(
        "node {node} was removed from the cluster: at its next start it joins as a new node, \
         unless it was expelled"
    )]
    Removed {
        /// The id that was removed.
        node: NodeId,
    },
    /// Another process is running as this node.
    #[error("{why}")]
    Duplicate {
        /// The reason that the rejecting node gave.
        why: Rejection,
    },
    /// The data directory was last used at another address of the same installation.
    #[error(
        "the data directory belongs to node {node} at {known}, but this is {given}: it was swapped \
         or copied. Use this node's own directory or an empty one; if node {node} has really \
         moved, remove its old address from cluster.bootstrap and cluster.join"
    )]
    OtherPlace {
        /// The node that owns the directory.
        node: NodeId,
        /// The peer address that the directory records.
        known: String,
        /// The configured peer address.
        given: String,
    },
    /// Two nodes have different bootstrap lists.
    #[error(
        "cluster.bootstrap differs: here it is {ours}, on node {node} it is {theirs}: make it the \
         same on all nodes"
    )]
    ListsDiffer {
        /// The other node.
        node: NodeId,
        /// This node's list.
        ours: String,
        /// The other node's list.
        theirs: String,
    },
    /// Two nodes in the bootstrap list belong to different clusters.
    #[error(
        "node {first} belongs to cluster {first_cluster}, node {second} to {second_cluster}: \
         correct cluster.bootstrap, or empty the data directory of the one that is wrong"
    )]
    ClustersDiffer {
        /// The first node.
        first: NodeId,
        /// The first node's cluster.
        first_cluster: ClusterId,
        /// The second node.
        second: NodeId,
        /// The second node's cluster.
        second_cluster: ClusterId,
    },
    /// The identity of the data directory cannot be updated.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The metadata group cannot be opened.
    #[error("open the metadata group: {0}")]
    OpenGroup(#[from] OpenRaftGroupError),
    /// The metadata group cannot be formed.
    #[error("form the metadata group: {0}")]
    Initialize(#[from] InitializeError),
    /// The node is shutting down.
    #[error("the node is shutting down")]
    Stopping,
}

impl BootstrapError {
    /// Whether the error reports that this node was removed or expelled.
    pub(super) fn is_removal(&self) -> bool {
        matches!(self, Self::Removed { .. } | Self::Refused(Refusal::NodeRemoved { .. }))
            || matches!(self, Self::RejectedByPeer { why, .. } if why.is_removal())
    }
}
