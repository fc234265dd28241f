//! Why a node rejects a peer. `docs/formats/peer-frames.md` lists the kinds.
//!
//! The types of this file are on the wire: add variants at the end, and do not change their fields.

use std::fmt;

use bytes::Bytes;
use quipu_peer_proto as proto;
use quipu_tls::WrongName;
use quipu_types::{ClusterId, DirectoryId, Incarnation, NodeId, ReplicaId, ShardId};
use serde::{Deserialize, Serialize};
use tonic::{Code, Status};

use crate::encoding::Payload;

#[cfg(test)]
mod tests;

/// Why a peer was rejected. The *sender* is the rejected node, and the *receiver* rejects it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Rejection {
    /// A kind that only a newer release knows.
    #[error("{message}")]
    Unknown { message: String },
    /// The receiver does not act as any node yet.
    #[error("WRONG_NODE: the process there has not joined the cluster yet: see its log")]
    NotJoined,
    /// The sender addressed another node.
    #[error("WRONG_NODE: this is node {found}, not node {expected}: check the addresses")]
    WrongReceiver { expected: NodeId, found: NodeId },
    /// The response to a hello came from another node.
    #[error(
        "WRONG_NODE: node {found} responded where node {expected} was expected: check the addresses"
    )]
    WrongResponder { expected: NodeId, found: NodeId },
    /// The sender connected to itself.
    #[error("SAME_PROCESS: the process has connected to itself")]
    SameProcess,
    /// Another process with the sender's node id and data directory is running and responsive.
    #[error("DUPLICATE_NODE: {0}")]
    Duplicate(DuplicateNode),
    /// The sender belongs to another cluster.
    #[error("WRONG_CLUSTER: node {sender} belongs to cluster {theirs}, node {receiver} to {ours}")]
    WrongCluster { sender: NodeId, theirs: ClusterId, receiver: NodeId, ours: ClusterId },
    /// One of the nodes belongs to no cluster, and the receiver accepts only members.
    #[error("WRONG_CLUSTER: node {sender} has cluster {theirs}, this node has {ours}")]
    NoCluster { sender: NodeId, theirs: ClusterId, ours: ClusterId },
    /// The receiver cannot judge a joining node yet.
    #[error(
        "WRONG_NODE: node {sender} is not known here yet: this node has not received the cluster \
         metadata; try again"
    )]
    NoMetadata { sender: NodeId },
    /// The sender contradicts the cluster's record of its node id.
    #[error("WRONG_NODE: {0}")]
    Conflict(IdentityConflict),
    /// The sender connected in plain text.
    #[error(
        "NOT_ALLOWED: the receiver has tls.peer = require, but the sender connected without TLS: \
         give the sender a certificate, and set its tls.peer to accept or require"
    )]
    TlsRequired,
    /// The sender's certificate is for a node of another cluster.
    #[error("WRONG_CLUSTER: {0}")]
    CertificateOfOtherCluster(WrongName),
    /// The sender's certificate is not for a node.
    #[error("WRONG_NODE: {0}")]
    CertificateOfNoNode(WrongName),
    /// The sender's certificate is for another node of this cluster.
    #[error("WRONG_NODE: the certificate is for node {certified}, not for node {claimed}")]
    CertificateOfOtherNode { certified: NodeId, claimed: NodeId },
    /// An unregistered sender forwarded a command.
    #[error(
        "NOT_ALLOWED: node {sender} is not registered here yet, and only registered nodes may \
         propose to shard {shard}"
    )]
    ProposalNotAllowed { sender: NodeId, shard: ShardId },
    /// An unregistered sender made a call.
    #[error(
        "NOT_ALLOWED: node {sender} is not registered here yet, and only registered nodes may make \
         calls of kind {kind}"
    )]
    CallNotAllowed { sender: NodeId, kind: u32 },
    /// The sender acted for a replica that it does not host.
    #[error(
        "NOT_ALLOWED: node {sender} holds no replica {replica} of shard {shard}, as far as this \
         node knows"
    )]
    NoReplica { sender: NodeId, shard: ShardId, replica: ReplicaId },
}

