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
        let of = |set: &BTreeSet<u64>| {
            members.iter().copied().filter(|it| set.contains(&it.replica.get())).collect()
        };
        stored.membership().get_joint_config().iter().map(of).collect()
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
    pub fn replication(&self) -> Vec<(ReplicaId, NodeId, Option<LogIndex>)> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matches = metrics.replication.iter().flatten();
        matches
            .filter_map(|(replica, matched)| {
                let place = metrics.membership_config.get_node(replica)?;
                let index = matched.as_ref().map(|id| entry_id(id).index);
                Some((ReplicaId::new(*replica), place.node, index))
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
        let places: BTreeMap<u64, ReplicaLocation> = members
            .into_iter()
            .map(|(replica, node)| (replica.get(), ReplicaLocation { node }))
            .collect();

        let formed = self.inner.raft.initialize(places).await;
        formed.map_err(|error| match error {
            RaftError::APIError(openraft::errors::InitializeError::NotAllowed(_)) => {
                InitializeError::Already
            }
            RaftError::APIError(openraft::errors::InitializeError::NotInMembers(_)) => {
                InitializeError::NotMember
            }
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
        let place = BTreeMap::from([(replica.get(), ReplicaLocation { node })]);
        self.change_members(leadership, ChangeMembers::AddNodes(place), true).await
    }

    /// Makes exactly these replicas the voters, using joint consensus. All of them must already be
    /// members. Former voters are removed, or stay as learners if `keep_removed` is set. As with
    /// [`Self::add_learner`], the change takes effect only in the term of `leadership`.
    ///
    /// # Errors
    /// `LeadershipLost`: the change may still happen.
    pub async fn change_voters(
        &self,
        leadership: Leadership,
        voters: Vec<ReplicaId>,
        keep_removed: bool,
    ) -> Result<(), ChangeMembersError> {
        let voters: BTreeSet<u64> = voters.into_iter().map(ReplicaId::get).collect();
        self.change_members(leadership, ChangeMembers::from(voters), keep_removed).await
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
        self.change_members(leadership, ChangeMembers::RemoveNodes(replicas), false).await
    }

    async fn change_members(
        &self,
        leadership: Leadership,
        change: ChangeMembers<u64, ReplicaLocation>,
        keep_removed: bool,
    ) -> Result<(), ChangeMembersError> {
        assert_eq!(leadership.shard(), self.inner.shard, "the leadership belongs to another shard");

        // The Raft core checks the term as it writes the entry. A check made here could be stale by
        // then.
        let in_term = Precondition::CommittedLeaderId {
            committed_leader_id: LeaderOfTerm::new(leadership.term().get()),
        };
        let is_planted = quipu_failpoint::is_planted("plant.members.any-term");
        let in_term = (!is_planted).then_some(in_term);

        let changed = self.inner.raft.change_membership_if(change, keep_removed, in_term).await;
        changed.map(drop).map_err(|error| self.membership_error(error))
    }

    fn membership_error(
        &self,
        error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>,
    ) -> ChangeMembersError {
        match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(to)) => {
                ChangeMembersError::NotLeader { leader: self.forwarded(&to) }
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
