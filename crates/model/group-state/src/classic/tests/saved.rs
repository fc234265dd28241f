use super::*;

/// The group at the next coordinator, an hour later by that node's clock.
fn handed_over(it: Driver) -> Driver {
    let saved = serde_json::to_vec(&it.group.save().unwrap()).unwrap();
    let now = it.now + Duration::from_secs(3_600);
    Driver { group: Group::load(&serde_json::from_slice(&saved).unwrap(), now), now, ..it }
}

#[test]
fn members_continue_in_their_generation_with_new_sessions() {
    let mut it = handed_over(Driver::stable());
    assert_eq!(it.group.bytes(), Driver::stable().group.bytes());
    assert_eq!(it.wait(9), "");
    assert_eq!((it.heartbeat("b", 2), it.commit("b", 2)), (Ok(()), Ok(())));
    assert_eq!(it.join(known("b")).unwrap(), "b joined 2 range, leader a []");
    assert_eq!(it.sync("b", 2, &[]).unwrap(), "b synced [1]");
    assert_eq!(it.state(), (Phase::Stable, 2));
    assert_eq!(it.wait(1), "a SessionExpired");
}

#[test]
fn an_interrupted_rebalance_starts_again_and_members_may_commit_meanwhile() {
    for it in [Driver::preparing(), Driver::completing()] {
        let mut it = handed_over(it);
        assert_eq!(it.heartbeat("a", 2), Err(Rejection::RebalanceInProgress));
        assert_eq!(it.sync("a", 2, &[]), Err(Rejection::RebalanceInProgress));
        assert_eq!(it.commit("a", 2), Ok(()));
        for member in it.group.describe(it.now).members {
            it.join(known(member.id.as_str())).unwrap();
        }
        assert_eq!(it.state(), (Phase::Completing, 3));
    }
}

#[test]
fn a_static_member_restarts_without_a_rebalance_at_the_next_coordinator() {
    let red = |name| Join { instance: Some("red".to_owned()), ..new(name) };
    let mut it = Driver::empty();
    it.join(red("a")).unwrap();
    it.sync("a", 1, &[("a", "0")]).unwrap();
    let mut it = handed_over(it);
    assert_eq!(it.join(red("b")).unwrap(), "a Replaced; b joined 1 range, leader b [b] skips");
    assert_eq!(it.sync("b", 1, &[]).unwrap(), "b synced [0]");
}

#[test]
fn an_empty_group_is_not_saved_and_a_large_one_is_saved_without_members() {
    let mut it = Driver::empty();
    assert_eq!(it.group.save(), None);
    it.join(Join { protocols: protocols(&["range"], &"x".repeat(3 << 20)), ..new("a") }).unwrap();
    assert_eq!(it.group.save(), Some(SavedGroup::default()));
    assert_eq!(handed_over(it).state(), (Phase::Empty, 0));
}
