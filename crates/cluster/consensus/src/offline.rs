//! Offline access to the replicas of a stopped node: reads their logs, and restarts Raft groups
//! that have permanently lost their majority.
//!
//! No other replica is contacted, so entries that a majority committed without this replica are
//! lost. Only `quipu recover` uses this module.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use openraft::EntryPayload;
use quipu_journal::{JournalEntry, RaftGroupJournal, ReadError};
use quipu_types::{EntryId, LogIndex, NodeId, ReplicaId, Term};

use crate::entry::{self, Undecodable};
use crate::state_machine::{AppliedState, Payload};
use crate::type_config::{Membership, RaftVote, ReplicaLocation, StoredMembership, log_id};
use crate::{membership, vote};

/// Maximum number of payload bytes per read.
const READ_BYTES_MAX: usize = 1 << 20;
/// Number of terms to skip. The lost replicas may have elected leaders in terms that this replica
/// never saw, and clients may have seen those terms. The new term must be above all of them.
const TERMS_SKIPPED: u64 = 1 << 10;

/// A log cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    /// The journal returned an error.
    #[error("read the journal: {0}")]
    Read(#[from] ReadError),
    /// An entry or a vote is damaged, or was written by a newer release.
    #[error("{0}")]
    Undecodable(String),
}

impl From<Undecodable> for OfflineError {
    fn from(undecodable: Undecodable) -> Self {
        Self::Undecodable(undecodable.to_string())
    }
}

/// The log of one replica whose node is not running.
#[derive(Clone)]
pub struct OfflineLog {
    journal: RaftGroupJournal,
}

impl std::fmt::Debug for OfflineLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("OfflineLog").field(&self.journal.shard()).finish()
    }
}

impl OfflineLog {
    /// Wraps a Raft group's part of a journal that was opened only for offline access.
    #[must_use]
    pub const fn new(journal: RaftGroupJournal) -> Self {
        Self { journal }
    }

    /// The last entry, even if it was purged, or `None` if there never was one.
    #[must_use]
    pub fn last(&self) -> Option<EntryId> {
        self.journal.state().last
    }

    /// The last entry that this replica knew to be committed. Later entries may have been committed
    /// too.
    ///
    /// # Errors
    /// If the committed mark cannot be read.
    pub fn committed(&self) -> Result<Option<EntryId>, OfflineError> {
        let state = self.journal.state();
        Ok(state.committed.as_ref().map(vote::decode_committed).transpose()?)
    }

    /// A term far above every term that this replica has seen.
    ///
    /// # Errors
    /// When its vote cannot be read.
    pub fn next_term(&self) -> Result<Term, OfflineError> {
        let state = self.journal.state();
        let vote = state.vote.as_ref().map(vote::decode).transpose()?;
        let vote_term = vote.map_or(0, |vote| vote.leader_id.term);
        let log_term = state.last.map_or(0, |last| last.term.get());
        Ok(Term::new(vote_term.max(log_term).saturating_add(TERMS_SKIPPED)))
    }

    /// Calls `visit` for every entry after `after`, reading the log in chunks.
    ///
    /// # Errors
    /// If an entry cannot be read, or if `visit` fails.
    pub fn entries_after<E: From<OfflineError>>(
        &self,
        after: Option<EntryId>,
        mut visit: impl FnMut(EntryId, Payload) -> Result<(), E>,
    ) -> Result<(), E> {
        let state = self.journal.state();
        let (Some(first), Some(last)) = (state.first, state.last) else { return Ok(()) };

        let mut next = after.map_or(first, |after| first.max(after.index.next()));
        while next <= last.index {
            let entries = self
                .journal
                .read(next, last.index.next(), READ_BYTES_MAX)
                .map_err(OfflineError::from)?;
            if entries.is_empty() {
                let missing = format!("entry {next} is not in the log");
                return Err(OfflineError::Undecodable(missing).into());
            }

            for JournalEntry { id, payload } in entries {
                let decoded = entry::decode(log_id(id), payload).map_err(OfflineError::from)?;
                visit(id, entry::payload(&decoded.payload))?;
                next = id.index.next();
            }
        }
        Ok(())
    }

