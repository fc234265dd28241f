//! The controller: the duties of the metadata group's leader.
//!
//! The task runs on every node but acts only on the leader. The controller only proposes commands
//! and requests leadership transfers. Both actions are harmless even if two nodes consider
//! themselves the leader at the same time.

mod drain;
mod exposure;
mod home;
mod liveness;
mod moves;
mod rebalance;
mod voters;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quipu_consensus::{CallError, ChangeMembersError, Consensus, RaftGroup, Role};
use quipu_runtime::{Clock, Deadline, grid};
use quipu_types::{NodeId, ReplicaId};

use crate::command::{Command, Outcome};
use crate::error::MetadataError;
use crate::handle::Metadata;
use crate::identity::Identity;
use crate::image::Image;
use crate::level;
use crate::metrics;
use crate::placement::Rule;
use crate::state_machine;
use crate::waiting::{COMMIT_TIMEOUT, wait_while};
use drain::Drain;
use home::PreferredLeaderTransfers;
use liveness::Liveness;
use rebalance::Rebalance;
pub(crate) use voters::voters_wanted;

/// Poll interval for changes that produce no new image, such as nodes going up or down.
const INTERVAL: Duration = Duration::from_millis(500);
/// How often a waiting step checks that it can still finish.
const STEP_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The controller of one node.
pub(crate) struct Controller {
    pub(crate) identity: Identity,
    pub(crate) metadata: Metadata,
    pub(crate) group: RaftGroup,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) clock: Clock,
    pub(crate) shards_per_node: u32,
    /// How long the cluster must be stable before automatic rebalancing starts. Zero disables it.
    pub(crate) rebalance_after: Duration,
    /// How long clients may be unable to reach a node after its start.
    pub(crate) dns_cache_time: Duration,
}

impl Controller {
    /// Reacts to image and leadership changes until cancelled.
    pub(crate) async fn run(self) {
        let mut images = self.metadata.watch();
        let mut raft_status = self.group.status();
        let mut liveness = Liveness::new(self.dns_cache_time);
        let mut preferred_leaders = PreferredLeaderTransfers::default();
        let mut drain = Drain::default();
        let mut rebalance = Rebalance::default();

        loop {
            // This node is the leader and has applied everything committed in earlier terms.
            let is_controller =
                raft_status.borrow_and_update().role == Role::Leader { is_ready: true };
            // Read after the role, so that a new controller does not act on an older image.
            let image = Arc::clone(&images.borrow_and_update());
            self.observe(&image, &mut liveness);

            let can_decide = is_controller && self.consensus.has_majority(&self.group);
            metrics::set_controller_is_leader(can_decide);

            if is_controller {
                self.form_or_grow_cluster(&image).await;
                drain.step(&self, &image, &liveness).await;
                voters::step(&self, &image, &liveness).await;
                moves::step(&self, &image, &liveness).await;
                preferred_leaders.step(&self, &image, &liveness).await;
                rebalance.step(&self, &image, &liveness).await;
            } else {
                preferred_leaders = PreferredLeaderTransfers::default();
                rebalance = Rebalance::default();
            }

            // A change made during the steps above wakes the loop immediately. All three arms are
            // cancel-safe.
            tokio::select! {
                Ok(()) = images.changed() => {}
                Ok(()) = raft_status.changed() => {}
                () = grid::sleep(INTERVAL) => {}
            }
        }
    }

    /// Maintains connections to all nodes and records which ones are alive.
    fn observe(&self, image: &Image, liveness: &mut Liveness) {
        for node in image.nodes.keys() {
            self.consensus.connect_peer(*node);
        }

        let consensus = &self.consensus;
        let now = self.clock.monotonic();
        let nodes = image.nodes.iter().map(|(node, record)| (*node, record.start));
        let alive_count = liveness.observe(nodes, |node| consensus.is_alive(node), now);
        metrics::set_cluster_nodes(alive_count, image.nodes.len().saturating_sub(alive_count));

        let members = self.group.members();
        let voters = members.iter().filter(|member| member.is_voter);
        exposure::report(image, voters.map(|member| member.node).collect());
    }

    async fn form_or_grow_cluster(&self, image: &Image) {
        if !image.is_formed() {
            self.form_cluster().await;
            return;
        }
        self.add_learners(image).await;
        if let Some(replication_factor) = factor_needing_shards(image) {
            self.create_shards(replication_factor).await;
        }
    }

    /// Proposes the cluster's first command. The founders were agreed on before the Raft group was
    /// formed.
    async fn form_cluster(&self) {
        let command = Command::FormCluster {
            cluster: self.identity.cluster(),
            founders: self.identity.founders(),
            shards_per_node: self.shards_per_node,
            level: level::own().max,
        };
        match self.propose(command).await {
            Ok(_) => tracing::info!(cluster = %self.identity.cluster(), "the cluster is formed"),
            Err(error) => tracing::warn!(%error, "the cluster is not formed yet; retrying"),
        }
    }

