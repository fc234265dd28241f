//! Operator commands that change the state of nodes and the placement of replicas.

use std::time::Duration;

pub use quipu_metadata::NodeState;
use quipu_metadata::{
    Command, Image, MetadataError, NodeRecord, PlannedMoves, ReplicaMove, balance,
};
use quipu_runtime::Deadline;
use quipu_types::{NodeId, OperationError, ShardId};

use crate::Broker;
use crate::error::RETRY_LATER;
use crate::quorum::{Isolation, LostMajority};

/// The maximum drain duration: longer than any maintenance, but short enough that a forgotten drain
/// ends.
const DRAIN_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
/// The highest number of concurrent moves that may be requested.
const AT_ONCE_MAX: u32 = 100;

/// A requested change to a node's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeChange {
    /// Moves leaderships off the node, for at most the given time.
    Drain(Duration),
    /// Like `Drain`, but the node becomes active again as soon as it restarts.
    DrainUntilRestart(Duration),
    /// Makes the node active again. A node that is being decommissioned stays in the cluster.
    Activate,
    /// Moves the node's replicas to other nodes, then removes it permanently.
    Decommission,
    /// Like `Decommission`, for a node that no longer responds.
    Replace,
    /// Like `Replace`, for a node that responds but is no longer trusted. All other nodes close
    /// their connections to it immediately.
    Expel,
    /// Removes a live or dead node like `Decommission`. Topics that have more replicas than there
    /// are other nodes continue with fewer replicas.
    Shrink,
}

/// A move of a shard's replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveView {
    /// The shard.
    pub shard: ShardId,
    /// The nodes that currently hold the replicas.
    pub from: Vec<NodeId>,
    /// The target nodes, with the preferred leader first.
    pub to: Vec<NodeId>,
}

/// The reason why a change to nodes or replicas failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
pub enum ClusterChangeError {
    /// The metadata group rejected the change or did not respond.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// The node to be replaced still responds.
    #[error(
        "node {node} still responds: to remove a live node from the cluster, decommission it, or pass --force if it is compromised"
    )]
    #[op(NodeInUse, effect = None, node)]
    Alive {
        /// The node.
        node: NodeId,
    },
    /// The change could never complete, because shards have no majority.
    #[error(transparent)]
    #[op(InvalidPlacement, effect = None)]
    NoMajority(#[from] LostMajority),
    /// This node cannot know which nodes are alive.
    #[error(transparent)]
    #[op(NodeIsolated, effect = None, retry = RETRY_LATER)]
    Isolated(#[from] Isolation),
    /// The drain duration is too short or too long.
    #[error("a drain of {given:?} is out of bounds: use 1 s to {DRAIN_MAX:?}")]
    #[op(
        Malformed, effect = None,
        field = "drain_for_ms", actual = given.as_millis(), limit = DRAIN_MAX.as_millis()
    )]
    InvalidDrain {
        /// The requested duration.
        given: Duration,
    },
    /// Too many concurrent moves were requested.
    #[error("{given} concurrent moves are too many: use 1 to {AT_ONCE_MAX}")]
    #[op(Malformed, effect = None, field = "at_once", actual = given, limit = AT_ONCE_MAX)]
    InvalidAtOnce {
        /// The requested number.
        given: u32,
    },
}

