//! Per-node consensus state: the registry of Raft groups, the peers, and the communication with
//! other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use openraft::Raft;
use parking_lot::RwLock;
use quipu_journal::{RaftGroupJournal, RaftGroupState};
use quipu_peer_proto as proto;
use quipu_runtime::{Clock, OnExit, TaskGroup};
use quipu_types::{ClusterId, EntryId, LogIndex, NodeId, ReplicaId, ShardId};

use crate::call::{CallHandler, Handlers};
use crate::config::Config;
use crate::dial::{self, ProbeResult};
use crate::disk_space::{DiskSpace, DiskState};
use crate::disk_watch;
use crate::error::OpenRaftGroupError;
use crate::failover;
use crate::fence::Fences;
use crate::group::{Parts, RaftGroup, supervise};
use crate::identity::{AddressBook, HelloPolicy, PeerIdentity, PeerRequest};
use crate::log_store::LogStore;
use crate::machine::{Applier, Machine};
use crate::network::Network;
use crate::peer_channel::Connector;
use crate::peers::{PeerStatus, Peers};
use crate::state_machine::StateMachine;
use crate::status::{LeaderHint, RaftGroupStatus};
use crate::type_config::RaftVote;

mod reach;

/// How long a shutdown waits for the Raft groups to stop.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// Consensus on one node.
pub struct Consensus {
    peers: Arc<Peers>,
    groups: RwLock<BTreeMap<ShardId, RaftGroup>>,
    handlers: Handlers,
    fences: Fences,
    tasks: TaskGroup,
}

impl fmt::Debug for Consensus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consensus").field("node", &self.peers.node()).finish_non_exhaustive()
    }
}

impl Consensus {
    /// Starts consensus on a node. Connections are opened with the first Raft group or by
    /// [`Self::connect_peer`]. Must be called inside a runtime.
    #[must_use]
    pub fn new(
        config: Config,
        identity: PeerIdentity,
        addresses: Arc<dyn AddressBook>,
        clock: Clock,
        tasks: &TaskGroup,
    ) -> Arc<Self> {
        let tasks = tasks.child("consensus");
        let peers = Peers::new(config, identity, addresses, clock, tasks.clone());
        let consensus = Arc::new(Self {
            peers,
            groups: RwLock::default(),
            handlers: Handlers::default(),
            fences: Fences::default(),
            tasks: tasks.clone(),
        });
        tasks.spawn("beats", OnExit::StopNode, failover::send_heartbeats(Arc::clone(&consensus)));
        tasks.spawn("failover", OnExit::StopNode, failover::watch(Arc::clone(&consensus)));
        tasks.spawn("disk-watch", OnExit::StopNode, disk_watch::watch(Arc::clone(&consensus)));
        consensus
    }

    /// The current identity of this node.
    #[must_use]
    pub fn identity(&self) -> Arc<PeerIdentity> {
        self.peers.identity()
    }

    /// Makes the node a member of a cluster. Its hello messages include the cluster id from now on.
    pub fn adopt_cluster(&self, cluster: ClusterId) {
        self.peers.adopt_cluster(cluster);
    }

    /// Sets the policy that decides which peers are accepted. The default is
    /// [`crate::MembersOnly`].
    pub fn set_hello_policy(&self, policy: Arc<dyn HelloPolicy>) {
        self.peers.set_policy(policy);
    }

    /// Sets the connector used to reach peers. The default is TCP.
    pub fn set_connector(&self, connector: Arc<dyn Connector>) {
        self.peers.set_connector(connector);
    }

