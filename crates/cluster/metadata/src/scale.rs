//! Compares the members of the cluster with the peer addresses that it should have. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quipu_types::{NodeId, OperationError, ShardId, named};

use crate::balance;
use crate::command::Command;
use crate::controller::voters_wanted;
use crate::image::{Image, REPLICATION_DEFAULT, TopicRecord};

/// The nodes that a cluster should have.
#[derive(Clone, Debug, Default)]
pub struct Target {
    /// Their peer addresses, in lower case.
    pub addresses: BTreeSet<String>,
    /// Whether addresses without a member are ignored.
    pub remove_only: bool,
    /// Whether topics may lose replicas.
    pub lower_replication: bool,
}

/// The difference between a cluster and a [`Target`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The nodes to decommission, with their addresses.
    pub remove: BTreeMap<NodeId, String>,
    /// The nodes whose decommissioning is to be cancelled, with their addresses.
    pub keep: BTreeMap<NodeId, String>,
    /// The addresses at which a node has yet to join.
    pub missing: Vec<String>,
    /// The work that is not complete, one sentence each.
    pub pending: Vec<String>,
    /// Whether the load is uneven, and all nodes are available for a rebalance.
    pub needs_rebalance: bool,
    /// The weaknesses that scaling does not remove, one sentence each.
    pub warnings: Vec<String>,
}

/// Why a cluster cannot reach a [`Target`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
pub enum ScaleError {
    /// The list is misspelled, or belongs to another cluster.
    #[error("no listed address is the peer address of a member: the cluster has {members}")]
    #[op(InvalidPlacement, effect = None)]
    NoMember {
        /// The addresses of the first members.
        members: String,
    },
    /// Topics have more replicas than there would be nodes.
    #[error(
        "{left} node(s) would remain, which is too few for the replicas of {topics}. Keep more \
         nodes, or pass --lower-replication to accept {left} replica(s)"
    )]
    #[op(InvalidPlacement, effect = None, actual = left)]
    TooFewNodes {
        /// The number of remaining nodes.
        left: usize,
        /// The first of those topics.
        topics: String,
    },
    /// The replicas have nowhere to move.
    #[error("no response from {nodes}, to which replicas must move: start every listed node first")]
    #[op(InvalidPlacement, effect = None)]
    Down {
        /// The remaining nodes that are down.
        nodes: String,
    },
}

impl Target {
    /// Compares the cluster with this target. `voters` are those of the metadata group.
    ///
    /// # Errors
    /// If the target cannot be reached.
    pub fn plan(
        &self,
        image: &Image,
        voters: &[NodeId],
        is_alive: impl Fn(NodeId) -> bool,
    ) -> Result<Plan, ScaleError> {
        let mut plan = Plan::default();
        let mut staying = BTreeSet::new();
        for address in &self.addresses {
            let member = member_at(image, address, &is_alive);
            staying.extend(member);
            if member.is_none() && !self.remove_only {
                plan.missing.push(address.clone());
            }
        }

        if staying.is_empty() {
            let members = named("member", image.nodes.values().map(|record| &record.address_peer));
            return Err(ScaleError::NoMember { members });
        }

        for (node, record) in &image.nodes {
            let address = &record.address_peer;
            let stays = staying.contains(node);
            if stays != record.state.may_host() {
                let changed = if stays { &mut plan.keep } else { &mut plan.remove };
                changed.insert(*node, address.clone());
            }
            // A predecessor may need a successor that starts only after a removal has returned.
            let is_listed = self.addresses.contains(&address.to_ascii_lowercase());
            if !(stays || self.remove_only && is_listed) {
                let shards = image.shards_on(*node).count();
                plan.pending.push(format!("node {node} has yet to leave, with {shards} shard(s)"));
            }
        }

        let down: Vec<NodeId> = staying.iter().copied().filter(|node| !is_alive(*node)).collect();
        if !plan.remove.is_empty() {
            self.check_fits(image, staying.len() + plan.missing.len(), &down)?;
        }

        plan.warnings.extend(down.iter().map(|node| format!("node {node} does not respond")));
        if !self.remove_only {
            let is_available = staying.iter().all(|it| image.nodes[it].state.may_lead());
            plan.add_growth(image, voters, is_available && down.is_empty());
            // A node gets its id before it has started, and its replicas only afterwards.
            let is_new = |node: &&NodeId| image.used_shards_on(**node).next().is_none();
            let new = down.iter().filter(is_new).filter(|_| needs_rebalance(image));
            plan.pending.extend(new.map(|node| format!("node {node} has yet to start")));
        }
        Ok(plan)
    }

