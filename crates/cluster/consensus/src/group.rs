//! The local replica of one Raft group: proposals, reads, leadership transfers and checkpoints.

use std::fmt;
use std::sync::Arc;

use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use parking_lot::Mutex;
use quipu_journal::RaftGroupJournal;
use quipu_types::{NodeId, ReplicaId, ShardId, Term};
use tokio::sync::watch;

use crate::bounds::{self, Implausible, SenderRole, Terms};
use crate::config::Config;
use crate::error::StoppedAt;
use crate::log_store::LogSize;
use crate::machine::{Applier, Machine};
use crate::metrics::RaftGroupMetrics;
use crate::peers::Peers;
use crate::pending::Pending;
use crate::status::{self, Leadership, Positions, RaftGroupStatus, Role};
use crate::type_config::{LogId, RaftVote, TypeConfig};

mod checkpoint;
mod doubt;
mod heartbeat;
mod members;
mod propose;
mod supervise;
mod transfer;

pub use members::{FormerVoters, MemberProgress};
pub use propose::{COMMAND_BYTES_MAX, Proposed};
pub(crate) use supervise::supervise;

/// A handle to one Raft group. Cheap to clone.
#[derive(Clone)]
pub struct RaftGroup {
    inner: Arc<Inner>,
}

struct Inner {
    shard: ShardId,
    replica: ReplicaId,
    raft: Raft<TypeConfig, Applier>,
    status: watch::Sender<RaftGroupStatus>,
    machine: Machine,
    journal: RaftGroupJournal,
    terms: Terms,
    log_size: Arc<Mutex<LogSize>>,
    checkpointing: tokio::sync::Mutex<()>,
    peers: Arc<Peers>,
    config: Config,
    metrics: RaftGroupMetrics,
}

impl fmt::Debug for RaftGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftGroup")
            .field("shard", &self.inner.shard)
            .field("replica", &self.inner.replica)
            .finish_non_exhaustive()
    }
}

/// The components of a Raft group.
pub(crate) struct Parts {
    pub(crate) shard: ShardId,
    pub(crate) replica: ReplicaId,
    pub(crate) raft: Raft<TypeConfig, Applier>,
    pub(crate) machine: Machine,
    pub(crate) journal: RaftGroupJournal,
    pub(crate) terms: Terms,
    pub(crate) log_size: Arc<Mutex<LogSize>>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) config: Config,
}

impl RaftGroup {
    pub(crate) fn new(parts: Parts) -> Self {
        let status = watch::Sender::new(RaftGroupStatus::unknown());
        let inner = Inner {
            shard: parts.shard,
            replica: parts.replica,
            raft: parts.raft,
            status,
            machine: parts.machine,
            journal: parts.journal,
            terms: parts.terms,
            log_size: parts.log_size,
            checkpointing: tokio::sync::Mutex::new(()),
            peers: parts.peers,
            config: parts.config,
            metrics: RaftGroupMetrics::new(parts.shard),
        };
        Self { inner: Arc::new(inner) }
    }

    pub(crate) fn raft(&self) -> &Raft<TypeConfig, Applier> {
        &self.inner.raft
    }

    pub(crate) fn pending(&self) -> &Pending {
        self.inner.terms.pending()
    }

    pub(crate) fn machine(&self) -> &Machine {
        &self.inner.machine
    }

    #[must_use]
    pub fn shard(&self) -> ShardId {
        self.inner.shard
    }

    /// This replica.
    #[must_use]
    pub fn replica(&self) -> ReplicaId {
        self.inner.replica
    }

    /// Subscribes to status changes. See [`RaftGroupStatus`] for the changes that wake a watcher.
    #[must_use]
    pub fn status(&self) -> watch::Receiver<RaftGroupStatus> {
        self.inner.status.subscribe()
    }

    /// The current log positions.
    #[must_use]
    pub fn positions(&self) -> Positions {
        status::positions(&self.inner.raft.metrics().borrow_watched())
    }

    /// Returns the vote that the Raft core holds after it has processed all earlier requests.
    /// Unlike the status, which is updated slightly later, this value is current.
    pub(crate) async fn vote(&self) -> Result<RaftVote, Fatal<TypeConfig>> {
        self.inner.raft.with_raft_state(|state| *state.vote_ref()).await
    }

    /// The last entry that Raft's core knows to be committed.
    pub(crate) async fn committed(&self) -> Result<Option<LogId>, Fatal<TypeConfig>> {
        self.inner.raft.with_raft_state(|state| state.local_committed().copied()).await
    }

    /// Validates the role and term that a peer claims, before either is stored.
    pub(crate) fn check_ballot(
        &self,
        vote: &RaftVote,
        role: SenderRole,
    ) -> Result<(), Implausible> {
        bounds::check_role(vote, role, self.inner.replica.get())?;
        self.inner.terms.check(vote.leader_id.term)
    }

    /// Fails if the disk hangs, so that no peer waits for this replica to save a vote.
    pub(crate) fn check_disk(&self) -> Result<(), String> {
        if self.pending().is_disk_stuck() {
            return Err("the disk does not complete its writes".to_owned());
        }
        Ok(())
    }

    /// Ends the leadership in the status if a vote of a later term is being saved. The Raft core
    /// reports nothing until that vote is flushed, and requests would wait for it.
    pub(crate) fn publish_deposition(&self) {
        let Some(vote) = self.inner.terms.vote() else { return };
        let term = Term::new(vote.leader_id.term);
        self.inner.status.send_if_modified(|status| {
            let is_deposed = matches!(status.role, Role::Leader { .. }) && status.term < term;
            if is_deposed {
                status.term = term;
                status.role = Role::Follower;
                status.leader = None;
            }
            is_deposed
        });
    }

    /// The entry that this replica could not apply and stopped at, if any. The node and its other
    /// shards keep running.
    #[must_use]
    pub fn stopped_at(&self) -> Option<&StoppedAt> {
        self.inner.machine.stopped_at()
    }

    /// Proof of leadership, if this replica is the leader.
    #[must_use]
    pub fn leadership(&self) -> Option<Leadership> {
        let status = self.inner.status.borrow();
        let is_leader = matches!(status.role, Role::Leader { .. });
        is_leader.then(|| Leadership::new(self.inner.shard, status.term))
    }

    /// The leader's node, unless it is this node.
    fn other_leader(&self) -> Option<NodeId> {
        let own_node = self.inner.peers.node();
        let leader = self.inner.status.borrow().leader.map(|(_, node)| node);
        leader.filter(|node| *node != own_node)
    }

    /// Stops the replica. Returns once none of its work is running, so that its stored data can be
    /// deleted.
    pub async fn shutdown(&self) {
        self.inner.status.send_modify(|status| status.role = Role::Stopped);
        if self.inner.raft.shutdown().await.is_err() {
            tracing::warn!(shard = %self.inner.shard, "raft had already stopped before its shutdown");
        }
        self.inner.machine.close().await;
    }
}
