//! Leadership transfer.

use quipu_types::ReplicaId;

use super::RaftGroup;
use crate::error::TransferError;
use crate::status::Role;

/// Maximum number of entries that the successor may have to catch up on while writes are paused.
const TRANSFER_LAG_MAX: u64 = 64;

impl RaftGroup {
    /// Transfers leadership to another voter, which must be alive and nearly caught up. Writes are
    /// rejected during the transfer (`NotLeader`, without effect).
    ///
    /// # Errors
    /// `TimedOut` if the successor did not become the leader in time. An election then follows.
    pub async fn transfer_leadership(&self, to: ReplicaId) -> Result<(), TransferError> {
        if to == self.inner.replica && self.leadership().is_some() {
            return Ok(());
        }
        self.may_succeed(to)?;

        let trigger = self.inner.raft.trigger();
        trigger.transfer_leader(to.get()).await.map_err(|_| TransferError::Stopped)?;

        let mut status = self.status();
        let takeover = status.wait_for(|status| {
            status.leader.is_some_and(|(leader, _)| leader == to) || status.role == Role::Stopped
        });
        let timeout = self.inner.config.election_timeout_max * 2;
        match tokio::time::timeout(timeout, takeover).await {
            Ok(Ok(status)) if status.role != Role::Stopped => Ok(()),
            Ok(_) => Err(TransferError::Stopped),
            Err(_) => Err(TransferError::TimedOut(to)),
        }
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
        if entries > TRANSFER_LAG_MAX {
            return Err(TransferError::Behind { replica: to, entries });
        }
        Ok(())
    }
}
