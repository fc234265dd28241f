//! Computes the replica moves that balance the load across nodes.

use std::collections::{BTreeMap, BTreeSet};

use quipu_types::{NodeId, ShardId};

use super::{Racks, Site};
use crate::image::ReplicaMove;

/// A shard and its weight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WeightedShard {
    pub shard: ShardId,
    /// Its nodes; the first is its preferred leader.
    pub nodes: Vec<NodeId>,
    /// The load that each replica puts on its node. It is 0 for an empty shard.
    pub weight: u64,
}

/// Returns the moves that spread each replica set over the racks, and then as few moves as are
/// needed to balance replicas and leaderships. Empty if there is nothing to improve.
///
/// Empty shards receive the next partitions of their replication factor. They therefore do not
/// compensate for load, but even out the number of shards with that factor.
///
/// Replicas on nodes that are not in `sites` stay in place. The controller moves replicas off
/// decommissioning nodes separately.
///
/// `leader_nodes` are the nodes of the leader racks. A shard that has a replica on one of them keeps
/// such a replica, and is led by it.
#[must_use]
pub fn rebalance(
    sites: &[Site],
    shards: &[WeightedShard],
    leader_nodes: &[NodeId],
) -> Vec<ReplicaMove> {
    let mut balance = Balance {
        racks: Racks::of(sites),
        leader_nodes,
        shards: shards.to_vec(),
        measure: Measure::Weight,
    };

    while let Some(change) = balance.next_rack_move() {
        balance.apply(change);
    }
    balance.even_out();

    let factors: BTreeSet<usize> = shards.iter().map(|shard| shard.nodes.len()).collect();
    for factor in factors {
        balance.measure = Measure::Count { factor };
        balance.even_out();
    }

    let mut moves = Vec::new();
    for (before, after) in shards.iter().zip(balance.shards) {
        if after.nodes != before.nodes {
            moves.push(ReplicaMove { shard: after.shard, to: after.nodes });
        }
    }
    moves
}

struct Balance<'a> {
    racks: Racks<'a>,
    leader_nodes: &'a [NodeId],
    shards: Vec<WeightedShard>,
    measure: Measure,
}

/// What counts as the load of a node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Measure {
    Weight,
    /// The number of shards with this replication factor.
    Count {
        factor: usize,
    },
}

impl Measure {
    fn load_of(self, shard: &WeightedShard) -> u64 {
        match self {
            Self::Weight => shard.weight,
            Self::Count { factor } => u64::from(shard.nodes.len() == factor),
        }
    }

    /// No data is copied for the sake of a count.
    fn may_move(self, shard: &WeightedShard) -> bool {
        self == Self::Weight || shard.weight == 0
    }
}

/// New nodes for one of [`Balance::shards`].
struct Change {
    shard_index: usize,
    nodes: Vec<NodeId>,
}

