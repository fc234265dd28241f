//! A pure function that determines the next membership change of a shard.

use std::collections::BTreeSet;

use quipu_consensus::{Member, MemberProgress, MembersChange};
use quipu_metadata::ShardRecord;
use quipu_types::{NodeId, ReplicaId};

/// Maximum number of entries by which a replica may lag when it is promoted to voter. A leadership
/// transfer allows the same lag.
const LAG_MAX: u64 = 64;

/// One step of a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Adds a replica as a learner.
    AddLearner { replica: ReplicaId, node: NodeId },
    /// Sets the voters to exactly these replicas.
    SetVoters(BTreeSet<ReplicaId>),
    /// Transfers leadership to one of these replicas.
    HandOver(Vec<ReplicaId>),
    /// Removes these learners.
    RemoveLearners(Vec<ReplicaId>),
    /// Reports to the metadata group that the shard has reached its target membership.
    Settle(BTreeSet<ReplicaId>),
}

/// The leader's view of its Raft group.
#[derive(Clone, Debug)]
pub(super) struct LeaderView {
    pub(super) own_replica: ReplicaId,
    pub(super) change: MembersChange,
    pub(super) members: Vec<Member>,
    /// The index of the last entry.
    pub(super) last_index: u64,
    /// The index up to which each member's durable log matches the leader's.
    pub(super) replication: Vec<MemberProgress>,
}

impl LeaderView {
    /// Whether a membership change is half complete. It must be finished regardless of the current
    /// target.
    pub(super) const fn is_joint(&self) -> bool {
        matches!(self.change, MembersChange::Joint(_))
    }

    fn voters(&self) -> BTreeSet<ReplicaId> {
        let voters = self.members.iter().filter(|member| member.is_voter);
        voters.map(|member| member.replica).collect()
    }

    fn is_member(&self, replica: ReplicaId) -> bool {
        self.members.iter().any(|member| member.replica == replica)
    }

    fn unwanted_members(&self, wanted: &BTreeSet<ReplicaId>) -> Vec<ReplicaId> {
        let all = self.members.iter().map(|member| member.replica);
        all.filter(|replica| !wanted.contains(replica)).collect()
    }

    fn has_caught_up(&self, replica: ReplicaId) -> bool {
        self.replication
            .iter()
            .find(|member| member.replica == replica)
            .and_then(|member| member.matched)
            .is_some_and(|matched| matched.get() + LAG_MAX >= self.last_index)
    }
}

/// Whether a step may be needed: either replicas are moving, or there is a learner that the shard
/// record does not list. A leader that was deposed before its step was committed may leave such a
/// learner behind.
pub(super) fn is_due(record: &ShardRecord, members: &[Member]) -> bool {
    let has_unlisted_learner = members
        .iter()
        .any(|member| !member.is_voter && record.replica_on(member.node) != Some(member.replica));
    record.is_moving() || has_unlisted_learner
}

/// The step for a shard that is not moving: removes leftover learners and changes nothing else.
pub(super) fn tidy_up(record: &ShardRecord, view: &LeaderView) -> Option<Step> {
    let wanted: BTreeSet<ReplicaId> = record.replicas.iter().map(|(id, _)| *id).collect();
    let unwanted = view.unwanted_members(&wanted);
    let are_voters_final = view.change == MembersChange::None && view.voters() == wanted;
    if !are_voters_final || unwanted.is_empty() {
        return None;
    }
    Some(Step::RemoveLearners(unwanted))
}

