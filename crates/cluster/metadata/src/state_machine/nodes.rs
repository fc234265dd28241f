//! Draining, decommissioning and removing nodes.

use std::collections::BTreeSet;
use std::sync::Arc;

use quipu_types::{NodeId, ShardId, StartId};

use super::{State, moves};
use crate::command::Outcome;
use crate::image::{Image, KafkaAddresses, NodeRecord, NodeState, ReplicaMove, TopicRecord};
use crate::refusal::Refusal;

/// Sets a node's state. Decommissioning is rejected while topics need the node for their
/// replication factor.
pub(super) fn set_state(
    state: &mut State,
    node: NodeId,
    to: NodeState,
) -> Result<Outcome, Refusal> {
    check_known(&state.image, node)?;
    if to != NodeState::Decommissioning && state.image.expelled.contains(&node) {
        return Err(Refusal::NodeRemoved { node });
    }

    if to == NodeState::Decommissioning {
        let left = others(&state.image, node);
        let (internal, wide): (Vec<_>, Vec<_>) =
            wider_than(&state.image, left.len()).into_iter().partition(|it| it.name.is_internal());
        if left.is_empty() || !wide.is_empty() {
            return Err(too_few(node, left.len(), &wide));
        }

        // The replication factor of an internal topic follows the cluster.
        for topic in internal {
            let replication = u8::try_from(left.len()).expect("it is below the topic's factor");
            let lowered = topic.with_replication(replication);
            state.image.insert_topic(Arc::new(lowered));
        }
        debug_assert!(
            wider_than(&state.image, left.len()).is_empty(),
            "every topic fits the remaining nodes"
        );
        fit_shards(state, &left);
    }

    let image = &mut state.image;
    if let Some(record) = image.nodes.get_mut(&node) {
        record.state = to;
    }
    if !to.may_host() {
        moves::forget_plans_for(image, node);
    }
    Ok(Outcome::NodeStateSet)
}

/// Drains a node. Of two drains that count on each other's node, the second is rejected.
pub(super) fn drain(
    state: &mut State,
    node: NodeId,
    drained: NodeState,
    counted: &[(NodeId, StartId)],
) -> Result<Outcome, Refusal> {
    let nodes = &state.image.nodes;
    let stays = |(other, start): &(NodeId, StartId)| {
        nodes.get(other).is_some_and(|it| it.start == *start && !it.may_stop())
    };
    if !counted.iter().all(stays) || nodes.get(&node).is_some_and(|it| !it.state.may_host()) {
        return Err(Refusal::DrainOutdated { node });
    }
    set_state(state, node, drained)
}

/// Decommissions a node. Lowers the replication factor of topics that would have more replicas than
/// there are remaining nodes.
pub(super) fn shrink(state: &mut State, node: NodeId) -> Result<Outcome, Refusal> {
    check_known(&state.image, node)?;
    let left = others(&state.image, node).len();
    // If no node would remain, `set_state` rejects the command below.
    if let Some(replication) = u8::try_from(left).ok().filter(|left| *left > 0) {
        for topic in wider_than(&state.image, left) {
            let lowered = topic.with_replication(replication);
            state.image.insert_topic(Arc::new(lowered));
        }
    }
    set_state(state, node, NodeState::Decommissioning)
}

/// Decommissions the nodes in `remove` and activates those in `keep`: all of them or none.
pub(super) fn scale(
    state: &mut State,
    remove: &BTreeSet<NodeId>,
    keep: &BTreeSet<NodeId>,
    lower_replication: bool,
) -> Result<Outcome, Refusal> {
    let mut next = state.clone();
    for node in keep {
        set_state(&mut next, *node, NodeState::Active)?;
    }

    // Mark all of them first, so that the steps below count none of them as a remaining node.
    for (_, record) in next.image.nodes.iter_mut().filter(|(node, _)| remove.contains(node)) {
        record.state = NodeState::Decommissioning;
    }

    for node in remove.iter().filter(|node| !state.image.removed.contains_key(node)) {
        if lower_replication {
            shrink(&mut next, *node)?;
        } else {
            set_state(&mut next, *node, NodeState::Decommissioning)?;
        }
    }

    *state = next;
    Ok(Outcome::NodeStateSet)
}