    /// Adds non-voting nodes as learners, so that they also have the image.
    async fn add_learners(&self, image: &Image) {
        let Some(leadership) = self.group.leadership() else { return };
        let members: Vec<ReplicaId> =
            self.group.members().iter().map(|member| member.replica).collect();

        for &node in image.nodes.keys() {
            let Some(replica) = image.metadata_replica(node) else { continue };
            if members.contains(&replica) || !self.consensus.is_alive(node) {
                continue;
            }
            match self.group.add_learner(leadership, replica, node).await {
                Ok(()) => tracing::info!(%node, "added node to the metadata group as a learner"),
                Err(ChangeMembersError::NotLeader { .. } | ChangeMembersError::Stopped) => return,
                Err(
                    error @ (ChangeMembersError::Refused(_) | ChangeMembersError::LeadershipLost),
                ) => tracing::debug!(%node, %error, "cannot add node to the metadata group yet"),
            }
        }
    }

    async fn create_shards(&self, replication_factor: u8) {
        match self
            .propose(Command::CreateShards { replication_factor, rule: Rule::LeastLoaded })
            .await
        {
            Ok(Outcome::ShardsCreated(shards)) => {
                tracing::info!(class = replication_factor, count = shards.len(), "created shards");
            }
            Ok(_) => {}
            Err(error) => {
                tracing::warn!(class = replication_factor, %error, "cannot create shards; retrying")
            }
        }
    }

    async fn propose(&self, command: Command) -> Result<Outcome, MetadataError> {
        let can_decide =
            || self.metadata.is_controller() && self.consensus.has_majority(&self.group);
        let proposal = self.metadata.propose(command, Deadline::after(&self.clock, COMMIT_TIMEOUT));
        let result = wait_while(STEP_CHECK_INTERVAL, can_decide, proposal).await;
        result.unwrap_or(Err(MetadataError::Deadline))
    }

    /// Calls a node, and waits while it is alive, because a leadership transfer needs flushes.
    async fn call(&self, node: NodeId, kind: u32, payload: Bytes) -> Result<Bytes, CallError> {
        let deadline = Deadline::after(&self.clock, COMMIT_TIMEOUT);
        let call = self.consensus.call(node, kind, payload, deadline);
        let result = wait_while(STEP_CHECK_INTERVAL, || self.consensus.is_alive(node), call).await;
        result.unwrap_or(Err(CallError::Deadline))
    }
}

/// Returns a replication factor that needs more shards. The candidates are the cluster's default
/// factor and every factor that already has shards. A factor that a topic uses already has shards,
/// but may need more after nodes have joined. Returns `None` until all founders have registered, so
/// that the shards of those nodes are created together.
fn factor_needing_shards(image: &Image) -> Option<u8> {
    if image.pending_founders() > 0 {
        return None;
    }
    let mut factors: Vec<u8> =
        image.shards.values().map(|shard| shard.replication_factor).collect();
    factors.push(image.default_replication());
    factors.sort_unstable();
    factors.dedup();

    // Leaderships are balanced by weight, so some nodes may permanently lead fewer than
    // `shards_per_node` shards. Cap the total number of shards. Otherwise new shards would be
    // created for those nodes indefinitely.
    factors.into_iter().find(|replication_factor| {
        image.shard_deficit(*replication_factor) > 0
            && !state_machine::missing_shards(image, *replication_factor, Rule::LeastLoaded)
                .is_empty()
    })
}

#[cfg(test)]
mod tests {
    use quipu_types::{NodeId, ShardId};

    use super::*;
    use crate::image::tests::node_record;
    use crate::image::{NodeState, ShardRecord};

    #[test]
    fn uneven_leaderships_do_not_cause_endless_shard_creation() {
        let mut image = Image { shards_per_node: 2, ..Image::default() };
        for node in 1..=3 {
            image.nodes.insert(NodeId::new(node), node_record(NodeState::Active));
        }
        let mut replica = 0;
        for (id, nodes) in (1..).zip([[1, 2, 3], [2, 3, 1], [2, 1, 3], [2, 3, 1], [3, 1, 2]]) {
            let replicas = nodes.map(|node| {
                replica += 1;
                (ReplicaId::new(replica), NodeId::new(node))
            });
            image.insert_shard(ShardId::new(id), ShardRecord::new(replicas.to_vec(), 3));
        }
        assert_eq!(factor_needing_shards(&image), Some(3), "only five of six shards exist");
        let last = image.shards[&ShardId::new(2)].clone();
        image.insert_shard(ShardId::new(6), last);
        assert_eq!(
            factor_needing_shards(&image),
            None,
            "node 1 leads only one shard, but the total is sufficient"
        );
    }
}
