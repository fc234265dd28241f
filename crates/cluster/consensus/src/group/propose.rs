//! Proposals and linearizable reads.

use std::future::Future;

use bytes::Bytes;
use futures::FutureExt;
use openraft::ReadPolicy;
use openraft::errors::{ClientWriteError, ForwardToLeader, LinearizableReadError, RaftError};
use openraft::raft::ClientWriteResult;
use quipu_runtime::Deadline;
use quipu_types::{EntryId, NodeId, limits};
use tokio::sync::oneshot;

use super::RaftGroup;
use crate::entry::Proposal;
use crate::error::{ProposeError, ReadIndexError};
use crate::state_machine::Reply;
use crate::status::Leadership;
use crate::type_config::{Command, FlushHook, LeaderOfTerm, QuietResponder, TypeConfig, entry_id};

/// Maximum size of a command: one maximum-size batch or one bundle, with space for their framing,
/// or the largest state of a partition that moves.
pub const COMMAND_BYTES_MAX: usize =
    limits::BATCH_BYTES_MAX + limits::BUNDLE_BYTES_MAX + (64 << 10);

/// A command that was committed and applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposed {
    /// Its entry.
    pub id: EntryId,
    /// The state machine's reply.
    pub reply: Reply,
}

impl RaftGroup {
    /// Proposes a command; resolves once it is committed and applied here.
    ///
    /// - Order: commands are ordered by their calls, even before the futures are polled.
    /// - `on_flushed` is called when this node's own journal has flushed the entry, which may be
    ///   before or after the commit. It is never called if the proposal fails before that.
    /// - Dropping the future does not cancel the proposal.
    /// - The command is not decoded here, because callers encode it themselves. Bytes from other
    ///   sources must go through [`crate::Consensus::forward`].
    ///
    /// # Errors
    /// `NotLeader` and `TooLarge` have no effect. The effect of `LeadershipLost` and `Stopped` is
    /// unknown.
    pub fn propose(
        &self,
        leadership: Leadership,
        command: impl Into<Proposal>,
        on_flushed: Option<FlushHook>,
    ) -> impl Future<Output = Result<Proposed, ProposeError>> + Send + 'static {
        let started_at = self.inner.peers.clock().monotonic();
        let submission = self.submit(leadership, command.into(), on_flushed);
        let group = self.clone();
        async move {
            let response = submission?;
            let result = tokio::select! {
                biased;
                response = response => group.proposal_result(response),
                () = group.deposed_on_hung_disk(leadership) => Err(ProposeError::LeadershipLost),
            };
            if result.is_ok() {
                let latency = group.inner.peers.clock().monotonic().saturating_sub(started_at);
                group.inner.metrics.commit_seconds.record(latency.as_secs_f64());
            }
            result
        }
    }

    /// Resolves if the leadership ends while the disk hangs. The Raft core then responds to no
    /// proposal, because it waits for the flush of the new vote. Cancel-safe.
    async fn deposed_on_hung_disk(&self, leadership: Leadership) {
        let flushes = self.inner.peers.flushes();
        let mut status = self.status();
        let deposition = status.wait_for(|it| it.term > leadership.term() && flushes.is_stuck());
        // The wait cannot fail, because this group has the sender.
        drop(deposition.await);
    }

    /// Submits the command to Raft synchronously.
    fn submit(
        &self,
        leadership: Leadership,
        command: Proposal,
        on_flushed: Option<FlushHook>,
    ) -> Result<oneshot::Receiver<ClientWriteResult<TypeConfig>>, ProposeError> {
        assert_eq!(leadership.shard(), self.inner.shard, "the leadership belongs to another shard");
        let bytes = command.bytes();
        if bytes > COMMAND_BYTES_MAX {
            return Err(ProposeError::TooLarge { bytes, max: COMMAND_BYTES_MAX });
        }

        let (responder, response) = QuietResponder::pair();
        let write = self
            .inner
            .raft
            .write(Command::propose(command, on_flushed))
            .with_leader(LeaderOfTerm::new(leadership.term().get()))
            .responder(responder);

        // The queue holds far more than can be in flight, so a single poll submits the command. The
        // future is unconstrained so that tokio's cooperative budget cannot make that poll return
        // pending.
        match tokio::task::unconstrained(write.into_future()).now_or_never() {
            Some(Ok(())) => Ok(response),
            Some(Err(_)) => Err(ProposeError::Stopped),
            // The queue is full, so nothing was submitted, and the caller may retry.
            None => Err(ProposeError::NotLeader { leader: None }),
        }
    }

    fn proposal_result(
        &self,
        response: Result<ClientWriteResult<TypeConfig>, oneshot::error::RecvError>,
    ) -> Result<Proposed, ProposeError> {
        // If the responder was dropped without a reply, the Raft core has stopped or is stopping.
        let Ok(result) = response else { return Err(ProposeError::LeadershipLost) };
        match result {
            Ok(written) => Ok(Proposed { id: entry_id(&written.log_id), reply: written.data }),
            Err(ClientWriteError::ForwardToLeader(forward)) => {
                Err(ProposeError::NotLeader { leader: self.leader_named_in(&forward) })
            }
            Err(ClientWriteError::LogEntryDiscarded(_)) => Err(ProposeError::LeadershipLost),
            Err(
                ClientWriteError::ChangeMembershipError(_)
                | ClientWriteError::PreconditionFailed(_),
            ) => unreachable!("a command changes no members and has no precondition"),
        }
    }

    /// The leader's node as named in a rejection from openraft, or `None` if that is this node.
    /// This case occurs because a leader that is stepping down names itself.
    pub(super) fn leader_named_in(&self, forward: &ForwardToLeader<TypeConfig>) -> Option<NodeId> {
        let own_node = self.inner.peers.node();
        forward.leader_node.map(|location| location.node).filter(|node| *node != own_node)
    }

    /// Checks a forwarded command, and returns the leadership under which to propose it. The
    /// command is decoded first, because a command that no replica can apply would stop the shard
    /// on all nodes.
    pub(crate) fn check_forwarded(&self, command: &Bytes) -> Result<Leadership, ProposeError> {
        let Some(leadership) = self.leadership() else {
            return Err(ProposeError::NotLeader { leader: self.other_leader() });
        };
        if command.len() > COMMAND_BYTES_MAX {
            return Err(ProposeError::TooLarge { bytes: command.len(), max: COMMAND_BYTES_MAX });
        }

        self.inner
            .machine
            .check_command(command.clone())
            .map_err(|invalid| ProposeError::Invalid { why: invalid.to_string() })?;
        Ok(leadership)
    }

    /// Confirms with a quorum that this replica is the leader, and waits until everything committed
    /// before the call is applied locally. A subsequent read of the state machine is linearizable.
    ///
    /// # Errors
    /// If leadership cannot be confirmed. A failed call has no effect.
    pub async fn ensure_linearizable(&self, deadline: Deadline) -> Result<(), ReadIndexError> {
        if quipu_failpoint::is_planted("plant.read.without-quorum") {
            return Ok(());
        }
        self.confirmed_leader(deadline).await.map(drop)
    }

    /// Confirms with a quorum that this replica is the leader in the term of `leadership`. Success
    /// proves that no leader of a later term was elected before the call.
    ///
    /// # Errors
    /// If leadership cannot be confirmed. A failed call has no effect.
    pub async fn confirm_leadership(
        &self,
        leadership: Leadership,
        deadline: Deadline,
    ) -> Result<(), ReadIndexError> {
        assert_eq!(leadership.shard(), self.inner.shard, "the leadership belongs to another shard");
        let leader = self.confirmed_leader(deadline).await?;
        if leader == LeaderOfTerm::new(leadership.term().get()) {
            Ok(())
        } else {
            Err(ReadIndexError::NotLeader { leader: None })
        }
    }

    /// Returns the term in which a quorum confirmed this replica as the leader.
    async fn confirmed_leader(&self, deadline: Deadline) -> Result<LeaderOfTerm, ReadIndexError> {
        let clock = self.inner.peers.clock();
        let read = self.inner.raft.ensure_linearizable(ReadPolicy::ReadIndex);
        let result = deadline.timeout(clock, read).await.map_err(|_| ReadIndexError::Deadline)?;
        let read_at = result.map_err(|error| self.read_index_error(&error))?;
        Ok(*read_at.committed_leader_id())
    }

    fn read_index_error(
        &self,
        error: &RaftError<TypeConfig, LinearizableReadError<TypeConfig>>,
    ) -> ReadIndexError {
        match error {
            RaftError::APIError(LinearizableReadError::ForwardToLeader(to)) => {
                ReadIndexError::NotLeader { leader: self.leader_named_in(to) }
            }
            RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => {
                ReadIndexError::NoQuorum
            }
            RaftError::Fatal(_) => ReadIndexError::Stopped,
        }
    }
}
