//! Chooses the voters of the metadata group. There are three voters, or five in a cluster of five
//! or more nodes. A node that is being decommissioned is never chosen. The voters are spread over
//! the racks.
//!
//! In a two-node cluster only one node votes. With two voters, the loss of either voter would block
//! every change, including the change that removes the lost node. The second node is therefore a
//! learner, and is promoted together with the third node.

use std::collections::BTreeSet;

use quipu_consensus::{
    ChangeMembersError, FormerVoters, Member, MemberProgress, MembersChange, RaftGroup,
};
use quipu_types::{NodeId, ReplicaId};

use super::Controller;
use super::liveness::Liveness;
use crate::balance;
use crate::image::{Image, NodeState};
use crate::placement::Racks;

/// Maximum number of entries that a learner may lag behind when it is promoted.
const LAG_MAX: u64 = 64;

/// One membership change of the metadata group.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    /// Set the voters to exactly these replicas.
    Vote(BTreeSet<ReplicaId>),
    /// Transfer leadership to one of these replicas, so that the current leader can be demoted.
    HandOver(Vec<ReplicaId>),
    /// Remove these learners, which belong to removed nodes or were replaced.
    Forget(Vec<ReplicaId>),
}

/// The target number of voters for this many eligible nodes.
pub(crate) const fn voters_wanted(nodes: usize) -> usize {
    match nodes {
        0 => 0,
        1 | 2 => 1,
        3 | 4 => 3,
        _ => 5,
    }
}

/// Makes one membership change, if any is needed.
pub(super) async fn step(controller: &Controller, image: &Image, liveness: &Liveness) {
    let group = &controller.group;
    let Some(leadership) = group.leadership() else { return };
    let ready = ready_replicas(group, liveness);
    let step = match group.change_of_members() {
        MembersChange::Uncommitted => None,
        MembersChange::Joint(target) => Some(Step::Vote(target)),
        MembersChange::None => {
            let is_ready = |replica| ready.contains(&replica);
            next_step(image, &group.members(), group.replica(), is_ready)
        }
    };
    let Some(step) = step else { return };

    tracing::info!(?step, "changing the members of the metadata group");
    let result = match step {
        Step::Vote(voters) => {
            group
                .change_voters(leadership, voters.into_iter().collect(), FormerVoters::Demote)
                .await
        }
        Step::Forget(replicas) => group.remove_learners(leadership, replicas).await,
        Step::HandOver(successors) => return hand_over(group, successors).await,
    };

    match result {
        Ok(()) | Err(ChangeMembersError::NotLeader { .. } | ChangeMembersError::Stopped) => {}
        Err(error @ (ChangeMembersError::Refused(_) | ChangeMembersError::LeadershipLost)) => {
            tracing::warn!(%error, "cannot change the members of the metadata group yet");
        }
    }
}

async fn hand_over(group: &RaftGroup, successors: Vec<ReplicaId>) {
    for successor in successors {
        match group.transfer_leadership(successor).await {
            Ok(()) => return,
            Err(error) => {
                tracing::debug!(%successor, %error, "leadership transfer to this successor failed")
            }
        }
    }
}

/// Returns the members that are reachable and caught up, or nearly so.
fn ready_replicas(group: &RaftGroup, liveness: &Liveness) -> BTreeSet<ReplicaId> {
    let last_index = group.positions().last.map_or(0, |last| last.index.get());
    let mut ready = BTreeSet::new();
    for MemberProgress { replica, node, matched } in group.replication() {
        let matched_index = matched.map_or(0, |index| index.get());
        if liveness.is_alive(node) && matched_index + LAG_MAX >= last_index {
            ready.insert(replica);
        }
    }
    ready
}