impl Broker {
    /// Changes a node's state. Returns once the change is committed; leaderships and replicas move
    /// afterwards. A drain has no effect on a node that is being decommissioned.
    /// `DrainUntilRestart` has no effect on a node that is already under a longer `Drain`.
    ///
    /// # Errors
    /// [`ClusterChangeError`]. A rejected request changes nothing.
    pub(crate) async fn change_node(
        &self,
        node: NodeId,
        change: NodeChange,
        deadline: Deadline,
    ) -> Result<(), ClusterChangeError> {
        let state = match change {
            NodeChange::Drain(span) => {
                let drained = NodeState::drained_until(self.end_of_drain(span)?);
                let Some(state) = state_after_drain(self.image().nodes.get(&node), drained) else {
                    return Ok(());
                };
                state
            }
            NodeChange::DrainUntilRestart(span) => {
                let until_ms = self.end_of_drain(span)?;
                let image = self.image();
                let record = image.nodes.get(&node);
                let start = record.map(|record| record.start);
                let Some(state) = state_after_drain(record, NodeState::Drained { until_ms, start })
                else {
                    return Ok(());
                };
                state
            }
            NodeChange::Activate => NodeState::Active,
            NodeChange::Decommission => {
                self.check_can_leave(node)?;
                NodeState::Decommissioning
            }
            NodeChange::Replace => {
                self.check_isolation(&self.image())?;
                if self.node.consensus.is_up(node) {
                    return Err(ClusterChangeError::Alive { node });
                }
                self.check_can_leave(node)?;
                NodeState::Decommissioning
            }
            NodeChange::Expel => {
                let image = self.image();
                self.check_isolation(&image)?;
                let shards = image
                    .shards_on(node)
                    .map(|(shard, _)| shard)
                    .filter(|shard| !image.is_idle(*shard));
                self.check_majorities_without(
                    &image,
                    shards.chain([ShardId::METADATA]),
                    Some(node),
                )?;
                return Ok(self.node.metadata.expel_node(node, deadline).await?);
            }
            NodeChange::Shrink => {
                self.check_can_leave(node)?;
                self.node.metadata.propose(Command::Shrink { node }, deadline).await?;
                return Ok(());
            }
        };
        self.node.metadata.propose(Command::SetNodeState { node, state }, deadline).await?;
        Ok(())
    }

    /// Checks that a node's replicas can be moved. Empty shards need no majority, because they are
    /// removed instead.
    fn check_can_leave(&self, node: NodeId) -> Result<(), ClusterChangeError> {
        let image = self.image();
        self.check_isolation(&image)?;
        let shards = image.shards_on(node).map(|(shard, _)| shard);
        Ok(self.check_majorities(&image, shards.filter(|shard| !image.is_idle(*shard)))?)
    }

    /// When a drain of this length ends, in milliseconds since 1970.
    fn end_of_drain(&self, given: Duration) -> Result<u64, ClusterChangeError> {
        if !(Duration::from_secs(1)..=DRAIN_MAX).contains(&given) {
            return Err(ClusterChangeError::InvalidDrain { given });
        }
        let span = i64::try_from(given.as_millis()).unwrap_or(i64::MAX);
        let until = self.node.clock.wall_ms().saturating_add(span);
        Ok(u64::try_from(until).unwrap_or(0))
    }

    /// Starts moving the replicas of a shard. Returns once the decision is committed.
    ///
    /// # Errors
    /// [`ClusterChangeError`]. A rejected request changes nothing.
    pub(crate) async fn move_replicas(
        &self,
        shard: ShardId,
        to: Vec<NodeId>,
        deadline: Deadline,
    ) -> Result<(), ClusterChangeError> {
        let image = self.image();
        self.check_isolation(&image)?;
        self.check_majorities(&image, image.shards.contains_key(&shard).then_some(shard))?;
        let to = ReplicaMove { shard, to };
        self.node.metadata.propose(Command::MoveReplicas(to), deadline).await?;
        Ok(())
    }

    /// The moves that would balance replicas over the nodes, as far as this node knows.
    ///
    /// # Errors
    /// `Isolated` if this node cannot know which nodes are alive.
    pub(crate) fn preview_rebalance(&self) -> Result<Vec<MoveView>, ClusterChangeError> {
        let image = self.image();
        self.check_isolation(&image)?;
        let answers = |node| self.node.consensus.is_alive(node);
        let moves = balance::plan(&image, answers);
        Ok(moves.iter().map(|planned| view(&image, planned)).collect())
    }

