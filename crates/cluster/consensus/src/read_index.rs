//! Confirms for a linearizable read that this replica is still the leader (Raft §8).
//!
//! A quorum must accept a request that was sent after the read began. openraft matches responses to
//! the requests that it has produced, but a session replaces some of those, and sends probes of its
//! own. Sessions therefore match by request number, and record the result here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::{Raft, ReadPolicy};
use parking_lot::Mutex;

use crate::machine::Applier;
use crate::type_config::{LeaderOfTerm, RaftVote, TypeConfig};

type ReadError = RaftError<TypeConfig, LinearizableReadError<TypeConfig>>;

/// When a request was sent: in which term, and after how many reads had begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Round {
    term: u64,
    reads_begun: u64,
}

/// The reads of one Raft group, and the responses that confirm them.
#[derive(Debug, Default)]
pub(crate) struct ReadIndex {
    reads_begun: AtomicU64,
    /// The latest round in which each remote replica has accepted this replica as its leader.
    accepted: Mutex<BTreeMap<u64, Round>>,
}

impl ReadIndex {
    /// The round of a request that is about to be sent.
    pub(crate) fn round(&self, leader: &RaftVote) -> Round {
        Round { term: leader.leader_id.term, reads_begun: self.reads_begun.load(Ordering::SeqCst) }
    }

    pub(crate) fn record_accepted(&self, replica: u64, round: Round) {
        let mut accepted = self.accepted.lock();
        let latest = accepted.entry(replica).or_insert(round);
        *latest = round.max(*latest);
    }

    /// Waits until a quorum has confirmed this replica as the leader, and everything committed
    /// before the call is applied. Returns the confirmed term.
    pub(crate) async fn confirm(
        &self,
        raft: &Raft<TypeConfig, Applier>,
    ) -> Result<LeaderOfTerm, ReadError> {
        let read = self.reads_begun.fetch_add(1, Ordering::SeqCst) + 1;
        // Each iteration waits for new responses, and fails if there are none.
        loop {
            let linearizer = raft.get_read_linearizer(ReadPolicy::ReadIndex).await?;
            let ready = linearizer.await_ready(raft).await.map_err(ReadError::Fatal)?;
            let leader = *ready.read_log_id().committed_leader_id();
            if self.is_confirmed(raft, leader, read) {
                return Ok(leader);
            }
        }
    }

    fn is_confirmed(
        &self,
        raft: &Raft<TypeConfig, Applier>,
        leader: LeaderOfTerm,
        read: u64,
    ) -> bool {
        let receiver = raft.metrics();
        let metrics = receiver.borrow_watched();
        if LeaderOfTerm::new(metrics.current_term) != leader {
            return false;
        }

        let needed = Round { term: metrics.current_term, reads_begun: read };
        self.has_quorum(metrics.id, metrics.membership_config.get_joint_config(), needed)
    }

    /// Whether a majority of each set of voters has accepted `needed`, or a later round of its term.
    fn has_quorum(&self, leader: u64, voter_sets: &[BTreeSet<u64>], needed: Round) -> bool {
        let accepted = self.accepted.lock();
        let has_accepted = |voter: u64| {
            accepted.get(&voter).is_some_and(|round| round.term == needed.term && *round >= needed)
        };

        voter_sets.iter().all(|voters| {
            let confirming = voters.iter().filter(|&&voter| voter == leader || has_accepted(voter));
            confirming.count() > voters.len() / 2
        })
    }
}

#[cfg(test)]
mod tests;