    /// Opens a replica: recovers it from its checkpoint and journal, and starts participating in
    /// its Raft group.
    ///
    /// # Errors
    /// If the replica is already open, or if its checkpoint and its journal contradict each other.
    pub async fn open_group(
        self: &Arc<Self>,
        shard: ShardId,
        replica: ReplicaId,
        journal: RaftGroupJournal,
        machine: Box<dyn StateMachine>,
    ) -> Result<RaftGroup, OpenRaftGroupError> {
        if self.group(shard).is_some() {
            return Err(OpenRaftGroupError::AlreadyOpen);
        }

        let config = self.peers.config().clone();
        let raft_config = self.peers.config().raft().map_err(OpenRaftGroupError::Config)?;
        let fatal = self.tasks.fatal().clone();

        let skipped: BTreeSet<LogIndex> = config
            .skipped_entries
            .iter()
            .filter(|(entry_shard, _)| *entry_shard == shard)
            .map(|(_, index)| *index)
            .collect();
        let last_skipped = skipped.last().copied();
        let machine = Machine::open(shard, machine, skipped, fatal.clone())
            .map_err(|error| OpenRaftGroupError::Checkpoint(error.to_string()))?;

        let log = LogStore::open(journal.clone(), self.peers.flushes().clone())
            .map_err(|error| OpenRaftGroupError::Recovery(error.to_string()))?;
        check_journal_matches_checkpoint(&journal.state(), machine.applied().await)
            .map_err(OpenRaftGroupError::Recovery)?;

        let log_size = log.log_size();
        let terms = log.terms();
        let has_own_vote = terms.vote().is_some_and(|it| it.leader_id.voted_for == replica.get());
        let network = Network::new(Arc::clone(&self.peers), shard, terms.clone());
        let applier = Applier::new(machine.clone(), journal.clone());
        let raft = Raft::new(replica.get(), raft_config, network, log, applier).await.map_err(
            |error| match machine.stopped_at() {
                Some(stopped) => OpenRaftGroupError::StoppedAt(stopped.clone()),
                None => OpenRaftGroupError::Recovery(error.to_string()),
            },
        )?;

        // After this round trip, the Raft core is running and has published its first metrics.
        raft.is_initialized()
            .await
            .map_err(|error| OpenRaftGroupError::Recovery(error.to_string()))?;

        let is_sole_voter = {
            let voters: Vec<u64> = raft.voter_ids().collect();
            voters == [replica.get()]
        };
        if is_sole_voter && !has_own_vote {
            // A sole voter does not need to wait for an election timeout. openraft knows that only
            // if the replica has last voted for itself.
            raft.trigger()
                .elect(false)
                .await
                .map_err(|error| OpenRaftGroupError::Recovery(error.to_string()))?;
        }

        let peers = Arc::clone(&self.peers);
        let group = RaftGroup::new(Parts {
            shard,
            replica,
            raft,
            machine,
            journal,
            terms,
            log_size,
            peers,
            config,
        });

        let supervisor = supervise(group.clone(), Arc::clone(&self.peers), fatal);
        self.tasks.spawn(&format!("shard-{shard}"), OnExit::Log, supervisor);
        if !is_sole_voter && !group.may_campaign() {
            self.tasks.spawn(
                &format!("doubt-{shard}"),
                OnExit::Log,
                group.clone().suspend_campaigns_until_repaired(),
            );
        }
        if let Some(index) = last_skipped {
            let checkpoint = group.clone().checkpoint_after_skipped(index);
            self.tasks.spawn(&format!("skip-{shard}"), OnExit::Log, checkpoint);
        }

        self.groups.write().insert(shard, group.clone());
        Ok(group)
    }

    /// The local replica of a shard, if it is open.
    #[must_use]
    pub fn group(&self, shard: ShardId) -> Option<RaftGroup> {
        self.groups.read().get(&shard).cloned()
    }

    /// All open replicas, in order of shard.
    #[must_use]
    pub fn groups(&self) -> Vec<RaftGroup> {
        self.groups.read().values().cloned().collect()
    }

    /// Closes a replica and keeps its journal.
    pub async fn close_group(&self, shard: ShardId) {
        let group = self.groups.write().remove(&shard);
        if let Some(group) = group {
            group.shutdown().await;
        }
    }

    /// Maintains a connection to a node from now on.
    pub fn connect_peer(&self, node: NodeId) {
        drop(self.peers.keep_connected(node));
    }

    /// Probes a current or former address of this node to find out which process responds there.
    pub async fn probe_own_address(&self, address: String) -> ProbeResult {
        dial::probe_own_address(&self.peers, address).await
    }

    /// The status of each peer.
    #[must_use]
    pub fn peers(&self) -> Vec<PeerStatus> {
        self.peers.statuses()
    }

    /// Whether a node is connected and has sent a message recently. Always true for this node.
    #[must_use]
    pub fn is_alive(&self, node: NodeId) -> bool {
        self.peers.is_alive(node)
    }

    /// Whether a node has sent a message recently, even if this node cannot connect to it. Always
    /// true for this node.
    #[must_use]
    pub fn is_heard(&self, node: NodeId) -> bool {
        self.peers.is_heard(node)
    }

    /// Whether this node or one of its peers receives messages from `node`. The reports of peers
    /// count because only the link between `node` and this node may be broken, in which case
    /// clients can still reach `node`.
    #[must_use]
    pub fn is_up(&self, node: NodeId) -> bool {
        self.peers.is_up(node)
    }

