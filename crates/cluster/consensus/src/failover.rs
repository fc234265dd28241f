//! Node heartbeats, and fast elections when a leader's node is known to be dead.
//!
//! A node considers a peer *lost* once both connections between them are broken, the peer is
//! silent, or the peer accepts no connection although it sends messages. Each node reports its lost
//! peers to all other nodes. When a majority of a Raft group's voters consider the leader's node
//! lost, the live voters campaign without waiting for their election timeouts. They start one after
//! another, in the order of their replica ids (their *rank*). A voter that also considers the
//! leader lost ignores that leader's lease. Raft's own timeouts cover all other cases. Safety does
//! not depend on this mechanism.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_peer_proto as proto;
use quipu_peer_proto::message::Body;
use quipu_runtime::{OnExit, Rng, grid};
use quipu_types::{NodeId, ShardId, Term};
use tokio::time::Instant;

use crate::consensus::Consensus;
use crate::group::RaftGroup;
use crate::lag::Followers;
use crate::metrics;
use crate::status::{Member, RaftGroupStatus, Role};

/// Maximum number of campaigns before falling back to Raft's election timeouts.
const ATTEMPTS_MAX: u32 = 5;
/// Delay between the first and second campaigns, long enough for two flushes on a busy disk. It
/// doubles with each campaign, to allow for slower disks.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(300);
/// How often a campaign checks whether the election in progress has ended.
const ELECTION_POLL: Duration = Duration::from_millis(20);

/// Sends node heartbeats at every heartbeat interval, and immediately when their content changes.
pub(crate) async fn send_heartbeats(consensus: Arc<Consensus>) {
    let peers = Arc::clone(consensus.peer_table());
    let mut tick = grid::interval(peers.config().heartbeat_interval);
    let mut followers = Followers::default();

    loop {
        tokio::select! {
            biased;
            _ = tick.tick() => {}
            () = peers.heartbeat_requested() => {}
        }

        let lagging = followers.find_lagging(&consensus.groups(), &peers);
        peers.record_lagging(peers.node(), &lagging);
        let beat = build_heartbeat(&consensus, lagging);
        for link in peers.all().iter().filter_map(|peer| peer.link()) {
            if link.send_urgent(Body::Beat(beat.clone())).is_err() {
                tracing::debug!("a peer is not reading: it will soon be considered lost");
            }
        }
        record_lag(&consensus);
    }
}

fn build_heartbeat(consensus: &Consensus, lagging: Vec<proto::LaggingReplica>) -> proto::Beat {
    let groups = consensus.groups();
    let leads = groups.iter().filter_map(|group| {
        let leadership = group.leadership()?;
        Some(proto::LeaderHint { shard: leadership.shard().get(), term: leadership.term().get() })
    });
    let peers = consensus.peer_table();
    let heard_peers = peers.heard_peers();
    proto::Beat {
        heard: heard_peers.iter().map(|peer| peer.node().get()).collect(),
        relayed: peers.hints_to_relay(&heard_peers),
        lost: peers.lost().into_iter().map(NodeId::get).collect(),
        leads: leads.collect(),
        lagging,
        is_unfit_to_lead: peers.is_unfit_to_lead(peers.node()),
        is_backlogged: peers.disk().is_backlogged(),
        sent_at_ms: u64::try_from(peers.clock().monotonic().as_millis()).ok(),
    }
}

/// Records each peer's maximum lag across the Raft groups that this node leads.
fn record_lag(consensus: &Consensus) {
    let mut lag_by_node = BTreeMap::<NodeId, u64>::new();
    for group in consensus.groups().iter().filter(|group| group.leadership().is_some()) {
        let log_end = group.positions().last.map_or(0, |id| id.index.get() + 1);
        for member in group.replication() {
            let matched_end = member.matched.map_or(0, |index| index.get() + 1);
            let lag = lag_by_node.entry(member.node).or_default();
            *lag = (*lag).max(log_end.saturating_sub(matched_end));
        }
    }

    for peer in consensus.peer_table().all() {
        let lag = lag_by_node.get(&peer.node()).copied().unwrap_or(0);
        peer.metrics().lag_entries.set(lag as f64);
    }
}

