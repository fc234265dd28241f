//! Checks of quorums: which nodes vote in a shard, which shards have lost their majority and so
//! cannot change their members, and whether this node is itself cut off and cannot judge that.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quipu_consensus::PeerStatus;
use quipu_metadata::Image;
use quipu_types::health::{Moving, Problem};
use quipu_types::{NodeId, OperationError, ShardId, TopicName, named};

use crate::Broker;
use crate::error::RETRY_LATER;

/// Why this node's view of the other nodes may differ from the cluster's view.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
#[error("{}", self.problem())]
#[op(no_effect)]
pub enum Isolation {
    /// The other nodes no longer accept this node.
    #[op(NodeIsolated, retry = RETRY_LATER)]
    Removed {
        /// This node.
        node: NodeId,
    },
    /// This node lacks a majority of the metadata group, and cannot know which side has failed.
    #[op(NodeIsolated, retry = RETRY_LATER)]
    CutOff {
        /// This node.
        node: NodeId,
        /// The voters of the metadata group with which it has no connection in both directions.
        missing: BTreeSet<NodeId>,
    },
}

impl Isolation {
    pub(super) fn problem(&self) -> Problem {
        match self.clone() {
            Self::Removed { node } => Problem::Removed { node },
            Self::CutOff { node, missing } => Problem::CutOff { node, missing },
        }
    }
}

/// Shards that have no reachable majority. Displays as an error message with the remedies.
#[derive(Clone, Debug, PartialEq, Eq, OperationError)]
#[op(InvalidPlacement, effect = None)]
pub struct LostMajority {
    shards: BTreeSet<ShardId>,
    /// The voters of those shards that do not respond.
    pub(crate) down: BTreeSet<NodeId>,
    /// The topics whose deletion would empty the shards. The set is empty if one of the shards
    /// holds consumer groups.
    topics: BTreeSet<TopicName>,
}

impl fmt::Display for LostMajority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "replicas cannot be moved without a majority, and there is none in {}: start {} \
             again (on Kubernetes, raise `replicas` if a scale-down has stopped the pod). This is \
             the view of one node. If `quipu doctor` confirms it and the loss is permanent, ",
            named("shard", &self.shards),
            named("node", &self.down),
        )?;
        if !self.topics.is_empty() {
            write!(f, "delete {} and repeat this command, or ", named("topic", &self.topics))?;
        }
        f.write_str("stop the remaining nodes and run `quipu recover`")
    }
}

impl std::error::Error for LostMajority {}

/// The nodes that the target of a move needs, and that do not respond.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
#[error(
    "the target of the move needs nodes that do not respond: start or replace {}, or choose \
     another target",
    named("node", .0)
)]
#[op(InvalidPlacement, effect = None)]
pub struct TargetDown(pub(crate) BTreeSet<NodeId>);

impl Broker {
    /// The nodes whose replicas count towards a shard's quorum, including outgoing replicas that
    /// still vote. Empty if unknown.
    pub(crate) fn voters(&self, image: &Image, shard: ShardId) -> Vec<NodeId> {
        let record = image.shards.get(&shard);
        let mut voters: BTreeSet<NodeId> = BTreeSet::new();
        // Only the Raft group knows how far a move has progressed.
        if record.is_none_or(quipu_metadata::ShardRecord::is_moving)
            && let Some(group) = self.node.consensus.group(shard)
        {
            voters.extend(
                group.members().iter().filter(|member| member.is_voter).map(|member| member.node),
            );
        }
        // If this node is not a voter, use the metadata instead. Its replica may still be replaying
        // the membership changes of earlier moves.
        if let Some(record) = record
            && !voters.contains(&self.node.id)
        {
            voters = record.voter_nodes().collect();
        }
        voters.into_iter().collect()
    }

    /// Checks that this node belongs to the majority of the metadata group. Call it before acting
    /// on which nodes are alive: to an isolated node, all other nodes appear to be down.
    pub(crate) fn check_isolation(&self, image: &Image) -> Result<(), Isolation> {
        let node = self.node.id;
        let consensus = &self.node.consensus;
        if image.is_shut_out(node) {
            return Err(Isolation::Removed { node });
        }

        let mut voters = self.voters(image, ShardId::METADATA);
        // A stopping node still responds after it has closed its Raft groups and its connections.
        if voters.is_empty() {
            voters.extend(image.nodes.keys());
        }
        let missing: BTreeSet<NodeId> =
            voters.iter().copied().filter(|voter| !consensus.is_mutual(*voter)).collect();
        if missing.is_empty() || 2 * missing.len() < voters.len() {
            return Ok(());
        }

        // The peers usually disconnect a removed node before it has applied its own removal, so it
        // can learn of the removal only from their rejections.
        if consensus.peers().iter().any(PeerStatus::reports_removal) {
            return Err(Isolation::Removed { node });
        }
        Err(Isolation::CutOff { node, missing })
    }