/// The next step towards the membership in the record. Returns `None` while a change is in progress
/// or a replica is catching up.
pub(super) fn next(
    record: &ShardRecord,
    view: &LeaderView,
    is_alive: impl Fn(NodeId) -> bool,
) -> Option<Step> {
    match &view.change {
        MembersChange::None => {}
        MembersChange::Uncommitted => return None,
        MembersChange::Joint(target) => return Some(Step::SetVoters(target.clone())),
    }

    let wanted: BTreeSet<ReplicaId> = record.replicas.iter().map(|(id, _)| *id).collect();
    let missing = record.replicas.iter().find(|(id, _)| !view.is_member(*id));
    if let Some((replica, node)) = missing {
        // Add the replica only if its node is alive. An unresponsive learner would only prevent the
        // log from being purged.
        if !is_alive(*node) {
            return None;
        }
        return Some(Step::AddLearner { replica: *replica, node: *node });
    }

    let voters = view.voters();
    if record.previous_replication_factor.is_some() && !wanted.is_subset(&voters) {
        // The shard's replication factor is changing, so promote all new replicas together. Going
        // from one voter to three in two steps would pass through two voters, both of which are
        // needed for a quorum.
        let are_all_ready = record
            .replicas
            .iter()
            .filter(|(id, _)| !voters.contains(id))
            .all(|(id, node)| view.has_caught_up(*id) && is_alive(*node));
        if !are_all_ready {
            return None;
        }
        return Some(Step::SetVoters(&voters | &wanted));
    }

    let mut learners = wanted.difference(&voters).copied();
    if let Some(promoted) = learners.find(|replica| view.has_caught_up(*replica)) {
        // In the same step, remove the voters that are permanently lost, because they cannot
        // contribute to a quorum.
        let lost: BTreeSet<ReplicaId> = record.lost().map(|(replica, _)| replica).collect();
        let mut voters: BTreeSet<ReplicaId> = voters.difference(&lost).copied().collect();
        voters.insert(promoted);
        return Some(Step::SetVoters(voters));
    }
    if !wanted.is_subset(&voters) {
        return None;
    }

    if !wanted.contains(&view.own_replica) {
        return Some(Step::HandOver(ready_replicas(record, view, &is_alive)));
    }

    if voters != wanted {
        // The remaining replicas must be able to form a quorum on their own.
        let has_quorum = 2 * ready_replicas(record, view, &is_alive).len() > wanted.len();
        if !has_quorum || needs_leaving_replica(record, &is_alive) {
            return None;
        }
        return Some(Step::SetVoters(wanted));
    }

    let unwanted = view.unwanted_members(&wanted);
    Some(if unwanted.is_empty() { Step::Settle(wanted) } else { Step::RemoveLearners(unwanted) })
}

/// The wanted replicas that are alive and have caught up.
fn ready_replicas(
    record: &ShardRecord,
    view: &LeaderView,
    is_alive: &impl Fn(NodeId) -> bool,
) -> Vec<ReplicaId> {
    record
        .replicas
        .iter()
        .filter(|(id, node)| is_alive(*node) && view.has_caught_up(*id))
        .map(|(id, _)| *id)
        .collect()
}

/// Whether a healthy replica that is to leave must stay, because a wanted replica is down.
fn needs_leaving_replica(record: &ShardRecord, is_alive: &impl Fn(NodeId) -> bool) -> bool {
    let is_any_wanted_down = record.replicas.iter().any(|(_, node)| !is_alive(*node));
    is_any_wanted_down
        && record
            .leaving
            .iter()
            .any(|(id, node)| is_alive(*node) && record.replica_on(*node) == Some(*id))
}

#[cfg(test)]
mod tests {
    use quipu_types::LogIndex;

    use super::*;

    fn id(replica: u64) -> ReplicaId {
        ReplicaId::new(replica)
    }

    fn set(replicas: &[u64]) -> BTreeSet<ReplicaId> {
        replicas.iter().copied().map(id).collect()
    }

    /// Places replica n on node n.
    fn placed(replicas: &[u64]) -> Vec<(ReplicaId, NodeId)> {
        replicas.iter().map(|replica| (id(*replica), NodeId::new(*replica))).collect()
    }

    fn record(replicas: &[u64], leaving: &[u64]) -> ShardRecord {
        let mut record = ShardRecord::new(placed(replicas), 3);
        record.leaving = placed(leaving);
        record
    }

    fn view(own_replica: u64, voters: &[u64], learners: &[u64], lags: &[u64]) -> LeaderView {
        let member = |replica: &u64, is_voter| Member {
            replica: id(*replica),
            node: NodeId::new(*replica),
            is_voter,
        };
        let members: Vec<Member> = voters
            .iter()
            .map(|replica| member(replica, true))
            .chain(learners.iter().map(|replica| member(replica, false)))
            .collect();
        let matched = |member: &Member| {
            let lags = lags.contains(&member.replica.get());
            let matched = if lags { None } else { Some(LogIndex::new(1_000)) };
            MemberProgress { replica: member.replica, node: member.node, matched }
        };
        let replication = members.iter().map(matched).collect();
        LeaderView {
            own_replica: id(own_replica),
            change: MembersChange::None,
            members,
            last_index: 1_010,
            replication,
        }
    }

