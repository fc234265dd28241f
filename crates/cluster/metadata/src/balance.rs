//! Computes, from an image, the moves that would balance replicas and leaderships across nodes.

use quipu_types::NodeId;

use crate::image::{Image, ReplicaMove};
use crate::placement::{self, Racks, Site, WeightedShard};

/// Default number of concurrent moves.
pub const DEFAULT_CONCURRENT_MOVES: u32 = 2;

/// The cost of a partition, where the heartbeats of a shard cost 1.
const PARTITION_COST: u64 = 16;
/// How far a node's load may deviate from the average before replicas are rebalanced automatically.
/// Some tolerance is needed because every new topic skews the load a little.
const TOLERANCE_PERCENT: u64 = 25;

/// Returns the moves that balance the load across reachable nodes. Empty if the cluster is
/// balanced.
#[must_use]
pub fn plan(image: &Image, is_reachable: impl Fn(NodeId) -> bool) -> Vec<ReplicaMove> {
    let leader_nodes: Vec<NodeId> =
        image.nodes.keys().copied().filter(|node| image.is_in_leader_rack(*node)).collect();
    let mut moves =
        placement::rebalance(&sites(image, is_reachable), &weighted_shards(image), &leader_nodes);

    // A replica on an unreachable node still occupies its rack.
    let all_sites = sites(image, |_| true);
    let racks = Racks::of(&all_sites);
    moves.retain(|it| racks.crowding(&it.to) <= racks.crowding(&image.replica_nodes(it.shard)));
    moves
}

/// Whether there is a reason to rebalance automatically.
pub(crate) fn is_due(image: &Image, is_reachable: impl Fn(NodeId) -> bool) -> bool {
    is_uneven(image, &is_reachable)
        || is_crowded(image, &is_reachable)
        || has_misplaced_leader(image)
}

/// Whether a shard has a replica in the leader racks, but its preferred leader elsewhere.
fn has_misplaced_leader(image: &Image) -> bool {
    image.shards.values().any(|record| {
        let position = record.replicas.iter().position(|(_, node)| image.is_in_leader_rack(*node));
        position.is_some_and(|position| position > 0)
    })
}

/// Whether the load is uneven enough to justify automatic rebalancing.
fn is_uneven(image: &Image, is_reachable: impl Fn(NodeId) -> bool) -> bool {
    let shards = weighted_shards(image);
    let load = |node: NodeId| -> u64 {
        let hosted = shards.iter().filter(|shard| shard.nodes.contains(&node));
        hosted.map(|shard| 1 + PARTITION_COST * shard.weight).sum()
    };
    let loads: Vec<u64> =
        sites(image, is_reachable).into_iter().map(|site| load(site.node)).collect();

    let node_count = u64::try_from(loads.len()).unwrap_or(u64::MAX).max(1);
    let average = loads.iter().sum::<u64>() / node_count;
    loads.iter().any(|load| load.abs_diff(average) * 100 > average * TOLERANCE_PERCENT)
}

/// Whether the replicas of any shard could be spread better over the racks.
fn is_crowded(image: &Image, is_reachable: impl Fn(NodeId) -> bool) -> bool {
    let sites = sites(image, is_reachable);
    let racks = Racks::of(&sites);
    image.shards.values().any(|record| racks.can_spread(&record.nodes()))
}

/// The reachable nodes that may hold replicas.
pub(crate) fn sites(image: &Image, is_reachable: impl Fn(NodeId) -> bool) -> Vec<Site> {
    image
        .hosts()
        .filter(|(node, _)| is_reachable(*node))
        .map(|(node, record)| Site { node, rack: record.rack.clone() })
        .collect()
}

fn weighted_shards(image: &Image) -> Vec<WeightedShard> {
    image
        .shards
        .iter()
        .map(|(shard, record)| WeightedShard {
            shard: *shard,
            nodes: record.nodes(),
            weight: image.partition_count(*shard) as u64,
        })
        .collect()
}