/// Watches for leaders whose node died and for peers that reconnected.
pub(crate) async fn watch(consensus: Arc<Consensus>) {
    let peers = Arc::clone(consensus.peer_table());
    let campaigning = Arc::new(Campaigning::default());
    let mut tick = grid::interval(peers.config().heartbeat_interval);
    let mut previously_connected = BTreeSet::new();

    loop {
        tokio::select! {
            biased;
            _ = tick.tick() => {}
            () = peers.changed() => {}
        }

        let connected: BTreeSet<NodeId> = peers
            .all()
            .iter()
            .filter(|peer| peer.link().is_some())
            .map(|peer| peer.node())
            .collect();
        for node in connected.difference(&previously_connected) {
            resume_replication(&consensus, *node).await;
        }
        previously_connected = connected;

        if !peers.config().is_failover_fast {
            continue;
        }
        for group in consensus.groups() {
            if let Some(lost) = lost_leader(&consensus, &group) {
                spawn_campaign(&consensus, group, lost, &campaigning);
            }
        }
    }
}

/// Resets the replication backoff for a node that has reconnected.
async fn resume_replication(consensus: &Consensus, node: NodeId) {
    for group in consensus.groups().into_iter().filter(|group| group.leadership().is_some()) {
        let replicas: Vec<u64> = group
            .members()
            .iter()
            .filter(|member| member.node == node)
            .map(|member| member.replica.get())
            .collect();
        if replicas.is_empty() {
            continue;
        }
        if group.raft().trigger().reset_backoff(replicas).await.is_err() {
            tracing::debug!(shard = %group.shard(), "the group has stopped");
        }
    }
}

/// A leader that a majority of the voters can no longer reach.
#[derive(Clone, Copy, PartialEq, Eq)]
struct LostLeader {
    term: Term,
    node: NodeId,
}

/// Returns the leader's node if a majority of the voters can no longer reach it and this replica is
/// a voter.
fn lost_leader(consensus: &Consensus, group: &RaftGroup) -> Option<LostLeader> {
    let RaftGroupStatus { role, term, leader, .. } = *group.status().borrow();
    if !matches!(role, Role::Follower | Role::Candidate) {
        return None;
    }

    let (_, node) = leader?;
    let peers = consensus.peer_table();
    if !peers.is_lost(node) {
        return None;
    }

    let voters: Vec<Member> =
        group.members().into_iter().filter(|member| member.is_voter).collect();
    let own_node = peers.node();
    let witnesses = voters.iter().filter(|voter| {
        voter.node == own_node
            || (voter.node != node
                && peers.is_alive(voter.node)
                && peers.reports_lost(voter.node, node))
    });
    (witnesses.count() > voters.len() / 2).then_some(LostLeader { term, node })
}

/// Shards with a campaign in progress.
#[derive(Default)]
struct Campaigning(Mutex<BTreeSet<ShardId>>);

impl Campaigning {
    /// Returns false if the shard already has a campaign.
    fn try_begin(&self, shard: ShardId) -> bool {
        self.0.lock().insert(shard)
    }

    fn end(&self, shard: ShardId) {
        self.0.lock().remove(&shard);
    }
}

fn spawn_campaign(
    consensus: &Arc<Consensus>,
    group: RaftGroup,
    lost: LostLeader,
    campaigning: &Arc<Campaigning>,
) {
    let shard = group.shard();
    if !campaigning.try_begin(shard) {
        return;
    }

    let rank = rank(consensus, &group, lost.node);
    let consensus = Arc::clone(consensus);
    let campaigning = Arc::clone(campaigning);
    let tasks = consensus.tasks().clone();

    tasks.spawn(&format!("campaign-{shard}"), OnExit::Log, async move {
        run_campaign(&consensus, &group, lost, rank).await;
        campaigning.end(shard);
    });
}

/// This replica's rank: the number of live voters with a lower replica id.
fn rank(consensus: &Consensus, group: &RaftGroup, lost: NodeId) -> u32 {
    let own_replica = group.replica();
    let lower_voters = group.members().into_iter().filter(|member| {
        let is_live = member.node != lost && consensus.peer_table().is_alive(member.node);
        member.is_voter && member.replica < own_replica && is_live
    });
    u32::try_from(lower_voters.count()).unwrap_or(u32::MAX)
}