impl Balance<'_> {
    /// Balances the replicas, and then the leaderships.
    fn even_out(&mut self) {
        while let Some(change) = self.next_replica_move() {
            self.apply(change);
        }
        while let Some(change) = self.next_leader_rack_move() {
            self.apply(change);
        }
        while let Some(change) = self.next_leader_move() {
            self.apply(change);
        }
    }

    /// Finds a replica to move to a rack that has fewer replicas of its shard. It prefers the least
    /// loaded target and the most loaded source. Each move reduces the crowding of a set, so the
    /// caller's loop terminates.
    fn next_rack_move(&self) -> Option<Change> {
        let loads = self.replica_loads();
        self.shards.iter().enumerate().find_map(|(shard_index, shard)| {
            let sources = loads.iter().rev().map(|(_, node)| *node);
            let targets = loads.iter().map(|(_, node)| *node);
            let nodes = self.racks.spread(&shard.nodes, sources, targets)?;
            Some(Change { shard_index, nodes })
        })
    }

    /// Finds a replica to move from a more loaded node to a less loaded node. Each move reduces the
    /// sum of squared loads, so the caller's loop terminates.
    fn next_replica_move(&self) -> Option<Change> {
        let loads = self.replica_loads();
        self.best_change(&loads, |shard, source, target| {
            let position = shard.nodes.iter().position(|node| *node == source)?;
            if shard.nodes.contains(&target) {
                return None;
            }

            let mut nodes = shard.nodes.clone();
            nodes[position] = target;
            if self.racks.crowding(&nodes) > self.racks.crowding(&shard.nodes) {
                return None;
            }
            if self.leaves_leader_racks(&shard.nodes, &nodes) {
                return None;
            }
            Some(nodes)
        })
    }

    /// Finds a leadership to move into the leader racks, to the replica whose node leads least.
    fn next_leader_rack_move(&self) -> Option<Change> {
        let mut targets = self.leader_loads();
        targets.retain(|(_, node)| self.leader_nodes.contains(node));

        self.shards.iter().enumerate().find_map(|(shard_index, shard)| {
            if self.leader_nodes.contains(shard.nodes.first()?) {
                return None;
            }
            let position = targets
                .iter()
                .find_map(|(_, target)| shard.nodes.iter().position(|node| node == target))?;

            let mut nodes = shard.nodes.clone();
            nodes.swap(0, position);
            Some(Change { shard_index, nodes })
        })
    }

    /// Like `next_replica_move`, but for a leadership, and only among a shard's existing replicas.
    fn next_leader_move(&self) -> Option<Change> {
        let loads = self.leader_loads();
        self.best_change(&loads, |shard, source, target| {
            let position = shard.nodes.iter().position(|node| *node == target)?;
            if shard.nodes[0] != source || self.leaves_leader_racks(&[source], &[target]) {
                return None;
            }

            let mut nodes = shard.nodes.clone();
            nodes.swap(0, position);
            Some(nodes)
        })
    }

    /// Whether `before` has a node of the leader racks, and `after` has none.
    fn leaves_leader_racks(&self, before: &[NodeId], after: &[NodeId]) -> bool {
        let is_leader_node = |node: &NodeId| self.leader_nodes.contains(node);
        before.iter().any(is_leader_node) && !after.iter().any(is_leader_node)
    }

    fn apply(&mut self, change: Change) {
        self.shards[change.shard_index].nodes = change.nodes;
    }

    fn replica_loads(&self) -> Vec<(u64, NodeId)> {
        self.loads(|shard| &shard.nodes[..])
    }

    fn leader_loads(&self) -> Vec<(u64, NodeId)> {
        self.loads(|shard| &shard.nodes[..shard.nodes.len().min(1)])
    }

    /// The load of each node, lowest first. A shard adds its load to its `counted_nodes`.
    fn loads<'b>(
        &'b self,
        counted_nodes: impl Fn(&'b WeightedShard) -> &'b [NodeId],
    ) -> Vec<(u64, NodeId)> {
        let mut loads: BTreeMap<NodeId, u64> = self.racks.nodes().map(|node| (node, 0)).collect();
        for shard in &self.shards {
            for node in counted_nodes(shard) {
                if let Some(load) = loads.get_mut(node) {
                    *load += self.measure.load_of(shard);
                }
            }
        }

        let mut loads: Vec<(u64, NodeId)> =
            loads.into_iter().map(|(node, load)| (load, node)).collect();
        loads.sort_unstable();
        loads
    }

    /// Prefers the most loaded source and the least loaded target, and chooses the shard that best
    /// narrows the gap between them. `nodes_after` returns the nodes of a shard after a move from a
    /// source to a target, or `None` if that move is not allowed.
    fn best_change(
        &self,
        loads: &[(u64, NodeId)],
        nodes_after: impl Fn(&WeightedShard, NodeId, NodeId) -> Option<Vec<NodeId>>,
    ) -> Option<Change> {
        for (source_load, source) in loads.iter().rev() {
            for (target_load, target) in loads {
                let gap = source_load.saturating_sub(*target_load);
                let changes = self.shards.iter().enumerate().filter_map(|(shard_index, shard)| {
                    let load = self.measure.load_of(shard);
                    // The load must be less than the gap; otherwise the two nodes would merely
                    // swap loads.
                    if !(1..gap).contains(&load) || !self.measure.may_move(shard) {
                        return None;
                    }
                    let nodes = nodes_after(shard, *source, *target)?;
                    let remaining_gap = (2 * load).abs_diff(gap);
                    Some((remaining_gap, Change { shard_index, nodes }))
                });
                if let Some((_, best)) = changes.min_by_key(|(remaining_gap, _)| *remaining_gap) {
                    return Some(best);
                }
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn sites(nodes: u64, racks: u64) -> Vec<Site> {
        (1..=nodes)
            .map(|node| Site { node: NodeId::new(node), rack: format!("rack-{}", node % racks) })
            .collect()
    }

    fn shard(id: usize, nodes: &[u64], weight: u64) -> WeightedShard {
        let nodes = nodes.iter().copied().map(NodeId::new).collect();
        WeightedShard { shard: ShardId::new(u32::try_from(id).expect("small")), nodes, weight }
    }

    fn after(before: &[WeightedShard], moves: &[ReplicaMove]) -> Vec<WeightedShard> {
        let to = |shard| moves.iter().find(|one| one.shard == shard).map(|one| one.to.clone());
        before
            .iter()
            .map(|one| WeightedShard {
                nodes: to(one.shard).unwrap_or_else(|| one.nodes.clone()),
                ..one.clone()
            })
            .collect()
    }

    fn loads(shards: &[WeightedShard], nodes: u64) -> Vec<u64> {
        let holds = |node| {
            let held = shards.iter().filter(move |one| one.nodes.contains(&NodeId::new(node)));
            held.map(|one| one.weight).sum()
        };
        (1..=nodes).map(holds).collect()
    }

    #[test]
    fn two_new_nodes_take_their_share() {
        let sets = [[1, 2, 3], [2, 3, 1], [3, 1, 2], [1, 3, 2], [2, 1, 3]];
        let before: Vec<WeightedShard> =
            (1..).zip(&sets).map(|(id, set)| shard(id, set, 10)).collect();
        let moves = rebalance(&sites(5, 1), &before, &[]);
        let balanced = after(&before, &moves);
        assert_eq!(loads(&balanced, 5), [30; 5]);
        let leads: BTreeSet<NodeId> = balanced.iter().map(|one| one.nodes[0]).collect();
        assert_eq!(leads.len(), 5, "each node leads one shard");
        assert_eq!(rebalance(&sites(5, 1), &balanced, &[]), []);
    }

    #[test]
    fn nothing_moves_if_the_load_is_even_or_no_node_is_free() {
        let even = [shard(1, &[1, 2, 3], 5), shard(2, &[2, 3, 1], 5), shard(3, &[3, 1, 2], 5)];
        assert_eq!(rebalance(&sites(3, 1), &even, &[]), []);
        assert_eq!(rebalance(&[], &even, &[]), []);
    }

    #[test]
    fn empty_shards_even_out_the_number_of_shards_of_each_replication_factor() {
        let mut before = vec![shard(1, &[1, 2, 3], 8)];
        before.extend((2..=5).map(|id| shard(id, &[1, 2, 3], 0)));
        before.extend((6..=10).map(|id| shard(id, &[1], 0)));

        let mut balanced = after(&before, &rebalance(&sites(5, 1), &before, &[]));
        assert_eq!(balanced[0], before[0], "no data is copied");
        assert_eq!(rebalance(&sites(5, 1), &balanced, &[]), []);

        for shard in &mut balanced {
            shard.weight = 1;
        }
        assert_eq!(loads(&balanced[..5], 5), [3; 5]);
        assert_eq!(loads(&balanced[5..], 5), [1; 5]);
    }

    #[test]
    fn a_set_keeps_its_racks() {
        // Node 4 shares its rack with node 1: only node 1's replicas may go there.
        let sites: Vec<Site> = [(1, "a"), (2, "b"), (3, "c"), (4, "a")]
            .map(|(node, rack)| Site { node: NodeId::new(node), rack: rack.to_owned() })
            .to_vec();
        let before: Vec<WeightedShard> = (1..=4).map(|id| shard(id, &[1, 2, 3], 10)).collect();
        let balanced = after(&before, &rebalance(&sites, &before, &[]));
        assert_eq!(loads(&balanced, 4), [20, 40, 40, 20]);
    }

    #[test]
    fn racks_that_are_set_later_separate_the_replicas_once_every_node_has_one() {
        let sites = |racks: [&str; 5]| -> Vec<Site> {
            let site =
                |(node, rack): (u64, &str)| Site { node: NodeId::new(node), rack: rack.into() };
            (1..).zip(racks).map(site).collect()
        };
        let sets = [[1, 2, 3], [2, 3, 4], [3, 4, 5], [4, 5, 1], [5, 1, 2]];
        let before: Vec<WeightedShard> =
            (1..).zip(&sets).map(|(id, set)| shard(id, set, 10)).collect();
        assert_eq!(rebalance(&sites(["a", "a", "b", "b", ""]), &before, &[]), []);
        let sites = sites(["a", "a", "b", "b", "c"]);
        let spread = after(&before, &rebalance(&sites, &before, &[]));
        for shard in &spread {
            assert_eq!(Racks::of(&sites).crowding(&shard.nodes), 0, "{shard:?}");
        }
        assert_eq!(rebalance(&sites, &spread, &[]), []);
    }

    #[test]
    fn leaderships_are_balanced_within_the_leader_racks_and_stay_there() {
        let sites = sites(3, 3);
        let leader_nodes = [2, 3].map(NodeId::new);
        let before: Vec<WeightedShard> = (1..=4).map(|id| shard(id, &[1, 2, 3], 10)).collect();

        let balanced = after(&before, &rebalance(&sites, &before, &leader_nodes));
        let leaders: Vec<u64> = balanced.iter().map(|one| one.nodes[0].get()).collect();
        assert_eq!(leaders, [2, 3, 2, 3]);
        assert_eq!(rebalance(&sites, &balanced, &leader_nodes), []);
    }

    #[test]
    fn a_shard_keeps_its_last_replica_in_the_leader_racks() {
        let leader = NodeId::new(3);
        let before: Vec<WeightedShard> = (1..=4).map(|id| shard(id, &[1, 2, 3], 10)).collect();
        let balanced = after(&before, &rebalance(&sites(4, 4), &before, &[leader]));
        assert!(balanced.iter().all(|one| one.nodes[0] == leader), "{balanced:?}");
    }

    proptest! {
        #[test]
        fn sets_stay_whole_and_no_gap_grows(
            nodes in 3_u64..8,
            racks in 1_u64..4,
            weights in prop::collection::vec((0_u64..10, 0_u64..8, 1_u64..4), 0..20),
        ) {
            let before: Vec<WeightedShard> = (1..)
                .zip(&weights)
                .map(|(id, (weight, from, count))| {
                    let set: Vec<u64> = (0..*count).map(|at| (from + at) % nodes + 1).collect();
                    shard(id, &set, *weight)
                })
                .collect();
            let sites = sites(nodes, racks);
            let moves = rebalance(&sites, &before, &[]);
            let racks = Racks::of(&sites);
            let balanced = after(&before, &moves);
            for (old, new) in before.iter().zip(&balanced) {
                let set: BTreeSet<NodeId> = new.nodes.iter().copied().collect();
                prop_assert_eq!(set.len(), old.nodes.len());
                prop_assert!(!racks.can_spread(&new.nodes));
            }
            let square = |shards: &[WeightedShard]| {
                loads(shards, nodes).iter().map(|load| load * load).sum::<u64>()
            };
            // Racks take precedence over load.
            let was_crowded = before.iter().any(|one| racks.can_spread(&one.nodes));
            prop_assert!(was_crowded || square(&balanced) <= square(&before));
        }
    }
}
