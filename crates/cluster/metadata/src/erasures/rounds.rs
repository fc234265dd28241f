//! The part of the rounds that depends on the nodes and the placement.

use std::sync::Arc;

use quipu_types::NodeId;

use super::{ErasureChange, ErasureRefusal, Round};
use crate::image::Image;

/// The current round. `None` if no erasure is open, or if one of its replicas is moving.
#[must_use]
pub fn current(image: &Image) -> Option<Round> {
    let mut placement = 0;
    let mut add = |number: u64| placement = crc32c::crc32c_append(placement, &number.to_be_bytes());
    // The removal of the last node that has not reported must also cause new reports.
    for node in image.nodes.keys() {
        add(node.get());
    }

    for topic in image.erasures.open()?.topics.keys().filter_map(|id| image.topic_by_id(id)) {
        for by in topic.arrived.values() {
            add(by.get());
        }
        for shard in topic.partitions.iter().filter_map(|id| image.shards.get(id)) {
            if shard.is_moving() || !topic.moves.is_empty() {
                return None;
            }
            for (replica, _) in &shard.replicas {
                add(replica.get());
            }
        }
    }

    Some(Round { number: image.erasures.round, placement })
}

/// The nodes that have not finished the current round.
#[must_use]
pub fn awaited(image: &Image) -> Vec<NodeId> {
    let all = &image.erasures;
    let is_current = current(image).is_some_and(|it| it.placement == all.placement);
    let is_done = |node: &NodeId| all.open().is_none() || is_current && all.done.contains(node);
    image.nodes.keys().copied().filter(|node| !is_done(node)).collect()
}

pub(crate) fn apply(image: &mut Image, change: ErasureChange) -> Result<u64, ErasureRefusal> {
    let expected = current(image);
    let all = Arc::make_mut(&mut image.erasures);
    match change {
        ErasureChange::Start(erasure) => match all.admit(&erasure.keys)? {
            Some(earlier) => return Ok(earlier.id),
            None => all.start(*erasure),
        },
        ErasureChange::Found { id, findings } => all.add_findings(id, findings),
        ErasureChange::Done { round, .. } if Some(round) != expected => {}
        ErasureChange::Done { node, round, now } => {
            if std::mem::replace(&mut all.placement, round.placement) != round.placement {
                all.done.clear();
            }
            all.done.insert(node);
            if image.nodes.keys().all(|it| all.done.contains(it)) {
                all.end_round(now);
            }
        }
    }
    Ok(all.kept.last().map_or(0, |it| it.id))
}
