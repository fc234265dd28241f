//! Sessions, the rebalance timeout and the initial delay.

use super::*;

/// Waits in steps of a second, during which `member` sends heartbeats. Returns all outputs.
fn wait_alive(it: &mut Driver, member: &str, seconds: u64) -> String {
    let step = |_| {
        let beat = it.heartbeat(member, it.state().1);
        assert!(matches!(beat, Ok(()) | Err(Rejection::RebalanceInProgress)), "{beat:?}");
        it.wait(1)
    };
    (0..seconds).map(step).collect()
}

#[test]
fn a_silent_member_expires_and_the_group_rebalances() {
    let mut it = Driver::stable();
    assert_eq!(wait_alive(&mut it, "a", 9), "");
    assert_eq!(it.wait(1), "b SessionExpired");
    assert_eq!(it.state(), (Phase::Preparing, 2));
    assert_eq!(it.wait(9), "a SessionExpired");
    assert_eq!((it.group.phase(), it.group.bytes()), (Phase::Empty, 0));
}

#[test]
fn a_commit_extends_the_session_and_a_stale_heartbeat_does_not() {
    let mut it = Driver::stable();
    it.wait(9);
    it.commit("a", 2).unwrap();
    it.heartbeat("b", 1).unwrap_err();
    assert_eq!(it.wait(1), "b SessionExpired");
}

#[test]
fn a_rebalance_continues_without_a_member_that_expires() {
    let mut it = Driver::preparing();
    it.join(known("a")).unwrap();
    assert_eq!(
        it.wait(10),
        "b SessionExpired; a joined 3 range, leader a [a c]; c joined 3 range, leader a []"
    );
    assert_eq!(it.wait(9), "", "the sessions restart with the responses");
}

#[test]
fn a_member_that_only_sends_heartbeats_is_removed_after_the_longest_rebalance_timeout() {
    let mut it = Driver::stable();
    it.join(Join { rebalance_timeout: Duration::from_secs(5), ..known("a") }).unwrap();
    assert_eq!(wait_alive(&mut it, "b", 59), "");
    assert_eq!(it.wait(1), "b JoinOverdue; a joined 3 range, leader a [a]");
}

#[test]
fn later_joins_do_not_extend_a_rebalance() {
    let mut it = Driver::preparing();
    it.leave("a").unwrap();
    wait_alive(&mut it, "b", 59);
    it.join(new("d")).unwrap();
    assert!(it.wait(1).starts_with("b JoinOverdue; c joined 3"));
}

#[test]
fn members_do_not_wait_for_a_leader_that_died() {
    let mut it = Driver::completing();
    it.sync("b", 2, &[]).unwrap();
    assert_eq!(it.wait(10), "a SessionExpired; b sync RebalanceInProgress");
    assert_eq!(it.wait(9), "", "the session restarts with the response");
}

#[test]
fn members_do_not_wait_for_a_leader_that_never_assigns() {
    let mut it = Driver::completing();
    it.sync("b", 2, &[]).unwrap();
    assert_eq!(wait_alive(&mut it, "a", 59), "");
    it.join(known("a")).unwrap();
    assert_eq!(it.wait(1), "a SyncOverdue; b sync RebalanceInProgress");
}

#[test]
fn a_member_that_never_requests_its_assignment_is_removed() {
    let mut it = Driver::completing();
    it.sync("a", 2, &[("b", "1")]).unwrap();
    for _ in 0..59 {
        it.heartbeat("a", 2).unwrap();
        assert_eq!(wait_alive(&mut it, "b", 1), "");
    }
    assert_eq!(it.wait(1), "b SyncOverdue");
}

#[test]
fn each_new_member_extends_the_initial_delay_and_later_rebalances_have_none() {
    let delayed = |join| Join { initial_delay: Duration::from_secs(3), ..join };
    let mut it = Driver::empty();
    assert_eq!(it.join(delayed(new("b"))).unwrap() + &it.wait(2), "");
    assert_eq!(it.join(delayed(new("a"))).unwrap() + &it.wait(2), "");
    assert_eq!(it.wait(1), "a joined 1 range, leader b []; b joined 1 range, leader b [a b]");
    it.join(delayed(changed("a"))).unwrap();
    it.join(delayed(known("b"))).unwrap();
    assert_eq!(it.state(), (Phase::Completing, 2));
}

#[test]
fn the_rebalance_timeout_ends_the_initial_delay() {
    let mut it = Driver::empty();
    it.join(Join { initial_delay: 2 * REBALANCE, ..new("a") }).unwrap();
    assert_eq!(it.wait(59), "");
    assert_eq!(it.wait(1), "a joined 1 range, leader a [a]");
}

#[test]
fn a_reserved_id_expires_or_is_cancelled() {
    let mut it = Driver::empty();
    for name in ["a", "b"] {
        it.join(request(Identity::Reserve(id(name)))).unwrap_err();
    }
    assert_eq!(it.leave("a").unwrap(), "");
    assert_eq!(it.join(known("a")), Err(Rejection::UnknownMember));
    it.wait(9);
    assert!(it.group.bytes() > 0);
    it.wait(1);
    assert_eq!((it.join(known("b")), it.group.bytes()), (Err(Rejection::UnknownMember), 0));
}

#[test]
fn a_pause_of_the_coordinator_removes_no_member() {
    let mut it = Driver::preparing();
    it.now += 2 * REBALANCE;
    it.group.restart_timers(it.now);
    assert_eq!(it.wait(9), "");
    assert!(it.wait(1).starts_with("a SessionExpired; b SessionExpired; c joined 3"));
}