/// The next membership change, if any is needed. `own` is the leader's replica.
fn next_step(
    image: &Image,
    members: &[Member],
    own: ReplicaId,
    is_ready: impl Fn(ReplicaId) -> bool,
) -> Option<Step> {
    // Nodes can register before `FormCluster` lists the founders. Until then, the image does not
    // show how large the cluster is.
    if !image.is_formed() {
        return None;
    }

    let mut voters = BTreeSet::new();
    let mut staying_voters = BTreeSet::new();
    let mut leaving_voters = Vec::new();
    let mut obsolete_learners = Vec::new();
    let mut candidates = Vec::new();
    for member in members {
        let state = image.nodes.get(&member.node).map(|record| record.state);
        let is_obsolete = is_lost(image, member) || image.removed.contains_key(&member.node);
        if member.is_voter {
            voters.insert(member.replica);
            if is_obsolete || state == Some(NodeState::Decommissioning) {
                leaving_voters.push(*member);
            } else {
                staying_voters.insert(member.replica);
            }
        } else if is_obsolete {
            obsolete_learners.push(member.replica);
        } else if state == Some(NodeState::Active) && is_ready(member.replica) {
            candidates.push(*member);
        }
    }

    // A demoted voter may campaign until it knows that its demotion is committed.
    if !voters.contains(&own) {
        return Some(Step::HandOver(voters.into_iter().collect()));
    }

    // Founders that have not registered yet still count as voters.
    let pending_founders = image.pending_founders();
    let wanted_count = voters_wanted(image.hosts().count() + pending_founders);

    if staying_voters.len() < wanted_count && !candidates.is_empty() {
        return promotion(image, voters, &leaving_voters, &candidates, own);
    }
    if wanted_count == 1 && !staying_voters.is_empty() && voters.len() > 1 {
        if staying_voters.contains(&own) {
            return Some(Step::Vote(BTreeSet::from([own])));
        }
        return Some(Step::HandOver(staying_voters.into_iter().collect()));
    }

    // Demote a leaving voter once enough voters remain. The leader is demoted last, after it has
    // transferred its leadership.
    if staying_voters.len() >= wanted_count.max(1) && !leaving_voters.is_empty() {
        if let Some(follower) = leaving_voters.iter().find(|member| member.replica != own) {
            voters.remove(&follower.replica);
            return Some(Step::Vote(voters));
        }
        let followers = members.iter().filter(|member| member.is_voter && member.replica != own);
        return Some(Step::HandOver(followers.map(|member| member.replica).collect()));
    }

    if !obsolete_learners.is_empty() {
        return Some(Step::Forget(obsolete_learners));
    }
    if !leaving_voters.is_empty() || pending_founders > 0 {
        return None;
    }
    spread(image, members, own, candidates.iter().map(|member| member.node).collect())
}

/// Whether the member's node has a newer replica. The member has then lost its Raft state, and will
/// never return.
fn is_lost(image: &Image, member: &Member) -> bool {
    image.metadata_replica(member.node).is_some_and(|current| current != member.replica)
}

/// The change that adds the first of `candidates` to `voters`, which include `leaving_voters`.
fn promotion(
    image: &Image,
    mut voters: BTreeSet<ReplicaId>,
    leaving_voters: &[Member],
    candidates: &[Member],
    own: ReplicaId,
) -> Option<Step> {
    let staying_count = voters.len() - leaving_voters.len();

    // Remove lost voters in the same change. They cannot vote, and dropping them keeps the quorum
    // smaller.
    for member in leaving_voters {
        let is_replaced = member.replica != own && image.successor(member.node).is_some();
        if is_lost(image, member) || is_replaced {
            voters.remove(&member.replica);
        }
    }

    voters.insert(candidates.first()?.replica);
    if voters.len() == 2 && staying_count == 1 {
        // Two voters tolerate no failure and are less available than one, so go straight to three
        // voters or change nothing.
        voters.insert(candidates.get(1)?.replica);
    }
    Some(Step::Vote(voters))
}

/// Replaces a voter other than the leader by one of `learners` from a rack with fewer voters.
fn spread(
    image: &Image,
    members: &[Member],
    own: ReplicaId,
    learners: Vec<NodeId>,
) -> Option<Step> {
    let voters = members.iter().filter(|member| member.is_voter);
    let nodes: Vec<NodeId> = voters.clone().map(|member| member.node).collect();
    let followers = voters.filter(|member| member.replica != own).map(|member| member.node);
    let sites = balance::sites(image, |_| true);
    let new_nodes = Racks::of(&sites).spread(&nodes, followers, learners.into_iter())?;
    let chosen = members.iter().filter(|member| new_nodes.contains(&member.node));
    Some(Step::Vote(chosen.map(|member| member.replica).collect()))
}

