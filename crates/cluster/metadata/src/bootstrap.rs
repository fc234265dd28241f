//! Bootstrap: how a node joins or forms its cluster, starting from its data directory.
//!
//! A node that already belongs to a cluster opens its replica of the metadata group and registers.
//! A *fresh* node, which belongs to no cluster yet, polls the other nodes for their bootstrap
//! status. If it finds an existing cluster, it joins that cluster. Otherwise the node with the
//! lowest id forms a cluster, once every node in the bootstrap list has responded that it is fresh
//! and has the same list. The listed nodes become the *founders*. The node with the lowest id
//! generates the cluster id, persists it with the directory id of every founder, and initializes
//! the metadata group. The other nodes then discover the cluster and join it.
//!
//! This is safe because:
//! - Only one node may form the cluster, and only if all listed nodes agree, so one list never
//!   produces two clusters.
//! - The members of a cluster keep dialing a node that lost its disk, and reject it. A fresh node
//!   waits briefly for such connections before it forms a cluster.
//! - The cluster id is durable before the Raft group is initialized, so bootstrap resumes after a
//!   crash between those two steps.
//! - If a founder returns with a different data directory (a wiped disk), every node rejects it
//!   before it can vote a second time under its old id.
//!
//! A node without a configured id runs an [`Enrolment`] first, and arrives here as a member.

mod discover;
mod duplicate;
mod enrol;
mod error;
mod introduction;
mod permit;
mod phase;
mod settings;
mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quipu_consensus::{
    Consensus, InitializeError, OpenRaftGroupError, PeerStatus, RaftGroup, Rejection,
};
use quipu_journal::RaftGroupJournal;
use quipu_runtime::{Clock, Deadline, OnExit, StopReason, TaskGroup};
use quipu_types::{ClusterId, NodeId, ReplicaId, ShardId};

use crate::admission::Admission;
use crate::calls;
use crate::controller::{Controller, voters_wanted};
use crate::error::MetadataError;
use crate::handle::Metadata;
use crate::identity::{Founder, Identity};
use crate::image::Image;
use crate::level;
use crate::metrics;
use crate::rebuild;
use crate::replica::{Images, MetadataStateMachine};
use crate::waiting::COMMIT_TIMEOUT;

pub use enrol::{Enrolled, Enrolment};
pub use error::BootstrapError;
pub use permit::FormPermit;
use phase::Phase;
pub use settings::Settings;

/// How often a registering node reports what it waits for, and checks whether its peers reject it.
const REGISTER_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Rejections lasting this long are treated as permanent.
const PERMANENT_REJECTION_AFTER: Duration = Duration::from_secs(10);
/// How often a running node checks whether its peers reject it.
const REJECTION_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The startup phase that a member reports while it registers.
const NO_MAJORITY: &str = "waiting for a majority of the metadata group";

/// The dependencies needed to start the metadata subsystem.
#[derive(Debug)]
pub struct Bootstrap {
    /// The identity of the data directory.
    pub identity: Identity,
    /// The node's consensus layer.
    pub consensus: Arc<Consensus>,
    /// The metadata group's part of the journal.
    pub journal: RaftGroupJournal,
    /// The state machine, as of its last checkpoint.
    pub machine: MetadataStateMachine,
    /// Where the state machine publishes its images.
    pub images: Images,
    /// The node's clock.
    pub clock: Clock,
    /// The node's tasks.
    pub tasks: TaskGroup,
    /// The operator's configuration.
    pub settings: Settings,
}

/// The bootstrap state without the state machine and the journal, which are handed to the Raft
/// group.
struct Node {
    identity: Identity,
    consensus: Arc<Consensus>,
    clock: Clock,
    settings: Settings,
    /// When each peer started rejecting this node, as monotonic time since the clock's start.
    rejected_since: BTreeMap<NodeId, Duration>,
}

