//! The shards that a node leads, and whether another node could lead them instead.

use quipu_client::{ClusterDescription, NodeState, ShardDescription};
use quipu_types::health::Problem;
use quipu_types::{NodeId, named};

/// The shards that a draining node still leads.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct RemainingLeaderships {
    /// Shards whose leadership is about to move, or that are holding an election.
    pub(super) pending: Vec<u32>,
    /// Shards with no other replica.
    single: Vec<u32>,
    /// Shards whose other replicas cannot currently lead.
    staying: Vec<u32>,
}

impl RemainingLeaderships {
    pub(super) fn of(cluster: &ClusterDescription, node: u64) -> Self {
        let mut leaderships = Self::default();
        for shard in &cluster.shards {
            let is_led = shard.leader == Some(node);
            let mut others = shard.replicas.iter().filter(|other| **other != node);
            if others.any(|other| may_lead(cluster, *other)) {
                if is_led || is_being_elected(cluster, shard, node) {
                    leaderships.pending.push(shard.shard);
                }
            } else if is_led && shard.replicas.len() > 1 {
                leaderships.staying.push(shard.shard);
            } else if is_led {
                leaderships.single.push(shard.shard);
            }
        }
        leaderships
    }

    /// Describes for the user the shards that the drain does not wait for.
    pub(super) fn skipped(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if !self.single.is_empty() {
            let single = named("shard", &self.single);
            notes.push(format!("skipped: {single}, with one replica; no other node can lead it"));
        }
        if !self.staying.is_empty() {
            let staying = named("shard", &self.staying);
            notes.push(format!("skipped: {staying}; no other node that has it could lead now"));
        }
        notes
    }
}

/// Why a node needs no drain, if it is not one of several members.
pub(super) fn why_useless(cluster: &ClusterDescription, node: u64) -> Option<String> {
    // A node usually learns of its own removal only from the rejections of its peers.
    let removal = Problem::Removed { node: NodeId::new(node) };
    let is_rejected = cluster.problems.contains(&removal);
    if is_rejected || cluster.removed_nodes.contains(&node) {
        return Some(format!("node {node} is removed from the cluster"));
    }
    if !cluster.nodes.iter().any(|known| known.node_id == node) {
        return Some(format!("node {node} is not registered in the cluster"));
    }
    if cluster.nodes.len() == 1 {
        return Some(format!("node {node} is the only one"));
    }
    None
}

fn may_lead(cluster: &ClusterDescription, node: u64) -> bool {
    cluster
        .nodes
        .iter()
        .find(|known| known.node_id == node)
        .is_some_and(|known| known.is_alive && known.state == NodeState::Active)
}

/// Whether a shard of the node has no leader while enough nodes are alive to elect one.
fn is_being_elected(cluster: &ClusterDescription, shard: &ShardDescription, node: u64) -> bool {
    let alive_replicas = shard
        .replicas
        .iter()
        .filter(|id| cluster.nodes.iter().any(|known| known.node_id == **id && known.is_alive))
        .count();
    let has_majority = 2 * alive_replicas > shard.replicas.len();
    shard.leader.is_none() && shard.replicas.contains(&node) && has_majority
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_insight::doctor::samples;

    #[test]
    fn leaderships_that_another_could_have_are_waited_for() {
        let mut cluster = samples::cluster(3);
        assert_eq!(RemainingLeaderships::of(&cluster, 1).pending, [0, 1]);
        cluster.shards[1].leader = None;
        assert_eq!(
            RemainingLeaderships::of(&cluster, 1).pending,
            [0, 1],
            "an election is in progress"
        );
        cluster.shards[1].leader = Some(2);
        cluster.shards[0].leader = Some(3);
        assert_eq!(RemainingLeaderships::of(&cluster, 1), RemainingLeaderships::default());
    }

    #[test]
    fn shards_that_no_other_node_could_lead_are_skipped_and_reported() {
        let mut cluster = samples::cluster(3);
        cluster.shards[1].replicas = vec![1];
        let left = RemainingLeaderships::of(&cluster, 1);
        assert_eq!((&left.pending[..], &left.single[..]), (&[0][..], &[1][..]));
        assert_eq!(
            left.skipped(),
            ["skipped: shard 1, with one replica; no other node can lead it"]
        );
        cluster.nodes[1].is_alive = false;
        cluster.nodes[2].state = NodeState::Drained;
        let left = RemainingLeaderships::of(&cluster, 1);
        assert_eq!((&left.pending[..], &left.staying[..]), (&[][..], &[0][..]));
        cluster.shards[0].leader = None;
        assert!(
            RemainingLeaderships::of(&cluster, 1).pending.is_empty(),
            "no leader will be elected"
        );
    }

    #[test]
    fn a_drain_is_useful_only_for_one_of_several_members() {
        let mut cluster = samples::cluster(3);
        assert_eq!(why_useless(&cluster, 1), None);
        let why = |cluster: &ClusterDescription, node| why_useless(cluster, node).expect("useless");
        assert!(why(&cluster, 4).contains("not registered"));
        cluster.removed_nodes = vec![4];
        assert!(why(&cluster, 4).contains("removed"));
        assert!(why(&samples::cluster(1), 1).contains("the only one"));
    }
}