#[cfg(test)]
mod tests {
    use quipu_types::{ClusterId, DirectoryId, Incarnation};

    use super::*;
    use crate::image::Rebuilt;
    use crate::image::tests::node_record;

    fn image(nodes: u64, leaving: &[u64]) -> Image {
        let mut image = Image { cluster: ClusterId::from_bytes([1; 16]), ..Image::default() };
        for node in 1..=nodes {
            let is_leaving = leaving.contains(&node);
            let state = if is_leaving { NodeState::Decommissioning } else { NodeState::Active };
            image.nodes.insert(NodeId::new(node), node_record(state));
        }
        image
    }

    fn members(voters: &[u64], learners: &[u64]) -> Vec<Member> {
        let member = |node: &u64, is_voter| Member {
            replica: ReplicaId::new(*node),
            node: NodeId::new(*node),
            is_voter,
        };
        let voters = voters.iter().map(|node| member(node, true));
        voters.chain(learners.iter().map(|node| member(node, false))).collect()
    }

    fn vote(voters: &[u64]) -> Option<Step> {
        Some(Step::Vote(voters.iter().copied().map(ReplicaId::new).collect()))
    }

    const ONE: ReplicaId = ReplicaId::new(1);

    #[test]
    fn learners_get_a_vote_where_there_are_too_few_and_they_are_ready() {
        let three = members(&[1, 2, 3], &[4]);
        assert_eq!(
            next_step(&image(4, &[]), &three, ONE, |_| true),
            None,
            "a cluster of four nodes has three voters"
        );
        let five = members(&[1, 2, 3], &[4, 5]);
        assert_eq!(next_step(&image(5, &[]), &five, ONE, |_| true), vote(&[1, 2, 3, 4]));
        let is_ready = |replica| replica == ReplicaId::new(5);
        assert_eq!(next_step(&image(5, &[]), &five, ONE, is_ready), vote(&[1, 2, 3, 5]));
        assert_eq!(next_step(&image(5, &[]), &five, ONE, |_| false), None);
        // Founders that have not registered yet keep their votes.
        assert_eq!(next_step(&image(0, &[]), &members(&[1, 2, 3], &[]), ONE, |_| true), None);
    }

    #[test]
    fn of_two_nodes_one_votes_until_there_is_a_third() {
        assert_eq!(next_step(&image(2, &[]), &members(&[1], &[2]), ONE, |_| true), None);
        assert_eq!(next_step(&image(2, &[]), &members(&[1, 2], &[]), ONE, |_| true), vote(&[1]));
        let three = members(&[1], &[2, 3]);
        let is_ready = |replica| replica == ReplicaId::new(2);
        assert_eq!(
            next_step(&image(3, &[]), &three, ONE, is_ready),
            None,
            "node 3 is not ready yet"
        );
        assert_eq!(next_step(&image(3, &[]), &three, ONE, |_| true), vote(&[1, 2, 3]));
    }

    #[test]
    fn the_only_voter_may_leave_and_gives_its_vote_away() {
        let two = image(2, &[1]);
        assert_eq!(next_step(&two, &members(&[1], &[2]), ONE, |_| true), vote(&[1, 2]));
        let handed = Step::HandOver(vec![ReplicaId::new(2)]);
        assert_eq!(next_step(&two, &members(&[1, 2], &[]), ONE, |_| true), Some(handed));
        assert_eq!(
            next_step(&two, &members(&[1, 2], &[]), ReplicaId::new(2), |_| true),
            vote(&[2])
        );
    }

    #[test]
    fn founders_that_have_not_registered_yet_keep_their_votes() {
        let mut image = image(1, &[]);
        image.founders = (1..=3).map(|id| (NodeId::new(id), DirectoryId::default())).collect();
        assert_eq!(next_step(&image, &members(&[1, 2, 3], &[]), ONE, |_| true), None);
    }