/// The round trip to the most distant of the remaining voters.
fn longest_round_trip(consensus: &Consensus, group: &RaftGroup, lost: NodeId) -> Duration {
    let peers = consensus.peer_table();
    let voters = group.members().into_iter().filter(|it| it.is_voter && it.node != lost);
    let links = voters.filter_map(|voter| peers.peer(voter.node)?.link());
    let longest = links.map(|link| link.round_trip()).max().unwrap_or_default();
    longest.min(peers.config().election_timeout_min)
}

async fn run_campaign(consensus: &Consensus, group: &RaftGroup, lost: LostLeader, rank: u32) {
    let peers = consensus.peer_table();
    let mut rng = Rng::from_entropy();
    let round_trip = longest_round_trip(consensus, group, lost.node);
    let mut pause = (peers.config().rank_delay + round_trip) * rank;

    for attempt in 0..ATTEMPTS_MAX {
        if !wait_for_turn(consensus, group, lost, rank, pause).await {
            return;
        }
        pause = round_trip + rng.jitter(ATTEMPT_PAUSE * 2_u32.pow(attempt), 0.5);

        // The status may be stale. Campaigning based on it could depose a newly elected leader.
        let Ok(vote) = group.vote().await else { return };
        let is_vote_for_rival = vote.leader_id.term > lost.term.get()
            && vote.leader_id.voted_for != group.replica().get();
        let has_new_leader = is_vote_for_rival && vote.committed;
        let cannot_win =
            peers.has_seen_longer_log(group.shard(), lost.term) || !group.may_campaign();
        if has_new_leader || cannot_win {
            return;
        }

        // If this replica has voted for another candidate, give that candidate time to win. Do this
        // only on the first attempt. After this replica has campaigned, its stored vote may name
        // another candidate merely because a response carried that vote, not because this replica
        // granted it.
        if is_vote_for_rival && attempt == 0 {
            continue;
        }

        tracing::info!(
            shard = %group.shard(), node = %lost.node, term = %lost.term, rank, attempt,
            "campaigning: the leader's node is dead"
        );
        metrics::fast_elections().increment(1);
        if group.raft().trigger().elect(false).await.is_err() {
            return;
        }
    }
}

/// Waits at least `pause`, and until a campaign would neither supersede an election nor split the
/// vote. Returns false if no campaign is needed any more.
async fn wait_for_turn(
    consensus: &Consensus,
    group: &RaftGroup,
    lost: LostLeader,
    rank: u32,
    mut pause: Duration,
) -> bool {
    let pending = group.pending();
    let mut quiet_since = Instant::now();
    while !wait_for_end_of_failover(consensus, group, lost, pause).await {
        pause = ELECTION_POLL;
        if pending.is_electing() {
            quiet_since = Instant::now();
            continue;
        }

        // A voter of a lower rank sends its requests only when it has saved its own vote. One that
        // was rejected for its shorter log has given up.
        let given_up = u32::from(pending.has_seen_shorter_log(lost.term.get()));
        if quiet_since.elapsed() >= pending.time_to_save_vote() * rank.saturating_sub(given_up) {
            return true;
        }
    }
    false
}

/// Waits up to `wait` until the Raft group has a new leader or the lost leader is reachable again.
/// Returns whether no campaign is needed any more.
async fn wait_for_end_of_failover(
    consensus: &Consensus,
    group: &RaftGroup,
    lost: LostLeader,
    wait: Duration,
) -> bool {
    let mut status = group.status();
    let failover_end = async {
        while !is_failover_over(consensus, group, lost) {
            if status.changed().await.is_err() {
                break;
            }
        }
    };
    tokio::time::timeout(wait, failover_end).await.is_ok()
        || is_failover_over(consensus, group, lost)
}

/// Whether the Raft group has a leader that may be alive, or the lost leader is reachable again.
fn is_failover_over(consensus: &Consensus, group: &RaftGroup, lost: LostLeader) -> bool {
    let status = group.status();
    let status = status.borrow();
    match status.leader {
        Some((_, node)) if node == lost.node => !consensus.peer_table().is_lost(node),
        Some(_) => true,
        None => matches!(status.role, Role::Stopped | Role::Learner),
    }
}
