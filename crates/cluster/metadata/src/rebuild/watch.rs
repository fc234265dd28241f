//! Tracks the progress of a rebuild until it completes.

use std::sync::Arc;
use std::time::Duration;

use quipu_consensus::{Consensus, Member};
use quipu_types::{NodeId, ShardId};

use crate::handle::Metadata;
use crate::image::Image;
use crate::metrics;

/// Poll interval for membership changes of the metadata group, which produce no new image.
const INTERVAL: Duration = Duration::from_secs(1);

/// The number of a node's lost replicas that are not replaced yet. This includes the node's replica
/// of the metadata group; `members` lists the current members of that group.
pub(crate) fn replicas_left(image: &Image, members: &[Member], node: NodeId) -> usize {
    if image.nodes.get(&node).is_none_or(|record| record.rebuilt.is_none()) {
        return 0;
    }
    let shards = image.shards.values().filter(|record| record.is_rebuilt_on(node)).count();
    shards + usize::from(has_lost_member(image, members, node))
}

/// Whether the metadata group still includes a lost replica of the node, or does not yet include
/// the node's current replica.
fn has_lost_member(image: &Image, members: &[Member], node: NodeId) -> bool {
    let Some(current) = image.metadata_replica(node) else { return false };
    if members.is_empty() {
        return false;
    }

    let is_listed = members.iter().any(|member| member.node == node);
    !is_listed || members.iter().any(|member| member.node == node && member.replica != current)
}

/// Reports the progress of this node's rebuild until cancelled.
pub(crate) async fn watch(node: NodeId, metadata: Metadata, consensus: Arc<Consensus>) {
    let mut images = metadata.watch();
    let mut lost_before = 0;
    loop {
        let image = Arc::clone(&images.borrow_and_update());
        let group = consensus.group(ShardId::METADATA);
        let members = group.map(|group| group.members()).unwrap_or_default();
        let lost_replicas = replicas_left(&image, &members, node);

        metrics::set_rebuilding(lost_replicas);
        if lost_before == 0 && lost_replicas > 0 {
            tracing::info!(replicas = lost_replicas, "this node is being rebuilt");
        } else if lost_before > 0 && lost_replicas == 0 {
            tracing::info!("this node is rebuilt: it holds all its replicas again");
        }
        lost_before = lost_replicas;

        tokio::select! {
            Ok(()) = images.changed() => {}
            () = quipu_runtime::grid::sleep(INTERVAL) => {}
        }
    }
}