impl Bootstrap {
    /// Joins or forms the cluster. Resolves once the node is registered and its local image shows
    /// the registration. `progress` is called with what the node is currently waiting for.
    ///
    /// `serve_peers` must start the peer listener. It is called once the admission policy is
    /// installed. An earlier listener would reject founders, and accept removed nodes.
    ///
    /// Waits without a timeout for the other nodes and for a quorum. Dropping the future leaves the
    /// Raft group open; [`Consensus::shutdown`] closes it.
    ///
    /// # Errors
    /// Fails only when an operator must intervene. Each message says what to do.
    pub async fn run(
        self,
        serve_peers: impl FnOnce(),
        progress: impl Fn(&str) + Sync,
    ) -> Result<Metadata, BootstrapError> {
        let mut phase = Phase::new(&progress);
        let Self { identity, consensus, journal, machine, images, clock, tasks, settings } = self;

        let admission = Admission::new(identity.clone(), images.clone());
        consensus.set_hello_policy(Arc::new(admission));
        calls::serve_transfers(&consensus);
        status::serve(&consensus, &identity, &images, &settings.bootstrap);
        let metadata = Metadata::new(images.clone(), Arc::clone(&consensus), clock.clone());
        rebuild::serve(&consensus, &metadata, &clock);
        introduction::serve(&consensus, &identity, &metadata, &clock, &settings);
        serve_peers();

        let mut node =
            Node { identity, consensus, clock, settings, rejected_since: BTreeMap::new() };
        node.connect(&images);
        if node.identity.is_member() {
            node.wait_until_no_duplicate(&images, &mut phase).await?;
        } else {
            node.find_cluster(&mut phase).await?;
        }
        node.settings.form_permit.use_up().await;
        metrics::set_cluster(node.identity.cluster());

        let group = node.open_group(journal, machine).await?;
        node.form_group(&group).await?;
        let controller = Controller {
            identity: node.identity.clone(),
            metadata: metadata.clone(),
            group,
            consensus: Arc::clone(&node.consensus),
            clock: node.clock.clone(),
            shards_per_node: node.settings.shards_per_node,
            rebalance_after: node.settings.rebalance_after,
            dns_cache_time: node.settings.dns_cache_time,
        };
        tasks.spawn("controller", OnExit::StopNode, controller.run());

        if let Err(error) = node.register(&metadata, &mut phase).await {
            return Err(node.record_removal(error).await);
        }
        // A founder's registration can precede the command that lists the founders. Without that
        // list, a new topic would get too few replicas.
        let is_founder = node.identity.founders().iter().any(|it| it.node == node.identity.node());
        if node.identity.is_rebuilt() || is_founder && !images.image().is_formed() {
            phase.enter("waiting for the metadata of the cluster".to_owned());
            node.wait_for_own_replicas(&images).await;
        }
        node.warn_about_ignored_settings(&images.image());

        let watch =
            rebuild::watch(node.identity.node(), metadata.clone(), Arc::clone(&node.consensus));
        tasks.spawn("rebuild-watch", OnExit::StopNode, watch);

        let identity = node.identity.clone();
        tokio::task::spawn_blocking(move || identity.note_registered())
            .await
            .map_err(|_| BootstrapError::Stopping)??;

        level::recorder::spawn(node.identity.clone(), &metadata, &tasks);
        let fatal = tasks.fatal().clone();
        tasks.spawn("rejections", OnExit::StopNode, async move {
            let error = node.wait_for_permanent_rejection(&images).await;
            let error = node.record_removal(error).await;
            fatal.stop(stop_reason(&error));
        });
        Ok(metadata)
    }
}

impl Node {
    fn connect(&self, images: &Images) {
        let image = images.image();
        for (node, _) in &self.settings.bootstrap {
            if !image.removed.contains_key(node) {
                self.consensus.connect_peer(*node);
            }
        }
        for node in image.nodes.keys() {
            self.consensus.connect_peer(*node);
        }
    }

    fn warn_about_ignored_settings(&self, image: &Image) {
        let configured = self.settings.shards_per_node;
        let used = image.shards_per_node;
        if image.is_formed() && configured != used {
            tracing::warn!(
                configured,
                used,
                "cluster.shards-per-node is ignored: it was fixed when the cluster was formed"
            );
        }
    }

    /// Joins an existing cluster, or forms one.
    async fn find_cluster(&mut self, phase: &mut Phase<'_>) -> Result<(), BootstrapError> {
        metrics::set_waiting_for_cluster();
        let (cluster, founders) = self.discover(phase).await?;

        let identity = self.identity.clone();

        tokio::task::spawn_blocking(move || identity.adopt_cluster(cluster, founders))
            .await
            .map_err(|_| BootstrapError::Stopping)??;
        self.consensus.adopt_cluster(cluster);
        tracing::info!(%cluster, "this node belongs to a cluster");
        Ok(())
    }

    async fn open_group(
        &self,
        journal: RaftGroupJournal,
        machine: MetadataStateMachine,
    ) -> Result<RaftGroup, OpenRaftGroupError> {
        let replica = self.identity.replica();
        let machine = Box::new(machine);
        self.consensus.open_group(ShardId::METADATA, replica, journal, machine).await
    }

