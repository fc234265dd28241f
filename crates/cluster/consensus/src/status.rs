//! The status that a Raft group publishes.

use std::collections::BTreeSet;

use openraft::ServerState;
use quipu_types::{EntryId, LogIndex, NodeId, ReplicaId, ShardId, Term};

use crate::type_config::{LogId, StoredMembership, TypeConfig, entry_id};

/// A replica's role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The leader of its Raft group.
    Leader {
        /// Whether it has applied an entry of its own term, and therefore has all previously
        /// committed entries.
        is_ready: bool,
    },
    /// Follows a leader, or waits for one.
    Follower,
    /// Replicates the log without a vote.
    Learner,
    /// Campaigning in an election.
    Candidate,
    /// No longer participating in the Raft group.
    Stopped,
}

/// A Raft group's state as this replica knows it. Watchers are woken when the role, term, leader or
/// membership changes. The log positions are as of the last such change; see [`Positions`] for the
/// current positions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftGroupStatus {
    pub term: Term,
    /// This replica's role in that term.
    pub role: Role,
    /// The leader, when known.
    pub leader: Option<(ReplicaId, NodeId)>,
    /// The last entry applied here.
    pub applied: Option<EntryId>,
    /// The last entry known here to be committed.
    pub committed: Option<EntryId>,
    /// The last entry in this replica's log.
    pub last: Option<EntryId>,
    /// The last entry that a checkpoint covers.
    pub checkpoint: Option<EntryId>,
    /// The entry that established the current membership.
    pub members_since: Option<EntryId>,
}

impl RaftGroupStatus {
    /// The initial status, before anything is known.
    pub(crate) const fn unknown() -> Self {
        Self {
            term: Term::new(0),
            role: Role::Follower,
            leader: None,
            applied: None,
            committed: None,
            last: None,
            checkpoint: None,
            members_since: None,
        }
    }

    /// Compares the fields that wake watchers. Log positions are excluded because they change
    /// constantly.
    pub(crate) fn is_same_ignoring_positions(&self, other: &Self) -> bool {
        (self.term, self.role, self.leader, self.members_since)
            == (other.term, other.role, other.leader, other.members_since)
    }
}

/// A replica's current log positions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Positions {
    /// The last entry in the log.
    pub last: Option<EntryId>,
    /// The last entry known to be committed.
    pub committed: Option<EntryId>,
    /// The last entry applied.
    pub applied: Option<EntryId>,
    /// The last entry a checkpoint covers.
    pub checkpoint: Option<EntryId>,
    /// The last entry purged from the journal.
    pub purged: Option<EntryId>,
}

/// Proof that this replica was the shard's leader in a term. A caller needs it to propose a
/// command. It becomes invalid when the term ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leadership {
    shard: ShardId,
    term: Term,
}

impl Leadership {
    pub(crate) const fn new(shard: ShardId, term: Term) -> Self {
        Self { shard, term }
    }

    #[must_use]
    pub const fn shard(&self) -> ShardId {
        self.shard
    }

    #[must_use]
    pub const fn term(&self) -> Term {
        self.term
    }
}

/// One replica of a Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    pub replica: ReplicaId,
    /// The node that hosts it.
    pub node: NodeId,
    /// True for a voter, false for a learner.
    pub is_voter: bool,
}

/// The progress of the latest membership change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum MembersChange {
    /// No change is in progress.
    #[default]
    None,
    /// The change is not yet committed.
    Uncommitted,
    /// The Raft group is in joint consensus, and may stay there because the leader that began the
    /// change lost its leadership halfway. Complete the change by calling
    /// [`crate::RaftGroup::change_voters`] with this set.
    Joint(BTreeSet<ReplicaId>),
}

/// The last reported leader of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderHint {
    pub node: NodeId,
    /// The leader's term.
    pub term: Term,
}

/// The members of a stored membership.
pub(crate) fn members(stored: &StoredMembership) -> Vec<Member> {
    let voters: Vec<u64> = stored.voter_ids().collect();
    stored
        .nodes()
        .map(|(replica, location)| Member {
            replica: ReplicaId::new(*replica),
            node: location.node,
            is_voter: voters.contains(replica),
        })
        .collect()
}

/// Converts openraft's server state to a role.
pub(crate) fn role(state: ServerState, term: u64, applied: Option<&LogId>) -> Role {
    match state {
        ServerState::Leader => {
            Role::Leader { is_ready: applied.is_some_and(|id| id.leader_id.term == term) }
        }
        ServerState::Follower => Role::Follower,
        ServerState::Learner => Role::Learner,
        ServerState::Candidate => Role::Candidate,
        ServerState::Shutdown => Role::Stopped,
    }
}

/// Converts openraft's metrics to a status.
pub(crate) fn status(metrics: &openraft::RaftMetrics<TypeConfig>) -> RaftGroupStatus {
    let positions = positions(metrics);
    let members = &metrics.membership_config;
    let leader = metrics.current_leader.and_then(|replica| {
        members.get_node(&replica).map(|location| (ReplicaId::new(replica), location.node))
    });
    RaftGroupStatus {
        term: Term::new(metrics.current_term),
        role: role(metrics.state, metrics.current_term, metrics.last_applied.as_ref()),
        leader,
        applied: positions.applied,
        committed: positions.committed,
        last: positions.last,
        checkpoint: positions.checkpoint,
        members_since: members.log_id().as_ref().map(entry_id),
    }
}

/// Extracts the log positions from openraft's metrics. The metrics give the term of the last entry
/// only once that entry is committed; until then, the current term is used.
pub(crate) fn positions(metrics: &openraft::RaftMetrics<TypeConfig>) -> Positions {
    let committed = metrics.local_committed.as_ref().map(entry_id);
    let last = metrics.last_log_index.map(LogIndex::new).map(|index| match committed {
        Some(committed) if committed.index >= index => committed,
        _ => EntryId::new(Term::new(metrics.current_term), index),
    });
    Positions {
        last,
        committed,
        applied: metrics.last_applied.as_ref().map(entry_id),
        checkpoint: metrics.snapshot.as_ref().map(entry_id),
        purged: metrics.purged.as_ref().map(entry_id),
    }
}
