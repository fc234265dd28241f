mod model;

use quipu_group_state::{
    Assignor, Command, Committer, Join, KafkaSubscription, Leave, NewOffset, Outcome, Subscribed,
    TopicPartitions,
};
use quipu_types::{LeaderEpoch, Offset, TimestampMs, TopicName};

use super::*;
use crate::error::HeartbeatError;
use crate::heartbeat::identity::{sender, wire_epoch};

fn name() -> GroupName {
    GroupName::new("sms").unwrap()
}

fn id(member: &str) -> MemberId {
    MemberId::new(member).unwrap()
}

fn fees() -> TopicName {
    TopicName::new("fees").unwrap()
}

/// A group that reads one topic, and the heartbeats of its member `a`.
struct Bench {
    groups: Groups,
    handover: Handover,
    connection: Option<ConnectionId>,
    topic: TopicId,
    partitions: u32,
}

impl Bench {
    /// `a` has joined in epoch 1, and has been sent all partitions.
    fn new(partitions: u32) -> Self {
        let topic = TopicId::from_bytes([1; 16]);
        let mut bench = Self {
            groups: Groups::default(),
            handover: Handover::default(),
            connection: None,
            topic,
            partitions,
        };
        bench.join("a");
        assert_eq!(bench.beat(0, Some(&[])), format!("1 {:?}", Vec::from_iter(0..partitions)));
        bench
    }

    fn group(&self) -> &Group {
        self.groups.group(&name()).unwrap()
    }

    fn apply(&mut self, command: Command) -> Outcome {
        self.groups.apply(TimestampMs::new(0), command).0.unwrap()
    }

    fn update(&mut self, joins: Vec<Join>, subscriptions: Vec<Subscribed>) {
        self.change(joins, Vec::new(), subscriptions);
    }

    fn change(&mut self, joins: Vec<Join>, leaves: Vec<Leave>, subscriptions: Vec<Subscribed>) {
        let topics =
            vec![TopicPartitions { topic: self.topic, name: fees(), partitions: self.partitions }];
        let image = MetadataVersion::new(1);
        self.apply(Command::Update { group: name(), joins, leaves, subscriptions, topics, image });
    }

    fn join(&mut self, member: &str) {
        let join = Join {
            member: id(member),
            instance: None,
            replaces: None,
            client: String::new(),
            host: String::new(),
            topics: vec![fees()],
            patterns: Vec::new(),
            resolved: vec![self.topic],
            assignor: Assignor::Range,
            session_timeout_ms: 45_000,
            processing_timeout_ms: 300_000,
            kafka: Some(KafkaSubscription::default()),
        };
        self.update(vec![join], Vec::new());
    }

    fn subscribe(&mut self, resolved: Vec<TopicId>) {
        let (topics, patterns) = (vec![fees()], Vec::new());
        let subscribed = Subscribed { member: id("a"), topics, patterns, resolved, kafka: None };
        self.update(Vec::new(), vec![subscribed]);
    }

    /// The epoch and the partitions of the response, and whether the heartbeat caused a release.
    fn beat(&mut self, epoch: i32, held: Option<&[u32]>) -> String {
        let held = held.map(|held| BTreeMap::from([(self.topic, held.to_vec())]));
        let member = "a".to_owned();
        let beat = KafkaHeartbeat {
            member,
            epoch,
            held,
            connection: self.connection,
            rebalance_timeout_ms: -1,
            ..Default::default()
        };
        let group = self.groups.group(&name()).unwrap();
        let Ok(member) = sender(group, &beat) else { return "fenced".to_owned() };
        let Some(step) = self.handover.step(group, member, &beat) else {
            return "list?".to_owned();
        };

        let mut words = vec![step.epoch.to_string()];
        if let Some(assigned) = step.assigned {
            words.push(format!("{:?}", Vec::from_iter(assigned.iter().map(|id| id.index.get()))));
        }
        if let Some(release) = step.release {
            self.apply(Command::Confirm { group: name(), confirmations: vec![release] });
            words.push("released".to_owned());
        }
        words.join(" ")
    }

    /// Whether `a` can commit the first partition.
    fn commits(&mut self, epoch: u64) -> bool {
        self.commits_as("a", epoch, 7)
    }

    fn commits_as(&mut self, member: &str, epoch: u64, offset: u64) -> bool {
        let member =
            Some(Committer { member: id(member), epoch: GroupEpoch::new(epoch), sequence: None });
        let leader_epoch = LeaderEpoch::new(-1);
        let offset =
            NewOffset { offset: Offset::new(offset), leader_epoch, metadata: String::new() };
        let offsets = vec![(PartitionId::new(self.topic, PartitionIndex::new(0)), offset)];
        let outcome = self.apply(Command::Commit { group: name(), member, offsets });
        matches!(outcome, Outcome::Committed { refused, .. } if refused.is_empty())
    }
}

