//! Placement of shards on nodes and of partitions on shards. Pure: the same input gives the same
//! output on every replica and in every release.
//!
//! The state machine calls these functions at apply time, so that concurrent requests are placed
//! sequentially and do not all choose the same shard. Every replica must compute the same
//! placement, so a rule must never change. New behavior gets a new rule name, which commands then
//! carry.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use quipu_types::{NodeId, ShardId};
use serde::{Deserialize, Serialize};

mod racks;
mod rebalance;
#[cfg(test)]
mod tests;

pub(crate) use racks::Racks;
pub use rebalance::{WeightedShard, rebalance};

/// A placement strategy. Persisted; never reuse a name or change its behavior.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Rule {
    /// Prefers the least loaded nodes and shards. Rack diversity takes precedence over load, and
    /// ties are broken by id.
    LeastLoaded,
}

/// A node that may hold replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Site {
    pub node: NodeId,
    /// Failure domain.
    pub rack: String,
}

/// The replica set of an existing shard. The first node is the preferred leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placed {
    /// Its replication factor.
    pub replication_factor: u8,
    pub nodes: Vec<NodeId>,
}

/// Returns the replica sets of the shards to create, so that every node is the preferred leader of
/// `leaders_per_node` shards with the given replication factor. The result is empty if there are
/// fewer nodes than that factor.
///
/// - Leaders are assigned round-robin, so each node leads the same number of shards.
/// - Followers are chosen by three criteria, in order: the node's rack is not yet in the set; the
///   node has the fewest replicas; the node follows this leader in the fewest shards. The last
///   criterion spreads a failed node's load over many nodes.
#[must_use]
pub fn shards(
    rule: Rule,
    sites: &[Site],
    existing: &[Placed],
    replication_factor: u8,
    leaders_per_node: u32,
) -> Vec<Vec<NodeId>> {
    match rule {
        Rule::LeastLoaded => {
            if sites.len() < usize::from(replication_factor) || replication_factor == 0 {
                return Vec::new();
            }

            let mut load = Load::of(sites, existing, replication_factor);
            let mut new_sets = Vec::new();
            while let Some(leader) = load.next_leader(leaders_per_node) {
                let set = load.replica_set(leader, replication_factor);
                load.add_replicas(&set);
                load.add_leadership(&set);
                new_sets.push(set);
            }

            load.even_out(&mut new_sets);
            debug_assert!(
                new_sets
                    .iter()
                    .all(|set| BTreeSet::from_iter(set).len() == usize::from(replication_factor)),
                "the replicas of a shard are on different nodes"
            );
            new_sets
        }
    }
}

/// Returns `set` with the nodes in `leaving` replaced. Replacements are chosen first from racks not
/// yet in the set, then by lowest load. The preferred leader stays first in the set. If the
/// preferred leader itself is replaced, the first place goes to the member of the new set that
/// leads the fewest shards.
///
/// Returns `None` if there are not enough nodes in `sites`.
#[must_use]
pub fn replace(
    sites: &[Site],
    existing: &[Placed],
    replication_factor: u8,
    set: &[NodeId],
    leaving: &[NodeId],
) -> Option<Vec<NodeId>> {
    let racks: BTreeMap<NodeId, &str> =
        sites.iter().map(|site| (site.node, site.rack.as_str())).collect();
    let replica_count =
        |node| existing.iter().filter(|placed| placed.nodes.contains(&node)).count();
    let leader_count = |node| {
        let with_factor =
            existing.iter().filter(|placed| placed.replication_factor == replication_factor);
        with_factor.filter(|placed| placed.nodes.first() == Some(&node)).count()
    };

    let mut new_set = set.to_vec();
    for position in 0..new_set.len() {
        if !leaving.contains(&new_set[position]) {
            continue;
        }
        let used_racks: Vec<&str> = new_set
            .iter()
            .filter(|node| !leaving.contains(node))
            .filter_map(|node| racks.get(node).copied())
            .collect();
        let candidates =
            racks.keys().copied().filter(|node| !new_set.contains(node) && !leaving.contains(node));
        let replacement = candidates.min_by_key(|node| {
            let same_rack = used_racks.iter().filter(|rack| **rack == racks[node]).count();
            (same_rack, replica_count(*node), *node)
        })?;
        new_set[position] = replacement;
    }

    if set.first() != new_set.first()
        && let Some(first) = (0..new_set.len())
            .min_by_key(|position| (leader_count(new_set[*position]), new_set[*position]))
    {
        new_set.swap(0, first);
    }
    debug_assert!(
        !new_set.iter().any(|node| leaving.contains(node)),
        "no replica stays on a node that is gone"
    );
    Some(new_set)
}

/// The load assigned to each node so far.
struct Load<'a> {
    racks: BTreeMap<NodeId, &'a str>,
    /// For each node, the number of shards for which it is the preferred leader. Only shards with
    /// the replication factor that is being placed count.
    leaders: BTreeMap<NodeId, u32>,
    /// For each node, the number of its replicas, whatever their replication factor.
    replicas: BTreeMap<NodeId, u32>,
    /// How often each (leader, follower) pair occurs.
    pairs: BTreeMap<(NodeId, NodeId), u32>,
}

/// The cost of adding a node to a replica set. Lower is better, and earlier fields take precedence.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Cost {
    /// The members of the set that are in the node's rack.
    same_rack: usize,
    replicas: u32,
    /// The shards in which the node already follows the set's leader.
    same_leader: u32,
    node: NodeId,
}

