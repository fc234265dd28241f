//! Drains and removes nodes, and moves replicas.

use std::time::Duration;

use quipu_proto::v1;
use quipu_proto::v1::change_node_request::Change;
pub use quipu_proto::v1::{ScaleRequest, ScaleResponse as ScalePlan};
use quipu_types::{NodeId, ShardId};
use serde::Serialize;

use super::Admin;
use super::describe::{NodeDescription, node_from_proto};
use crate::Result;

/// A requested change to a node's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeChange {
    /// Moves leaderships off the node, if the shards can do without it.
    Drain {
        /// When the drain ends at the latest: after 1 s to 7 days.
        span: Duration,
        /// Whether a restart of the node ends this drain. If the node also has a longer drain
        /// without this flag, that one stays in effect.
        until_restart: bool,
        /// Whether to drain the node even if shards need it.
        force: bool,
    },
    /// Checks whether the node could stop now, as `Drain` does, but changes nothing.
    CheckStop,
    /// Makes the node active again. A node that is being decommissioned stays in the cluster.
    Activate,
    /// Moves the node's replicas to other nodes, then removes it. Its id is never used again.
    Decommission,
    /// Like `Decommission`, for a node that no longer responds.
    Replace,
    /// Like `Replace`, for a node that responds but is no longer trusted. All other nodes close
    /// their connections to it immediately. This cannot be undone.
    Expel,
    /// Removes a live or dead node in order to shrink the cluster. If a topic has more replicas
    /// than there are remaining nodes, its replication is lowered to the number of those nodes.
    Shrink,
}

impl NodeChange {
    /// A drain that is not forced, and that a restart does not end.
    #[must_use]
    pub const fn drain(span: Duration) -> Self {
        Self::Drain { span, until_restart: false, force: false }
    }
}

/// The current and the target placement of a shard's replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ReplicaMove {
    /// The shard.
    pub shard: u32,
    /// The current nodes, with the preferred leader first.
    pub from: Vec<u64>,
    /// The target nodes, with the preferred leader first.
    pub to: Vec<u64>,
}

impl ReplicaMove {
    pub(super) fn from_proto(planned: v1::ReplicaMove) -> Self {
        Self { shard: planned.shard, from: planned.from_nodes, to: planned.to_nodes }
    }
}

impl Admin {
    /// The nodes of the cluster. Unlike [`Self::describe_cluster`], this needs only a login.
    ///
    /// # Errors
    /// If no server responds.
    pub async fn list_nodes(&self) -> Result<Vec<NodeDescription>> {
        let response = self.shared.call("list the nodes", v1::MetadataRequest::default()).await?;
        Ok(response.nodes.into_iter().map(node_from_proto).collect())
    }

    /// Changes a node's state, and returns once the change is committed. Leaderships and replicas
    /// move afterwards; [`Self::describe_cluster`] shows their progress. A drain and its check
    /// return warnings about the writes that fail while the node is stopped.
    ///
    /// ```no_run
    /// # async fn example(client: quipu_client::Client) -> quipu_client::Result<()> {
    /// use std::time::Duration;
    ///
    /// use quipu_client::{NodeChange, NodeId};
    ///
    /// let drain = NodeChange::drain(Duration::from_secs(600));
    /// client.admin().change_node(NodeId::new(2), drain).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `UNKNOWN_NODE`; `INVALID_PLACEMENT` if the other nodes cannot hold its replicas;
    /// `NODE_IN_USE` for an attempt to replace a node that still responds; `NODE_NEEDED` if the
    /// node may not stop now.
    pub async fn change_node(&self, node: NodeId, change: NodeChange) -> Result<Vec<String>> {
        let until_restart = matches!(change, NodeChange::Drain { until_restart: true, .. });
        let force = matches!(change, NodeChange::Drain { force: true, .. });
        let (verb, change) = match change {
            NodeChange::Drain { span, .. } => {
                let span_ms = u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
                ("drain", Change::DrainForMs(span_ms))
            }
            NodeChange::CheckStop => ("check", Change::CheckStop(v1::Nothing {})),
            NodeChange::Activate => ("activate", Change::Activate(v1::Nothing {})),
            NodeChange::Decommission => ("decommission", Change::Decommission(v1::Nothing {})),
            NodeChange::Replace => ("replace", Change::Replace(v1::Nothing {})),
            NodeChange::Expel => ("replace", Change::Expel(v1::Nothing {})),
            NodeChange::Shrink => ("decommission", Change::Shrink(v1::Nothing {})),
        };

        let action = format!("{verb} node {node}");
        let request = v1::ChangeNodeRequest {
            node_id: node.get(),
            change: Some(change),
            timeout_ms: 0,
            until_restart,
            force,
        };
        Ok(self.shared.call(action, request).await?.warnings)
    }

