//! The time that large groups take to compute every member's assignment.

use std::collections::BTreeSet;

use quipu_types::{MetadataVersion, PartitionId, TimestampMs, TopicId, TopicName, limits};

use super::clients::confirmation;
use super::full::{group, join, member};
use crate::{Command, Group, GroupState, Groups, Join, Leave, LeaveReason, TopicPartitions};

const MEMBERS: usize = 1_000;
const TOPICS: u8 = 10;

fn topic(number: u8) -> TopicId {
    TopicId::from_bytes([number + 1; 16])
}

fn reader(number: usize) -> Join {
    Join { resolved: (0..TOPICS).map(topic).collect(), ..join(number, None, None) }
}

fn update(groups: &mut Groups, joins: Vec<Join>, leaves: Vec<Leave>, partitions: u32) {
    update_of(TOPICS, groups, joins, leaves, partitions);
}

fn update_of(
    topics: u8,
    groups: &mut Groups,
    joins: Vec<Join>,
    leaves: Vec<Leave>,
    partitions: u32,
) {
    let name = TopicName::new("orders").unwrap();
    let counted = |number| TopicPartitions { topic: topic(number), name: name.clone(), partitions };
    let (group, topics) = (group("billing"), (0..topics).map(counted).collect());
    let (subscriptions, image) = (Vec::new(), MetadataVersion::new(1));
    let command = Command::Update { group, joins, leaves, subscriptions, topics, image };
    assert!(groups.apply(TimestampMs::new(0), command).0.is_ok());
}

/// Queries every member's assignment, as happens after each change, and checks that every partition
/// is assigned.
fn all_ask(group: &Group) {
    let mut assigned: BTreeSet<PartitionId> = BTreeSet::new();
    let mut waiting = 0;
    for member in group.members() {
        let found = group.assignment(member.id()).unwrap();
        assigned.extend(found.assigned.iter().chain(&found.revoking));
        waiting += found.waiting;
        assert_eq!(found.epoch, group.epoch());
    }
    assert!(assigned.into_iter().eq(group.owners().map(|(partition, _)| partition)));
    assert_eq!(waiting, 0);
}

/// Uses nearly the maximum number of partitions in a cluster, in topics of the maximum size. An
/// algorithm that scanned all of a member's partitions for each move would not finish.
#[test]
#[ignore = "long: it assigns 190,000 partitions five times"]
fn members_that_join_one_after_the_other_share_all_partitions_of_a_cluster() {
    const TOPICS: u8 = 19;
    let groups = &mut Groups::default();
    for number in 0..5 {
        let joins =
            vec![Join { resolved: (0..TOPICS).map(topic).collect(), ..join(number, None, None) }];
        update_of(TOPICS, groups, joins, Vec::new(), limits::TOPIC_PARTITIONS_MAX);
        // Every member releases its revoked partitions.
        let found = groups.group(&group("billing")).unwrap();
        let confirmations = found.members().map(|member| {
            let assigned = found.assignment(member.id()).unwrap().assigned;
            confirmation(member.id().clone(), found.epoch(), &assigned)
        });
        let (group, confirmations) = (group("billing"), confirmations.collect());
        let confirm = Command::Confirm { group, confirmations };
        assert!(groups.apply(TimestampMs::new(0), confirm).0.is_ok());
    }
    let found = groups.group(&group("billing")).unwrap();
    assert_eq!(found.state(), GroupState::Stable);
    for member in found.members() {
        assert_eq!(found.assignment(member.id()).unwrap().assigned.len(), 38_000);
    }
}

mod timed {
    use std::time::Instant;

    use super::*;

    #[test]
    #[ignore = "long: it measures elapsed time, so it needs an idle machine"]
    #[expect(clippy::disallowed_methods, reason = "the test measures elapsed time")]
    fn a_large_group_computes_its_assignments_quickly() {
        for per_topic in [100, 1_000] {
            let mut groups = Groups::default();
            update(&mut groups, (0..MEMBERS).map(reader).collect(), Vec::new(), per_topic);
            let mut timed = |what: &str, joins, leaves| {
                let start = Instant::now();
                update(&mut groups, joins, leaves, per_topic);
                let applied = start.elapsed();
                all_ask(groups.group(&group("billing")).unwrap());
                let asked = start.elapsed() - applied;
                let partitions = u32::from(TOPICS) * per_topic;
                println!(
                    "{MEMBERS} members, {partitions} partitions, {what}: {applied:?}, {asked:?}"
                );
            };
            let reason = LeaveReason::Asked;
            let leave = Leave { member: member(7), reason, temporary: false, joined: None };
            timed("one member leaves", Vec::new(), vec![leave]);
            timed("one member rejoins", vec![reader(8)], Vec::new());
        }
    }
}
