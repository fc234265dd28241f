//! Members with an instance id.

use quipu_types::{PartitionIndex, TopicName, limits};

use super::*;

/// The instance id of the members `a`, `a2` and so on is `A`.
fn instance(member: &str) -> String {
    member[..1].to_uppercase()
}

fn started(member: &str) -> Join {
    Join { instance: Some(instance(member)), ..request(Identity::Reserve(id(member))) }
}

fn rejoined(member: &str) -> Join {
    Join { instance: Some(instance(member)), ..known(member) }
}

/// The static leader `a` and the static member `b` have joined generation 2.
fn completing() -> Driver {
    let mut it = Driver::empty();
    for join in [started("a"), started("b"), rejoined("a")] {
        it.join(join).unwrap();
    }
    it
}

fn stable() -> Driver {
    let mut it = completing();
    it.sync("a", 2, &[("a", "0"), ("b", "1")]).unwrap();
    it.sync("b", 2, &[]).unwrap();
    it
}

#[test]
fn a_restarted_member_gets_its_assignment_without_a_rebalance() {
    let mut it = stable();
    it.bytes_max = it.group.bytes();
    it.now += 2 * REBALANCE;
    it.heartbeat("a", 2).unwrap();
    let restarted = Join { protocols: protocols(&["range"], "none"), ..started("b2") };
    assert_eq!(it.join(restarted).unwrap(), "b Replaced; b2 joined 2 range, leader a []");
    assert_eq!(it.group.describe(it.now).last_change, "member b2 replaced member b");
    assert_eq!(it.wait(1), "", "the deadline of the last rebalance does not apply");
    assert_eq!(it.sync("b2", 2, &[]).unwrap(), "b2 synced [1]");
    assert_eq!((it.state(), it.group.bytes()), ((Phase::Stable, 2), it.bytes_max));
}

#[test]
fn a_restarted_leader_does_not_assign_and_remains_the_leader() {
    let mut it = stable();
    let joined = it.join(started("a2")).unwrap();
    assert_eq!(joined, "a Replaced; a2 joined 2 range, leader a2 [a2 b] skips");
    let joined = it.join(Join { can_skip_assignment: false, ..started("a3") }).unwrap();
    assert_eq!(joined, "a2 Replaced; a3 joined 2 range, leader a2 []");
    assert_eq!(it.sync("a3", 2, &[("a3", "9")]).unwrap(), "a3 synced [0]");
    assert_eq!(it.join(rejoined("a3")).unwrap(), "");
    assert!(it.join(rejoined("b")).unwrap().starts_with("a3 joined 3 range, leader a3 [a3 b];"));
}

#[test]
fn a_restarted_leader_assigns_the_partitions_that_were_added_while_it_was_down() {
    let owner = |member, index| {
        let partitions = [(TopicName::new("x").unwrap(), vec![PartitionIndex::new(index)])];
        (id(member), consumer::assignment(&partitions.into()))
    };
    let mut it = completing();
    let assignments = vec![owner("a", 1), owner("b", 0)];
    it.send_sync(SyncRequest { assignments, ..sync_request("a", 2, &[]) }).unwrap();
    for (instance, count, phase) in
        [("A", 2, Phase::Stable), ("B", 3, Phase::Stable), ("A", 3, Phase::Preparing)]
    {
        it.group.rebalance_if_grown(it.now, instance, |_| count);
        assert_eq!(it.state(), (phase, 2), "{instance} {count}");
    }
    assert_eq!(it.join(started("a2")).unwrap(), "a Replaced");
    assert!(it.join(rejoined("b")).unwrap().starts_with("a2 joined 3 range, leader a2 [a2 b];"));
}

#[test]
fn a_group_is_expired_from_the_moment_when_its_last_session_ends() {
    let mut it = stable();
    it.now += SESSION / 2;
    it.heartbeat("b", 2).unwrap();
    assert!(!it.group.is_expired(it.now + SESSION / 2));
    assert!(it.group.is_expired(it.now + SESSION));
}

