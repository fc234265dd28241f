//! The health of this node and of the cluster.
//!
//! This file collects the problems. `quorum` decides which shards have a majority, and `stopping`
//! decides whether they would keep it if a node stopped.

mod quorum;
mod redaction;
mod stopping;

use std::collections::BTreeMap;

use quipu_consensus::{Full, MemberProgress, PeerStatus, Rejection, Role};
use quipu_metadata::Image;
use quipu_shard::Shard;
use quipu_types::health::{MissingVoters, Problem, RejectionCause};
use quipu_types::{NodeId, ShardId};

pub use self::quorum::{Isolation, LostMajority, TargetDown};
pub(crate) use self::redaction::redact;
use self::redaction::redact_for_metrics_port;
pub(crate) use self::stopping::serve_peers;
use crate::{Broker, metrics};

/// The inputs to the cluster health check, as this node sees them at one moment.
#[derive(Debug, Default)]
pub(crate) struct HealthSnapshot {
    /// Set if this node is removed or cut off. The other fields then show only its own view, in
    /// which healthy nodes appear to be down.
    pub(crate) isolation: Option<Isolation>,
    /// Nodes that do not respond to this node, with their addresses.
    pub(crate) down: BTreeMap<NodeId, String>,
    /// The reason why a node is unreachable, where it is known.
    pub(crate) reasons: BTreeMap<NodeId, String>,
    /// Founding nodes that have not registered yet.
    pub(crate) unregistered: Vec<NodeId>,
    /// Connection rejections between this node and its peers, in either direction.
    pub(crate) rejections: Vec<Problem>,
    /// Shards by id.
    pub(crate) shards: BTreeMap<ShardId, ShardHealth>,
    /// Whether the metadata group has a leader.
    pub(crate) has_controller: bool,
    /// The voters that the metadata group lacks for a quorum.
    pub(crate) missing_voters: Option<MissingVoters>,
    /// Whether this node is registered.
    pub(crate) is_registered: bool,
    /// Nodes that lost their replicas, with the number of replicas that still have to be replaced.
    pub(crate) rebuilding: BTreeMap<NodeId, usize>,
    /// Shards this node could not open, with the reason.
    pub(crate) unopened: BTreeMap<ShardId, String>,
    /// Shards that stopped on this node at an entry that cannot be applied.
    pub(crate) ended: Vec<Problem>,
    /// The reason why this node rejects writes, if it does.
    pub(crate) full: Option<Full>,
    /// Corruption on this node that could not be repaired.
    pub(crate) damages: Vec<Problem>,
    /// Problems that other parts of this node have found.
    pub(crate) reported: Vec<Problem>,
}

/// The state of one shard in a `HealthSnapshot`.
#[derive(Debug, Default)]
pub(crate) struct ShardHealth {
    pub(crate) has_leader: bool,
    pub(crate) partitions: usize,
    /// The nodes that count towards the quorum. While replicas are being moved, the voters differ
    /// from the target nodes.
    pub(crate) voters: Vec<NodeId>,
    /// If this node is the leader, the followers from which it has received no response.
    pub(crate) silent: Vec<NodeId>,
    /// Number of partitions whose `min-insync` is above the number of live voters.
    pub(crate) below_min_insync: usize,
}

impl HealthSnapshot {
    /// Number of partitions whose shard has no leader that can commit.
    pub(crate) fn leaderless_partitions(&self) -> usize {
        self.count_partitions(|shard| !self.is_led(shard))
    }

    /// Number of partitions in the shards for which `is_counted` holds.
    fn count_partitions(&self, is_counted: impl Fn(&ShardHealth) -> bool) -> usize {
        self.shards.values().filter(|shard| is_counted(shard)).map(|shard| shard.partitions).sum()
    }

    /// Whether a shard has a leader and a quorum of its voters is reachable. Both are checked
    /// because a leader without a quorum does not step down. A single voter is its own quorum, even
    /// if only other nodes can reach it.
    fn is_led(&self, shard: &ShardHealth) -> bool {
        let live_voters = shard.voters.iter().filter(|node| !self.down.contains_key(node)).count();
        shard.has_leader && (shard.voters.len() == 1 || live_voters > shard.voters.len() / 2)
    }

