//! Responds to a heartbeat without waiting for the Raft core.
//!
//! The core does not respond while it installs a snapshot, or while its state machine is far
//! behind. The leader would lose its lease, and could confirm no read.

use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, AppendResult};

use super::RaftGroup;
use crate::type_config::{LogId, RaftVote, TypeConfig};

impl RaftGroup {
    /// Handles the append that has this number in its session.
    pub(crate) async fn append_entries(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
        number: u64,
    ) -> Result<AppendResult<TypeConfig>, RaftError<TypeConfig>> {
        // The first response of a session cannot overtake another one.
        let is_heartbeat = number == 1 && request.entries.is_empty();
        let leader = request.vote;
        let previous = request.prev_log_id;

        // The first poll submits the request, so the Raft core processes it in either case.
        tokio::select! {
            biased;
            response = self.inner.raft.append_entries(request) => response,
            true = self.confirms(leader, previous), if is_heartbeat => {
                Ok(Ok(previous))
            }
        }
    }

    /// Waits until the log of `leader` is flushed here up to `previous`. Returns whether this
    /// replica still follows that leader.
    async fn confirms(&self, leader: RaftVote, previous: Option<LogId>) -> bool {
        let mut progress = self.inner.raft.watch_log_progress();
        while !progress.get().is_some_and(|at| at.vote == leader && at.last_log_id >= previous) {
            if progress.changed().await.is_err() {
                return false;
            }
        }

        // The progress may be stale, but a later vote is submitted before any peer learns of it.
        // Linearizable reads depend on this check.
        self.inner.terms.vote() == Some(leader) && self.stopped_at().is_none()
    }
}