    /// Whether a node has not been up for a while. Use it for decisions with lasting effects:
    /// [`Self::is_up`] is also false just after this node has started, or a connection has broken.
    #[must_use]
    pub fn is_confirmed_down(&self, node: NodeId) -> bool {
        self.peers.is_confirmed_down(node)
    }

    /// Whether a node is alive and can also connect to this node, as a leader must. Always true for
    /// this node.
    #[must_use]
    pub fn is_mutual(&self, node: NodeId) -> bool {
        self.peers.is_mutual(node)
    }

    /// The number of a Raft group's voters that this node can reach, and the total number of
    /// voters.
    #[must_use]
    pub fn live_voters(&self, group: &RaftGroup) -> (usize, usize) {
        let mut voters = group.members();
        voters.retain(|member| member.is_voter);
        let live_count = voters.iter().filter(|voter| self.is_alive(voter.node)).count();
        (live_count, voters.len())
    }

    /// Whether this node can reach a majority of a Raft group's voters. A leader without a majority
    /// remains the leader but cannot commit anything.
    #[must_use]
    pub fn has_majority(&self, group: &RaftGroup) -> bool {
        let (live, voters) = self.live_voters(group);
        live > voters / 2
    }

    /// The free space on this node's disk.
    #[must_use]
    pub fn disk(&self) -> &DiskSpace {
        self.peers.disk()
    }

    /// Records a disk space measurement. If the state changed, notifies the peers immediately and
    /// returns the new state.
    pub fn record_disk_space(&self, free: u64, required: u64) -> Option<DiskState> {
        let new_state = self.disk().record_measurement(free, required);
        new_state.inspect(|_| self.peers.request_heartbeat())
    }

    /// As [`Self::record_disk_space`], for the journal's own disk.
    pub fn record_journal_space(&self, free: u64, required: u64) -> Option<DiskState> {
        let new_state = self.disk().record_journal_measurement(free, required);
        new_state.inspect(|_| self.peers.request_heartbeat())
    }

    /// Tells the other nodes to move no leadership to this one.
    pub fn announce_stop(&self) {
        self.peers.announce_stop();
    }

    /// Whether [`Self::announce_stop`] was called. From then on, the Raft groups and the connections
    /// to the peers can close at any time.
    #[must_use]
    pub fn has_announced_stop(&self) -> bool {
        self.peers.has_announced_stop()
    }

    /// Whether a node last reported that it is low on disk space, that its disk hangs, or that it
    /// is stopping.
    #[must_use]
    pub fn is_unfit_to_lead(&self, node: NodeId) -> bool {
        self.peers.is_unfit_to_lead(node)
    }

    /// Whether a live node reports [`DiskSpace::is_backlogged`].
    #[must_use]
    pub fn is_backlogged(&self, node: NodeId) -> bool {
        if node == self.peers.node() {
            return self.disk().is_backlogged();
        }
        self.peers.is_backlogged(node) && self.is_alive(node)
    }

    /// Whether this node's disk hangs. Its replicas, including that of the metadata, then fall behind.
    #[must_use]
    pub fn is_disk_hung(&self) -> bool {
        self.peers.flushes().is_stuck()
    }

    /// The followers that lag according to their current leaders, including shards without a local
    /// replica.
    #[must_use]
    pub fn lagging_replicas(&self) -> BTreeSet<(ShardId, NodeId)> {
        let mut lagging = BTreeSet::new();
        for (reporter, replicas) in self.peers.lagging() {
            let leads = |shard| self.leader_hint(shard).is_some_and(|hint| hint.node == reporter);
            lagging.extend(replicas.into_iter().filter(|(shard, _)| leads(*shard)));
        }
        lagging
    }

    /// The last known leader of a shard, including shards without a local replica.
    #[must_use]
    pub fn leader_hint(&self, shard: ShardId) -> Option<LeaderHint> {
        let local = self.group(shard).and_then(|group| {
            let RaftGroupStatus { term, leader, .. } = *group.status().borrow();
            leader.map(|(_, node)| LeaderHint { node, term })
        });

        let reported = self.peers.hint(shard);
        match (local, reported) {
            (Some(local), Some(reported)) if reported.term > local.term => Some(reported),
            (Some(local), _) => Some(local),
            (None, reported) => reported,
        }
    }

    /// Sets the handler for a kind of call.
    pub fn on_call(&self, kind: u32, handler: Arc<dyn CallHandler>) {
        self.handlers.set(kind, handler);
    }

    pub(crate) const fn peer_table(&self) -> &Arc<Peers> {
        &self.peers
    }

    pub(crate) const fn handlers(&self) -> &Handlers {
        &self.handlers
    }

