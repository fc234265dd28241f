//! Decides which followers may serve the readers of their rack, from reports that the nodes request
//! from each other. See `docs/adr/2027-01-01-follower-reads.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use quipu_consensus::{RaftGroup, Role};
use quipu_node::{Node, Payload, calls};
use quipu_runtime::{Deadline, OnExit, grid};
use quipu_types::{EntryId, MetadataVersion, NodeId, ReplicaId, ShardId};
use serde::{Deserialize, Serialize};

const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// A follower that lags more than this serves no reader.
const SERVING_LAG_MAX: Duration = Duration::from_secs(5);
/// A follower that lags more than this does not offer its shard.
const OFFER_LAG_MAX: Duration = Duration::from_secs(2);
/// How long a leader relies on an offer.
const OFFER_AGE_MAX: Duration = Duration::from_secs(2);
/// How long a follower does not offer a shard after it failed to read from it.
const WITHDRAWAL: Duration = Duration::from_secs(60);

// A follower still serves the last reader that is redirected to it.
const _: () =
    assert!(OFFER_LAG_MAX.as_secs() + OFFER_AGE_MAX.as_secs() < SERVING_LAG_MAX.as_secs());

/// Where the records of a read may be. A follower offers each tier of a shard separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Tier {
    /// Only in the replicas' files.
    Local,
    /// In the archive, or in files that are not released yet.
    Archived,
}

/// The response to [`calls::SYNC_REPORT`].
#[derive(Default, Serialize, Deserialize)]
struct Report {
    metadata: MetadataVersion,
    /// For each voter of a shard that the node leads, the last entry that the leader has applied.
    targets: BTreeMap<(ShardId, ReplicaId), EntryId>,
    /// The shards whose leaders may redirect readers to the node.
    offers: BTreeSet<(ShardId, Tier)>,
}

/// What a local replica and its node have applied.
#[derive(Clone, Copy, Debug)]
struct Applied {
    shard: ShardId,
    replica: ReplicaId,
    entry: EntryId,
    metadata: MetadataVersion,
}

/// The recent reports, by the monotonic time of their request and by their node.
#[derive(Default)]
struct Reports(BTreeMap<(Duration, NodeId), Report>);

impl Reports {
    fn insert(&mut self, requested_at: Duration, from: NodeId, report: Report) {
        self.0.retain(|(at, _), _| *at + SERVING_LAG_MAX >= requested_at);
        self.0.insert((requested_at, from), report);
    }

    /// The reports that were requested at `start` or later, newest first.
    fn since(&self, start: Duration) -> impl Iterator<Item = (NodeId, &Report)> {
        let recent = self.0.iter().rev().take_while(move |((at, _), _)| *at >= start);
        recent.map(|((_, from), report)| (*from, report))
    }

    /// Whether a replica is known to have everything that its leader had applied at `time`.
    fn is_in_sync(&self, applied: Applied, time: Duration) -> bool {
        self.since(time).any(|(_, report)| {
            let target = report.targets.get(&(applied.shard, applied.replica));
            target.is_some_and(|target| applied.entry >= *target)
                && applied.metadata >= report.metadata
        })
    }

    /// Whether the newest report of a node offers the shard, and is recent enough.
    fn is_offered(&self, shard: ShardId, tier: Tier, node: NodeId, now: Duration) -> bool {
        let newest = self.since(now.saturating_sub(OFFER_AGE_MAX)).find(|(from, _)| *from == node);
        newest.is_some_and(|(_, report)| {
            // A reader of archived records needs the local files too.
            report.offers.contains(&(shard, Tier::Local)) && report.offers.contains(&(shard, tier))
        })
    }
}

/// What a node knows about the lag of its own replicas and of its followers.
#[derive(Default)]
pub struct FollowerReads {
    reports: Mutex<Reports>,
    withdrawn_until: Mutex<BTreeMap<(ShardId, Tier), Deadline>>,
    /// Whether a reader has needed the reports since they were last requested.
    has_readers: AtomicBool,
}