    /// Checks that `left` nodes, of which some are `down`, can take over all replicas.
    fn check_fits(&self, image: &Image, left: usize, down: &[NodeId]) -> Result<(), ScaleError> {
        let wide = image.listed_topics().filter(|topic| usize::from(topic.replication) > left);
        let wide: Vec<_> = wide.map(|topic| &topic.name).collect();
        if !(wide.is_empty() || self.lower_replication) {
            return Err(ScaleError::TooFewNodes { left, topics: named("topic", wide) });
        }

        let used = image.shards.iter().filter(|(shard, _)| !image.is_idle(**shard));
        let needed = used.map(|(_, it)| it.class.into()).fold(voters_wanted(left), usize::max);
        if left - down.len() < needed.min(left) {
            return Err(ScaleError::Down { nodes: named("node", down) });
        }
        Ok(())
    }

    /// The part of a plan that can start now. No node leaves until all new nodes have joined.
    #[must_use]
    pub fn command(&self, plan: &Plan) -> Option<Command> {
        let remove: BTreeSet<NodeId> = if plan.missing.is_empty() {
            plan.remove.keys().copied().collect()
        } else {
            BTreeSet::new()
        };
        (remove.len() + plan.keep.len() > 0).then(|| Command::Scale {
            remove,
            keep: plan.keep.keys().copied().collect(),
            lower_replication: self.lower_replication,
        })
    }
}

impl Plan {
    /// Adds what the controller has yet to do for new nodes. Unless all nodes are available, only
    /// the work that makes the cluster tolerate a failure counts.
    fn add_growth(&mut self, image: &Image, voters: &[NodeId], is_available: bool) {
        let mut wanted = voters_wanted(image.hosts().count());
        let mut moves = 0;
        if is_available {
            let moving = image.shards.values().filter(|shard| shard.is_moving());
            moves = moving.count() + image.planned.moves.len();
            self.needs_rebalance = needs_rebalance(image);
        } else {
            wanted = wanted.min(REPLICATION_DEFAULT.into());
        }

        let is_narrow = |shard: &ShardId| {
            image.shards.get(shard).is_some_and(|record| record.class < REPLICATION_DEFAULT)
        };
        let narrow = || image.topics.values().filter(|it| it.partitions.iter().any(is_narrow));
        let copying = narrow().filter(|topic| topic.replication >= REPLICATION_DEFAULT).count();
        let counts = [
            (wanted.saturating_sub(voters.len()), "missing voter(s) of the metadata group"),
            (growing_shards(image).len(), "shard(s) to replicate"),
            (growing_topics(image).count() + copying, "topic(s) to replicate"),
            (moves, "shard(s) to move"),
        ];
        let counts = counts.iter().filter(|(count, _)| *count > 0);
        self.pending.extend(counts.map(|(count, what)| format!("{count} {what}")));

        let chosen = image.listed_topics().filter(|it| it.replication < REPLICATION_DEFAULT);
        let chosen: Vec<_> = chosen.filter(|it| !it.lacks_nodes).map(|it| &it.name).collect();
        if has_three_nodes(image) && !chosen.is_empty() {
            self.warnings.push(format!(
                "with fewer than 3 replicas, {} may stop when one node fails: run `quipu topic \
                 set-replication TOPIC 3`",
                named("topic", chosen)
            ));
        }
    }
}

/// The node that an address stands for. A node that is being decommissioned counts only if it is
/// alive and has no successor, so that a lost node is never made a member again.
fn member_at(image: &Image, address: &str, is_alive: impl Fn(NodeId) -> bool) -> Option<NodeId> {
    let nodes = image.nodes.iter().filter(|(node, record)| {
        record.address_peer.eq_ignore_ascii_case(address) && !image.is_shut_out(**node)
    });
    let ranked = nodes.map(|(node, record)| (record.state.may_host(), is_alive(*node), *node));
    ranked.max().and_then(|(may_host, is_alive, node)| (may_host || is_alive).then_some(node))
}

fn needs_rebalance(image: &Image) -> bool {
    let all = |_| true;
    (balance::is_uneven(image, all) || balance::is_crowded(image, all))
        && !balance::plan(image, all).is_empty()
}

fn has_three_nodes(image: &Image) -> bool {
    image.default_replication() == REPLICATION_DEFAULT
}

/// The shards of consumer groups that have yet to reach three replicas, although they could.
pub(crate) fn growing_shards(image: &Image) -> BTreeSet<ShardId> {
    let is_narrow = |shard: &ShardId| {
        let record = image.shards.get(shard);
        record.is_some_and(|it| {
            it.class.min(it.class_before.unwrap_or(it.class)) < REPLICATION_DEFAULT
        })
    };
    image.slices.iter().copied().filter(|it| is_narrow(it) && has_three_nodes(image)).collect()
}

/// The topics whose replication factor the controller has yet to raise to three.
pub(crate) fn growing_topics(image: &Image) -> impl Iterator<Item = &Arc<TopicRecord>> {
    let topics = has_three_nodes(image).then(|| image.topics.values()).into_iter().flatten();
    topics.filter(|it| {
        it.replication < REPLICATION_DEFAULT && (it.lacks_nodes || it.name.is_internal())
    })
}
