//! The interface through which the bundler uses consensus. It lets the bundler's decisions be
//! tested in isolation.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use quipu_consensus::{
    Consensus, Leadership, MemberProgress, Proposal, ProposeError, RaftGroup, Role,
};
use quipu_types::{LogIndex, NodeId, PartitionId, Progress, ShardId};

use crate::bundle::Bundle;
use crate::table::PartitionTable;

/// This replica's role in its Raft group, as far as it affects proposing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProposerRole<W> {
    /// The replica is the leader, and has applied the first entry of its own term.
    Leader(W),
    /// The replica is the leader, but may not yet have applied the entries that earlier leaders
    /// committed.
    LeaderNotReady,
    /// The replica is not the leader.
    Follower { leader: Option<NodeId> },
    /// The Raft group has been shut down.
    Stopped,
}

/// The number of voters, and how many of them are reachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Live {
    pub(crate) live: usize,
    pub(crate) voters: usize,
}

impl Live {
    /// The number of replicas that an append with `min_insync` must reach. Never less than Raft's
    /// majority.
    pub(crate) fn required(self, min_insync: u8) -> usize {
        self.majority().max(usize::from(min_insync))
    }

    /// More than half of the voters.
    pub(crate) const fn majority(self) -> usize {
        self.voters / 2 + 1
    }
}

/// Why a proposal has no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProposalFailure {
    /// The proposal was rejected before anything was written.
    NotLeader { leader: Option<NodeId> },
    /// The outcome is unknown: the entry may have been written.
    Lost,
    /// The proposal was rejected because it exceeds the maximum size of an entry.
    TooLarge,
}

/// Called when the leader has flushed the entry to its own disk.
pub(crate) type OnFlushed = Box<dyn FnOnce() + Send>;
/// The index and the reply of an applied entry.
pub(crate) type Applied = Result<(LogIndex, Bytes), ProposalFailure>;

/// One Raft group as the bundler sees it.
pub(crate) trait Replication: Send + Sync + 'static {
    /// Proof of leadership in a term.
    type Witness: Copy + Send + 'static;

    fn proposer_role(&self) -> ProposerRole<Self::Witness>;
    /// Resolves when the role is no longer [`ProposerRole::LeaderNotReady`].
    fn leader_ready(&self) -> BoxFuture<'static, ()>;
    fn live(&self) -> Live;
    /// The progress of a hosted partition.
    fn progress(&self, partition: PartitionId) -> Option<Progress>;
    /// The number of voters that have flushed the entry at `index`; `None` if this replica is no
    /// longer the leader.
    fn flushed_by(&self, index: LogIndex) -> Option<usize>;
    /// Records that a bundle with `bytes` of appends took `latency` to be applied.
    fn record_latency(&self, bytes: usize, latency: Duration);
    /// Proposes a bundle. Bundles are proposed in call order, even if the returned future has not
    /// been polled yet.
    fn propose(
        &self,
        witness: Self::Witness,
        bundle: Bundle,
        on_flushed: Option<OnFlushed>,
    ) -> BoxFuture<'static, Applied>;
}

/// The implementation backed by a real Raft group.
pub(crate) struct RaftReplication {
    pub(crate) shard: ShardId,
    pub(crate) group: RaftGroup,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) table: Arc<PartitionTable>,
}

impl RaftReplication {
    /// The leader's node, if it is another replica, is known and sends messages.
    fn leader(&self) -> Option<NodeId> {
        let own_replica = self.group.replica();
        let known_leader = self.group.status().borrow().leader;
        let leader = match known_leader {
            Some((replica, _)) if replica == own_replica => None,
            Some((_, node)) => Some(node),
            None => self.consensus.leader_hint(self.shard).map(|hint| hint.node),
        };
        leader.filter(|node| self.consensus.is_heard(*node))
    }
}

impl Replication for RaftReplication {
    type Witness = Leadership;

    fn proposer_role(&self) -> ProposerRole<Leadership> {
        let role = self.group.status().borrow().role;
        match (role, self.group.leadership()) {
            (Role::Stopped, _) => ProposerRole::Stopped,
            (Role::Leader { is_ready: true }, Some(leadership)) => ProposerRole::Leader(leadership),
            (Role::Leader { is_ready: false }, Some(_)) => ProposerRole::LeaderNotReady,
            (Role::Leader { .. } | Role::Follower | Role::Learner | Role::Candidate, _) => {
                ProposerRole::Follower { leader: self.leader() }
            }
        }
    }

    fn leader_ready(&self) -> BoxFuture<'static, ()> {
        let mut status = self.group.status();
        Box::pin(async move {
            // An error means that the Raft group was dropped, which also ends the wait.
            let _ = status
                .wait_for(|status| !matches!(status.role, Role::Leader { is_ready: false }))
                .await;
        })
    }

    fn live(&self) -> Live {
        let (live, voters) = self.consensus.live_voters(&self.group);
        Live { live, voters }
    }

    fn progress(&self, partition: PartitionId) -> Option<Progress> {
        self.table.progress(partition)
    }

    fn flushed_by(&self, index: LogIndex) -> Option<usize> {
        self.group.leadership()?;
        let members = self.group.members();

        let mut voter_count = 0;
        for MemberProgress { replica, matched, .. } in self.group.replication() {
            let is_voter =
                members.iter().any(|member| member.is_voter && member.replica == replica);
            if is_voter && matched >= Some(index) {
                voter_count += 1;
            }
        }
        Some(voter_count)
    }

    fn record_latency(&self, bytes: usize, latency: Duration) {
        self.consensus.record_latency(bytes, latency);
    }

    fn propose(
        &self,
        witness: Leadership,
        bundle: Bundle,
        on_flushed: Option<OnFlushed>,
    ) -> BoxFuture<'static, Applied> {
        let command = Proposal::new(bundle.encoded_bytes(), |into| bundle.put(into));
        let proposed = self.group.propose(witness, command, on_flushed);
        Box::pin(async move {
            match proposed.await {
                Ok(proposed) => Ok((proposed.id.index, proposed.reply.0)),
                Err(error) => Err(proposal_failure(&error)),
            }
        })
    }
}

/// What a failed proposal means for the waiting callers.
pub(crate) const fn proposal_failure(error: &ProposeError) -> ProposalFailure {
    match error {
        ProposeError::NotLeader { leader } => ProposalFailure::NotLeader { leader: *leader },
        ProposeError::LeadershipLost | ProposeError::Deadline | ProposeError::Stopped => {
            ProposalFailure::Lost
        }
        // Only commands forwarded by another node are rejected as invalid.
        ProposeError::TooLarge { .. } | ProposeError::Invalid { .. } => ProposalFailure::TooLarge,
    }
}
