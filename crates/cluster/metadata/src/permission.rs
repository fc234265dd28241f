//! Decides which requests a peer may send after its handshake (the *hello*) was accepted. The
//! functions are pure.
//!
//! A certificate proves that the sender is a node, but not that it hosts a given shard, and without
//! TLS any process can send a hello. An unregistered node is limited to the requests that it needs to join.

use bytes::Bytes;
use quipu_consensus::{IdentityConflict, PeerIdentity, PeerRequest, Rejection};
use quipu_types::{NodeId, ReplicaId, ShardId};

use crate::calls;
use crate::command::Command;
use crate::image::Image;

/// Authorizes one request. `is_known` is whether the sender is registered or is a founder.
///
/// Any node may send Raft messages for the metadata group, because all of that group's voters may
/// have changed while the local node was down. A message for any other shard must come from the
/// node that hosts the replica named in the message.
///
/// # Errors
/// The rejection names the sender and the requirement that it does not meet.
pub(crate) fn check(
    image: &Image,
    is_known: bool,
    sender: &PeerIdentity,
    request: PeerRequest<'_>,
) -> Result<(), Rejection> {
    let node = sender.node;
    if image.is_shut_out(node) {
        // The node was removed after its stream was opened.
        return Err(Rejection::Conflict(IdentityConflict::Removed { node }));
    }

    match request {
        PeerRequest::Raft { shard: ShardId::METADATA, .. }
        | PeerRequest::Call { kind: calls::BOOTSTRAP_STATUS } => Ok(()),
        PeerRequest::Raft { shard, replica } => check_replica(image, node, shard, replica),
        PeerRequest::Forward { .. } | PeerRequest::Call { .. } if is_known => Ok(()),
        PeerRequest::Forward { shard: ShardId::METADATA, command }
            if is_own_registration(sender, command) =>
        {
            Ok(())
        }
        PeerRequest::Forward { shard, .. } => {
            Err(Rejection::ProposalNotAllowed { sender: node, shard })
        }
        PeerRequest::Call { kind } => Err(Rejection::CallNotAllowed { sender: node, kind }),
    }
}

/// Checks that a replica of a data shard is on `node`. An outgoing replica counts until its Raft
/// group removes it.
fn check_replica(
    image: &Image,
    node: NodeId,
    shard: ShardId,
    replica: ReplicaId,
) -> Result<(), Rejection> {
    let is_hosted = image.shards.get(&shard).is_some_and(|record| {
        record
            .replicas
            .iter()
            .chain(&record.leaving)
            .chain(&record.initial_replicas)
            .any(|listed| *listed == (replica, node))
    });
    if is_hosted {
        return Ok(());
    }
    Err(Rejection::NoReplica { sender: node, shard, replica })
}

/// Whether a command is the registration of the node that sends it.
fn is_own_registration(sender: &PeerIdentity, command: &Bytes) -> bool {
    matches!(
        Command::decode(command),
        Ok(Command::RegisterNode(new))
            if new.node == sender.node && new.directory == sender.directory
    )
}

#[cfg(test)]
mod tests {
    use quipu_types::{ClusterId, DirectoryId, Incarnation, LevelRange, StartHistory};

    use super::*;
    use crate::command::NodeRegistration;
    use crate::image::ShardRecord;

    const SHARD: ShardId = ShardId::new(1);

    fn sender(node: u64) -> PeerIdentity {
        PeerIdentity {
            cluster: ClusterId::default(),
            node: NodeId::new(node),
            directory: DirectoryId::from_bytes([u8::try_from(node).unwrap(); 16]),
            incarnation: Incarnation::new(1),
            starts: StartHistory::default(),
            address: String::new(),
        }
    }

    fn registration(node: u64) -> Bytes {
        let PeerIdentity { node, directory, incarnation, starts, .. } = sender(node);
        let none = String::new;
        Command::RegisterNode(NodeRegistration {
            node,
            directory,
            incarnation,
            starts,
            address_client: none(),
            address_peer: none(),
            rack: none(),
            version: none(),
            levels: LevelRange::default(),
            has_archive: false,
        })
        .encode()
    }

    /// Nodes 2 and 3 are known, and replica 40 is on node 3; node 5 was removed.
    fn may(node: u64, request: PeerRequest<'_>) -> bool {
        let mut image = Image::default();
        image.insert_shard(SHARD, ShardRecord::new(vec![(ReplicaId::new(40), NodeId::new(3))], 1));
        image.removed.insert(NodeId::new(5), sender(5).directory);
        check(&image, [2, 3].contains(&node), &sender(node), request).is_ok()
    }

    fn raft(shard: ShardId, replica: u64) -> PeerRequest<'static> {
        PeerRequest::Raft { shard, replica: ReplicaId::new(replica) }
    }

    #[test]
    fn a_node_that_is_not_registered_can_join_and_nothing_else() {
        let propose = |shard, command| PeerRequest::Forward { shard, command };
        let own = registration(4);
        let others = registration(3);
        let empty = Bytes::new();
        let ask = PeerRequest::Call { kind: calls::BOOTSTRAP_STATUS };
        let call = PeerRequest::Call { kind: calls::TRANSFER_LEADER };
        assert!(may(4, ask) && may(4, raft(ShardId::METADATA, 9)));
        assert!(may(4, propose(ShardId::METADATA, &own)));
        assert!(
            !may(4, propose(ShardId::METADATA, &others)),
            "the registration is for another node"
        );
        assert!(!may(4, propose(ShardId::METADATA, &empty)));
        assert!(!may(4, propose(SHARD, &own)) && !may(4, call) && !may(4, raft(SHARD, 40)));
        assert!(may(3, call) && may(3, propose(SHARD, &empty)));
        assert!(!may(5, ask) && !may(5, raft(ShardId::METADATA, 5)), "node 5 was removed");
    }

    #[test]
    fn a_node_may_send_raft_messages_only_for_its_own_replicas() {
        assert!(may(3, raft(SHARD, 40)));
        assert!(!may(3, raft(SHARD, 41)) && !may(2, raft(SHARD, 40)));
        assert!(!may(3, raft(ShardId::new(2), 40)), "replica 40 belongs to another shard");
    }
}