/// Decommissions a node that is no longer trusted. Unlike a decommissioning, this cannot be undone.
pub(super) fn expel(state: &mut State, node: NodeId) -> Result<Outcome, Refusal> {
    let outcome = set_state(state, node, NodeState::Decommissioning)?;
    state.image.expelled.insert(node);
    Ok(outcome)
}

/// Permanently removes a node that hosts no replica.
pub(super) fn remove(image: &mut Image, node: NodeId) -> Result<Outcome, Refusal> {
    if image.removed.contains_key(&node) {
        return Ok(Outcome::NodeRemoved);
    }

    check_known(image, node)?;
    let shards = image.shards_on(node).count();
    let is_leaving = image.nodes.get(&node).is_some_and(|record| !record.state.may_host());
    if shards > 0 || !is_leaving {
        return Err(Refusal::NodeInUse { node, shards });
    }

    if let Some(record) = image.nodes.remove(&node) {
        image.removed.insert(node, record.directory);
    }
    image.kafka.remove(&node);
    Ok(Outcome::NodeRemoved)
}

/// Replaces the Kafka addresses of a node. They outlive its restarts.
pub(super) fn advertise_kafka(
    image: &mut Image,
    node: NodeId,
    addresses: KafkaAddresses,
) -> Result<Outcome, Refusal> {
    check_known(image, node)?;
    if addresses.is_empty() {
        image.kafka.remove(&node);
    } else {
        image.kafka.insert(node, addresses);
    }
    Ok(Outcome::Registered)
}

impl Image {
    /// The record of a node.
    ///
    /// # Errors
    /// If the node is unknown or was removed.
    pub fn member(&self, node: NodeId) -> Result<&NodeRecord, Refusal> {
        self.nodes.get(&node).ok_or_else(|| {
            if self.removed.contains_key(&node) {
                Refusal::NodeRemoved { node }
            } else {
                Refusal::UnknownNode { node }
            }
        })
    }
}

pub(super) fn check_known(image: &Image, node: NodeId) -> Result<(), Refusal> {
    image.member(node).map(drop)
}

/// The nodes other than `node` that may host replicas.
fn others(image: &Image, node: NodeId) -> Vec<NodeId> {
    image.hosts().map(|(other, _)| other).filter(|other| *other != node).collect()
}

/// Topics with more replicas than there are nodes.
fn wider_than(image: &Image, nodes: usize) -> Vec<Arc<TopicRecord>> {
    let topics = image.topics.values();
    topics.filter(|topic| usize::from(topic.replication) > nodes).cloned().collect()
}

fn too_few(node: NodeId, left: usize, wide: &[Arc<TopicRecord>]) -> Refusal {
    /// Limits the topics named, to keep the message readable.
    const NAMED_MAX: usize = 10;
    let topics = wide.iter().take(NAMED_MAX).map(|topic| topic.name.clone()).collect();
    Refusal::TooFewNodes { node, left, topics, topics_total: wide.len() }
}

/// Shrinks each non-empty shard that has more replicas than there are remaining nodes, so that it
/// has one replica per remaining node. No topic needs more replicas than that. Emptying and
/// removing such a shard is not an option, because the positions of consumer groups cannot move to
/// another shard.
fn fit_shards(state: &mut State, left: &[NodeId]) {
    debug_assert!(!left.is_empty(), "the last node is never decommissioned");

    let image = &state.image;
    let is_wide = |shard: &ShardId| usize::from(image.shards[shard].class) > left.len();
    let wide = image.shards.keys().copied().filter(|it| is_wide(it) && !image.is_idle(*it));
    for shard in wide.collect::<Vec<_>>() {
        // List the shard's current nodes first, so that the preferred leader stays.
        let mut to = state.image.shards[&shard].nodes();
        to.retain(|node| left.contains(node));
        let more: Vec<NodeId> = left.iter().copied().filter(|node| !to.contains(node)).collect();
        to.extend(more);
        moves::redirect(state, &ReplicaMove { shard, to });
    }
}
