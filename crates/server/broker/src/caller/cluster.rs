//! The permissions for nodes and shards: `inspect` to read, `operate` to change. An operation
//! that names a topic also needs `describe` on it. Dropping a future does not cancel a change.

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_access::AccessError;
use quipu_access::Action::{Describe, Inspect, Operate};
use quipu_runtime::Deadline;
use quipu_types::health::NodeWarning;
use quipu_types::{FormatLevel, NodeId, PartitionIndex, Progress, ShardId, TopicName};

use super::audit::AdminCall;
use super::{CLUSTER, Caller, Guarded};
use crate::AdminError;
use crate::cluster::ClusterDescription;
use crate::health::redact;
use crate::history::Charted;
use crate::levels::FinalizedLevel;
use crate::log_filter::LogFilterError;
use crate::nodes::{ClusterChangeError, MoveView, NodeChange, scale};
use crate::replica::{ReplicaError, ReplicaView};
use crate::summary::{Selection, Summary};
use crate::topics::{Destination, MovePartitions, TopicDescription};
use crate::transfer::TransferLeaderError;

type ChangeResult<T> = Result<T, Guarded<ClusterChangeError>>;

impl Caller {
    /// Describes the cluster without its topics, and the weaknesses of this node's security.
    /// Problems and warnings name only the topics that the caller may see.
    ///
    /// # Errors
    /// If the permission is missing.
    pub async fn describe_cluster(
        &self,
    ) -> Result<(ClusterDescription, Vec<NodeWarning>), AccessError> {
        self.require(Inspect, CLUSTER).await?;

        let rights = self.rights()?;
        // `describe:*` does not match an internal topic, but its name is no secret.
        let sees_topic = |name: &str| TopicName::is_reserved(name) || rights.allows(Describe, name);
        let sees_all_topics = rights.allows_prefix(Describe, "");

        let mut warnings = (self.gate.state.findings)();
        warnings.extend(self.gate.issuer_warnings());
        warnings.extend(self.broker().restorer().warnings(&sees_topic));
        warnings.extend(self.broker().inner.archiver.warnings(&sees_topic));
        if let Some(warning) = self.broker().erasure().warning() {
            warnings.push(warning);
        }

        let mut cluster = self.broker().describe_cluster();
        let problems = cluster.problems.into_iter();
        cluster.problems = problems.map(|it| redact(it, sees_topic, sees_all_topics)).collect();
        Ok((cluster, warnings))
    }

    /// This node's statistics of the topics and groups that the caller may see. The node's byte
    /// rates are included only if the caller has `inspect`.
    ///
    /// # Errors
    /// If the credential has ended.
    pub async fn summary(&self, selection: &Selection) -> Result<Summary, AccessError> {
        let rights = self.rights()?;
        let sees_topic = |name: &str| rights.allows(Describe, name);
        let sees_group = |name: &str| rights.may_see_group(name);
        let mut summary = self.broker().summary(selection, sees_topic, sees_group).await;
        if !rights.allows(Inspect, CLUSTER) {
            summary.traffic = None;
            if matches!(selection.chart, Some((Charted::Traffic, _))) {
                summary.chart = None;
            }
        }
        Ok(summary)
    }

    /// Checks `inspect`, for a front end that reports this node's settings.
    ///
    /// # Errors
    /// If the permission is denied.
    pub async fn require_inspect(&self) -> Result<(), AccessError> {
        self.require(Inspect, CLUSTER).await
    }

    /// Describes this node's replica of a partition.
    ///
    /// # Errors
    /// [`ReplicaError`].
    pub async fn describe_replica(
        &self,
        topic: &str,
        index: PartitionIndex,
        deadline: Deadline,
    ) -> Result<ReplicaView, Guarded<ReplicaError>> {
        self.require(Inspect, CLUSTER).await?;
        self.guard(Describe, topic, self.broker().describe_replica(topic, index, deadline)).await
    }

    /// The bounds and the checksum of this node's replica of a partition.
    ///
    /// # Errors
    /// [`ReplicaError`].
    pub async fn partition_checksum(
        &self,
        topic: &str,
        index: PartitionIndex,
        deadline: Deadline,
    ) -> Result<(Progress, u32), Guarded<ReplicaError>> {
        self.require(Inspect, CLUSTER).await?;
        self.guard(Describe, topic, self.broker().partition_checksum(topic, index, deadline)).await
    }

