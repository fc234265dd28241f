//! Each request in each phase.

use super::*;

#[test]
fn the_first_member_of_an_empty_group_becomes_its_leader() {
    let mut it = Driver::empty();
    assert_eq!(it.join(new("a")).unwrap(), "a joined 1 range, leader a [a]");
    assert_eq!(it.state(), (Phase::Completing, 1));
}

#[test]
fn an_unknown_member_is_rejected_in_every_phase_and_changes_nothing() {
    for mut it in [Driver::empty(), Driver::preparing(), Driver::completing(), Driver::stable()] {
        let (phase, generation) = it.state();
        assert_eq!(it.join(known("x")), Err(Rejection::UnknownMember));
        assert_eq!(it.sync("x", generation, &[]), Err(Rejection::UnknownMember));
        assert_eq!(it.heartbeat("x", generation), Err(Rejection::UnknownMember));
        assert_eq!(it.commit("x", generation), Err(Rejection::UnknownMember));
        assert_eq!(it.leave("x"), Err(Rejection::UnknownMember));
        assert_eq!((it.wait(0), it.state()), (String::new(), (phase, generation)));
    }
}

#[test]
fn another_generation_is_rejected_in_every_phase() {
    for mut it in [Driver::preparing(), Driver::completing(), Driver::stable()] {
        for generation in [-1, 1, 3] {
            assert_eq!(it.sync("a", generation, &[]), Err(Rejection::IllegalGeneration));
            assert_eq!(it.heartbeat("a", generation), Err(Rejection::IllegalGeneration));
            assert_eq!(it.commit("a", generation), Err(Rejection::IllegalGeneration));
        }
    }
}

#[test]
fn a_preparing_group_responds_to_all_joins_when_the_last_one_arrives() {
    let mut it = Driver::preparing();
    assert_eq!(it.join(known("b")).unwrap(), "");
    assert_eq!(
        it.join(known("a")).unwrap(),
        "a joined 3 range, leader a [a b c]; b joined 3 range, leader a []; \
         c joined 3 range, leader a []"
    );
    assert_eq!(it.state(), (Phase::Completing, 3));
}

#[test]
fn a_preparing_group_accepts_commits_and_rejects_syncs_and_heartbeats() {
    let mut it = Driver::preparing();
    assert_eq!(it.sync("a", 2, &[("a", "9")]), Err(Rejection::RebalanceInProgress));
    assert_eq!(it.heartbeat("a", 2), Err(Rejection::RebalanceInProgress));
    assert_eq!(it.commit("a", 2), Ok(()));
}

#[test]
fn a_preparing_group_does_not_wait_for_a_member_that_left() {
    let mut it = Driver::preparing();
    it.join(known("b")).unwrap();
    assert_eq!(
        it.leave("a").unwrap(),
        "a Left; b joined 3 range, leader c []; c joined 3 range, leader c [b c]",
        "the member that joined first succeeds the leader"
    );
}

#[test]
fn a_waiting_request_is_rejected_when_its_member_repeats_it_or_leaves() {
    let mut it = Driver::preparing();
    assert_eq!(it.join(known("c")).unwrap(), "c join RebalanceInProgress");
    assert_eq!(it.leave("c").unwrap(), "c join UnknownMember; c Left");

    let mut it = Driver::completing();
    it.sync("b", 2, &[]).unwrap();
    assert_eq!(it.sync("b", 2, &[]).unwrap(), "b sync RebalanceInProgress");
    assert_eq!(it.leave("b").unwrap(), "b sync UnknownMember; b Left");
}

#[test]
fn a_completing_group_repeats_its_response_to_an_unchanged_member() {
    let mut it = Driver::completing();
    assert_eq!(it.join(known("a")).unwrap(), "a joined 2 range, leader a [a b]");
    it.sync("b", 2, &[]).unwrap();
    assert_eq!(
        it.join(known("b")).unwrap(),
        "b sync RebalanceInProgress; b joined 2 range, leader a []"
    );
    assert_eq!(it.state(), (Phase::Completing, 2));
}

#[test]
fn a_change_of_members_interrupts_a_completing_group() {
    let waiting = || {
        let mut it = Driver::completing();
        assert_eq!(it.sync("b", 2, &[]).unwrap(), "");
        it
    };
    for join in [new("c"), changed("a")] {
        let mut it = waiting();
        assert_eq!(it.join(join).unwrap(), "b sync RebalanceInProgress");
        assert_eq!(it.state(), (Phase::Preparing, 2));
    }
    let mut it = waiting();
    assert_eq!(it.leave("a").unwrap(), "a Left; b sync RebalanceInProgress");
    assert_eq!(it.state(), (Phase::Preparing, 2));
}

#[test]
fn only_the_leaders_sync_completes_a_rebalance() {
    let mut it = Driver::completing();
    assert_eq!(it.sync("b", 2, &[("b", "everything")]).unwrap(), "");
    assert_eq!(it.state(), (Phase::Completing, 2));
    let synced = it.sync("a", 2, &[("b", "1"), ("x", "2")]).unwrap();
    assert_eq!(synced, "a synced []; b synced [1]");
    assert_eq!(it.state(), (Phase::Stable, 2));
}