impl FollowerReads {
    /// Starts to request reports, and to respond to the requests of other nodes.
    pub fn start(node: &Arc<Node>) -> Arc<Self> {
        let reads = Arc::new(Self::default());

        let reporter = Arc::clone(&reads);
        node.on_call(calls::SYNC_REPORT, move |local, _| {
            std::future::ready(Ok(reporter.report(&local).encode()))
        });

        let collecting = Arc::clone(&reads).collect_reports(Arc::clone(node));
        node.tasks.spawn("follower-reads", OnExit::StopNode, collecting);
        reads
    }

    /// Whether the local replica is a follower that may serve readers.
    pub fn may_serve(&self, node: &Node, group: &RaftGroup) -> bool {
        self.has_readers.store(true, Ordering::Relaxed);
        self.follows_within(node, group, SERVING_LAG_MAX)
    }

    /// The first of `candidates` to which the leader of a shard may redirect a reader.
    pub fn select(
        &self,
        node: &Node,
        shard: ShardId,
        tier: Tier,
        candidates: &[NodeId],
    ) -> Option<NodeId> {
        candidates.iter().copied().find(|candidate| {
            node.consensus.is_mutual(*candidate)
                && self.reports.lock().is_offered(shard, tier, *candidate, node.clock.monotonic())
        })
    }

    /// Stops offering a tier for a while, so that its leader serves the readers that return.
    pub fn withdraw(&self, node: &Node, shard: ShardId, tier: Tier) {
        let until = Deadline::after(&node.clock, WITHDRAWAL);
        self.withdrawn_until.lock().insert((shard, tier), until);
    }

    fn is_withdrawn(&self, node: &Node, offer: (ShardId, Tier)) -> bool {
        self.withdrawn_until.lock().get(&offer).is_some_and(|until| !until.is_past(&node.clock))
    }

    fn follows_within(&self, node: &Node, group: &RaftGroup, lag_max: Duration) -> bool {
        let status = group.status().borrow().clone();
        let has_leader = status.leader.is_some_and(|(_, leader)| node.consensus.is_mutual(leader));
        if status.role != Role::Follower || !has_leader {
            return false;
        }

        let Some(entry) = group.positions().applied else { return false };
        let metadata = node.image().version;
        let applied = Applied { shard: group.shard(), replica: group.replica(), entry, metadata };
        self.reports.lock().is_in_sync(applied, node.clock.monotonic().saturating_sub(lag_max))
    }

    fn report(&self, node: &Node) -> Report {
        let mut report = Report { metadata: node.image().version, ..Report::default() };
        for group in node.consensus.groups() {
            let shard = group.shard();
            if self.follows_within(node, &group, OFFER_LAG_MAX) {
                report.offers.extend([(shard, Tier::Local), (shard, Tier::Archived)]);
            }

            if node.led_shard(shard).is_ok()
                && node.consensus.has_majority(&group)
                && let Some(applied) = group.positions().applied
            {
                for voter in group.members().into_iter().filter(|member| member.is_voter) {
                    report.targets.insert((shard, voter.replica), applied);
                }
            }
        }

        report.offers.retain(|offer| !self.is_withdrawn(node, *offer));
        report
    }

    /// Runs until cancelled. The requests overlap, so that a slow node delays no other report, and
    /// their deadline bounds their number.
    async fn collect_reports(self: Arc<Self>, node: Arc<Node>) {
        let mut ticks = grid::interval(REPORT_INTERVAL);
        let mut requests = FuturesUnordered::new();
        loop {
            let has_readers = self.has_readers.swap(false, Ordering::Relaxed);
            for from in reporting_nodes(&node, has_readers) {
                requests.push(self.request_report(&node, from));
            }

            loop {
                tokio::select! {
                    biased;
                    _ = ticks.tick() => break,
                    Some(()) = requests.next() => {}
                }
            }
        }
    }

    async fn request_report(&self, node: &Node, from: NodeId) {
        let requested_at = node.clock.monotonic();
        let deadline = Deadline::after(&node.clock, SERVING_LAG_MAX);
        let response = node.consensus.call(from, calls::SYNC_REPORT, Bytes::new(), deadline).await;
        if let Some(report) = response.ok().and_then(Report::decode) {
            self.reports.lock().insert(requested_at, from, report);
        }
    }
}