    /// Number of partitions whose shard has an unresponsive replica.
    pub(crate) fn under_replicated_partitions(&self) -> usize {
        self.count_partitions(|shard| {
            !shard.silent.is_empty() || shard.voters.iter().any(|node| self.down.contains_key(node))
        })
    }

    /// Number of under-replicated partitions that have no quorum or would lose it with one more
    /// failure.
    pub(crate) fn at_risk_partitions(&self) -> usize {
        self.count_partitions(|shard| {
            let voters = shard.voters.len();
            let majority = voters / 2 + 1;
            let missing_voters = self.count_missing_voters(shard);
            missing_voters > 0 && voters.saturating_sub(missing_voters) <= majority
        })
    }

    /// Number of a shard's voters that do not respond.
    fn count_missing_voters(&self, shard: &ShardHealth) -> usize {
        shard
            .voters
            .iter()
            .filter(|&node| self.down.contains_key(node) || shard.silent.contains(node))
            .count()
    }

    /// All current problems.
    pub(crate) fn problems(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        if let Some(isolation) = &self.isolation {
            problems.push(isolation.problem());
        }
        if matches!(self.isolation, Some(Isolation::Removed { .. })) {
            return problems;
        }

        if !self.has_controller {
            problems.push(match self.missing_voters.clone() {
                Some(missing) => Problem::NoMetadataMajority { missing },
                None => Problem::NoMetadataLeader,
            });
        }
        if !self.is_registered {
            problems.push(Problem::NotRegistered);
        }
        if self.shards.is_empty() {
            problems.push(Problem::NoShards);
        }

        for &node in &self.unregistered {
            problems.push(Problem::FounderNotRegistered { node });
        }
        for (&node, address) in &self.down {
            let reason = self.reasons.get(&node).cloned();
            problems.push(Problem::NodeDown { node, address: address.clone(), reason });
        }
        problems.extend(self.rejections.iter().cloned());

        problems.extend(self.shards.iter().filter_map(|(id, shard)| self.outage(*id, shard)));
        let partitions = self.under_replicated_partitions();
        if partitions > 0 {
            problems.push(Problem::UnderReplicated { partitions });
        }

        for (&node, &replicas_left) in &self.rebuilding {
            problems.push(Problem::Rebuilding { node, replicas_left });
        }
        problems.extend(self.own_problems());
        problems
    }

    /// Why clients cannot write to some partitions of a shard.
    fn outage(&self, shard: ShardId, health: &ShardHealth) -> Option<Problem> {
        if !health.has_leader {
            Some(Problem::NoLeader { shard, partitions: health.partitions })
        } else if !self.is_led(health) {
            Some(Problem::NoMajority { shard, partitions: health.partitions })
        } else if health.below_min_insync > 0 && health.voters.len() > 1 {
            Some(Problem::BelowMinInsync { shard, partitions: health.below_min_insync })
        } else {
            None
        }
    }

    /// Problems that prevent this node itself from working.
    fn own_problems(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        for (&shard, reason) in &self.unopened {
            problems.push(Problem::OpenFailed { shard, reason: reason.clone() });
        }
        problems.extend_from_slice(&self.ended);

        if let Some(space) = self.full {
            problems.push(Problem::DiskFull { space });
        }
        problems.extend_from_slice(&self.damages);
        problems.extend_from_slice(&self.reported);
        problems
    }
}

const fn rejection_cause(rejection: &Rejection) -> RejectionCause {
    if rejection.is_duplicate() {
        RejectionCause::Duplicate
    } else if matches!(rejection, Rejection::Unknown { .. }) {
        RejectionCause::Other
    } else {
        RejectionCause::Identity
    }
}

