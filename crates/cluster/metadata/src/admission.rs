//! Decides which nodes are accepted as peers.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quipu_consensus::{Hello, HelloPolicy, IdentityConflict, PeerIdentity, PeerRequest, Rejection};
use quipu_types::{ClusterId, DirectoryId, NodeId};

use crate::identity::Identity;
use crate::permission;
use crate::replica::Images;

/// The admission policy for peers. A node is admitted only if it presents the data directory that
/// is on record for it, and that directory is not older than when it was last seen.
///
/// A node that lost its disk must not participate under its old id, because it has lost its votes
/// and the entries it acknowledged. It is rejected during the handshake, before it can send any
/// other message.
#[derive(Debug)]
pub struct Admission {
    identity: Identity,
    images: Images,
    /// The last process of each peer that was admitted since this node started.
    latest_starts: Mutex<BTreeMap<NodeId, PeerIdentity>>,
}

impl Admission {
    /// Creates the admission policy of this node.
    #[must_use]
    pub fn new(identity: Identity, images: Images) -> Self {
        Self { identity, images, latest_starts: Mutex::default() }
    }

    fn is_member(&self, node: NodeId) -> bool {
        !self.images.image().is_shut_out(node) && self.known_directory(node).is_some()
    }

    /// The directory id on record for a node: the registered one, or else the one it had when the
    /// cluster was formed.
    fn known_directory(&self, node: NodeId) -> Option<DirectoryId> {
        let founders = self.identity.founders();
        let founder = founders.iter().find(|founder| founder.node == node);
        let registered = self.images.image().known_directory(node);
        registered.or_else(|| founder.map(|founder| founder.directory))
    }

    fn check_directory(&self, sender: &PeerIdentity) -> Result<(), Rejection> {
        let node = sender.node;
        let given = sender.directory;
        if self.images.image().is_shut_out(node) {
            return Err(Rejection::Conflict(IdentityConflict::Removed { node }));
        }

        match self.known_directory(node) {
            Some(known) if known != given => {
                Err(Rejection::Conflict(IdentityConflict::OtherDirectory { node, known, given }))
            }
            Some(_) => Ok(()),
            // An unknown id belongs to a joining node. Admit the joining node only after the local
            // node has received the metadata of its own cluster.
            None if self.images.image().is_formed() => Ok(()),
            // The local node has no metadata yet, and knows only the founders. Admit any member of
            // the cluster, because the leader that must send the metadata may not be a founder.
            None if sender.cluster != ClusterId::default() => Ok(()),
            None => Err(Rejection::NoMetadata { sender: node }),
        }
    }

    fn check_incarnation(&self, sender: &PeerIdentity) -> Result<(), Rejection> {
        let node = sender.node;
        let given = sender.incarnation;
        let image = self.images.image();
        let registered = image.nodes.get(&node).map(|record| (record.incarnation, record.start));

        let mut latest_starts = self.latest_starts.lock();
        // Ignore a later start that was seen but never registered, if the sender is the registered
        // process or the later start was made from a copy of its directory. That copy only happened
        // to connect first.
        let later = latest_starts
            .get(&node)
            .filter(|later| !self.is_registered(sender) && !later.is_copy_of(sender))
            .map(|later| (later.incarnation, later.starts.current()));
        for (known, start) in [registered, later].into_iter().flatten() {
            if !sender.starts.follows(known, start) {
                let conflict = IdentityConflict::OldDirectory { node, known, given };
                return Err(Rejection::Conflict(conflict));
            }
        }

        // A sender can claim any node id, so only ids of cluster members are remembered.
        if self.is_known(node) {
            latest_starts.insert(node, sender.clone());
        }
        Ok(())
    }
}

impl HelloPolicy for Admission {
    /// While the local node belongs to no cluster, it treats every node that connects as known. If
    /// the local node has lost its disk, this lets the members of its former cluster connect and
    /// report the loss to it.
    fn is_known(&self, node: NodeId) -> bool {
        !self.identity.is_member() || self.is_member(node)
    }

