//! The bootstrap status that a node reports to other nodes.

use std::sync::Arc;

use bytes::Bytes;
use quipu_consensus::Consensus;
use quipu_types::{ClusterId, DirectoryId, NodeId};
use serde::{Deserialize, Serialize};

use crate::calls;
use crate::identity::{Founder, Identity};
use crate::replica::Images;

/// The response to [`calls::BOOTSTRAP_STATUS`]. Nodes of different releases exchange it, and a
/// release may add fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Status {
    /// The node's cluster id. Nil while the node belongs to no cluster.
    pub(super) cluster: ClusterId,
    /// The id of the node's own data directory.
    pub(super) directory: DirectoryId,
    /// The nodes that formed the cluster.
    pub(super) founders: Vec<Founder>,
    /// The directory id on record for the calling node, if any.
    pub(super) caller: Option<DirectoryId>,
    /// The node's bootstrap list.
    pub(super) bootstrap: Vec<(NodeId, String)>,
}

impl Status {
    fn of(
        caller: NodeId,
        identity: &Identity,
        images: &Images,
        bootstrap: &[(NodeId, String)],
    ) -> Self {
        Self {
            cluster: identity.cluster(),
            directory: identity.directory(),
            founders: identity.founders(),
            caller: images.image().known_directory(caller),
            bootstrap: bootstrap.to_vec(),
        }
    }

    fn encode(&self) -> Bytes {
        Bytes::from(
            serde_json::to_vec(self).expect("strings, numbers and lists always serialize to JSON"),
        )
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}

/// Registers the handler for status requests from other nodes.
pub(super) fn serve(
    consensus: &Arc<Consensus>,
    identity: &Identity,
    images: &Images,
    bootstrap: &[(NodeId, String)],
) {
    let identity = identity.clone();
    let images = images.clone();
    let bootstrap = bootstrap.to_vec();
    let handler = move |from: NodeId, _: Bytes| {
        let status = Status::of(from, &identity, &images, &bootstrap);
        std::future::ready(Ok(status.encode()))
    };
    consensus.on_call(calls::BOOTSTRAP_STATUS, Arc::new(handler));
}
