//! Node identity, and the rules for accepting peers.

use bytes::Bytes;
use quipu_types::{
    ClusterId, DirectoryId, Incarnation, NodeId, ReplicaId, ShardId, StartHistory, StartId,
};

use crate::rejection::{DuplicateNode, Process, Rejection};

/// A node's identity. The cluster id is nil until the node belongs to a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerIdentity {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
    /// The id of its data directory, which distinguishes a wiped disk from a restarted node.
    pub directory: DirectoryId,
    /// How many times a node has been started on the directory.
    pub incarnation: Incarnation,
    /// The history of node starts that is recorded in the data directory.
    pub starts: StartHistory,
    /// The advertised `host:port` of its peer listener, or empty if it advertises none.
    pub address: String,
}

impl PeerIdentity {
    /// Whether this process started on a directory that was copied while `other`, which is still
    /// running, was using it. The start history of the copy then contains the current start of
    /// `other`. The two cannot share one directory, because it is locked.
    ///
    /// Returns false if both have the same address. This process is then more likely a restart, and
    /// `other` its predecessor, of which a message arrived late. A real copy with the same address
    /// detects the original by probing that address.
    #[must_use]
    pub fn is_copy_of(&self, other: &Self) -> bool {
        let Some((_current, earlier_starts)) = self.starts.ids().split_last() else { return false };
        self.address != other.address && earlier_starts.contains(&other.starts.current())
    }
}

/// The first message of all communication between nodes. It identifies the sender and the intended
/// receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The sender.
    pub sender: PeerIdentity,
    /// The node that the sender expects to reach.
    pub receiver: NodeId,
}

/// A request from a peer whose hello was accepted.
#[derive(Clone, Copy, Debug)]
pub enum PeerRequest<'a> {
    /// A Raft message or a snapshot, sent on behalf of a replica.
    Raft {
        /// The shard.
        shard: ShardId,
        /// The candidate or leader named in the message.
        replica: ReplicaId,
    },
    /// A command to propose.
    Forward {
        /// The shard.
        shard: ShardId,
        /// The command, not decoded yet.
        command: &'a Bytes,
    },
    /// A call.
    Call {
        /// Its kind.
        kind: u32,
    },
}

/// Decides which peers to accept, in addition to the fixed rules (the receiver is this node, and
/// the cluster ids match).
pub trait HelloPolicy: Send + Sync + 'static {
    /// Whether a node belongs to the cluster. This node keeps a connection, state and metrics only
    /// for nodes that belong to the cluster. It forgets any other node when that node disconnects.
    fn is_known(&self, node: NodeId) -> bool;

    /// Checks that a peer is allowed to make a request.
    ///
    /// # Errors
    /// A [`Rejection`] if the request is not allowed. Callers retry, because the request
    /// may be valid and this node's metadata stale.
    fn check_request(
        &self,
        sender: &PeerIdentity,
        request: PeerRequest<'_>,
    ) -> Result<(), Rejection>;

    /// Validates a hello. `own` is this node's current identity. The cluster ids already match, or
    /// one of them is nil.
    ///
    /// # Errors
    /// A [`Rejection`], whose message is shown to the operator of the sending node.
    fn check(&self, own: &PeerIdentity, hello: &Hello) -> Result<(), Rejection>;

    /// Whether a node was removed or expelled. The open connections to such a node are closed, and
    /// it learns the reason from the rejection of its next hello.
    fn is_shut_out(&self, node: NodeId) -> bool {
        let _ = node;
        false
    }

    /// Whether the cluster's metadata records exactly this start of a process on the sender's data
    /// directory. If two processes claim to be the same node, the registered process wins.
    fn is_registered(&self, sender: &PeerIdentity) -> bool {
        let _ = sender;
        false
    }
}

/// The policy of a node that is not forming a cluster. It rejects peers that belong to no cluster.
#[derive(Clone, Copy, Debug)]
pub struct MembersOnly;

impl HelloPolicy for MembersOnly {
    fn is_known(&self, _: NodeId) -> bool {
        true
    }

    fn check_request(&self, _: &PeerIdentity, _: PeerRequest<'_>) -> Result<(), Rejection> {
        Ok(())
    }

    fn check(&self, own: &PeerIdentity, hello: &Hello) -> Result<(), Rejection> {
        if own.cluster == hello.sender.cluster && !is_nil(own.cluster) {
            return Ok(());
        }
        Err(Rejection::NoCluster {
            sender: hello.sender.node,
            theirs: hello.sender.cluster,
            ours: own.cluster,
        })
    }
}

/// Resolves nodes to addresses.
pub trait AddressBook: Send + Sync + 'static {
    /// The known `host:port` addresses of a node's peer listener. They are tried in turn.
    fn addresses(&self, node: NodeId) -> Vec<String>;

    /// Whether a node was removed, in which case another node may now use its address.
    fn is_removed(&self, node: NodeId) -> bool {
        let _ = node;
        false
    }

    /// The node that replaces `node` at the same address.
    fn successor(&self, node: NodeId) -> Option<NodeId> {
        let _ = node;
        None
    }
}