    /// The nodes in `to` that are down, and that a move would wait for. A move waits for the nodes
    /// that get a new replica. If a live replica leaves, it waits for all nodes in `to`.
    pub(crate) fn down_targets(
        &self,
        image: &Image,
        shard: ShardId,
        to: &[NodeId],
    ) -> BTreeSet<NodeId> {
        let Some(record) = image.shards.get(&shard) else { return BTreeSet::new() };
        let consensus = &self.node.consensus;
        let loses_live_replica =
            record.voter_nodes().any(|voter| !to.contains(&voter) && consensus.is_alive(voter));

        let mut down = BTreeSet::new();
        for &node in to {
            let is_new = record.voter_nodes().all(|voter| voter != node);
            let is_down = image.nodes.contains_key(&node) && !consensus.is_alive(node);
            if is_down && (is_new || loses_live_replica) {
                down.insert(node);
            }
        }
        down
    }

    /// The moves that wait for nodes that are down, one problem for each shard or topic.
    pub(super) fn stalled_moves(&self, image: &Image) -> Vec<Problem> {
        let mut awaited: BTreeMap<Moving, BTreeSet<NodeId>> = BTreeMap::new();
        let mut add_if_stalled =
            |moving: Moving, shards: &[ShardId], mut down: BTreeSet<NodeId>| {
                if let Err(lost) = self.check_majorities(image, shards.iter().copied()) {
                    down.extend(lost.down);
                }
                if !down.is_empty() && self.check_isolation(image).is_ok() {
                    awaited.entry(moving).or_default().extend(down);
                }
            };

        let started = image
            .shards
            .iter()
            .filter(|(_, record)| record.is_moving())
            .map(|(shard, record)| (*shard, record.nodes()));
        let planned = image.planned.moves.iter().map(|planned| (planned.shard, planned.to.clone()));
        for (shard, to) in started.chain(planned) {
            add_if_stalled(Moving::Shard(shard), &[shard], self.down_targets(image, shard, &to));
        }

        // Many partitions of a topic share their source and target, which are checked only once.
        let mut routes = BTreeSet::new();
        for (partition, moving) in image.shards.keys().flat_map(|shard| image.arriving_at(*shard)) {
            if let Some(topic) = image.topic_by_id(&partition.topic)
                && let Some(source) = image.shard_of(partition)
            {
                routes.insert((&topic.name, source, moving.to));
            }
        }
        for (topic, source, target) in routes {
            add_if_stalled(Moving::Partitions(topic.clone()), &[source, target], BTreeSet::new());
        }

        awaited.into_iter().map(|(moving, down)| Problem::MoveStalled { moving, down }).collect()
    }

    /// Checks that this node can reach a majority of the voters of each of these shards. The
    /// metadata state machine cannot check this, because reachability is not replicated state.
    pub(crate) fn check_majorities(
        &self,
        image: &Image,
        shards: impl IntoIterator<Item = ShardId>,
    ) -> Result<(), LostMajority> {
        self.check_majorities_without(image, shards, None)
    }

    /// Like [`Self::check_majorities`], but counts the node `without` as down.
    pub(crate) fn check_majorities_without(
        &self,
        image: &Image,
        shards: impl IntoIterator<Item = ShardId>,
        without: Option<NodeId>,
    ) -> Result<(), LostMajority> {
        let is_down =
            |node: &NodeId| without == Some(*node) || !self.node.consensus.is_alive(*node);

        let mut lost_shards = BTreeSet::new();
        let mut down = BTreeSet::new();
        for shard in shards {
            let voters = self.voters(image, shard);
            let missing: Vec<NodeId> = voters.iter().copied().filter(is_down).collect();
            if !missing.is_empty() && 2 * missing.len() >= voters.len() {
                lost_shards.insert(shard);
                down.extend(missing);
            }
        }
        if lost_shards.is_empty() {
            return Ok(());
        }

        let mut topics = BTreeSet::new();
        let holds_groups = lost_shards.iter().any(|shard| image.coordinator_shards.contains(shard));
        if !holds_groups {
            let partitions = lost_shards.iter().flat_map(|shard| image.partitions_of(*shard));
            topics.extend(partitions.map(|(_, topic)| topic.name.clone()));
        }
        Err(LostMajority { shards: lost_shards, down, topics })
    }
}