    /// Initializes the metadata group if this node is the first founder and did not already do so
    /// before a restart.
    async fn form_group(&self, group: &RaftGroup) -> Result<(), InitializeError> {
        let founders = self.identity.founders();
        let is_first = founders.first().is_some_and(|first| first.node == self.identity.node());
        // A rebuilt node has lost its replica of the Raft group, so the Raft group looks
        // uninitialized to it. The node must not initialize the Raft group a second time.
        if !is_first || self.identity.is_rebuilt() || group.is_initialized() {
            return Ok(());
        }
        match group.initialize(voters(&founders)).await {
            Ok(()) | Err(InitializeError::Already) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Registers this start with the cluster, retrying until it succeeds.
    async fn register(
        &mut self,
        metadata: &Metadata,
        phase: &mut Phase<'_>,
    ) -> Result<(), BootstrapError> {
        let registration = self.settings.registration(&self.identity);
        phase.enter(NO_MAJORITY.to_owned());

        let clock = self.clock.clone();
        let start_attempt = || {
            let deadline = Deadline::after(&clock, COMMIT_TIMEOUT);
            Box::pin(metadata.register_node(registration.clone(), deadline))
        };
        let mut attempt = start_attempt();
        loop {
            let result = tokio::time::timeout(REGISTER_CHECK_INTERVAL, attempt.as_mut()).await;
            match result {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(MetadataError::Refused(refusal))) => return Err(refusal.into()),
                Ok(Err(error)) => {
                    tracing::debug!(%error, "not registered yet; retrying");
                    attempt = start_attempt();
                }
                // The attempt continues, because a new one would wait for a commit of its own.
                Err(_) => {}
            }
            phase.wait_for_nodes(NO_MAJORITY, &self.consensus);
            self.check_rejections(NodeStage::Starting, metadata.image().as_ref())?;
        }
    }

    /// Waits until the local image is formed and lists this node's current replicas. Until then it
    /// may list the replicas that were lost.
    async fn wait_for_own_replicas(&self, images: &Images) {
        let node = self.identity.node();
        let own_replica = self.identity.replica();
        let mut images = images.watch();
        let current_image = images.wait_for(|image| {
            image.is_formed() && image.metadata_replica(node) == Some(own_replica)
        });
        if current_image.await.is_err() {
            tracing::debug!("the metadata group has stopped; the node is shutting down");
        }
    }

    /// Resolves when this node must stop because its peers reject it. This can happen after
    /// startup. For example, the data directory of a member of a larger cluster may have been
    /// replaced with the directory of a single-node cluster. The node then starts serving without
    /// contacting any peer.
    async fn wait_for_permanent_rejection(&mut self, images: &Images) -> BootstrapError {
        loop {
            tokio::time::sleep(REJECTION_CHECK_INTERVAL).await;
            if let Err(rejected) = self.check_rejections(NodeStage::Serving, &images.image()) {
                return rejected;
            }
        }
    }

    /// If `error` reports a removal and the node may join again, records the removal for the next
    /// [`Enrolment`]. Returns the error to report.
    async fn record_removal(&self, error: BootstrapError) -> BootstrapError {
        if !self.settings.rejoins || !error.is_removal() {
            return error;
        }

        // A failure must not replace the error: a serving node would exit instead of staying idle,
        // and its restart would undo the removal.
        let identity = self.identity.clone();
        let recorded = tokio::task::spawn_blocking(move || identity.note_removed()).await;
        if let Ok(Err(error)) = recorded {
            tracing::warn!(%error, "the removal of this node could not be recorded");
        }
        BootstrapError::Removed { node: self.identity.node() }
    }

    /// Fails when too many of the current cluster nodes keep rejecting this node. One rejection is
    /// generally not enough, because the rejecting peer may itself be at fault.
    fn check_rejections(&mut self, stage: NodeStage, image: &Image) -> Result<(), BootstrapError> {
        let now = self.clock.monotonic();
        let others = self.other_nodes(image);

        let mut rejecting_peers = self.consensus.peers();
        rejecting_peers.retain(|peer| {
            others.contains(&peer.node)
                && peer.rejected_by.as_ref().is_some_and(Rejection::is_final)
        });
        // A removed node must become idle, so no other rejection may make it fail first.
        let is_removed = rejecting_peers.iter().any(PeerStatus::reports_removal);
        if is_removed {
            rejecting_peers.retain(PeerStatus::reports_removal);
        }
        let mut rejections: Vec<(NodeId, Rejection)> = rejecting_peers
            .into_iter()
            .filter_map(|peer| Some((peer.node, peer.rejected_by?)))
            .collect();

        let previous = std::mem::take(&mut self.rejected_since);
        for (node, _) in &rejections {
            self.rejected_since.insert(*node, previous.get(node).copied().unwrap_or(now));
        }

        rejections.retain(|(node, _)| {
            now.saturating_sub(self.rejected_since[node]) >= PERMANENT_REJECTION_AFTER
        });
        stage.check(&rejections, others.len())
    }

    /// The peers whose rejections count: current members and nodes in the bootstrap list, except
    /// removed and expelled ones. A node without a cluster also counts every peer that treats it as
    /// a member.
    fn other_nodes(&self, image: &Image) -> BTreeSet<NodeId> {
        let configured = self.settings.bootstrap.iter().map(|(node, _)| *node);
        let mut others: BTreeSet<NodeId> = configured.chain(image.nodes.keys().copied()).collect();
        if !self.identity.is_member() {
            others.extend(self.consensus.peers().into_iter().map(|peer| peer.node));
        }
        others.remove(&self.identity.node());
        without_shut_out(others, image)
    }
}

fn without_shut_out(mut nodes: BTreeSet<NodeId>, image: &Image) -> BTreeSet<NodeId> {
    nodes.retain(|node| !image.is_shut_out(*node));
    nodes
}

fn stop_reason(error: &BootstrapError) -> StopReason {
    if error.is_removal() {
        StopReason::Removed(error.to_string())
    } else {
        StopReason::Failed(error.to_string())
    }
}

/// The lifecycle stage of a node, which determines how many rejections stop it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NodeStage {
    /// The node is not serving clients yet.
    Starting,
    /// The node is serving. It stops only if the peers that reject it are a majority of the whole
    /// cluster. The size of the cluster includes this node.
    Serving,
}