impl Broker {
    /// Collects the inputs to the health check.
    pub(crate) fn health_snapshot(&self, image: &Image) -> HealthSnapshot {
        let consensus = &self.node.consensus;
        let down = image.nodes.iter().filter(|(node, _)| !consensus.is_alive(**node));

        let mut reasons = BTreeMap::new();
        let mut rejections = Vec::new();
        for peer in consensus.peers() {
            if image.removed.contains_key(&peer.node) {
                continue;
            }
            if let Some(reason) = &peer.unreachable {
                reasons.insert(peer.node, reason.clone());
            }
            if let Some(problem) = self.rejection(peer) {
                rejections.push(problem);
            }
        }
        rejections.extend(self.returned_nodes(image));

        let is_known =
            |node: &NodeId| image.nodes.contains_key(node) || image.removed.contains_key(node);
        let unregistered = image.founders.keys().filter(|node| !is_known(node));
        let shards = image.shards.keys().filter(|shard| **shard != ShardId::METADATA);

        HealthSnapshot {
            isolation: self.check_isolation(image).err(),
            down: down.map(|(node, record)| (*node, record.address_peer.clone())).collect(),
            unregistered: unregistered.copied().collect(),
            reasons,
            rejections,
            shards: shards.map(|shard| (*shard, self.shard_health(image, *shard))).collect(),
            has_controller: self.has_controller(),
            missing_voters: self.node.metadata.missing_voters(),
            is_registered: image.nodes.contains_key(&self.node.id),
            rebuilding: self.node.metadata.rebuilding(),
            unopened: self.inner.hosting.unopened(),
            ended: self.inner.hosting.ended(),
            full: self.node.consensus.disk().full(),
            damages: self.inner.hosting.unrepaired(image),
            reported: self.reported_problems(image),
        }
    }

    fn has_controller(&self) -> bool {
        let consensus = &self.node.consensus;
        match consensus.group(ShardId::METADATA) {
            Some(group) => {
                self.node.known_leader_of(ShardId::METADATA).is_some()
                    && consensus.has_majority(&group)
            }
            None => self.node.leader_of(ShardId::METADATA).is_some(),
        }
    }

    /// A problem for each replaced node that runs again while its successor is down.
    fn returned_nodes(&self, image: &Image) -> Vec<Problem> {
        let consensus = &self.node.consensus;
        let mut problems = Vec::new();
        for &old in image.nodes.keys() {
            if consensus.is_alive(old)
                && let Some(new) = image.successor(old)
                && !consensus.is_up(new)
            {
                problems.push(Problem::ReplacedNodeReturned { old, new });
            }
        }
        problems
    }

    /// The problems that other parts of this node have found.
    fn reported_problems(&self, image: &Image) -> Vec<Problem> {
        let outside_broker = self.inner.reporter.get().map(|check| check()).unwrap_or_default();
        outside_broker
            .into_iter()
            .chain(self.hung_disk())
            .chain(self.expired_certificates())
            .chain(self.advertised().problems())
            .chain(self.shared_address(image))
            .chain(self.stalled_moves(image))
            .chain(self.node.clock_problem())
            .chain(self.queues().problem())
            .chain(self.inner.indexes.problem())
            .chain(self.inner.archiver.problems())
            .collect()
    }

    fn hung_disk(&self) -> Option<Problem> {
        self.node.consensus.is_disk_hung().then_some(Problem::DiskHung)
    }

    /// The rejection between this node and a peer, in either direction.
    fn rejection(&self, peer: PeerStatus) -> Option<Problem> {
        let node = peer.node;
        if let Some(reason) = peer.rejected_by {
            let cause = rejection_cause(&reason);
            return Some(Problem::RejectedByPeer { node, cause, reason: reason.to_string() });
        }

        // Ignore this node's rejection of a peer that is alive. Either the rejection is out of
        // date, or a single call from the peer arrived too early.
        if let Some(reason) = peer.rejected
            && !self.node.consensus.is_alive(node)
        {
            let cause = rejection_cause(&reason);
            return Some(Problem::PeerRejected { node, cause, reason: reason.to_string() });
        }

        // Report a duplicate node id even if the peer is healthy, because a second process with
        // the same id keeps reconnecting.
        peer.duplicate.map(|reason| Problem::DuplicatePeer { node, reason: reason.to_string() })
    }

    /// Another node that is alive and advertises this address to clients.
    #[must_use]
    pub fn peer_at(&self, address: &str) -> Option<NodeId> {
        let image = self.image();
        let (other, _) = image.nodes.iter().find(|(node, record)| {
            **node != self.node.id
                && record.address_client == address
                && self.node.consensus.is_alive(**node)
        })?;
        Some(*other)
    }

    /// Reports a live node that advertises this node's client address. A dead node with that
    /// address is no problem, because this node may be its replacement.
    fn shared_address(&self, image: &Image) -> Option<Problem> {
        let address = &image.nodes.get(&self.node.id)?.address_client;
        let other = self.peer_at(address)?;
        Some(Problem::AddressShared { node: other, address: address.clone() })
    }

