//! Leadership transfer.

use openraft::raft::TransferLeaderRequest;
use quipu_types::{NodeId, ReplicaId};
use tokio::time::Instant;

use super::RaftGroup;
use crate::error::TransferError;
use crate::status::{Member, Role};
use crate::type_config::{LogId, RaftVote, entry_id};

/// Maximum number of entries that the successor may have to catch up on while writes are paused.
const TRANSFER_LAG_MAX: u64 = 64;

impl RaftGroup {
    /// Transfers leadership to another voter, which must be alive and nearly caught up. Writes are
    /// rejected during the transfer (`NotLeader`, without effect).
    ///
    /// # Errors
    /// `TimedOut` if the successor did not become the leader in time. An election then follows, which
    /// this replica may win. The timeout restarts while votes are being saved.
    pub async fn transfer_leadership(&self, to: ReplicaId) -> Result<(), TransferError> {
        if to == self.inner.replica && self.leadership().is_some() {
            return Ok(());
        }
        self.may_succeed(to)?;

        let trigger = self.inner.raft.trigger();
        trigger.transfer_leader(to.get()).await.map_err(|_| TransferError::Stopped)?;

        let mut status = self.status();
        let timeout = self.inner.config.election_timeout_max * 2;
        let mut progress_at = Instant::now();
        while progress_at.elapsed() < timeout {
            let takeover = status.wait_for(|status| {
                status.leader.is_some_and(|(leader, _)| leader == to)
                    || status.role == Role::Stopped
            });
            match tokio::time::timeout(self.inner.config.heartbeat_interval, takeover).await {
                Ok(Ok(status)) if status.role != Role::Stopped => return Ok(()),
                Ok(_) => return Err(TransferError::Stopped),
                Err(_) if !self.is_alive(to) => break,
                Err(_) if self.pending().is_electing() => progress_at = Instant::now(),
                Err(_) => {}
            }
        }
        Err(TransferError::TimedOut(to))
    }

    /// Transfers leadership to the most up-to-date voter that can take it, preferring those with a
    /// healthy disk. Returns its node, or `None` if this replica does not lead or has no successor.
    ///
    /// # Errors
    /// As for [`Self::transfer_leadership`].
    pub async fn hand_over(&self) -> Result<Option<NodeId>, TransferError> {
        let mut candidates = self.replication();
        candidates
            .retain(|it| it.replica != self.replica() && self.may_succeed(it.replica).is_ok());
        candidates.sort_by_key(|it| (!self.inner.peers.is_unfit_to_lead(it.node), it.matched));
        let Some(successor) = candidates.pop() else { return Ok(None) };

        self.transfer_leadership(successor.replica).await?;
        Ok(Some(successor.node))
    }

    fn is_alive(&self, replica: ReplicaId) -> bool {
        let is_live = |it: &Member| it.replica == replica && self.inner.peers.is_alive(it.node);
        self.members().iter().any(is_live)
    }

    /// Handles the transfer request of a leader whose log ends at `last`. The successor returns only
    /// when it has saved its vote, because the leader rejects other candidates until then.
    pub(crate) async fn handle_transfer(
        &self,
        leader: RaftVote,
        successor: u64,
        last: Option<LogId>,
    ) -> Result<(), String> {
        let is_successor = successor == self.inner.replica.get();
        if is_successor {
            self.check_disk()?;
            self.wait_for_entry(last).await?;
        } else if self.inner.terms.vote() == Some(leader) {
            self.pending().expect_successor();
        }

        // Given `last`, openraft would reject the transfer unless that entry is flushed soon. The
        // flush of the successor's vote includes the entry anyway.
        let request = TransferLeaderRequest::new(leader, successor, None);
        let result = self.inner.raft.handle_transfer_leader(request).await;
        let response = result.map_err(|error| error.to_string())?;
        response.map_err(|error| error.to_string())?;

        if is_successor {
            self.vote().await.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Waits until the log reaches `last`, which need not be flushed.
    async fn wait_for_entry(&self, last: Option<LogId>) -> Result<(), String> {
        let last = last.as_ref().map(entry_id);
        let wait = self.inner.raft.wait(Some(self.inner.config.election_timeout_min));
        let arrival = wait.metrics(|_| self.inner.journal.state().last >= last, "transfer");
        arrival.await.map(drop).map_err(|_| "the successor lacks the last entry".to_owned())
    }

    /// Checks, on the leader, that a replica is a connected voter that has nearly caught up.
    ///
    /// # Errors
    /// Why it could not take over the leadership.
    pub fn may_succeed(&self, to: ReplicaId) -> Result<(), TransferError> {
        if self.leadership().is_none() {
            return Err(TransferError::NotLeader { leader: self.other_leader() });
        }

        let members = self.members();
        let member = members
            .iter()
            .find(|member| member.replica == to && member.is_voter)
            .ok_or(TransferError::NotVoter(to))?;
        // A follower needs no connection of its own, but a candidate needs one to request votes.
        if !self.inner.peers.is_mutual(member.node) {
            return Err(TransferError::NotAlive(to));
        }

        let log_end = self.positions().last.map_or(0, |last| last.index.get() + 1);
        let matched_end = self
            .replication()
            .into_iter()
            .find(|member| member.replica == to)
            .and_then(|member| member.matched)
            .map_or(0, |index| index.get() + 1);
        let entries = log_end.saturating_sub(matched_end);

        // On a slow link, even a few entries can take so long that an election would start first.
        let link = self.inner.peers.peer(member.node).and_then(|peer| peer.link());
        let delay = link.map(|link| link.data().delay(self.inner.shard.get())).unwrap_or_default();
        if entries > TRANSFER_LAG_MAX || delay > self.inner.config.election_timeout_min {
            return Err(TransferError::Behind { replica: to, entries });
        }
        Ok(())
    }
}
