//! Operator commands that change the state of nodes and the placement of replicas.

use std::collections::BTreeSet;
use std::time::Duration;

pub use quipu_metadata::NodeState;
pub use quipu_metadata::scale;
use quipu_metadata::{
    Command, Image, MetadataError, NodeRecord, PlannedMoves, Refusal, ReplicaMove, balance,
};
use quipu_runtime::Deadline;
use quipu_types::{NodeId, OperationError, ShardId};

use crate::Broker;
use crate::health::{Isolation, LostMajority, TargetDown};

/// The maximum drain duration: longer than any maintenance, but short enough that a forgotten drain
/// ends.
const DRAIN_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
/// How long a drain repeats its check while the other nodes are about to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(4);
/// The pause between two checks of a drain.
const CHECK_PAUSE: Duration = Duration::from_millis(200);
/// The highest number of concurrent moves that may be requested.
const AT_ONCE_MAX: u32 = 100;

/// A requested change to a node's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeChange {
    /// Moves leaderships off the node, if the shards can do without it.
    Drain {
        /// The maximum duration of the drain: 1 s to 7 days.
        span: Duration,
        /// Whether the node's next restart ends the drain. It does not if the node already has a
        /// longer drain that survives restarts.
        until_restart: bool,
        /// Whether to drain the node even if shards need it.
        force: bool,
    },
    /// Checks, as `Drain` does, that the shards can do without the node. It changes nothing.
    CheckStop,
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

/// A drain whose duration has been checked.
#[derive(Clone, Copy)]
struct Drain {
    until_ms: u64,
    until_restart: bool,
    is_forced: bool,
}

