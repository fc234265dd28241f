//! Raft group membership and membership changes.

use std::collections::{BTreeMap, BTreeSet};

use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::Precondition;
use quipu_types::{LogIndex, NodeId, ReplicaId};

use super::RaftGroup;
use crate::error::{ChangeMembersError, InitializeError};
use crate::status::{self, Leadership, Member, MembersChange};
use crate::type_config::{LeaderOfTerm, ReplicaLocation, TypeConfig, entry_id};

/// What becomes of the replicas that lose their vote in a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FormerVoters {
    /// They stay members, as learners.
    Demote,
    /// They leave the Raft group.
    Remove,
}

/// How much of the leader's log a member has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberProgress {
    pub replica: ReplicaId,
    pub node: NodeId,
    /// The last entry that the member is known to have flushed.
    pub matched: Option<LogIndex>,
}

impl RaftGroup {
    /// All members, as this replica knows them.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        status::members(&self.inner.raft.metrics().borrow_watched().membership_config)
    }

    /// The sets of voters of which a commit needs a majority each: two in joint consensus, else one.
    #[must_use]
    pub fn voter_sets(&self) -> Vec<Vec<Member>> {
        let stored = self.inner.raft.metrics().borrow_watched().membership_config.clone();
        let members = status::members(&stored);
        let mut voter_sets = Vec::new();
        for replicas in stored.membership().get_joint_config() {
            let voters = members.iter().filter(|member| replicas.contains(&member.replica.get()));
            voter_sets.push(voters.copied().collect());
        }
        voter_sets
    }

    /// The progress of the latest membership change.
    #[must_use]
    pub fn change_of_members(&self) -> MembersChange {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let members = &metrics.membership_config;
        if *members.log_id() > metrics.local_committed {
            return MembersChange::Uncommitted;
        }

        match members.membership().get_joint_config().as_slice() {
            [_, .., target] => {
                MembersChange::Joint(target.iter().copied().map(ReplicaId::new).collect())
            }
            [] | [_] => MembersChange::None,
        }
    }

    /// On the leader, the index up to which each member, including the leader, has durably
    /// replicated the log. Empty on other replicas.
    #[must_use]
    pub fn replication(&self) -> Vec<MemberProgress> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics
            .replication
            .iter()
            .flatten()
            .filter_map(|(replica, matched)| {
                let location = metrics.membership_config.get_node(replica)?;
                let index = matched.as_ref().map(|id| entry_id(id).index);
                Some(MemberProgress {
                    replica: ReplicaId::new(*replica),
                    node: location.node,
                    matched: index,
                })
            })
            .collect()
    }

    /// Initializes the Raft group with these voters. Call it once, on one of the voters. That voter
    /// then campaigns immediately.
    ///
    /// # Errors
    /// `Already` if the Raft group has a log, in which case another replica has initialized it or
    /// will do so.
    pub async fn initialize(
        &self,
        members: Vec<(ReplicaId, NodeId)>,
    ) -> Result<(), InitializeError> {
        let locations: BTreeMap<u64, ReplicaLocation> = members
            .into_iter()
            .map(|(replica, node)| (replica.get(), ReplicaLocation { node }))
            .collect();

        self.inner.raft.initialize(locations).await.map_err(|error| match error {
            RaftError::APIError(openraft::errors::InitializeError::NotAllowed(_)) => {
                InitializeError::Already
            }
            // Only an empty list of members is invalid.
            RaftError::APIError(
                openraft::errors::InitializeError::NotInMembers(_)
                | openraft::errors::InitializeError::InvalidMembership(_),
            ) => InitializeError::NotMember,
            RaftError::Fatal(_) => InitializeError::Stopped,
        })
    }

    /// Whether the Raft group has been initialized, as far as this replica knows.
    #[must_use]
    pub fn is_initialized(&self) -> bool {
        self.inner.raft.metrics().borrow_watched().membership_config.nodes().next().is_some()
    }

    /// Adds a learner. Returns once the change is committed, without waiting for the learner to
    /// catch up (see [`Self::replication`]).
    ///
    /// The change takes effect only in the term of `leadership`. Between deciding on a change and
    /// submitting it, a replica may have lost and regained leadership. Other leaders may have acted
    /// in the meantime, so the decision may be stale.
    ///
    /// # Errors
    /// `LeadershipLost`: the change may still happen.
    pub async fn add_learner(
        &self,
        leadership: Leadership,
        replica: ReplicaId,
        node: NodeId,
    ) -> Result<(), ChangeMembersError> {
        let location = BTreeMap::from([(replica.get(), ReplicaLocation { node })]);
        self.change_members(leadership, ChangeMembers::AddNodes(location), FormerVoters::Demote)
            .await
    }

    /// Makes exactly these replicas the voters. All of them must already be members. The change
    /// uses joint consensus unless every old majority intersects every new one (Raft thesis §4.1).
    /// As with [`Self::add_learner`], it takes effect only in the term of `leadership`.
    ///
    /// # Errors
    /// `LeadershipLost`: the change may still happen.
    pub async fn change_voters(
        &self,
        leadership: Leadership,
        voters: Vec<ReplicaId>,
        former_voters: FormerVoters,
    ) -> Result<(), ChangeMembersError> {
        let voters: BTreeSet<u64> = voters.into_iter().map(ReplicaId::get).collect();
        self.change_members(leadership, ChangeMembers::from(voters), former_voters).await
    }

    /// Removes learners. As with [`Self::add_learner`], the change takes effect only in the term of
    /// `leadership`.
    ///
    /// # Errors
    /// `LeadershipLost`: the change may still happen.
    pub async fn remove_learners(
        &self,
        leadership: Leadership,
        replicas: Vec<ReplicaId>,
    ) -> Result<(), ChangeMembersError> {
        let replicas: BTreeSet<u64> = replicas.into_iter().map(ReplicaId::get).collect();
        self.change_members(leadership, ChangeMembers::RemoveNodes(replicas), FormerVoters::Remove)
            .await
    }

    async fn change_members(
        &self,
        leadership: Leadership,
        change: ChangeMembers<u64, ReplicaLocation>,
        former_voters: FormerVoters,
    ) -> Result<(), ChangeMembersError> {
        assert_eq!(leadership.shard(), self.inner.shard, "the leadership belongs to another shard");

        // The Raft core checks the term as it writes the entry. A check made here could be stale by
        // then.
        let in_term = Precondition::CommittedLeaderId {
            committed_leader_id: LeaderOfTerm::new(leadership.term().get()),
        };
        let is_planted = quipu_failpoint::is_planted("plant.members.any-term");
        let precondition = if is_planted { None } else { Some(in_term) };

        let retain = former_voters == FormerVoters::Demote;
        self.inner
            .raft
            .change_membership_if(change, retain, precondition)
            .await
            .map(drop)
            .map_err(|error| self.membership_error(error))
    }

    fn membership_error(
        &self,
        error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>,
    ) -> ChangeMembersError {
        match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(to)) => {
                ChangeMembersError::NotLeader { leader: self.leader_named_in(&to) }
            }
            // A joint-consensus change takes two entries. The term may have ended after the first
            // was written, so the effect is unknown.
            RaftError::APIError(
                ClientWriteError::LogEntryDiscarded(_) | ClientWriteError::PreconditionFailed(_),
            ) => ChangeMembersError::LeadershipLost,
            RaftError::APIError(error @ ClientWriteError::ChangeMembershipError(_)) => {
                ChangeMembersError::Refused(error.to_string())
            }
            RaftError::Fatal(_) => ChangeMembersError::Stopped,
        }
    }
}
