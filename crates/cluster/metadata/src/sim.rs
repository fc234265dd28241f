//! Entry points for simulators: metadata of a cluster that skips bootstrap.

use std::sync::Arc;

use quipu_consensus::{Consensus, Hello, HelloPolicy, PeerIdentity, PeerRequest, Rejection};
use quipu_kv::Store;
use quipu_runtime::Clock;
use quipu_types::NodeId;

use crate::permission;
use crate::replica::{Images, MetadataStateMachine, ReplicaOpenError};
use crate::state_machine::{self, State};
use crate::{Image, Metadata};

/// Returns a handle whose image never changes. Its Raft group has no leader, so proposals fail.
#[must_use]
pub fn fixed(image: Image, consensus: Arc<Consensus>, clock: Clock) -> Metadata {
    lagging(Images::new(image), consensus, clock)
}

/// Like [`fixed`], but the handle adopts the image of `latest` at each confirmation and at each
/// [`Metadata::catch_up_with_simulator`].
#[must_use]
pub fn lagging(latest: Images, consensus: Arc<Consensus>, clock: Clock) -> Metadata {
    Metadata::simulated(latest, consensus, clock)
}

/// Replaces the image of `latest` with one of another version.
pub fn publish(latest: &Images, image: &Image) {
    latest.publish(image);
}

/// Returns a handle with a single image, for a cluster whose controller is unreachable.
#[must_use]
pub fn without_controller(image: Image, consensus: Arc<Consensus>, clock: Clock) -> Metadata {
    Metadata::new(Images::new(image), consensus, clock)
}

/// Returns a handle that follows the images of a locally open replica.
#[must_use]
pub fn following(images: Images, consensus: Arc<Consensus>, clock: Clock) -> Metadata {
    Metadata::new(images, consensus, clock)
}

/// Makes a node authorize peer requests against its images, as [`crate::Admission`] does.
pub fn check_requests(consensus: &Consensus, images: Images) {
    consensus.set_hello_policy(Arc::new(ByImage(images)));
}

struct ByImage(Images);

impl HelloPolicy for ByImage {
    fn is_known(&self, node: NodeId) -> bool {
        self.0.image().known_directory(node).is_some()
    }

    fn check_request(
        &self,
        sender: &PeerIdentity,
        request: PeerRequest<'_>,
    ) -> Result<(), Rejection> {
        permission::check(&self.0.image(), self.is_known(sender.node), sender, request)
    }

    fn check(&self, _: &PeerIdentity, _: &Hello) -> Result<(), Rejection> {
        Ok(())
    }
}

/// Builds the state of a cluster with shards on the given nodes. The first node of each set is the
/// preferred leader.
#[must_use]
pub fn with_shards(image: Image, shards: &[Vec<NodeId>]) -> State {
    let mut state = State { image, ..State::default() };
    for nodes in shards {
        let replication_factor = u8::try_from(nodes.len()).expect("the replica count fits in a u8");
        state_machine::add_shard(&mut state, replication_factor, nodes);
    }
    state
}

/// Opens a replica of a metadata group with an initial state, which must be the same on all nodes.
///
/// # Errors
/// As [`MetadataStateMachine::open`].
pub fn open(kv: Store, first: State) -> Result<(MetadataStateMachine, Images), ReplicaOpenError> {
    MetadataStateMachine::open_from(kv, first)
}