    #[test]
    fn founders_keep_their_votes_if_some_register_before_the_cluster_is_formed() {
        for registered in 0..=3 {
            let mut unformed = image(registered, &[]);
            unformed.cluster = ClusterId::default();
            let step = next_step(&unformed, &members(&[1, 2, 3], &[]), ONE, |_| true);
            assert_eq!(step, None, "{registered} of three founders have registered");
        }
    }

    #[test]
    fn a_lost_voter_is_replaced_in_one_membership_change() {
        let mut three = image(3, &[]);
        let replica = ReplicaId::new(1 << 33);
        let rebuilt = Rebuilt { replica, incarnation: Incarnation::new(4) };
        three.nodes.get_mut(&NodeId::new(3)).unwrap().rebuilt = Some(rebuilt);
        let mut members = members(&[1, 2, 3], &[]);
        assert_eq!(
            next_step(&three, &members, ONE, |_| true),
            None,
            "there is no replacement for the lost replica yet"
        );
        members.push(Member { replica, node: NodeId::new(3), is_voter: false });
        assert_eq!(
            next_step(&three, &members, ONE, |_| false),
            None,
            "the new replica is still catching up"
        );
        assert_eq!(next_step(&three, &members, ONE, |_| true), vote(&[1, 2, 1 << 33]));
        for member in &mut members {
            member.is_voter = member.replica != ReplicaId::new(3);
        }
        let gone = Some(Step::Forget(vec![ReplicaId::new(3)]));
        assert_eq!(next_step(&three, &members, ONE, |_| true), gone);
        members.retain(|member| member.is_voter);
        assert_eq!(next_step(&three, &members, ONE, |_| true), None);
    }

    #[test]
    fn a_leaving_voter_is_replaced_first_and_the_leader_is_demoted_last() {
        let four = image(4, &[1, 2]);
        let before = members(&[1, 2, 3], &[4]);
        let left = Step::HandOver(vec![ReplicaId::new(3)]);
        assert_eq!(
            next_step(&four, &before, ONE, |_| false),
            Some(left),
            "only one of two remaining nodes is a voter"
        );
        assert_eq!(next_step(&four, &before, ReplicaId::new(3), |_| false), vote(&[3]));
        let leaving_one = image(4, &[1]);
        assert_eq!(next_step(&leaving_one, &before, ONE, |_| true), vote(&[1, 2, 3, 4]));
        let both = members(&[1, 2, 3, 4], &[]);
        let handed = Step::HandOver([2, 3, 4].map(ReplicaId::new).to_vec());
        assert_eq!(next_step(&leaving_one, &both, ONE, |_| true), Some(handed));
        let two = ReplicaId::new(2);
        assert_eq!(next_step(&leaving_one, &both, two, |_| true), vote(&[2, 3, 4]));
        let mut gone = image(4, &[]);
        gone.nodes.remove(&NodeId::new(1));
        gone.removed.insert(NodeId::new(1), DirectoryId::default());
        let after = members(&[2, 3, 4], &[1]);
        assert_eq!(next_step(&gone, &after, two, |_| true), Some(Step::Forget(vec![ONE])));
        assert_eq!(next_step(&gone, &members(&[2, 3, 4], &[]), two, |_| true), None);
    }

    #[test]
    fn a_learner_that_has_won_an_election_hands_over() {
        let demoted = members(&[2, 3, 4], &[1]);
        let handed = Some(Step::HandOver([2, 3, 4].map(ReplicaId::new).to_vec()));
        for leaving in [&[1][..], &[]] {
            assert_eq!(next_step(&image(4, leaving), &demoted, ONE, |_| true), handed);
        }
    }

    #[test]
    fn voters_that_share_a_rack_are_separated_once_a_learner_of_another_rack_is_ready() {
        let mut four = image(4, &[]);
        for (node, rack) in (1..).zip(["a", "a", "b", "c"]) {
            rack.clone_into(&mut four.nodes.get_mut(&NodeId::new(node)).unwrap().rack);
        }
        let crowded = members(&[1, 2, 3], &[4]);
        assert_eq!(next_step(&four, &crowded, ONE, |_| false), None);
        assert_eq!(next_step(&four, &crowded, ONE, |_| true), vote(&[1, 3, 4]));
        assert_eq!(next_step(&four, &members(&[1, 3, 4], &[2]), ONE, |_| true), None);
    }
}