    /// Plans the moves that balance replicas over the nodes, replacing any earlier plan. Returns
    /// the moves.
    ///
    /// # Errors
    /// [`ClusterChangeError`]. A rejected request changes nothing.
    pub(crate) async fn rebalance(
        &self,
        at_once: u32,
        deadline: Deadline,
    ) -> Result<Vec<MoveView>, ClusterChangeError> {
        let at_once = if at_once == 0 { balance::DEFAULT_CONCURRENT_MOVES } else { at_once };
        if at_once > AT_ONCE_MAX {
            return Err(ClusterChangeError::InvalidAtOnce { given: at_once });
        }
        let views = self.preview_rebalance()?;
        let moves = views
            .iter()
            .map(|view| ReplicaMove { shard: view.shard, to: view.to.clone() })
            .collect();
        let planned = PlannedMoves { moves, at_once };
        self.node.metadata.propose(Command::PlanMoves(planned), deadline).await?;
        Ok(views)
    }

    /// Cancels the planned moves. Moves that have already started run to completion. Returns the
    /// cancelled moves, as far as this node knew them.
    ///
    /// # Errors
    /// [`ClusterChangeError`].
    pub(crate) async fn cancel_moves(
        &self,
        deadline: Deadline,
    ) -> Result<Vec<MoveView>, ClusterChangeError> {
        let views = self.planned_moves();
        let nothing = PlannedMoves::default();
        self.node.metadata.propose(Command::PlanMoves(nothing), deadline).await?;
        Ok(views)
    }

    /// Moves that are planned but have not started yet.
    #[must_use]
    pub(crate) fn planned_moves(&self) -> Vec<MoveView> {
        let image = self.image();
        image.planned.moves.iter().map(|planned| view(&image, planned)).collect()
    }
}

/// The state of a node after a drain, or `None` if its state must not change. The state is kept if
/// the node is being decommissioned, or if a drain until restart would replace a longer drain that
/// survives restarts.
fn state_after_drain(record: Option<&NodeRecord>, drained: NodeState) -> Option<NodeState> {
    let NodeState::Drained { until_ms: until, start } = drained else { return Some(drained) };
    match record.map(|record| record.state) {
        Some(NodeState::Decommissioning) => None,
        Some(NodeState::Drained { until_ms, start: None }) if start.is_some() => {
            (until_ms < until).then_some(drained)
        }
        Some(NodeState::Active | NodeState::Drained { .. }) | None => Some(drained),
    }
}

fn view(image: &Image, planned: &ReplicaMove) -> MoveView {
    let from = image.replica_nodes(planned.shard);
    MoveView { shard: planned.shard, from, to: planned.to.clone() }
}

#[cfg(test)]
mod tests {
    use quipu_types::StartId;

    use super::*;

    fn record(state: NodeState) -> NodeRecord {
        NodeRecord {
            address_client: String::new(),
            address_peer: String::new(),
            directory: <_>::default(),
            incarnation: <_>::default(),
            start: <_>::default(),
            rack: String::new(),
            version: String::new(),
            levels: <_>::default(),
            state,
            rebuilt: None,
        }
    }

    #[test]
    fn a_drain_does_not_override_a_decommission_or_a_longer_persistent_drain() {
        let start = Some(StartId::from_bytes([7; 16]));
        let hook = NodeState::Drained { until_ms: 50, start };
        let person = NodeState::drained_until(100);
        let becomes =
            |is: NodeState, drained: NodeState| state_after_drain(Some(&record(is)), drained);
        assert_eq!(becomes(NodeState::Active, hook), Some(hook));
        assert_eq!(
            state_after_drain(None, hook),
            Some(hook),
            "an unknown node is left for the metadata group to reject"
        );
        assert_eq!(becomes(hook, person), Some(person));
        assert_eq!(becomes(person, hook), None, "a restart must not end a longer drain");
        assert_eq!(becomes(NodeState::drained_until(49), hook), Some(hook));
        assert_eq!(becomes(person, NodeState::drained_until(9)), Some(NodeState::drained_until(9)));
        for drained in [hook, person] {
            assert_eq!(
                becomes(NodeState::Decommissioning, drained),
                None,
                "a drain does not cancel a decommission"
            );
        }
    }
}