    pub(crate) const fn tasks(&self) -> &TaskGroup {
        &self.tasks
    }

    /// The replica that a message is for.
    pub(crate) fn target_group(&self, target: &proto::Target) -> Result<RaftGroup, String> {
        self.group(ShardId::new(target.shard))
            .filter(|group| group.replica().get() == target.replica)
            .ok_or_else(|| {
                format!(
                    "replica {} of shard {} is not open on this node",
                    target.replica, target.shard
                )
            })
    }

    /// Like [`Self::target_group`], but also checks that the sender may act for the replica named
    /// in the ballot (the vote that the message carries). If the `HelloPolicy` does not know that
    /// replica yet, the membership in the Raft group's own log decides.
    pub(crate) fn authorized_target_group(
        &self,
        sender: &PeerIdentity,
        target: &proto::Target,
        ballot: &proto::Ballot,
    ) -> Result<RaftGroup, String> {
        let group = self.target_group(target)?;
        let shard = group.shard();
        let replica = ReplicaId::new(ballot.replica);
        let request = PeerRequest::Raft { shard, replica };
        let Err(rejection) = self.peers.policy().check_request(sender, request) else {
            return Ok(group);
        };

        let is_member = group
            .members()
            .iter()
            .any(|member| member.replica == replica && member.node == sender.node);
        if is_member {
            return Ok(group);
        }

        tracing::debug!(node = %sender.node, %shard, %rejection, "refused a Raft message");
        Err(rejection.to_string())
    }

    /// The vote of the Raft group's leader, if its node is no longer reachable.
    pub(crate) async fn lost_leader(&self, group: &RaftGroup) -> Option<RaftVote> {
        let RaftGroupStatus { term, leader, .. } = *group.status().borrow();
        let is_fast = self.peers.config().is_failover_fast;
        if !is_fast || leader.is_none_or(|(_, node)| !self.peers.is_lost(node)) {
            return None;
        }

        // The status may be stale, so check the current vote. The lease of a newly elected leader
        // must not be ignored.
        group.vote().await.ok().filter(|vote| vote.leader_id.term == term.get())
    }

    /// Closes all replicas and connections. The journal can be closed afterwards.
    pub async fn shutdown(&self) {
        let groups = std::mem::take(&mut *self.groups.write());
        let shutdowns = futures::future::join_all(groups.values().map(RaftGroup::shutdown));
        if tokio::time::timeout(SHUTDOWN_TIMEOUT, shutdowns).await.is_err() {
            tracing::warn!("not all Raft groups stopped in time");
        }

        self.tasks.cancel();
    }
}

/// Checks that a journal and a checkpoint can belong to the same replica. openraft detects neither
/// of these mismatches.
///
/// # Errors
/// Describes the mismatch.
pub fn check_journal_matches_checkpoint(
    journal: &RaftGroupState,
    applied: Option<EntryId>,
) -> Result<(), String> {
    if applied.is_some() && journal.vote.is_none() {
        return Err(
            "there is a checkpoint but the journal has no vote: this replica may have granted \
             votes that it no longer remembers. Replace it with a new replica"
                .to_owned(),
        );
    }

    if let Some(purged) = journal.purged
        && applied.is_none_or(|applied| applied.index < purged.index)
    {
        return Err(format!(
            "the journal begins after entry {purged} but the checkpoint ends at {}: the entries \
             in between are lost. Replace this replica with a new one",
            applied.map_or_else(|| "none".to_owned(), |applied| applied.to_string())
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quipu_types::Term;

    use super::*;

    fn at(index: u64) -> EntryId {
        EntryId::new(Term::new(1), LogIndex::new(index))
    }

    #[test]
    fn a_checkpoint_without_its_journal_is_refused_and_the_reverse() {
        let vote = Some(Bytes::from_static(b"vote"));
        let voted = RaftGroupState { vote, ..RaftGroupState::default() };
        let purged = RaftGroupState { purged: Some(at(9)), last: Some(at(12)), ..voted.clone() };
        assert!(check_journal_matches_checkpoint(&RaftGroupState::default(), None).is_ok());
        assert!(check_journal_matches_checkpoint(&RaftGroupState::default(), Some(at(3))).is_err());
        assert!(check_journal_matches_checkpoint(&voted, Some(at(3))).is_ok());
        assert!(check_journal_matches_checkpoint(&purged, Some(at(9))).is_ok());
        assert!(check_journal_matches_checkpoint(&purged, Some(at(8))).is_err());
        assert!(check_journal_matches_checkpoint(&purged, None).is_err());
    }
}