fn is_nil(cluster: ClusterId) -> bool {
    cluster.to_bytes() == [0; 16]
}

/// Applies the fixed rules, then the policy.
pub(crate) fn check_hello(
    own: &PeerIdentity,
    hello: &Hello,
    policy: &dyn HelloPolicy,
) -> Result<(), Rejection> {
    if own.node == NodeId::UNASSIGNED {
        policy.check(own, hello)?;
        return Err(Rejection::NotJoined);
    }
    if hello.receiver != own.node {
        return Err(Rejection::WrongReceiver { expected: hello.receiver, found: own.node });
    }
    if hello.sender.node == own.node {
        return Err(reject_same_node(own, &hello.sender));
    }

    let ours = own.cluster;
    let theirs = hello.sender.cluster;
    if ours != theirs && !is_nil(ours) && !is_nil(theirs) {
        return Err(Rejection::WrongCluster {
            sender: hello.sender.node,
            theirs,
            receiver: own.node,
            ours,
        });
    }

    policy.check(own, hello)
}

/// Builds the rejection for a sender that claims this node's id. The sender is either this same
/// process or a duplicate.
fn reject_same_node(own: &PeerIdentity, sender: &PeerIdentity) -> Rejection {
    let start = own.starts.current();
    if start != StartId::default() && start == sender.starts.current() {
        return Rejection::SameProcess;
    }
    duplicate(own, sender)
}

/// Rejects the second of two processes that claim to be the same node.
pub(crate) fn duplicate(running: &PeerIdentity, second: &PeerIdentity) -> Rejection {
    let process = |identity: &PeerIdentity| Process {
        address: identity.address.clone(),
        incarnation: identity.incarnation,
    };
    Rejection::Duplicate(DuplicateNode {
        node: running.node,
        running: process(running),
        second: process(second),
    })
}

/// Checks that the response to a hello came from the intended node. The rest of the response is
/// validated like a hello.
pub(crate) fn check_welcome(expected: NodeId, welcome: &PeerIdentity) -> Result<(), Rejection> {
    if welcome.node == expected {
        return Ok(());
    }
    Err(Rejection::WrongResponder { expected, found: welcome.node })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(cluster: u8, node: u64) -> PeerIdentity {
        PeerIdentity {
            cluster: ClusterId::from_bytes([cluster; 16]),
            node: NodeId::new(node),
            directory: DirectoryId::from_bytes([7; 16]),
            incarnation: Incarnation::new(1),
            starts: StartHistory::default(),
            address: String::new(),
        }
    }

    fn hello(cluster: u8, from: u64, to: u64) -> Hello {
        Hello { sender: identity(cluster, from), receiver: NodeId::new(to) }
    }

    struct AcceptAll;

    impl HelloPolicy for AcceptAll {
        fn is_known(&self, _: NodeId) -> bool {
            true
        }

        fn check_request(&self, _: &PeerIdentity, _: PeerRequest<'_>) -> Result<(), Rejection> {
            Ok(())
        }

        fn check(&self, _: &PeerIdentity, _: &Hello) -> Result<(), Rejection> {
            Ok(())
        }
    }

    #[test]
    fn a_rejected_peer_gets_the_reason() {
        let own = identity(1, 1);
        assert_eq!(check_hello(&own, &hello(1, 2, 1), &MembersOnly), Ok(()));
        let wrong_node = check_hello(&own, &hello(1, 2, 3), &AcceptAll);
        assert!(matches!(wrong_node, Err(Rejection::WrongReceiver { .. })));
        let twin = check_hello(&own, &hello(1, 1, 1), &AcceptAll);
        assert!(matches!(twin, Err(Rejection::Duplicate(_))));
        let foreign = check_hello(&own, &hello(2, 2, 1), &AcceptAll);
        assert!(matches!(foreign, Err(Rejection::WrongCluster { .. })));
    }

    #[test]
    fn a_process_knows_itself_from_a_copy_of_it() {
        let start = |id| StartHistory::first(StartId::from_bytes([id; 16]));
        let own = PeerIdentity { starts: start(1), ..identity(1, 1) };
        let itself = Hello { sender: own.clone(), receiver: own.node };
        assert_eq!(check_hello(&own, &itself, &AcceptAll), Err(Rejection::SameProcess));
        let sender = PeerIdentity { starts: start(2), address: "copy:1".to_owned(), ..own };
        let copy = check_hello(&own, &Hello { sender, receiver: own.node }, &AcceptAll);
        assert!(copy.unwrap_err().to_string().contains("copy:1"));
    }

    #[test]
    fn a_node_without_a_cluster_needs_the_policy() {
        let own = identity(1, 1);
        assert_eq!(check_hello(&own, &hello(0, 2, 1), &AcceptAll), Ok(()));
        let refused = check_hello(&own, &hello(0, 2, 1), &MembersOnly);
        assert!(matches!(refused, Err(Rejection::NoCluster { .. })));
        assert!(check_hello(&identity(0, 1), &hello(0, 2, 1), &MembersOnly).is_err());
        assert_eq!(check_hello(&identity(0, 1), &hello(0, 2, 1), &AcceptAll), Ok(()));
    }
}