    /// Adds a filter to this node's configured log filter for `duration`, and returns the whole
    /// filter in effect. An empty filter restores the configured one.
    ///
    /// # Errors
    /// [`LogFilterError`]. A rejected request changes nothing.
    pub async fn set_log_filter(
        &self,
        filter: &str,
        duration: Duration,
    ) -> Result<String, Guarded<LogFilterError>> {
        let call = AdminCall::new("SetLogFilter", Operate, CLUSTER)
            .detail(format!("{filter:?} for {duration:?}"));
        self.guard_audited(call, async { self.broker().set_log_filter(filter, duration) }).await
    }

    /// Checks `operate`, before a front end selects the shards for [`Self::transfer_leader`].
    ///
    /// # Errors
    /// If the permission is denied.
    pub async fn require_operate(&self) -> Result<(), AccessError> {
        self.require(Operate, CLUSTER).await
    }

    /// Transfers the leadership of a shard to a node.
    ///
    /// # Errors
    /// [`TransferLeaderError`].
    pub async fn transfer_leader(
        &self,
        shard: ShardId,
        node: NodeId,
        deadline: Deadline,
    ) -> Result<(), Guarded<TransferLeaderError>> {
        let call = AdminCall::new("TransferLeader", Operate, CLUSTER)
            .detail(format!("shard {shard} to node {node}"));
        self.guard_audited(call, self.broker().transfer_leader(shard, node, deadline)).await
    }

    /// Starts moving partitions to other shards.
    ///
    /// # Errors
    /// [`AdminError`]. The call is always safe to retry.
    pub async fn move_partitions(
        &self,
        request: &MovePartitions,
        deadline: Deadline,
    ) -> Result<TopicDescription, Guarded<AdminError>> {
        let call = AdminCall::new("MovePartitions", Operate, CLUSTER)
            .detail(format!("topic {:?}: {}", request.name, destination_text(&request.to)))
            .dry_run(request.is_validate_only);
        self.audited(call, async {
            self.require(Operate, CLUSTER).await?;
            let moving = self.broker().move_partitions(request, deadline);
            self.guard(Describe, &request.name, moving).await
        })
        .await
    }

    /// Changes a node's state. Needs `operate`, except that `inspect` suffices for
    /// `NodeChange::CheckStop` and for a node that drains itself.
    ///
    /// # Errors
    /// [`ClusterChangeError`]. A rejected request changes nothing.
    pub async fn change_node(
        &self,
        node: NodeId,
        change: NodeChange,
        deadline: Deadline,
    ) -> ChangeResult<Vec<String>> {
        let is_check = change == NodeChange::CheckStop;
        let drains_itself =
            matches!(change, NodeChange::Drain { .. }) && self.principal().may_be(node);
        let action = if is_check || drains_itself { Inspect } else { Operate };
        let call = AdminCall::new("ChangeNode", action, CLUSTER)
            .detail(format!("node {node}: {}", change_text(change)));
        self.guard_audited(
            call.dry_run(is_check),
            self.broker().change_node(node, change, deadline),
        )
        .await
    }

    /// Compares the cluster's nodes with the addresses in `target`, and starts the changes that
    /// bring the cluster closer to that list.
    ///
    /// # Errors
    /// [`ClusterChangeError`]. A rejected request changes nothing.
    pub async fn scale(
        &self,
        target: &scale::Target,
        is_validate_only: bool,
        deadline: Deadline,
    ) -> ChangeResult<scale::Plan> {
        let scale::Target { addresses, remove_only, lower_replication } = target;
        let call = AdminCall::new("Scale", Operate, CLUSTER).detail(format!(
            "remove-only={remove_only} lower-replication={lower_replication} addresses={}",
            serde_json::json!(addresses)
        ));
        let scaling = self.broker().scale(target, is_validate_only, deadline);
        self.guard_audited(call.dry_run(is_validate_only), scaling).await
    }

    /// Starts moving the replicas of a shard.
    ///
    /// # Errors
    /// [`ClusterChangeError`]. A rejected request changes nothing.
    pub async fn move_replicas(
        &self,
        shard: ShardId,
        to: Vec<NodeId>,
        deadline: Deadline,
    ) -> ChangeResult<()> {
        let nodes: Vec<u64> = to.iter().map(|node| node.get()).collect();
        let call = AdminCall::new("MoveReplicas", Operate, CLUSTER)
            .detail(format!("shard {shard} to the nodes {nodes:?}"));
        self.guard_audited(call, self.broker().move_replicas(shard, to, deadline)).await
    }

