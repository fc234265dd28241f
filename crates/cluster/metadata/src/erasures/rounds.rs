//! The part of the rounds that depends on the nodes and the placement.

use std::sync::Arc;

use quipu_types::NodeId;

use super::{ErasureChange, ErasureRefusal, Round};
use crate::image::Image;

/// The current round. `None` if no erasure is open, or if one of its replicas is moving.
#[must_use]
pub fn current(image: &Image) -> Option<Round> {
    let mut placement = 0;
    let mut add_to_checksum =
        |number: u64| placement = crc32c::crc32c_append(placement, &number.to_be_bytes());
    // Only a report ends a round. If the last awaited node is removed, no report would follow. The
    // checksum therefore includes the nodes, so that a removal makes the others report again.
    for node in image.nodes.keys() {
        add_to_checksum(node.get());
    }

    for topic in image.erasures.open()?.topics.keys().filter_map(|id| image.topic_by_id(id)) {
        for move_id in topic.arrived.values() {
            add_to_checksum(move_id.get());
        }
        for shard in topic.partitions.iter().filter_map(|id| image.shards.get(id)) {
            if shard.is_moving() || !topic.moves.is_empty() {
                return None;
            }
            for (replica, _) in &shard.replicas {
                add_to_checksum(replica.get());
            }
        }
    }

    Some(Round { number: image.erasures.round, placement })
}

/// The nodes that have not finished the current round.
#[must_use]
pub fn awaited(image: &Image) -> Vec<NodeId> {
    let erasures = &image.erasures;
    if erasures.open().is_none() {
        return Vec::new();
    }

    let mut nodes: Vec<NodeId> = image.nodes.keys().copied().collect();
    // Reports for an earlier placement do not count.
    if current(image).is_some_and(|round| round.placement == erasures.placement) {
        nodes.retain(|node| !erasures.done.contains(node));
    }
    nodes
}

/// Returns the id of the erasure that was started, or else of the newest; 0 if there is none.
pub(crate) fn apply(image: &mut Image, change: ErasureChange) -> Result<u64, ErasureRefusal> {
    let current_round = current(image);
    let erasures = Arc::make_mut(&mut image.erasures);
    match change {
        ErasureChange::Start(erasure) => match erasures.admit(&erasure.keys)? {
            Some(earlier) => return Ok(earlier.id),
            None => erasures.start(*erasure),
        },
        ErasureChange::Found { id, findings } => erasures.add_findings(id, findings),
        ErasureChange::Trimmed { partition, before } => erasures.trims.add(partition, before),
        ErasureChange::Done { round, .. } if Some(round) != current_round => {}
        ErasureChange::Done { node, round, now } => {
            if erasures.placement != round.placement {
                erasures.placement = round.placement;
                erasures.done.clear();
            }
            erasures.done.insert(node);
            if image.nodes.keys().all(|it| erasures.done.contains(it)) {
                erasures.end_round(now);
            }
        }
    }
    Ok(erasures.kept.last().map_or(0, |it| it.id))
}