    fn shard_health(&self, image: &Image, shard: ShardId) -> ShardHealth {
        let mut silent = Vec::new();
        if let Some(group) = self.node.consensus.group(shard)
            && group.leadership().is_some()
        {
            for MemberProgress { node, matched, .. } in group.replication() {
                if matched.is_none() && node != self.node.id {
                    silent.push(node);
                }
            }
        }

        let voters = self.voters(image, shard);
        let live_voters = voters.iter().filter(|node| self.node.consensus.is_alive(**node)).count();
        let below_min_insync = if live_voters < voters.len() {
            image
                .partitions_of(shard)
                .filter(|(_, topic)| usize::from(self.min_insync(topic, shard)) > live_voters)
                .count()
        } else {
            0
        };

        ShardHealth {
            // A leader counts even if this node cannot reach it, as long as other nodes can.
            has_leader: self.node.leader_for_clients(shard).is_some(),
            partitions: image.partition_count(shard),
            voters,
            below_min_insync,
            silent,
        }
    }

    /// What is wrong with the cluster as this node sees it, without the archive's location,
    /// because the metrics port has no login.
    #[must_use]
    pub fn cluster_problems(&self) -> Vec<Problem> {
        let problems = self.health_snapshot(&self.image()).problems();
        problems.into_iter().map(redact_for_metrics_port).collect()
    }

    /// Why this node is not ready for clients: it is isolated, its disk hangs, or it has
    /// [`Hosting::ready_problems`].
    ///
    /// [`Hosting::ready_problems`]: quipu_hosting::Hosting::ready_problems
    #[must_use]
    pub fn ready_problems(&self) -> Vec<Problem> {
        let mut problems = self.inner.hosting.ready_problems();
        problems.extend(self.hung_disk());
        if let Err(isolation) = self.check_isolation(&self.image()) {
            problems.push(isolation.problem());
        }
        problems
    }

    /// Updates the gauges that are computed on demand. Call this before a scrape.
    pub async fn refresh_metrics(&self) {
        let image = self.image();
        let health = self.health_snapshot(&image);
        let shards = self.node.shards.all();
        for shard in &shards {
            Shard::refresh_metrics(shard);
        }

        metrics::set(&[
            (metrics::LEADERLESS, health.leaderless_partitions()),
            (metrics::UNDER_REPLICATED, health.under_replicated_partitions()),
            (metrics::AT_RISK, health.at_risk_partitions()),
            (metrics::NODES_DOWN, health.down.len()),
            (metrics::TOPICS, image.topics.len()),
            (metrics::PARTITIONS, health.shards.values().map(|shard| shard.partitions).sum()),
            (metrics::PARTITIONS_MOVING, image.partitions_moving()),
            (metrics::SHARDS_LED, shards.iter().filter(|shard| shard.is_ready_leader()).count()),
            (metrics::SHARDS_OPEN, shards.len()),
            (metrics::STORAGE_FULL, usize::from(health.full.is_some())),
        ]);

        self.inner.archiver.refresh_metrics();
        self.inner.hosting.refresh_topics(&image, &self.groups().live().topics()).await;
        let groups = self.node.consensus.groups();
        let roles: Vec<Role> = groups.iter().map(|group| group.status().borrow().role).collect();
        metrics::raft_groups(&roles);
        metrics::controller(self.controller());
        metrics::clock_offset(self.node.clock_offset_ms());
        metrics::fetch_memory(self.inner.fetch_memory.held_bytes());
    }

    /// Removes from a metrics page the series of objects that were deleted or that another node now
    /// measures, and adds the series of queues and streams.
    #[must_use]
    pub fn finish_metrics_page(&self, page: &str) -> String {
        metrics::without_stale_series(page, &self.image(), self.groups().live())
            + &self.queues().render_metrics()
            + &self.streams().render_metrics()
    }
}

#[cfg(test)]
mod tests {
    use quipu_types::health::sentences;

    use super::*;

    fn survey() -> HealthSnapshot {
        let shard = |has_leader, partitions, replicas: &[u64]| ShardHealth {
            has_leader,
            partitions,
            voters: replicas.iter().map(|node| NodeId::new(*node)).collect(),
            ..ShardHealth::default()
        };
        HealthSnapshot {
            shards: BTreeMap::from([
                (ShardId::new(1), shard(true, 4, &[1, 2, 3])),
                (ShardId::new(2), shard(true, 2, &[2, 1])),
            ]),
            has_controller: true,
            is_registered: true,
            ..HealthSnapshot::default()
        }
    }