    fn check_request(
        &self,
        sender: &PeerIdentity,
        request: PeerRequest<'_>,
    ) -> Result<(), Rejection> {
        permission::check(&self.images.image(), self.is_member(sender.node), sender, request)
    }

    fn check(&self, own: &PeerIdentity, hello: &Hello) -> Result<(), Rejection> {
        // If the local node belongs to no cluster, there is nothing to protect. Otherwise every
        // peer is checked.
        if own.cluster == ClusterId::default() {
            return Ok(());
        }
        self.check_directory(&hello.sender)?;
        self.check_incarnation(&hello.sender)
    }

    fn is_shut_out(&self, node: NodeId) -> bool {
        self.images.image().is_shut_out(node)
    }

    fn is_registered(&self, sender: &PeerIdentity) -> bool {
        let image = self.images.image();
        image.nodes.get(&sender.node).is_some_and(|record| {
            record.directory == sender.directory && record.start == sender.starts.current()
        })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use quipu_disk::{Faults, FaultyDisk};

    use quipu_types::{Incarnation, StartHistory, StartId};

    use super::*;
    use crate::identity::Founder;
    use crate::image::{Image, NodeRecord};

    fn directory(of: u8) -> DirectoryId {
        DirectoryId::from_bytes([of; 16])
    }

    fn start(number: u64) -> StartId {
        StartId::from_bytes([u8::try_from(number).unwrap(); 16])
    }

    fn cluster() -> ClusterId {
        ClusterId::from_bytes([9; 16])
    }

    fn image() -> Image {
        let mut image = Image { cluster: cluster(), ..Image::default() };
        let record = NodeRecord {
            address_client: String::new(),
            address_peer: String::new(),
            directory: directory(3),
            incarnation: Incarnation::new(5),
            start: start(5),
            rack: String::new(),
            version: String::new(),
            levels: quipu_types::LevelRange::default(),
            has_archive: false,
            state: crate::image::NodeState::Active,
            rebuilt: None,
        };
        image.nodes.insert(NodeId::new(3), record);
        image
    }

    fn admission(image: Image) -> Admission {
        let disk = Arc::new(FaultyDisk::new(1, Faults::default()));
        let identity = Identity::open(disk, Path::new("/data"), NodeId::new(1), None).unwrap();
        let founder = Founder { node: NodeId::new(2), directory: directory(2) };
        identity.adopt_cluster(cluster(), vec![founder]).unwrap();
        Admission::new(identity, Images::new(image))
    }

    fn send_hello(
        admission: &Admission,
        cluster: ClusterId,
        node: u64,
        of: u8,
        incarnation: u64,
    ) -> Result<(), Rejection> {
        let sender = PeerIdentity {
            cluster,
            node: NodeId::new(node),
            directory: directory(of),
            incarnation: Incarnation::new(incarnation),
            starts: StartHistory::new(Incarnation::new(incarnation), vec![start(incarnation)])
                .unwrap(),
            address: String::new(),
        };
        let hello = Hello { sender, receiver: NodeId::new(1) };
        let own = admission.identity.peer_identity();
        admission.check(&own, &hello)
    }

    #[test]
    fn known_nodes_are_welcome_with_their_own_directory_only() {
        let admission = admission(image());
        let nil = ClusterId::default();
        assert_eq!(send_hello(&admission, cluster(), 2, 2, 1), Ok(()));
        assert_eq!(send_hello(&admission, cluster(), 3, 3, 5), Ok(()));
        assert_eq!(
            send_hello(&admission, nil, 2, 2, 2),
            Ok(()),
            "a founder that has not adopted the cluster id yet"
        );
        assert_eq!(send_hello(&admission, nil, 4, 4, 1), Ok(()), "a node that joins");
        for (given, node) in [(cluster(), 2), (nil, 2), (cluster(), 3), (nil, 3)] {
            let refused = send_hello(&admission, given, node, 7, 9).unwrap_err().to_string();
            assert!(
                refused.starts_with("WRONG_NODE: ") && refused.contains("was wiped"),
                "{refused}"
            );
        }
    }

    #[test]
    fn a_removed_node_loses_its_connections_and_receives_the_reason() {
        let mut image = image();
        image.removed.insert(NodeId::new(2), directory(2));
        let admission = admission(image);
        assert!(admission.is_shut_out(NodeId::new(2)) && !admission.is_shut_out(NodeId::new(3)));
        let refused = send_hello(&admission, cluster(), 2, 2, 1).unwrap_err();
        assert!(refused.is_removal(), "{refused}");
    }

    #[test]
    fn an_older_incarnation_is_rejected() {
        let admission = admission(image());
        let refused = send_hello(&admission, cluster(), 3, 3, 4).unwrap_err().to_string();
        assert!(refused.contains("it is an old copy"), "{refused}");
        assert_eq!(send_hello(&admission, cluster(), 2, 2, 8), Ok(()));
        let refused = send_hello(&admission, cluster(), 2, 2, 7).unwrap_err().to_string();
        assert!(refused.contains("at start 7, that has no record"), "{refused}");
    }

    #[test]
    fn unknown_node_ids_are_not_remembered() {
        let admission = admission(image());
        for node in 100..200 {
            assert_eq!(send_hello(&admission, ClusterId::default(), node, 4, 1), Ok(()));
        }
        assert!(admission.latest_starts.lock().is_empty());
        assert!(admission.is_known(NodeId::new(2)) && admission.is_known(NodeId::new(3)));
        assert!(!admission.is_known(NodeId::new(100)));
    }

    #[test]
    fn the_registered_process_is_admitted_even_if_a_copy_connected_first() {
        let admission = admission(image());
        let copy = |admission: &Admission| {
            let mut starts = StartHistory::new(Incarnation::new(5), vec![start(5)]).unwrap();
            starts.push(start(6));
            let sender = PeerIdentity {
                cluster: cluster(),
                node: NodeId::new(3),
                directory: directory(3),
                incarnation: Incarnation::new(6),
                starts,
                address: String::new(),
            };
            let hello = Hello { sender, receiver: NodeId::new(1) };
            admission.check(&admission.identity.peer_identity(), &hello)
        };
        assert_eq!(copy(&admission), Ok(()), "no other process responds");
        assert_eq!(send_hello(&admission, cluster(), 3, 3, 5), Ok(()));
    }

    #[test]
    fn an_original_that_restarted_unnoticed_is_admitted_even_if_a_copy_connected_first() {
        let admission = admission(image());
        let check = |starts: &[u64], address: &str| {
            let ids = starts.iter().copied().map(start).collect();
            let sender = PeerIdentity {
                cluster: cluster(),
                node: NodeId::new(3),
                directory: directory(3),
                incarnation: Incarnation::new(*starts.last().unwrap()),
                starts: StartHistory::new(Incarnation::new(starts[0]), ids).unwrap(),
                address: address.to_owned(),
            };
            let hello = Hello { sender, receiver: NodeId::new(1) };
            admission.check(&admission.identity.peer_identity(), &hello).is_ok()
        };
        assert!(check(&[5, 6, 7], "copy:9292"), "no other process responds");
        assert!(!check(&[5, 8], "three:9292"), "a new start from an older directory");
        assert!(check(&[5, 6], "three:9292"), "start 6 is still running, though 5 is on record");
        assert!(!check(&[4], "three:9292"), "the registered start is later");
    }

    #[test]
    fn unknown_nodes_wait_until_this_node_has_the_cluster_metadata() {
        let admission = admission(Image::default());
        let refused = send_hello(&admission, ClusterId::default(), 4, 4, 1).unwrap_err();
        assert_eq!(refused, Rejection::NoMetadata { sender: NodeId::new(4) });
        assert_eq!(send_hello(&admission, cluster(), 4, 4, 1), Ok(()), "it may be the controller");
        assert_eq!(
            send_hello(&admission, ClusterId::default(), 2, 2, 1),
            Ok(()),
            "founders are known"
        );
    }
}