#[test]
fn every_request_of_a_replaced_member_is_fenced() {
    let mut it = stable();
    it.join(started("b2")).unwrap();
    let (old, generation) = (id("b"), Generation::new(2));
    for (instance, expected) in [("B", Rejection::FencedInstance), ("X", Rejection::UnknownMember)]
    {
        let (sender, instance) = ((&old, Some(instance)), Some(instance.to_owned()));
        let sync = SyncRequest { instance: instance.clone(), ..sync_request("b", 2, &[]) };
        for result in [
            it.join(Join { instance, ..known("b") }).map(drop),
            it.send_sync(sync).map(drop),
            it.group.heartbeat(it.now, sender, generation),
            it.group.check_commit(it.now, sender, generation),
            it.group.leave(it.now, sender),
        ] {
            assert_eq!(result, Err(expected.clone()));
        }
    }
    assert_eq!((it.state(), it.group.member_count()), ((Phase::Stable, 2), 2));
}

#[test]
fn a_restart_during_a_rebalance_fences_the_waiting_request() {
    let mut it = completing();
    it.sync("b", 2, &[]).unwrap();
    assert_eq!(it.join(started("b2")).unwrap(), "b sync FencedInstance; b Replaced");
    assert_eq!(it.state(), (Phase::Preparing, 2));
    assert_eq!(it.join(started("b3")).unwrap(), "b2 join FencedInstance; b2 Replaced");
    assert_eq!(
        it.join(started("a2")).unwrap(),
        "a Replaced; a2 joined 3 range, leader a2 [a2 b3]; b3 joined 3 range, leader a2 []"
    );
}

#[test]
fn a_restart_with_another_protocol_or_other_topics_rebalances() {
    let subscribed = |member, name: &str, topics: &[&str]| {
        let topics: Vec<_> = topics.iter().map(|it| TopicName::new(it).unwrap()).collect();
        let protocol = Protocol { name: name.into(), metadata: consumer::subscription(&topics) };
        Join { protocols: vec![protocol], ..started(member) }
    };
    for (name, topics, generation) in
        [("range", ["y", "x"], 1), ("range", ["x", "z"], 2), ("sticky", ["x", "y"], 2)]
    {
        let mut it = Driver::empty();
        it.join(subscribed("a", "range", &["x", "y"])).unwrap();
        it.sync("a", 1, &[]).unwrap();
        it.join(subscribed("a2", name, &topics)).unwrap();
        assert_eq!(it.state().1, generation, "{name} {topics:?}");
    }
}

#[test]
fn an_absent_member_stays_after_the_rebalance_timeout_until_its_session_expires() {
    let mut it = stable();
    it.join(Join { session_timeout: 2 * REBALANCE, ..started("a2") }).unwrap();
    it.join(changed("b")).unwrap();
    assert_eq!(it.wait(59), "");
    assert_eq!(it.wait(1), "b joined 3 range, leader b [a2 b]");
    it.sync("b", 3, &[("a2", "1"), ("b", "0")]).unwrap();
    assert_eq!(it.heartbeat("a2", 2), Err(Rejection::IllegalGeneration));

    let mut returned = Driver { group: it.group.clone(), now: it.now, ..Driver::empty() };
    returned.join(started("a3")).unwrap();
    assert_eq!(returned.sync("a3", 3, &[]).unwrap(), "a3 synced [1]");

    for _ in 0..59 {
        it.heartbeat("b", 3).unwrap();
        assert_eq!(it.wait(1), "");
    }
    assert_eq!(it.wait(1), "a2 SessionExpired");
}

#[test]
fn a_rebalance_that_no_member_joins_starts_no_generation() {
    let mut it = stable();
    it.join(Join { session_timeout: 2 * REBALANCE, ..started("a2") }).unwrap();
    it.group.remove_instance(it.now, "B").unwrap();
    assert_eq!(it.wait(119), "b Left");
    assert_eq!(it.state(), (Phase::Preparing, 2));
    assert_eq!(it.wait(1), "a2 SessionExpired");
    assert_eq!(it.group.remove_instance(it.now, "A"), Err(Rejection::UnknownMember));
    assert_eq!(it.group.bytes(), 0);
}

#[test]
fn an_instance_id_is_limited_and_counts_as_memory() {
    let limit = limits::CLASSIC_INSTANCE_ID_BYTES_MAX;
    let bytes = |length| {
        let mut it = Driver::empty();
        it.join(Join { instance: Some("x".repeat(length)), ..new("a") }).map(|_| it.group.bytes())
    };
    assert_eq!(bytes(limit + 1), Err(Rejection::InstanceTooLong { limit }));
    assert!(bytes(limit).unwrap() > bytes(1).unwrap() + limit);
}