    #[test]
    fn a_replica_follows_then_votes_and_the_old_one_goes_last() {
        let record = record(&[1, 2, 4], &[3]);
        let step = |view: &LeaderView| next(&record, view, |_| true);
        let follow = Step::AddLearner { replica: id(4), node: NodeId::new(4) };
        assert_eq!(step(&view(1, &[1, 2, 3], &[], &[])), Some(follow));
        assert_eq!(
            step(&view(1, &[1, 2, 3], &[4], &[4])),
            None,
            "the learner is still catching up"
        );
        let voting = Some(Step::SetVoters(set(&[1, 2, 3, 4])));
        assert_eq!(step(&view(1, &[1, 2, 3], &[4], &[])), voting);
        let alone = Some(Step::SetVoters(set(&[1, 2, 4])));
        assert_eq!(step(&view(1, &[1, 2, 3, 4], &[], &[])), alone);
        assert_eq!(step(&view(1, &[1, 2, 4], &[3], &[])), Some(Step::RemoveLearners(vec![id(3)])));
        let settled = Some(Step::Settle(set(&[1, 2, 4])));
        assert_eq!(step(&view(1, &[1, 2, 4], &[], &[])), settled);
        let mut changing = view(1, &[1, 2, 3], &[], &[]);
        changing.change = MembersChange::Uncommitted;
        assert_eq!(step(&changing), None);
        changing.change = MembersChange::Joint(set(&[1, 2, 3, 4]));
        assert_eq!(step(&changing), voting, "a joint change is completed first");
    }

    #[test]
    fn a_replica_that_its_node_lost_is_replaced_in_one_step() {
        let mut record = record(&[1, 2, 13], &[]);
        record.replicas[2].1 = NodeId::new(3);
        record.leaving = placed(&[3]);
        let step = |view: &LeaderView| next(&record, view, |_| true);
        let follow = Step::AddLearner { replica: id(13), node: NodeId::new(3) };
        assert_eq!(step(&view(1, &[1, 2, 3], &[], &[3])), Some(follow));
        assert_eq!(
            step(&view(1, &[1, 2, 3], &[13], &[3, 13])),
            None,
            "the learner is still catching up"
        );
        let swapped = Some(Step::SetVoters(set(&[1, 2, 13])));
        assert_eq!(
            step(&view(1, &[1, 2, 3], &[13], &[3])),
            swapped,
            "the two remaining voters can commit the change"
        );
        assert_eq!(
            step(&view(1, &[1, 2, 13], &[3], &[3])),
            Some(Step::RemoveLearners(vec![id(3)]))
        );
        let settled = Some(Step::Settle(set(&[1, 2, 13])));
        assert_eq!(step(&view(1, &[1, 2, 13], &[], &[])), settled);
    }

    #[test]
    fn a_leader_that_leaves_hands_over_before_it_loses_its_vote() {
        let record = record(&[1, 2, 4], &[3]);
        let all = view(3, &[1, 2, 3, 4], &[], &[2]);
        let step = next(&record, &all, |node| node != NodeId::new(1));
        assert_eq!(
            step,
            Some(Step::HandOver(vec![id(4)])),
            "the successor must be alive and caught up"
        );
    }

    #[test]
    fn no_voter_is_removed_while_the_remaining_ones_could_not_form_a_quorum() {
        let record = record(&[1, 2, 4], &[3]);
        let all = view(1, &[1, 2, 3, 4], &[], &[]);
        assert_eq!(next(&record, &all, |node| node == NodeId::new(1)), None);
        let follow = view(1, &[1, 2, 3], &[], &[]);
        assert_eq!(next(&record, &follow, |node| node != NodeId::new(4)), None);
    }

    #[test]
    fn more_replicas_get_their_votes_at_once() {
        let mut record = record(&[1, 2, 3], &[]);
        record.previous_replication_factor = Some(1);
        let one_behind = view(1, &[1], &[2, 3], &[3]);
        assert_eq!(
            next(&record, &one_behind, |_| true),
            None,
            "with two voters, both would be needed for a quorum"
        );
        let ready = view(1, &[1], &[2, 3], &[]);
        assert_eq!(next(&record, &ready, |_| true), Some(Step::SetVoters(set(&[1, 2, 3]))));
        assert_eq!(next(&record, &ready, |node| node != NodeId::new(2)), None);
        let done = view(1, &[1, 2, 3], &[], &[]);
        assert_eq!(next(&record, &done, |_| true), Some(Step::Settle(set(&[1, 2, 3]))));
    }

