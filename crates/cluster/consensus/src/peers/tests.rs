//! Which of two processes that claim to be the same node is accepted, and when a peer is down.

use quipu_runtime::Fatal;
use quipu_types::{DirectoryId, Incarnation, StartHistory, StartId};

use super::*;
use crate::identity::PeerRequest;

struct NoAddresses;

impl AddressBook for NoAddresses {
    fn addresses(&self, _: NodeId) -> Vec<String> {
        Vec::new()
    }
}

/// Accepts every node, and has this start on record.
struct Registered(StartId);

impl HelloPolicy for Registered {
    fn is_known(&self, _: NodeId) -> bool {
        true
    }

    fn check_request(&self, _: &PeerIdentity, _: PeerRequest<'_>) -> Result<(), Rejection> {
        Ok(())
    }

    fn check(&self, _: &PeerIdentity, _: &Hello) -> Result<(), Rejection> {
        Ok(())
    }

    fn is_registered(&self, sender: &PeerIdentity) -> bool {
        sender.starts.current() == self.0
    }
}

fn start(number: u8) -> StartId {
    StartId::from_bytes([number; 16])
}

fn process(node: u64, starts: &[u8], address: &str) -> PeerIdentity {
    let ids = starts.iter().copied().map(start).collect();
    PeerIdentity {
        cluster: ClusterId::from_bytes([1; 16]),
        node: NodeId::new(node),
        directory: DirectoryId::default(),
        incarnation: Incarnation::new(1),
        starts: StartHistory::new(Incarnation::new(1), ids).unwrap(),
        address: address.to_owned(),
    }
}

/// Whether a node that has the start `registered` on record accepts `second` while `first` is
/// connected.
fn accepts_second(first: &PeerIdentity, second: &PeerIdentity, registered: u8) -> bool {
    let tasks = TaskGroup::root("test", Fatal::new().0);
    let (own, addresses) = (process(1, &[9], "one:9292"), Arc::new(NoAddresses));
    let peers = Peers::new(Config::default(), own, addresses, Clock::system(), tasks);
    peers.set_policy(Arc::new(Registered(start(registered))));
    let peer = peers.keep_connected(first.node).unwrap();
    peer.record_identity(first, peers.clock().monotonic());
    peer.add_incoming_stream();
    match peers.check_hello(&Hello { sender: second.clone(), receiver: peers.node() }) {
        Ok(()) => true,
        Err(Rejection::Duplicate(_)) => false,
        Err(other) => panic!("{other}"),
    }
}

#[tokio::test]
async fn the_original_is_preferred_to_its_copy_whichever_connects_first() {
    let (original, copy) = (process(2, &[1, 2], "two:9292"), process(2, &[1, 2, 3], "copy:9292"));
    // A node that was down during the original's restart has only start 1 on record.
    for registered in [1, 2] {
        assert!(accepts_second(&copy, &original, registered), "start {registered} is on record");
        assert!(!accepts_second(&original, &copy, registered), "start {registered} is on record");
    }
}

#[tokio::test]
async fn an_earlier_process_replaces_neither_a_registered_one_nor_a_restart() {
    let earlier = process(2, &[1, 2], "two:9292");
    let moved = process(2, &[1, 2, 3], "elsewhere:9292");
    assert!(!accepts_second(&moved, &earlier, 3));
    assert!(accepts_second(&earlier, &moved, 3));
    let restarted = process(2, &[1, 2, 3], "two:9292");
    assert!(!accepts_second(&restarted, &earlier, 1));
}

#[tokio::test(start_paused = true)]
async fn a_peer_is_confirmed_down_only_after_it_had_time_to_respond() {
    let tasks = TaskGroup::root("test", Fatal::new().0);
    let own = process(1, &[9], "one:9292");
    let peers = Peers::new(Config::default(), own, Arc::new(NoAddresses), Clock::system(), tasks);
    let other = process(2, &[1], "two:9292");
    let long_silence = 3 * peers.config().silence_max;

    tokio::time::advance(long_silence).await;
    assert!(!peers.is_confirmed_down(other.node), "it was never dialed");

    let peer = peers.keep_connected(other.node).unwrap();
    assert!(!peers.is_confirmed_down(other.node), "it was only just dialed");
    tokio::time::advance(long_silence).await;
    assert!(peers.is_confirmed_down(other.node));

    peer.record_identity(&other, peers.clock().monotonic());
    assert!(!peers.is_confirmed_down(other.node), "its connection has only just broken");
    tokio::time::advance(long_silence).await;
    assert!(peers.is_confirmed_down(other.node));
}