    /// Plans the moves that balance replicas over the nodes, with at most `at_once` of them in
    /// progress, and returns them.
    ///
    /// # Errors
    /// [`ClusterChangeError`]. A rejected request changes nothing.
    pub async fn rebalance(
        &self,
        at_once: u32,
        is_validate_only: bool,
        deadline: Deadline,
    ) -> ChangeResult<Vec<MoveView>> {
        let call = AdminCall::new("Rebalance", Operate, CLUSTER).dry_run(is_validate_only);
        self.audited(call, async {
            self.require(Operate, CLUSTER).await?;
            if is_validate_only {
                return self.broker().preview_rebalance(deadline).await.map_err(Guarded::Failed);
            }
            self.broker().rebalance(at_once, deadline).await.map_err(Guarded::Failed)
        })
        .await
    }

    /// The racks whose nodes are preferred as leaders.
    ///
    /// # Errors
    /// If the metadata group does not respond.
    pub async fn leader_racks(&self, deadline: Deadline) -> ChangeResult<BTreeSet<String>> {
        self.require(Inspect, CLUSTER).await?;
        self.broker().leader_racks(deadline).await.map_err(Guarded::Failed)
    }

    /// Replaces the racks whose nodes are preferred as leaders.
    ///
    /// # Errors
    /// [`ClusterChangeError`]. A rejected request changes nothing.
    pub async fn set_leader_racks(
        &self,
        racks: BTreeSet<String>,
        deadline: Deadline,
    ) -> ChangeResult<()> {
        let call = AdminCall::new("SetLeaderRacks", Operate, CLUSTER)
            .detail(format!("racks={}", serde_json::json!(racks)));
        self.guard_audited(call, self.broker().set_leader_racks(racks, deadline)).await
    }

    /// Cancels the planned moves that have not started, and returns them.
    ///
    /// # Errors
    /// [`ClusterChangeError`].
    pub async fn cancel_moves(
        &self,
        is_validate_only: bool,
        deadline: Deadline,
    ) -> ChangeResult<Vec<MoveView>> {
        let call = AdminCall::new("Rebalance", Operate, CLUSTER)
            .detail("cancel the planned moves".to_owned())
            .dry_run(is_validate_only);
        self.audited(call, async {
            self.require(Operate, CLUSTER).await?;
            if is_validate_only {
                return Ok(self.broker().planned_moves());
            }
            self.broker().cancel_moves(deadline).await.map_err(Guarded::Failed)
        })
        .await
    }

    /// Lets nodes write the formats of a level. `None` means the newest level of any node.
    ///
    /// # Errors
    /// `LEVEL_UNSUPPORTED` lists the nodes that do not support the level.
    pub async fn finalize_level(
        &self,
        level: Option<FormatLevel>,
        is_validate_only: bool,
        deadline: Deadline,
    ) -> ChangeResult<FinalizedLevel> {
        let level = level.unwrap_or_else(|| self.broker().newest_level());
        let call = AdminCall::new("FinalizeLevel", Operate, CLUSTER)
            .detail(format!("level {level}"))
            .dry_run(is_validate_only);
        self.audited(call, async {
            self.require(Operate, CLUSTER).await?;
            let broker = self.broker();
            if is_validate_only {
                return broker.preview_finalize_level(level).map_err(Guarded::Failed);
            }
            broker.finalize_level(level, deadline).await.map_err(Guarded::Failed)
        })
        .await
    }
}

/// A change of a node, for the audit log.
fn change_text(change: NodeChange) -> String {
    let text = match change {
        NodeChange::Drain { span, until_restart, force } => {
            return format!("drain for {span:?} until-restart={until_restart} force={force}");
        }
        NodeChange::CheckStop => "check whether it may stop",
        NodeChange::Activate => "undrain",
        NodeChange::Decommission => "decommission",
        NodeChange::Replace => "replace",
        NodeChange::Expel => "expel",
        NodeChange::Shrink => "decommission, and lower the replication",
    };
    text.to_owned()
}

/// The destination of partitions, for the audit log.
fn destination_text(to: &Destination) -> String {
    match to {
        Destination::Replication(count) => format!("replication {count}"),
        Destination::Shards(shards) => {
            let moves = shards.iter().map(|(index, shard)| format!("{index} to shard {shard}"));
            format!("partition {}", Vec::from_iter(moves).join(", "))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_audit_log_describes_changes_without_the_names_of_types() {
        let span = Duration::from_secs(90);
        let drain = NodeChange::Drain { span, until_restart: false, force: true };
        assert_eq!(change_text(drain), "drain for 90s until-restart=false force=true");
        let to = Destination::Shards([(PartitionIndex::new(0), ShardId::new(4))].into());
        assert_eq!(destination_text(&to), "partition 0 to shard 4");
    }
}
