use quipu_types::{MetadataVersion, TimestampMs, TopicName, limits};

use crate::{
    Answer, Assignor, Command, GroupName, Groups, Join, KafkaSubscription, Leave, LeaveReason,
    MemberId, Outcome, Refusal,
};

pub(super) fn group(name: &str) -> GroupName {
    GroupName::new(name).unwrap()
}

pub(super) fn member(number: usize) -> MemberId {
    MemberId::new(&format!("m{number}")).unwrap()
}

pub(super) fn join(number: usize, instance: Option<&str>, replaces: Option<usize>) -> Join {
    Join {
        member: member(number),
        instance: instance.map(str::to_owned),
        replaces: replaces.map(member),
        client: "billing".to_owned(),
        host: "10.0.0.1".to_owned(),
        topics: Vec::new(),
        patterns: Vec::new(),
        resolved: Vec::new(),
        assignor: Assignor::Uniform,
        session_timeout_ms: 45_000,
        processing_timeout_ms: 300_000,
        kafka: None,
    }
}

fn update(groups: &mut Groups, joins: Vec<Join>, leaves: Vec<Leave>) -> Answer {
    update_group(groups, "billing", joins, leaves)
}

fn update_group(groups: &mut Groups, name: &str, joins: Vec<Join>, leaves: Vec<Leave>) -> Answer {
    let (subscriptions, topics) = (Vec::new(), Vec::new());
    let image = MetadataVersion::new(1);
    let command =
        Command::Update { group: group(name), joins, leaves, subscriptions, topics, image };
    groups.apply(TimestampMs::new(0), command)
}

#[test]
fn a_full_group_accepts_only_members_that_replace_a_member() {
    let limit = limits::GROUP_MEMBERS_MAX;
    let mut groups = Groups::default();
    let mut joins: Vec<Join> = (1..limit).map(|number| join(number, None, None)).collect();
    joins.push(join(0, Some("red"), None));
    assert!(update(&mut groups, joins, Vec::new()).0.is_ok());
    let full = Refusal::GroupFull { group: group("billing"), limit };
    assert_eq!(
        full.to_string(),
        "consumer group \"billing\" has 5000 members, the most a group may have"
    );
    for kafka in [None, Some(KafkaSubscription::default())] {
        let joins = vec![Join { kafka, ..join(limit, None, None) }];
        assert_eq!(update(&mut groups, joins, Vec::new()), Answer(Err(full.clone())));
    }
    // Three kinds of join are accepted: a member that rejoins, a member that replaces another
    // member, and a member that joins while another member leaves.
    assert!(update(&mut groups, vec![join(1, None, None)], Vec::new()).0.is_ok());
    assert!(update(&mut groups, vec![join(limit, Some("red"), Some(0))], Vec::new()).0.is_ok());
    let leave =
        Leave { member: member(7), reason: LeaveReason::Asked, temporary: false, joined: None };
    assert!(update(&mut groups, vec![join(0, None, None)], vec![leave]).0.is_ok());
    assert_eq!(groups.group(&group("billing")).unwrap().members().count(), limit);
    // A member that left temporarily still counts toward the limit.
    let leave =
        Leave { member: member(limit), reason: LeaveReason::Asked, temporary: true, joined: None };
    let refused = update(&mut groups, vec![join(7, None, None)], vec![leave]);
    assert!(matches!(refused, Answer(Err(Refusal::GroupFull { .. }))));
}

#[test]
fn a_full_shard_begins_no_group() {
    let limit = limits::GROUPS_PER_SHARD_MAX;
    let mut groups = Groups::default();
    let mut begin = |name: &str| {
        let (group, offsets) = (group(name), Vec::new());
        groups.apply(TimestampMs::new(0), Command::Commit { group, member: None, offsets })
    };
    for number in 0..limit {
        assert!(matches!(begin(&number.to_string()).0, Ok(Outcome::Committed { .. })));
    }
    let refused = begin("one more").0.unwrap_err();
    assert_eq!(refused, Refusal::TooManyGroups { limit });
    assert!(begin("7").0.is_ok());
}

#[test]
fn the_size_of_members_is_limited_per_group_and_per_shard() {
    // About 48 MiB.
    let topics = vec![TopicName::new(&"x".repeat(249)).unwrap(); 180_000];
    let large = |number| vec![Join { topics: topics.clone(), ..join(number, None, None) }];
    let mut groups = Groups::default();
    for (name, number, refusal) in [
        ("a", 1, None),
        ("a", 2, Some(Refusal::GroupTooLarge { limit: limits::GROUP_MEMBER_BYTES_MAX })),
        ("b", 1, None),
        ("c", 1, Some(Refusal::ShardTooLarge { limit: limits::SHARD_MEMBER_BYTES_MAX })),
        ("a", 1, None),
    ] {
        assert_eq!(update_group(&mut groups, name, large(number), Vec::new()).0.err(), refusal);
    }

    let fence = Command::Reset { group: group("a"), offsets: Vec::new(), fence: true };
    assert!(groups.apply(TimestampMs::new(0), fence).0.is_ok());
    assert!(update_group(&mut groups, "c", large(1), Vec::new()).0.is_ok());
}

#[test]
fn one_user_cannot_fill_a_shard() {
    let limit = limits::USER_MEMBER_BYTES_MAX;
    let enter = |groups: &mut Groups, name: &str, host: &str| {
        let patterns = vec!["x".repeat(limit / 2)];
        let large = Join { host: host.to_owned(), patterns, ..join(1, None, None) };
        update_group(groups, name, vec![large], Vec::new()).0.err()
    };

    let groups = &mut Groups::default();
    assert_eq!(enter(groups, "a", "eve@10.0.0.1"), None);
    assert_eq!(enter(groups, "b", "eve@10.0.0.2"), Some(Refusal::UserTooLarge { limit }));
    assert_eq!(enter(groups, "b", "ana@10.0.0.1"), None);

    let fence = Command::Reset { group: group("a"), offsets: Vec::new(), fence: true };
    assert!(groups.apply(TimestampMs::new(0), fence).0.is_ok());
    assert_eq!(enter(groups, "c", "eve@10.0.0.2"), None);
}

#[test]
fn the_protocol_of_a_group_follows_its_members() {
    let kafka =
        |number| Join { kafka: Some(KafkaSubscription::default()), ..join(number, None, None) };
    let mut groups = Groups::default();
    for (joining, protocol) in
        [(join(1, None, None), "quipu"), (kafka(2), "quipu+consumer"), (kafka(1), "consumer")]
    {
        assert!(update(&mut groups, vec![joining], Vec::new()).0.is_ok());
        assert_eq!(groups.group(&group("billing")).unwrap().protocol(), protocol);
    }
}