    /// Whether the nodes that satisfy `is_counted` form a majority of the Raft group, using the
    /// membership at the end of the log. False if the Raft group was never initialized.
    ///
    /// # Errors
    /// When the log cannot be read.
    pub fn has_majority_on(
        &self,
        applied: &AppliedState,
        is_counted: impl Fn(NodeId) -> bool,
    ) -> Result<bool, OfflineError> {
        let stored = membership::decode_stored(applied.membership.clone())?;
        let mut members = stored.membership().clone();
        self.entries_after(applied.applied, |_, payload| {
            if let Payload::Membership(mut bytes) = payload {
                members = membership::decode(&mut bytes)?;
            }
            Ok::<_, OfflineError>(())
        })?;

        let locations: BTreeMap<u64, NodeId> =
            members.nodes().map(|(replica, location)| (*replica, location.node)).collect();
        let has_majority = |voters: &BTreeSet<u64>| {
            let nodes = voters.iter().filter_map(|replica| locations.get(replica));
            2 * nodes.filter(|node| is_counted(**node)).count() > voters.len()
        };
        let voter_sets = members.get_joint_config();
        Ok(!voter_sets.is_empty() && voter_sets.iter().all(has_majority))
    }

    /// Makes this replica the only member of its Raft group. The replica keeps all entries in its
    /// log, committed or not. The change is durable once the journal is flushed.
    ///
    /// # Errors
    /// If its vote cannot be read. Nothing is changed in that case.
    pub fn force_single_member(
        &self,
        replica: ReplicaId,
        node: NodeId,
    ) -> Result<(), OfflineError> {
        let term = self.next_term()?;
        let index = self.last().map_or(LogIndex::new(0), |last| last.index.next());
        let members = EntryPayload::Membership(single_voter_membership((replica, node), &[]));
        let id = EntryId::new(term, index);

        // Use the same order as a leader: first the vote, then the entry.
        self.vote_for(replica, term);
        let entry = JournalEntry { id, payload: entry::encode(&members) };
        self.journal.append(vec![entry], Box::new(drop));
        // The old committed mark may refer to an entry that a damaged journal has lost.
        self.journal.save_committed(vote::encode_committed(id));
        Ok(())
    }

    /// Purges the log up to `at`, an entry created by `leader`, because a checkpoint covers
    /// everything up to that entry. The change is durable once the journal is flushed.
    pub fn reset_to_checkpoint(&self, at: EntryId, leader: ReplicaId) {
        self.vote_for(leader, at.term);
        self.journal.purge(at);
    }

    fn vote_for(&self, leader: ReplicaId, term: Term) {
        let vote = RaftVote::new_committed(term.get(), leader.get());
        self.journal.save_vote(vote::encode(&vote), Box::new(drop));
    }
}

/// The membership to store in a checkpoint for a Raft group that has had these members since entry
/// `at`.
#[must_use]
pub fn membership_since(
    at: EntryId,
    voter: (ReplicaId, NodeId),
    learners: &[(ReplicaId, NodeId)],
) -> Bytes {
    let stored = StoredMembership::new(Some(log_id(at)), single_voter_membership(voter, learners));
    membership::encode_stored(&stored)
}

fn single_voter_membership(
    voter: (ReplicaId, NodeId),
    learners: &[(ReplicaId, NodeId)],
) -> Membership {
    let locations: BTreeMap<u64, ReplicaLocation> = std::iter::once(&voter)
        .chain(learners)
        .map(|(replica, node)| (replica.get(), ReplicaLocation { node: *node }))
        .collect();
    let (voting_replica, _) = voter;
    let voters = vec![BTreeSet::from([voting_replica.get()])];
    Membership::new(voters, locations).expect("the voter has a node")
}