    #[test]
    fn a_copy_is_not_given_up_for_one_that_died() {
        let record = record(&[4, 2, 5], &[1, 3]);
        let all = view(2, &[1, 2, 3, 4, 5], &[], &[]);
        let without =
            |dead: &'static [u64]| next(&record, &all, |node: NodeId| !dead.contains(&node.get()));
        assert_eq!(
            without(&[4]),
            None,
            "nodes 1 and 3 are kept while their replacement, node 4, is down"
        );
        assert_eq!(
            without(&[4, 1, 3]),
            Some(Step::SetVoters(set(&[4, 2, 5]))),
            "no live replica is removed"
        );
        assert_eq!(without(&[]), Some(Step::SetVoters(set(&[4, 2, 5]))));
    }

    #[test]
    fn a_move_that_was_called_off_is_taken_back() {
        let record = record(&[1, 2, 3], &[4]);
        let step = |view: &LeaderView| next(&record, view, |_| true);
        let half = view(1, &[1, 2, 3], &[4], &[]);
        assert_eq!(step(&half), Some(Step::RemoveLearners(vec![id(4)])));
        let more = view(4, &[1, 2, 3, 4], &[], &[]);
        assert_eq!(step(&more), Some(Step::HandOver(vec![id(1), id(2), id(3)])));
    }

    #[test]
    fn a_learner_that_a_deposed_leader_left_behind_goes_and_nothing_else_is_touched() {
        let settled = record(&[1, 2, 3], &[]);
        let mut left = view(1, &[1, 2, 3], &[4], &[4]);
        assert!(is_due(&settled, &left.members));
        assert_eq!(tidy_up(&settled, &left), Some(Step::RemoveLearners(vec![id(4)])));
        left.change = MembersChange::Uncommitted;
        assert_eq!(tidy_up(&settled, &left), None);
        let as_wanted = view(1, &[1, 2, 3], &[], &[]);
        assert!(!is_due(&settled, &as_wanted.members));
        assert_eq!(tidy_up(&settled, &as_wanted), None);
        let other_voters = view(1, &[1, 2, 5], &[4], &[]);
        assert_eq!(tidy_up(&settled, &other_voters), None);
        assert!(is_due(&record(&[1, 2, 4], &[3]), &as_wanted.members));
    }

    /// For any old and new membership, every step preserves a majority of both, and the steps
    /// terminate.
    #[test]
    fn every_membership_change_reaches_its_target() {
        for old in [&[1, 2, 3][..], &[1], &[1, 2, 3, 4, 5]] {
            for new in [&[1, 2, 3][..], &[4, 5, 6], &[1, 4, 5], &[2], &[2, 3, 4, 5, 6]] {
                let leaving: Vec<u64> =
                    old.iter().copied().filter(|one| !new.contains(one)).collect();
                let record = record(new, &leaving);
                let mut now = view(old[0], old, &[], &[]);
                let mut steps = 0;
                while let Some(step) = next(&record, &now, |_| true) {
                    steps += 1;
                    assert!(steps < 40, "{old:?} to {new:?} does not terminate: {now:?}");
                    let voters: Vec<u64> = now.voters().iter().map(|id| id.get()).collect();
                    let others = now.members.iter().filter(|member| !member.is_voter);
                    let mut learners: Vec<u64> =
                        others.map(|member| member.replica.get()).collect();
                    let own_replica = now.own_replica.get();
                    now = match step {
                        Step::AddLearner { replica, .. } => {
                            learners.push(replica.get());
                            view(own_replica, &voters, &learners, &[])
                        }
                        Step::SetVoters(set) => {
                            assert!(set.contains(&now.own_replica), "a leader keeps its vote");
                            let all = now.members.iter().map(|member| member.replica);
                            let unwanted: Vec<u64> =
                                all.filter(|id| !set.contains(id)).map(|id| id.get()).collect();
                            let set: Vec<u64> = set.iter().map(|id| id.get()).collect();
                            view(own_replica, &set, &unwanted, &[])
                        }
                        Step::HandOver(to) => view(to[0].get(), &voters, &learners, &[]),
                        Step::RemoveLearners(gone) => {
                            learners.retain(|learner| !gone.contains(&id(*learner)));
                            view(own_replica, &voters, &learners, &[])
                        }
                        Step::Settle(found) => {
                            assert_eq!(found, set(new));
                            break;
                        }
                    };
                }
                assert_eq!(now.voters(), set(new), "{old:?} to {new:?}");
                assert_eq!(now.members.len(), new.len());
            }
        }
    }
}