/// Replaces one follower in one of the new replica sets.
struct Correction {
    set_index: usize,
    /// The follower's position in the set.
    position: usize,
    replacement: NodeId,
}

impl<'a> Load<'a> {
    fn of(sites: &'a [Site], existing: &[Placed], replication_factor: u8) -> Self {
        let racks: BTreeMap<NodeId, &str> =
            sites.iter().map(|site| (site.node, site.rack.as_str())).collect();
        let zeros: BTreeMap<NodeId, u32> = racks.keys().map(|node| (*node, 0)).collect();
        let mut load =
            Self { racks, leaders: zeros.clone(), replicas: zeros, pairs: BTreeMap::new() };
        for placed in existing {
            load.add_replicas(&placed.nodes);
            if placed.replication_factor == replication_factor {
                load.add_leadership(&placed.nodes);
            }
        }
        load
    }

    fn add_replicas(&mut self, set: &[NodeId]) {
        for node in set {
            *self.replicas.entry(*node).or_default() += 1;
        }
    }

    fn add_leadership(&mut self, set: &[NodeId]) {
        let Some((leader, followers)) = set.split_first() else { return };
        *self.leaders.entry(*leader).or_default() += 1;
        for follower in followers {
            *self.pairs.entry((*leader, *follower)).or_default() += 1;
        }
    }

    /// The node that leads the fewest shards; `None` if every node already leads `leaders_per_node`
    /// shards.
    fn next_leader(&self, leaders_per_node: u32) -> Option<NodeId> {
        self.racks
            .keys()
            .copied()
            .filter(|node| self.leaders[node] < leaders_per_node)
            .min_by_key(|node| (self.leaders[node], self.replicas[node], *node))
    }

    fn replica_set(&self, leader: NodeId, replication_factor: u8) -> Vec<NodeId> {
        let mut set = vec![leader];
        let mut candidates: BTreeSet<NodeId> = self.racks.keys().copied().collect();
        candidates.remove(&leader);
        while set.len() < usize::from(replication_factor) {
            let follower = candidates
                .iter()
                .copied()
                .min_by_key(|node| self.cost(&set, *node))
                .expect("there are at least as many nodes as the factor needs");
            candidates.remove(&follower);
            set.push(follower);
        }
        set
    }

    /// Evens out the replica counts, because choosing sets greedily can leave one node with two
    /// replicas more than another. Moves followers from the most loaded node to the least loaded
    /// node, unless more replicas of a set would then share a rack.
    fn even_out(&mut self, new_sets: &mut [Vec<NodeId>]) {
        while let Some(Correction { set_index, position, replacement }) =
            self.next_correction(new_sets)
        {
            let fullest = std::mem::replace(&mut new_sets[set_index][position], replacement);
            *self.replicas.entry(fullest).or_default() -= 1;
            *self.replicas.entry(replacement).or_default() += 1;
        }
    }

    /// Each correction narrows the gap between two nodes, so the loop in `even_out` terminates.
    fn next_correction(&self, new_sets: &[Vec<NodeId>]) -> Option<Correction> {
        let (least, emptiest) = self.replicas.iter().map(|(node, count)| (*count, *node)).min()?;
        let most = self.replicas.values().copied().max()?;
        // A node that is being decommissioned still has replicas but must not get more.
        if most < least + 2 || !self.racks.contains_key(&emptiest) {
            return None;
        }

        let is_fullest = |node: &NodeId| self.replicas.get(node) == Some(&most);
        for (set_index, set) in new_sets.iter().enumerate() {
            // Position 0 is the leader, which stays.
            let Some(follower_index) = set[1..].iter().position(is_fullest) else { continue };
            let position = follower_index + 1;
            let mut corrected = set.clone();
            corrected[position] = emptiest;
            let keeps_spread =
                self.same_rack(&corrected, emptiest) <= self.same_rack(set, set[position]);
            if !set.contains(&emptiest) && keeps_spread {
                return Some(Correction { set_index, position, replacement: emptiest });
            }
        }
        None
    }

    /// The number of members of `set` that are in the rack of `node`.
    fn same_rack(&self, set: &[NodeId], node: NodeId) -> usize {
        let rack = self.racks[&node];
        set.iter().filter(|other| self.racks[other] == rack).count()
    }

    fn cost(&self, set: &[NodeId], node: NodeId) -> Cost {
        let leader = set[0];
        Cost {
            same_rack: self.same_rack(set, node),
            replicas: self.replicas[&node],
            same_leader: self.pairs.get(&(leader, node)).copied().unwrap_or_default(),
            node,
        }
    }
}

/// Chooses a shard for each of `count` partitions, least loaded first, with ties broken by id.
/// `loads` lists the shards with the topic's replication factor, and their partition counts.
///
/// Empty if there are no shards.
#[must_use]
pub fn partitions(rule: Rule, loads: &[(ShardId, usize)], count: u32) -> Vec<ShardId> {
    match rule {
        Rule::LeastLoaded => {
            let mut heap: BinaryHeap<Reverse<(usize, ShardId)>> =
                loads.iter().map(|(shard, load)| Reverse((*load, *shard))).collect();
            let mut chosen = Vec::new();
            for _ in 0..count {
                let Some(Reverse((load, shard))) = heap.pop() else { break };
                chosen.push(shard);
                heap.push(Reverse((load + 1, shard)));
            }
            debug_assert!(
                loads.is_empty() || chosen.len() as u64 == u64::from(count),
                "every partition gets a shard"
            );
            chosen
        }
    }
}