#[test]
fn a_completing_group_accepts_heartbeats_and_rejects_commits() {
    let mut it = Driver::completing();
    assert_eq!(it.heartbeat("b", 2), Ok(()));
    assert_eq!(it.commit("b", 2), Err(Rejection::RebalanceInProgress));
}

#[test]
fn a_stable_group_keeps_its_generation_and_its_assignment() {
    let mut it = Driver::stable();
    assert_eq!(it.join(known("b")).unwrap(), "b joined 2 range, leader a []");
    assert_eq!(it.sync("a", 2, &[("a", "1"), ("b", "0")]).unwrap(), "a synced [0]");
    assert_eq!(it.sync("b", 2, &[]).unwrap(), "b synced [1]");
    assert_eq!((it.heartbeat("b", 2), it.commit("b", 2)), (Ok(()), Ok(())));
    assert_eq!(it.state(), (Phase::Stable, 2));
}

#[test]
fn the_leader_and_a_change_of_members_rebalance_a_stable_group() {
    for join in [known("a"), changed("b"), new("c")] {
        let mut it = Driver::stable();
        assert_eq!(it.join(join).unwrap(), "");
        assert_eq!(it.state(), (Phase::Preparing, 2));
    }
    let mut it = Driver::stable();
    assert_eq!(it.leave("b").unwrap(), "b Left");
    assert_eq!(it.state(), (Phase::Preparing, 2));
    assert_eq!(it.group.describe(it.now).last_change, "member b left");
}

#[test]
fn a_member_that_the_leader_omits_loses_its_previous_assignment() {
    let mut it = Driver::stable();
    it.join(known("a")).unwrap();
    it.join(known("b")).unwrap();
    it.sync("a", 3, &[("a", "0 1")]).unwrap();
    assert_eq!(it.sync("b", 3, &[]).unwrap(), "b synced []");
}

#[test]
fn fencing_empties_the_group_and_rejects_waiting_requests() {
    let mut it = Driver::preparing();
    it.group.fence(it.now);
    assert_eq!(it.outputs(), "a Fenced; b Fenced; c join UnknownMember; c Fenced");
    assert_eq!((it.group.phase(), it.group.bytes()), (Phase::Empty, 0));
}

#[test]
fn a_reserved_id_joins_with_its_second_request() {
    let mut it = Driver::stable();
    let required = Rejection::MemberIdRequired { member: id("c") };
    assert_eq!(it.join(request(Identity::Reserve(id("c")))), Err(required));
    assert_eq!((it.state(), it.group.member_count()), ((Phase::Stable, 2), 2));
    assert_eq!(it.join(known("c")).unwrap(), "");
    assert_eq!((it.state(), it.group.member_count()), ((Phase::Preparing, 2), 3));
}

#[test]
fn the_protocol_is_elected_among_those_that_all_members_support() {
    let elected = |offers: &[&[&str]]| {
        let mut it = Driver::empty();
        for (name, offer) in ["a", "b", "c"].into_iter().zip(offers) {
            let (protocols, initial_delay) = (protocols(offer, name), Duration::from_secs(1));
            it.join(Join { protocols, initial_delay, ..new(name) }).unwrap();
        }
        it.group.expire(it.now + Duration::from_secs(1));
        let Output::Joined(_, Ok(joined)) = it.group.take_outputs().remove(0) else { panic!() };
        assert_eq!(joined.members[1].metadata, format!("{}:b", joined.protocol));
        joined.protocol
    };
    assert_eq!(elected(&[&["x", "y"], &["y", "x"], &["y", "x"]]), "y", "the majority");
    assert_eq!(elected(&[&["x", "y"], &["x", "y"], &["y"]]), "y", "the only common one");
    assert_eq!(elected(&[&["x", "y"], &["z", "y", "x"], &["z", "y", "x"]]), "y", "second choices");
    assert_eq!(elected(&[&["y", "x"], &["x", "y"]]), "y", "the leader breaks a tie");
}

#[test]
fn a_member_with_other_protocols_is_rejected_unless_it_is_alone() {
    let is_inconsistent = |result| matches!(result, Err(Rejection::InconsistentProtocol { .. }));
    let sticky = |join| Join { protocols: protocols(&["sticky"], ""), ..join };
    let mut it = Driver::stable();
    assert!(is_inconsistent(it.join(sticky(new("c")))));
    assert!(is_inconsistent(it.join(sticky(known("b")))));
    assert!(is_inconsistent(it.join(Join { protocol_type: "connect".to_owned(), ..new("c") })));
    let sync = sync_request("b", 2, &[]);
    let other = Some("other".to_owned());
    assert!(is_inconsistent(it.send_sync(SyncRequest { protocol: other.clone(), ..sync.clone() })));
    assert!(is_inconsistent(it.send_sync(SyncRequest { protocol_type: other, ..sync })));
    assert_eq!(it.state(), (Phase::Stable, 2));

    it.leave("a").unwrap();
    assert_eq!(it.join(sticky(known("b"))).unwrap(), "b joined 3 sticky, leader b [b]");
}

#[test]
fn a_generation_is_never_negative() {
    assert_eq!(Generation::new(i32::MAX).next(), Generation::new(1));
}