#[test]
fn a_partition_moves_only_after_its_owner_has_taken_and_released_it() {
    let mut bench = Bench::new(2);
    bench.join("b");
    assert_eq!(bench.beat(1, Some(&[])), "1 [0, 1]", "it is still taking them");
    assert_eq!(bench.beat(1, Some(&[0, 1])), "2 [0]");
    assert_eq!(bench.beat(1, None), "2 [0]", "the response was lost");
    assert_eq!(bench.beat(2, None), "2 [0]");
    bench.connection = Some(ConnectionId::unique());
    assert_eq!(bench.beat(1, Some(&[])), "1 [0, 1]", "a delayed request");
    bench.connection = None;
    assert_eq!(bench.beat(2, None), "list?");
    assert_eq!(bench.beat(2, Some(&[0])), "2 [0] released", "repeated on a new connection");
    assert_eq!(bench.beat(2, None), "2");
    assert_eq!(bench.group().assignment(&id("b")).unwrap().assigned.len(), 1);
}

#[test]
fn a_partition_that_its_owner_never_saw_moves_without_a_list() {
    let mut bench = Bench::new(1);
    assert_eq!(bench.beat(1, Some(&[0])), "1");
    bench.partitions = 2;
    bench.update(Vec::new(), Vec::new());
    bench.join("b");
    assert_eq!(bench.beat(1, None), "3");
    assert_eq!(bench.beat(3, None), "3 released");
    assert_eq!(bench.group().offsets().count(), 0, "auto.offset.reset applies");
}

#[test]
fn a_new_coordinator_assumes_that_a_revoked_partition_is_held() {
    let mut bench = Bench::new(2);
    bench.join("b");
    assert_eq!(bench.beat(1, Some(&[0, 1])), "2 [0]");
    bench.handover = Handover::default();
    assert_eq!(bench.beat(2, None), "list?");
    for _ in 1..UNLISTED_MAX {
        assert_eq!(bench.beat(2, None), "2 [0]");
    }
    assert_eq!([2, 2].map(|epoch| bench.beat(epoch, None)), ["list?", "list?"]);
    assert_eq!(bench.beat(2, Some(&[0])), "2 released");
}

#[test]
fn the_last_subscriber_of_a_topic_commits_until_it_has_released_it() {
    let mut bench = Bench::new(1);
    bench.beat(1, Some(&[0]));
    bench.subscribe(Vec::new());
    assert_eq!(bench.beat(1, None), "1 []");
    assert!(bench.commits(1));
    assert_eq!(bench.beat(1, Some(&[])), "2");
    assert_eq!(bench.beat(2, None), "2 released");
    assert_eq!(bench.group().owners().count(), 0);
}

#[test]
fn a_position_in_a_deleted_topic_does_not_reach_its_successor() {
    let mut bench = Bench::new(1);
    bench.beat(1, Some(&[0]));
    bench.topic = TopicId::from_bytes([2; 16]);
    assert!(!bench.commits(1), "the group does not know the new topic yet");
    bench.subscribe(vec![bench.topic]);
    assert_eq!(bench.beat(1, None), "1 []");
    assert!(!bench.commits(1));
    assert_eq!(bench.beat(1, Some(&[])), "2 [0]");
    assert_eq!(bench.group().offsets().count(), 0);
}

#[test]
fn a_join_with_the_same_id_fences_the_earlier_epochs() {
    let mut bench = Bench::new(1);
    bench.join("a");
    assert_eq!([1, 2, 3].map(|epoch| bench.beat(epoch, None)), ["fenced", "2 [0]", "fenced"]);
    assert_eq!([1, 2].map(|epoch| bench.commits(epoch)), [false, true]);
}

#[test]
fn a_member_that_does_not_own_a_partition_can_only_advance_its_position() {
    let mut bench = Bench::new(1);
    bench.join("b");
    for (member, epoch, offset, expected) in [
        ("a", 1, 7, (true, 7)),
        ("b", 2, 5, (true, 7)),
        ("b", 1, 9, (false, 7)),
        ("b", 2, 9, (true, 9)),
        ("a", 1, 8, (true, 8)),
    ] {
        let is_accepted = bench.commits_as(member, epoch, offset);
        let (_, stored) = bench.group().offsets().next().unwrap();
        assert_eq!((is_accepted, stored.offset.get()), expected, "{member} commits {offset}");
    }
}

#[test]
fn an_epoch_that_kafka_cannot_represent_is_an_error() {
    assert_eq!(wire_epoch(GroupEpoch::new(0x7FFF_FFFF)), Ok(i32::MAX));
    assert_eq!(wire_epoch(GroupEpoch::new(0x8000_0000)), Err(HeartbeatError::EpochOverflow));
}