impl Rejection {
    /// Whether the rejection is expected to last. A node stops if enough peers keep giving it final
    /// rejections. A rejection that is not final may only mean that the receiver has not caught up
    /// with the cluster.
    #[must_use]
    pub const fn is_final(&self) -> bool {
        match self {
            Self::NotJoined
            | Self::NoMetadata { .. }
            | Self::ProposalNotAllowed { .. }
            | Self::CallNotAllowed { .. }
            | Self::NoReplica { .. } => false,
            Self::Unknown { .. }
            | Self::WrongReceiver { .. }
            | Self::WrongResponder { .. }
            | Self::SameProcess
            | Self::Duplicate(_)
            | Self::WrongCluster { .. }
            | Self::NoCluster { .. }
            | Self::Conflict(_)
            | Self::TlsRequired
            | Self::CertificateOfOtherCluster(_)
            | Self::CertificateOfNoNode(_)
            | Self::CertificateOfOtherNode { .. } => true,
        }
    }

    /// Whether the sender was removed from the cluster.
    #[must_use]
    pub const fn is_removal(&self) -> bool {
        matches!(self, Self::Conflict(IdentityConflict::Removed { .. }))
    }

    /// Whether another process runs as the sender's node.
    #[must_use]
    pub const fn is_duplicate(&self) -> bool {
        matches!(self, Self::Duplicate(_))
    }

    /// Whether another node than the expected one listens at the address.
    pub(crate) const fn is_wrong_address(&self) -> bool {
        matches!(self, Self::WrongReceiver { .. } | Self::WrongResponder { .. })
    }
}

impl From<Rejection> for Status {
    fn from(rejection: Rejection) -> Self {
        Self::with_details(Code::FailedPrecondition, rejection.to_string(), rejection.encode())
    }
}

/// The rejection with which a call failed, if that is why it failed.
pub(crate) fn in_status(status: &Status) -> Option<proto::Rejection> {
    if status.code() != Code::FailedPrecondition {
        return None;
    }
    let kind = Bytes::copy_from_slice(status.details());
    Some(proto::Rejection { kind, message: status.message().to_owned() })
}

impl From<proto::Rejection> for Rejection {
    fn from(proto::Rejection { kind, message }: proto::Rejection) -> Self {
        Self::decode(kind).unwrap_or(Self::Unknown { message })
    }
}

/// Two processes claim to be the same node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error(
    "node {node} is already running at {running}; a second process that claims to be this node, at \
     {second}, must not take part: stop it, and never start a copy of a data directory"
)]
pub struct DuplicateNode {
    pub(crate) node: NodeId,
    pub(crate) running: Process,
    pub(crate) second: Process,
}

/// One start of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Process {
    /// Empty if the process advertises no address.
    pub(crate) address: String,
    pub(crate) incarnation: Incarnation,
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let address = if self.address.is_empty() { "an unknown address" } else { &self.address };
        write!(f, "{address} (start {})", self.incarnation)
    }
}

/// How a process contradicts the cluster's record of its node id.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum IdentityConflict {
    /// The node is no longer a member.
    #[error(
        "node {node} was removed from the cluster, and its id is never used again: start a new \
         node with another id and an empty directory"
    )]
    Removed { node: NodeId },
    /// The node id belongs to another data directory.
    #[error(
        "node {node} is known with data directory {known}, this one is {given}: it was wiped or \
         swapped. Start the node on its own directory; if that is permanently lost, {}",
        replacement_steps(*node)
    )]
    OtherDirectory { node: NodeId, known: DirectoryId, given: DirectoryId },
    /// The data directory lacks a start that the cluster knows.
    #[error(
        "node {node} has a data directory, now at start {given}, that has no record of the node's \
         start {known}: it is an old copy. Start the node on the directory it used last; if that \
         is permanently lost, {}",
        replacement_steps(*node)
    )]
    OldDirectory { node: NodeId, known: Incarnation, given: Incarnation },
}

/// The instructions for replacing a node whose directory is lost. Even a directory that was empty
/// cannot be reused as it is, because the node wrote its old id into the directory before the
/// cluster rejected it.
fn replacement_steps(node: NodeId) -> String {
    format!(
        "move this directory away (it is marked as node {node}'s, even if it was empty), set a \
         node.id that is new to the cluster, list that id instead of {node} in cluster.bootstrap \
         together with the other nodes, start the node, then use `quipu node replace {node}`. A \
         node without node.id needs only an empty directory"
    )
}