    /// Starts moving the replicas of a shard to these nodes, with the preferred leader first. To
    /// cancel the move, move them back.
    ///
    /// # Errors
    /// `UNKNOWN_SHARD`, `UNKNOWN_NODE`; `INVALID_PLACEMENT` if `to` has too few or too many nodes,
    /// or lists a node twice.
    pub async fn move_replicas(&self, shard: ShardId, to: &[NodeId]) -> Result<()> {
        let action = format!("move the replicas of shard {shard}");
        let request = v1::MoveReplicasRequest {
            shard: shard.get(),
            to_nodes: to.iter().map(|node| node.get()).collect(),
            ..<_>::default()
        };
        self.shared.call(action, request).await?;
        Ok(())
    }

    /// Plans and starts the moves that balance replicas over the nodes, replacing any earlier plan.
    /// `at_once` moves run concurrently (0 means two). Returns the plan, which is empty if the
    /// cluster is already balanced.
    ///
    /// # Errors
    /// When the plan does not reach the metadata group.
    pub async fn rebalance(&self, at_once: u32) -> Result<Vec<ReplicaMove>> {
        let request = v1::RebalanceRequest { at_once, ..v1::RebalanceRequest::default() };
        self.send_rebalance("rebalance the cluster", request).await
    }

    /// What [`Self::rebalance`] would do, as far as the responding node knows.
    ///
    /// # Errors
    /// If no server responds.
    pub async fn preview_rebalance(&self) -> Result<Vec<ReplicaMove>> {
        let request = v1::RebalanceRequest { validate_only: true, ..<_>::default() };
        self.send_rebalance("plan to rebalance the cluster", request).await
    }

    /// Cancels the planned moves and returns them. Moves that have already started run to
    /// completion.
    ///
    /// # Errors
    /// If the request does not reach the metadata group.
    pub async fn cancel_moves(&self) -> Result<Vec<ReplicaMove>> {
        let request = v1::RebalanceRequest { cancel: true, ..<_>::default() };
        self.send_rebalance("cancel planned moves", request).await
    }

    /// The racks whose nodes are preferred as leaders, sorted. Empty if there is no preference.
    ///
    /// # Errors
    /// If the request does not reach the metadata group.
    pub async fn leader_racks(&self) -> Result<Vec<String>> {
        Ok(self.shared.call("list the leader racks", v1::ListLeaderRacksRequest {}).await?.racks)
    }

    /// Replaces the racks whose nodes are preferred as leaders. An empty list removes the
    /// preference. The next rebalance moves the leaders.
    ///
    /// # Errors
    /// `INVALID_PLACEMENT` if a rack has no node.
    pub async fn set_leader_racks(&self, racks: Vec<String>) -> Result<()> {
        let request = v1::SetLeaderRacksRequest { racks, timeout_ms: 0 };
        self.shared.call("set the leader racks", request).await?;
        Ok(())
    }

    /// Starts to decommission the nodes that have none of the listed peer addresses. Repeat the
    /// request with `validate_only` to follow the progress.
    ///
    /// # Errors
    /// `INVALID_PLACEMENT` if no address belongs to a member, or if the remaining nodes cannot take
    /// over all replicas. Nothing is changed then.
    pub async fn scale(&self, request: ScaleRequest) -> Result<ScalePlan> {
        self.shared.call("scale the cluster", request).await
    }

    async fn send_rebalance(
        &self,
        action: &str,
        request: v1::RebalanceRequest,
    ) -> Result<Vec<ReplicaMove>> {
        let response = self.shared.call(action, request).await?;
        Ok(response.moves.into_iter().map(ReplicaMove::from_proto).collect())
    }
}