impl Drain {
    fn requested_state(self, record: &NodeRecord) -> NodeState {
        let start = if self.until_restart { Some(record.start) } else { None };
        NodeState::Drained { until_ms: self.until_ms, start, is_forced: self.is_forced }
    }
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
    /// The replicas of the node to be replaced have nowhere to move.
    #[error(
        "too few nodes could take over the replicas of node {node}: start its replacement, wait \
         until `quipu node list` shows it, and repeat this command"
    )]
    #[op(InvalidPlacement, effect = None, node)]
    NoReplacement {
        /// The node.
        node: NodeId,
    },
    /// The cluster cannot be scaled to the listed addresses.
    #[error(transparent)]
    Scale(#[from] scale::ScaleError),
    /// Shards cannot do without the node now.
    #[error("node {node} may not stop now, because {why}")]
    #[op(NodeNeeded, effect = None, node)]
    Needed {
        /// The node.
        node: NodeId,
        /// The shards, and the nodes that they lack.
        why: String,
    },
    /// The change could never complete, because shards have no majority.
    #[error(transparent)]
    NoMajority(#[from] LostMajority),
    /// A move would wait for nodes of its target.
    #[error(transparent)]
    TargetDown(#[from] TargetDown),
    /// This node cannot know which nodes are alive.
    #[error(transparent)]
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
    /// afterwards. A drain returns warnings about the writes that fail while the node is stopped.
    ///
    /// # Errors
    /// [`ClusterChangeError`]. A rejected request changes nothing.
    pub(crate) async fn change_node(
        &self,
        node: NodeId,
        change: NodeChange,
        deadline: Deadline,
    ) -> Result<Vec<String>, ClusterChangeError> {
        let metadata = &self.node.metadata;
        match change {
            NodeChange::Drain { span, until_restart, force } => {
                let drain =
                    Drain { until_ms: self.end_of_drain(span)?, until_restart, is_forced: force };
                return self.check_stop_and_drain(node, Some(drain), deadline).await;
            }
            NodeChange::CheckStop => return self.check_stop_and_drain(node, None, deadline).await,
            NodeChange::Activate => {
                let command = Command::SetNodeState { node, state: NodeState::Active };
                metadata.propose(command, deadline).await?;
            }
            NodeChange::Decommission => {
                self.check_can_leave(node)?;
                let command = Command::SetNodeState { node, state: NodeState::Decommissioning };
                metadata.propose(command, deadline).await?;
            }
            NodeChange::Replace => {
                self.check_isolation(&self.image())?;
                if self.node.consensus.is_up(node) {
                    return Err(ClusterChangeError::Alive { node });
                }
                self.check_can_leave(node)?;
                let command = Command::SetNodeState { node, state: NodeState::Decommissioning };
                metadata.propose(command, deadline).await.map_err(replacement_error)?;
            }
            NodeChange::Expel => {
                let image = self.image();
                self.check_isolation(&image)?;
                let shards = image.used_shards_on(node).chain([ShardId::METADATA]);
                self.check_majorities_without(&image, shards, Some(node))?;
                metadata.expel_node(node, deadline).await.map_err(replacement_error)?;
            }
            NodeChange::Shrink => {
                self.check_can_leave(node)?;
                metadata.propose(Command::Shrink { node }, deadline).await?;
            }
        }
        Ok(Vec::new())
    }

    /// Checks that a node may stop, applies `drain` if there is one, and returns the warnings. A
    /// node that is already drained is checked again, because another node may have failed since.
    async fn check_stop_and_drain(
        &self,
        node: NodeId,
        drain: Option<Drain>,
        deadline: Deadline,
    ) -> Result<Vec<String>, ClusterChangeError> {
        let retry_until = deadline.earlier(Deadline::after(self.clock(), CATCH_UP_TIMEOUT));
        loop {
            self.check_isolation(&self.image())?;
            if !self.node.confirm_image(deadline).await {
                return Err(MetadataError::ControllerUnavailable.into());
            }

            let image = self.image();
            let record = image.member(node).map_err(MetadataError::from)?;
            let verdict = self.judge_stop(&image, node).await;
            self.check_isolation(&image)?;

            let may_retry = !retry_until.is_past(self.clock());
            let is_forced = drain.is_some_and(|drain| drain.is_forced) || was_forced(record);
            if !is_forced && let Some(why) = verdict.objection() {
                if may_retry && verdict.may_be_transient() {
                    tokio::time::sleep(CHECK_PAUSE).await;
                    continue;
                }
                tracing::info!(%node, why, "the node may not stop now");
                return Err(ClusterChangeError::Needed { node, why });
            }

            let new_state =
                drain.and_then(|drain| state_after_drain(record, drain.requested_state(record)));
            let Some(state) = new_state else { return Ok(verdict.warnings()) };
            match self.node.metadata.propose(drain_command(&image, node, state), deadline).await {
                Ok(_) => return Ok(verdict.warnings()),
                Err(MetadataError::Refused(Refusal::DrainOutdated { .. })) if may_retry => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Compares the cluster's nodes with the addresses in `target`, and starts the changes that
    /// bring the cluster closer to that list.
    ///
    /// # Errors
    /// [`ClusterChangeError`]. A rejected request changes nothing.
    pub(crate) async fn scale(
        &self,
        target: &scale::Target,
        is_validate_only: bool,
        deadline: Deadline,
    ) -> Result<scale::Plan, ClusterChangeError> {
        self.check_isolation(&self.image())?;
        // An outdated image could report that nothing is left to do.
        if !self.node.confirm_image(deadline).await {
            return Err(MetadataError::ControllerUnavailable.into());
        }

        let image = self.image();
        let consensus = &self.node.consensus;
        let voters = self.voters(&image, ShardId::METADATA);
        let mut plan = target.plan(&image, &voters, |node| consensus.is_up(node))?;

        let affected_shards = plan.remove.keys().flat_map(|node| image.used_shards_on(*node));
        self.check_majorities(&image, affected_shards)?;
        let used_shards = image.shards.keys().copied().filter(|shard| !image.is_idle(*shard));
        if !plan.pending.is_empty()
            && let Err(lost) = self.check_majorities(&image, used_shards)
        {
            plan.warnings.push(lost.to_string());
        }

        if let Some(command) = target.command(&plan)
            && !is_validate_only
        {
            self.node.metadata.propose(command, deadline).await?;
        }
        Ok(plan)
    }

    /// Checks that a node's replicas can be moved. Empty shards need no majority, because they are
    /// removed instead.
    fn check_can_leave(&self, node: NodeId) -> Result<(), ClusterChangeError> {
        let image = self.image();
        self.check_isolation(&image)?;
        Ok(self.check_majorities(&image, image.used_shards_on(node))?)
    }

    /// When a drain of this length ends, in milliseconds since 1970.
    fn end_of_drain(&self, given: Duration) -> Result<u64, ClusterChangeError> {
        if !(Duration::from_secs(1)..=DRAIN_MAX).contains(&given) {
            return Err(ClusterChangeError::InvalidDrain { given });
        }
        let span_ms = i64::try_from(given.as_millis()).unwrap_or(i64::MAX);
        let until_ms = self.node.clock.cluster_ms().saturating_add(span_ms);
        Ok(u64::try_from(until_ms).unwrap_or(0))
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
        // The metadata group rejects an unknown shard.
        if image.shards.contains_key(&shard) {
            self.check_majorities(&image, [shard])?;
        }

        let down_nodes = self.down_targets(&image, shard, &to);
        if !down_nodes.is_empty() {
            return Err(TargetDown(down_nodes).into());
        }

        let command = Command::MoveReplicas(ReplicaMove { shard, to });
        self.node.metadata.propose(command, deadline).await?;
        Ok(())
    }

    /// The leader racks, including every change that was made before the call.
    pub(crate) async fn leader_racks(
        &self,
        deadline: Deadline,
    ) -> Result<BTreeSet<String>, ClusterChangeError> {
        if !self.node.confirm_image(deadline).await {
            return Err(MetadataError::ControllerUnavailable.into());
        }
        Ok(self.image().leader_racks.clone())
    }

    /// Replaces the leader racks. A rejected request changes nothing.
    pub(crate) async fn set_leader_racks(
        &self,
        racks: BTreeSet<String>,
        deadline: Deadline,
    ) -> Result<(), ClusterChangeError> {
        // An outdated image could lack the rack of a new node.
        if !self.node.confirm_image(deadline).await {
            return Err(MetadataError::ControllerUnavailable.into());
        }
        Ok(self.node.metadata.set_leader_racks(racks, deadline).await?)
    }

    /// The moves that would balance replicas over the nodes.
    ///
    /// # Errors
    /// If this node cannot know which nodes are alive, or the metadata group does not respond.
    pub(crate) async fn preview_rebalance(
        &self,
        deadline: Deadline,
    ) -> Result<Vec<MoveView>, ClusterChangeError> {
        self.check_isolation(&self.image())?;
        // An outdated image could lack the leader racks that were just set.
        if !self.node.confirm_image(deadline).await {
            return Err(MetadataError::ControllerUnavailable.into());
        }

        let image = self.image();
        let moves = balance::plan(&image, |node| self.node.consensus.is_alive(node));
        Ok(moves.iter().map(|planned| move_view(&image, planned)).collect())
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

        let views = self.preview_rebalance(deadline).await?;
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
        let empty_plan = PlannedMoves::default();
        self.node.metadata.propose(Command::PlanMoves(empty_plan), deadline).await?;
        Ok(views)
    }

    /// Moves that are planned but have not started yet.
    #[must_use]
    pub(crate) fn planned_moves(&self) -> Vec<MoveView> {
        let image = self.image();
        image.planned.moves.iter().map(|planned| move_view(&image, planned)).collect()
    }
}

/// The state of a node after a drain, or `None` if it is being decommissioned. A drain until restart
/// does not shorten a drain that survives restarts, and a forced drain stays forced.
fn state_after_drain(record: &NodeRecord, mut drained: NodeState) -> Option<NodeState> {
    if let NodeState::Drained { until_ms, start, is_forced } = &mut drained {
        *is_forced |= was_forced(record);
        if let NodeState::Drained { until_ms: current_until_ms, start: None, .. } = record.state
            && start.is_some()
            && current_until_ms >= *until_ms
        {
            *until_ms = current_until_ms;
            *start = None;
        }
    }
    if record.state.may_host() { Some(drained) } else { None }
}

fn was_forced(record: &NodeRecord) -> bool {
    record.may_stop() && matches!(record.state, NodeState::Drained { is_forced: true, .. })
}

/// The command for a drain that was checked against `image`. It lists the other nodes on which the
/// check relied, so that the metadata group can reject the drain if the check is outdated.
fn drain_command(image: &Image, node: NodeId, state: NodeState) -> Command {
    let staying =
        image.nodes.iter().filter(|(other, record)| **other != node && !record.may_stop());
    let counted = staying.map(|(other, record)| (*other, record.start)).collect();
    Command::DrainNode { node, state, counted }
}

/// Converts the error of a node's replacement. The message of `TooFewNodes` advises lowering the
/// replication factor, which is harmful while a new node is about to join, so that error becomes
/// `NoReplacement`.
fn replacement_error(error: MetadataError) -> ClusterChangeError {
    if let MetadataError::Refused(Refusal::TooFewNodes { node, .. }) = error {
        return ClusterChangeError::NoReplacement { node };
    }
    error.into()
}

fn move_view(image: &Image, planned: &ReplicaMove) -> MoveView {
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
            has_archive: false,
            state,
            rebuilt: None,
        }
    }

    #[test]
    fn a_drain_does_not_override_a_decommission_or_a_longer_persistent_drain() {
        let start = Some(StartId::from_bytes([7; 16]));
        let hook = NodeState::Drained { until_ms: 50, start, is_forced: false };
        let person = NodeState::drained_until(100);
        let becomes = |is: NodeState, drained: NodeState| state_after_drain(&record(is), drained);
        assert_eq!(becomes(NodeState::Active, hook), Some(hook));
        let forced = |start| NodeState::Drained { until_ms: 50, start, is_forced: true };
        assert_eq!(becomes(forced(Some(StartId::default())), hook), Some(forced(start)));
        assert_eq!(becomes(forced(start), hook), Some(hook), "only another process was forced");
        assert_eq!(becomes(hook, person), Some(person));
        assert_eq!(becomes(person, hook), Some(person), "a restart must not end a longer drain");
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