    #[test]
    fn a_healthy_cluster_reports_no_problems() {
        assert_eq!(survey().problems(), []);
    }

    #[test]
    fn a_dead_node_is_reported_with_its_under_replicated_partitions() {
        let mut survey = survey();
        survey.down.insert(NodeId::new(3), "host3:9292".to_owned());
        assert_eq!((survey.under_replicated_partitions(), survey.at_risk_partitions()), (4, 4));
        assert_eq!(
            sentences(&survey.problems()),
            [
                "node 3 (host3:9292) does not respond",
                "4 partitions have fewer replicas than they should"
            ]
        );
    }

    #[test]
    fn a_removed_node_reports_its_removal_and_nothing_about_the_cluster() {
        let mut survey = survey();
        survey.down.extend([2, 3].map(|node| (NodeId::new(node), String::new())));
        survey.isolation = Some(Isolation::Removed { node: NodeId::new(1) });
        assert_eq!(
            sentences(&survey.problems()),
            ["node 1 was removed from the cluster: use another node"]
        );
    }

    #[test]
    fn a_node_that_is_rebuilt_is_a_problem_until_it_has_all_its_replicas() {
        let mut survey = survey();
        survey.rebuilding.insert(NodeId::new(2), 3);
        assert_eq!(
            sentences(&survey.problems()),
            [
                "node 2 lost its journal and is being rebuilt: 3 of its lost replicas still have to be replaced"
            ]
        );
    }

    #[test]
    fn one_of_five_replicas_may_be_down_without_risk() {
        let mut survey = survey();
        let nodes = (1..=5).map(NodeId::new).collect();
        survey.shards.get_mut(&ShardId::new(2)).expect("the shard exists").voters = nodes;
        survey.down.insert(NodeId::new(4), String::new());
        assert_eq!((survey.under_replicated_partitions(), survey.at_risk_partitions()), (2, 0));
        survey.down.insert(NodeId::new(5), String::new());
        assert_eq!((survey.under_replicated_partitions(), survey.at_risk_partitions()), (2, 2));
    }

    #[test]
    fn partitions_without_a_leader_are_counted() {
        let mut survey = survey();
        survey.shards.get_mut(&ShardId::new(2)).expect("the shard exists").has_leader = false;
        assert_eq!(survey.leaderless_partitions(), 2);
        assert_eq!(
            sentences(&survey.problems()),
            ["shard 2 has no leader: 2 partitions are not served"]
        );
    }

    #[test]
    fn a_leader_without_a_majority_serves_nothing_and_one_out_of_reach_does() {
        let mut survey = survey();
        survey.down.insert(NodeId::new(2), "host2:9292".to_owned());
        assert_eq!(survey.leaderless_partitions(), 2, "a shard with two replicas needs both");
        survey.down.insert(NodeId::new(3), "host3:9292".to_owned());
        assert_eq!(survey.leaderless_partitions(), 6);
        let problems = sentences(&survey.problems());
        let expected = "shard 1 has a leader without a majority: 4 partitions accept no records";
        assert!(problems.iter().any(|problem| problem == expected), "{problems:?}");
    }

    #[test]
    fn a_single_replica_that_only_other_nodes_reach_accepts_records() {
        let mut survey = survey();
        let id = ShardId::new(2);
        survey.down.insert(NodeId::new(2), String::new());
        let shard = survey.shards.get_mut(&id).expect("the shard exists");
        (shard.voters, shard.below_min_insync) = (vec![NodeId::new(2)], 2);
        assert_eq!(survey.outage(id, &survey.shards[&id]), None);
        assert_eq!(survey.leaderless_partitions(), 0);
    }

    #[test]
    fn a_full_disk_and_an_unopened_shard_are_problems() {
        let mut survey = survey();
        survey.full = Some(Full { free: 1 << 20, required: 2 << 20, is_journal: false });
        survey.unopened.insert(ShardId::new(1), "damaged".to_owned());
        assert_eq!(
            sentences(&survey.problems()),
            [
                "shard 1 cannot be opened here: damaged",
                "this node rejects writes: 1.0 MiB of disk space free, 2.0 MiB required"
            ]
        );
    }
}