/// The nodes whose reports are needed. They include this node, so that it keeps its readers when it
/// hands over a leadership. Without racks, only a tool that compares replicas reads from followers.
fn reporting_nodes(node: &Node, has_readers: bool) -> Vec<NodeId> {
    let image = node.image();
    if !has_readers && image.nodes.values().all(|record| record.rack.is_empty()) {
        return Vec::new();
    }
    image.nodes.keys().copied().filter(|id| node.consensus.is_alive(*id)).collect()
}

#[cfg(test)]
mod tests {
    use quipu_types::{LogIndex, Term};

    use super::*;

    const SHARD: ShardId = ShardId::new(1);
    const REPLICA: ReplicaId = ReplicaId::new(2);
    const PEER: NodeId = NodeId::new(3);

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn entry(term: u64, index: u64) -> EntryId {
        EntryId::new(Term::new(term), LogIndex::new(index))
    }

    #[test]
    fn a_voter_is_in_sync_if_it_has_the_entry_and_the_metadata_of_a_recent_report() {
        let metadata = MetadataVersion::new(7);
        let mut reports = Reports::default();
        for (time, index) in [(10, 100), (12, 200)] {
            let targets = BTreeMap::from([((SHARD, REPLICA), entry(2, index))]);
            reports.insert(at(time), PEER, Report { metadata, targets, ..Report::default() });
        }

        let current = Applied { shard: SHARD, replica: REPLICA, entry: entry(2, 200), metadata };
        for (applied, time, expected) in [
            (current, 12, true),
            (current, 13, false),
            (Applied { entry: entry(2, 199), ..current }, 10, true),
            (Applied { entry: entry(2, 199), ..current }, 11, false),
            (Applied { entry: entry(1, 300), ..current }, 10, false),
            (Applied { metadata: MetadataVersion::new(6), ..current }, 10, false),
            (Applied { replica: ReplicaId::new(9), ..current }, 10, false),
            (Applied { shard: ShardId::new(9), ..current }, 10, false),
        ] {
            assert_eq!(reports.is_in_sync(applied, at(time)), expected, "{applied:?} at {time}");
        }
    }

    #[test]
    fn an_offer_ends_when_it_is_old_or_a_newer_report_omits_it() {
        let mut reports = Reports::default();
        reports.insert(
            at(10),
            PEER,
            Report { offers: [(SHARD, Tier::Local)].into(), ..Report::default() },
        );
        assert!(reports.is_offered(SHARD, Tier::Local, PEER, at(12)));
        assert!(!reports.is_offered(SHARD, Tier::Local, PEER, at(13)));
        assert!(!reports.is_offered(SHARD, Tier::Local, NodeId::new(9), at(12)));

        reports.insert(at(11), PEER, Report::default());
        assert!(!reports.is_offered(SHARD, Tier::Local, PEER, at(12)));
    }

    #[test]
    fn a_failed_archive_ends_only_its_own_offer_and_a_failed_disk_ends_both() {
        let tiers = [Tier::Local, Tier::Archived];
        for (working, expected) in [
            (tiers.to_vec(), [true, true]),
            (vec![Tier::Local], [true, false]),
            (vec![Tier::Archived], [false, false]),
        ] {
            let offers = working.iter().map(|tier| (SHARD, *tier)).collect();
            let mut reports = Reports::default();
            reports.insert(at(10), PEER, Report { offers, ..Report::default() });

            let offered = tiers.map(|tier| reports.is_offered(SHARD, tier, PEER, at(10)));
            assert_eq!(offered, expected, "{working:?}");
        }
    }

    #[test]
    fn old_reports_are_dropped() {
        let mut reports = Reports::default();
        reports.insert(at(10), PEER, Report::default());
        reports.insert(at(16), PEER, Report::default());
        assert_eq!(reports.0.len(), 1);
    }
}