impl NodeStage {
    /// Fails if the permanent rejections from some of `others` peers stop this node.
    fn check(
        self,
        rejections: &[(NodeId, Rejection)],
        others: usize,
    ) -> Result<(), BootstrapError> {
        // This process may be running on a copy of the data directory. Peers may have admitted it
        // at first, and have started to reject it since the legitimate process connected.
        if self == Self::Starting
            && let Some((_, why)) = rejections.iter().find(|(_, why)| why.is_duplicate())
        {
            return Err(BootstrapError::Duplicate { why: why.clone() });
        }

        for (node, why) in rejections {
            // A removed node must not serve clients with outdated users and rules. One report is
            // enough: a removal is final, and peers that were removed with it do not know of it.
            if why.is_removal() || self.must_stop(rejections.len(), others) {
                return Err(BootstrapError::RejectedByPeer { node: *node, why: why.clone() });
            }
        }
        Ok(())
    }

    /// Whether `rejections` out of `others` peers are enough to stop this node.
    const fn must_stop(self, rejections: usize, others: usize) -> bool {
        match self {
            Self::Starting => 2 * rejections > others,
            Self::Serving => 2 * rejections > others + 1,
        }
    }
}

/// Returns the founders that become voters. The remaining founders become learners.
fn voters(founders: &[Founder]) -> Vec<(ReplicaId, NodeId)> {
    founders
        .iter()
        .take(voters_wanted(founders.len()))
        .map(|founder| (ReplicaId::new(founder.node.get()), founder.node))
        .collect()
}

fn is_nil(cluster: ClusterId) -> bool {
    cluster == ClusterId::default()
}

#[cfg(test)]
mod tests {
    use quipu_consensus::IdentityConflict;
    use quipu_types::DirectoryId;

    use super::*;

    #[test]
    fn a_metadata_group_has_at_most_five_voters() {
        let founders: Vec<Founder> = (1..=7)
            .map(|node| Founder { node: NodeId::new(node), directory: DirectoryId::default() })
            .collect();
        let counts: Vec<usize> = (1..=7).map(|nodes| voters(&founders[..nodes]).len()).collect();
        assert_eq!(counts, [1, 1, 3, 3, 5, 5, 5]);
        assert_eq!(voters(&founders)[0], (ReplicaId::new(1), NodeId::new(1)));
    }

    #[test]
    fn one_rejection_never_stops_a_serving_node() {
        let starting = NodeStage::Starting;
        let serving = NodeStage::Serving;
        assert!(starting.must_stop(1, 1) && !starting.must_stop(1, 2) && starting.must_stop(2, 2));
        assert!(!serving.must_stop(1, 1) && !serving.must_stop(1, 2) && serving.must_stop(2, 2));
        assert!(!serving.must_stop(2, 4) && serving.must_stop(3, 4));
    }

    #[test]
    fn a_removed_node_stops_even_if_only_one_node_remains() {
        let removal = Rejection::Conflict(IdentityConflict::Removed { node: NodeId::new(2) });
        let rejections = [(NodeId::new(1), removal)];
        for stage in [NodeStage::Starting, NodeStage::Serving] {
            for removed_with_it in 0..5 {
                assert!(stage.check(&rejections, 1 + removed_with_it).unwrap_err().is_removal());
            }
        }
    }

    #[test]
    fn the_rejections_of_an_expelled_node_do_not_count() {
        let [member, expelled] = [2, 3].map(NodeId::new);
        let mut image = Image::default();
        image.expelled.insert(expelled);

        let peers = BTreeSet::from([member, expelled]);
        assert_eq!(without_shut_out(peers, &image), BTreeSet::from([member]));
    }
}
