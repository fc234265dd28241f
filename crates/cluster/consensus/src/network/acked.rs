//! Tracks what a follower has acknowledged to a leader, to detect the loss of acknowledged entries.

use std::fmt;

use openraft::raft::{AppendError, AppendResult};

use crate::type_config::{RaftVote, TypeConfig};

/// A follower lacks entries that it had acknowledged as flushed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LostEntries {
    acked: u64,
    missing: u64,
}

impl fmt::Display for LostEntries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { acked, missing } = self;
        write!(
            f,
            "a follower acknowledged entries up to {acked} and lacks entry {missing}: its disk \
             lost flushed data. The entries will be sent again; check the disk"
        )
    }
}

/// The highest index that one replica has acknowledged to one leader. It should never decrease.
#[derive(Debug, Default)]
pub(super) struct Acked {
    leader: Option<RaftVote>,
    /// `None` until the first acknowledgement. The log starts at index 0.
    index: Option<u64>,
}

impl Acked {
    /// The index, or 0 before the first acknowledgement.
    pub(super) fn index(&self) -> u64 {
        self.index.unwrap_or_default()
    }

    /// Records that `leader` is sending a request. A change of leader resets the index, because
    /// another leader may have truncated the follower's log.
    pub(super) fn set_leader(&mut self, leader: &RaftVote) {
        if self.leader.as_ref() != Some(leader) {
            *self = Self { leader: Some(*leader), index: None };
        }
    }

    /// Records a response to `leader`. Returns the lost entries if it contradicts an earlier
    /// acknowledgement.
    pub(super) fn record_response(
        &mut self,
        leader: Option<&RaftVote>,
        response: &AppendResult<TypeConfig>,
    ) -> Option<LostEntries> {
        // A late response to an earlier term says nothing about the follower's current log.
        if self.leader.as_ref() != leader {
            return None;
        }
        match response {
            Ok(Some(acked)) => {
                self.index = self.index.max(Some(acked.index()));
                None
            }
            Err(AppendError::Conflict { log_id: missing, .. }) => {
                let acked = self.index.take_if(|acked| missing.index() <= *acked)?;
                Some(LostEntries { acked, missing: missing.index() })
            }
            Ok(None) | Err(AppendError::HigherVote(_)) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use quipu_types::{EntryId, LogIndex, Term};

    use super::*;
    use crate::type_config::log_id;

    fn id(index: u64) -> crate::type_config::LogId {
        log_id(EntryId::new(Term::new(1), LogIndex::new(index)))
    }

    fn leader(term: u64) -> RaftVote {
        RaftVote::new_committed(term, 1)
    }

    fn conflict(index: u64) -> AppendResult<TypeConfig> {
        Err(AppendError::Conflict { log_id: id(index), hint: None })
    }

    #[test]
    fn a_follower_that_lost_acknowledged_entries_is_distinguished_from_a_lagging_one() {
        let mut acked = Acked::default();
        acked.set_leader(&leader(1));
        let mut record = |response| acked.record_response(Some(&leader(1)), &response);
        assert_eq!(record(conflict(12)), None, "the follower has acknowledged nothing yet");
        assert_eq!(record(conflict(0)), None, "a new replica has an empty log");
        assert_eq!(record(Ok(Some(id(10)))), None);
        assert_eq!(record(conflict(11)), None, "the missing entry was never acknowledged");
        assert_eq!(record(conflict(10)), Some(LostEntries { acked: 10, missing: 10 }));
        assert_eq!(record(conflict(5)), None, "a loss is reported only once");
    }

    #[test]
    fn the_responses_to_an_earlier_term_do_not_count() {
        let mut acked = Acked::default();
        acked.set_leader(&leader(1));
        assert_eq!(acked.record_response(Some(&leader(1)), &Ok(Some(id(10)))), None);

        acked.set_leader(&leader(3));
        let mut record = |term, response| acked.record_response(Some(&leader(term)), &response);
        assert_eq!(record(3, conflict(10)), None, "another leader may have truncated the log");
        assert_eq!(record(1, Ok(Some(id(10)))), None);
        assert_eq!(record(3, conflict(10)), None, "the acknowledgement was late");
        assert_eq!(record(3, Ok(Some(id(10)))), None);
        assert_eq!(record(1, conflict(10)), None, "the conflict is late");
    }
}
