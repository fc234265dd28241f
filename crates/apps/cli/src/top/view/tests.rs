use std::time::Duration;

use quipu_client::health::Problem;
use quipu_client::{
    ClusterDescription, Group, GroupPartition, GroupState, ShardDescription, Traffic,
};
use quipu_types::NodeId;
use tokio::time::Instant;

use super::*;

fn node(node_id: u64, is_alive: bool) -> NodeDescription {
    NodeDescription {
        node_id,
        address: format!("host{node_id}:9192"),
        rack: String::new(),
        is_alive,
        version: "0.1.0".to_owned(),
        level_min: 1,
        level_max: 1,
        state: NodeState::Active,
        drained_until_ms: None,
        drained_until_restart: false,
    }
}

fn cluster() -> ClusterDescription {
    let shard = |shard, leader| ShardDescription {
        shard,
        leader,
        term: 1,
        replicas: vec![1, 2],
        committed_index: None,
        applied_index: None,
        partitions: 1,
        leaving: Vec::new(),
        voters: vec![1, 2],
        is_empty: false,
    };
    ClusterDescription {
        nodes: vec![node(1, true), node(2, false)],
        shards: vec![shard(0, Some(1)), shard(1, Some(1)), shard(2, None)],
        partitions: 2,
        is_healthy: false,
        problems: vec![Problem::NodeDown {
            node: NodeId::new(2),
            address: "host2:9292".to_owned(),
            reason: None,
        }],
        ..quipu_insight::doctor::samples::cluster(2)
    }
}

fn group(committed: u64, end: u64) -> GroupDescription {
    GroupDescription {
        summary: Group {
            group: "sms".to_owned(),
            state: GroupState::Stable.into(),
            members: 1,
            epoch: 1,
            positions: 1,
        },
        coordinator: 1,
        protocol: String::new(),
        assignor: "uniform".to_owned(),
        last_change: String::new(),
        changed_at_ms: 0,
        waiting: None,
        members: Vec::new(),
        partitions: vec![GroupPartition {
            topic: "fees".to_owned(),
            partition: 0,
            owner: None,
            committed: Some(committed),
            committed_at_ms: None,
            log_start: Some(0),
            end: Some(end),
            lag: Some(end - committed),
            lag_ms: Some(1_500),
        }],
    }
}

/// Two samples, two seconds apart: 40 records and 4 KiB were produced, and the group read 60 of
/// 100.
pub(in crate::top) fn sample_pair() -> (Sample, Sample) {
    let topic = |ends: [u64; 2]| TopicSample {
        gaps: <_>::default(),
        topic_id: "t".to_owned(),
        partitions: 2,
        bounds: (0..).zip(ends.map(|end| 5..end)).collect(),
    };
    let traffic = |bytes_in| Traffic { bytes_in, bytes_out: 0, since_ms: 7 };
    let taken_at = Instant::now();
    let before = Sample {
        taken_at,
        cluster: cluster(),
        traffic: BTreeMap::from([(1, traffic(1_000))]),
        topics: BTreeMap::from([("fees".to_owned(), topic([100, 5]))]),
        groups: vec![group(0, 100)],
        queues: Vec::new(),
        problems: Vec::new(),
        is_partial: false,
    };
    let now = Sample {
        taken_at: taken_at + Duration::from_secs(2),
        traffic: BTreeMap::from([(1, traffic(1_000 + 4_096))]),
        topics: BTreeMap::from([("fees".to_owned(), topic([130, 15]))]),
        groups: vec![group(60, 140)],
        queues: Vec::new(),
        ..before.clone()
    };
    (before, now)
}

#[test]
fn rates_are_computed_between_two_samples() {
    let (before, now) = sample_pair();
    let view = View::between(&before, &now);
    let [first, dead] = &view.nodes[..] else { panic!("two nodes") };
    assert_eq!((first.leads, first.replicas), (2, 3));
    assert_eq!((first.bytes_in_per_second, first.bytes_out_per_second), (Some(2_048.0), Some(0.0)));
    assert_eq!((dead.state.as_str(), dead.bytes_in_per_second), ("down", None));
    let [topic] = &view.topics[..] else { panic!("one topic") };
    assert_eq!((topic.records, topic.records_per_second), (135, Some(20.0)));
    let [group] = &view.groups[..] else { panic!("one group") };
    assert_eq!((group.lag, group.records_per_second), (80, Some(30.0)));
    assert_eq!(
        group.catches_up_in_seconds,
        Some(8.0),
        "the lag shrank by 20 in 2 s, and 80 records remain"
    );
}

#[test]
fn a_group_that_falls_behind_does_not_catch_up_and_one_without_lag_has() {
    let (mut before, mut now) = sample_pair();
    now.groups = vec![group(60, 170)];
    assert_eq!(View::between(&before, &now).groups[0].catches_up_in_seconds, None);
    now.groups = vec![group(140, 140)];
    assert_eq!(View::between(&before, &now).groups[0].catches_up_in_seconds, Some(0.0));
    before.groups.clear();
    assert_eq!(View::between(&before, &now).groups[0].records_per_second, None, "the group is new");
}

#[test]
fn counters_that_restarted_between_samples_have_no_rate() {
    let (before, mut now) = sample_pair();
    now.traffic = BTreeMap::from([(1, Traffic { bytes_in: 9_999, bytes_out: 9, since_ms: 8 })]);
    now.topics.get_mut("fees").expect("it").topic_id = "another".to_owned();
    let view = View::between(&before, &now);
    assert_eq!(view.nodes[0].bytes_in_per_second, None);
    assert_eq!(view.topics[0].records_per_second, None);
    let first = View::between(&now, &now);
    assert_eq!(first.topics[0].records_per_second, None, "no time has passed");
}

#[test]
fn figures_are_human_readable() {
    let written = [Some(0.0), Some(1_023.0), Some(2_048.0), Some(5e9), None].map(format_byte_rate);
    assert_eq!(written, ["0 B/s", "1023 B/s", "2 KiB/s", "4.7 GiB/s", "-"]);
    assert_eq!([8.0, 600.0, 10_000.0].map(format_seconds), ["8 s", "10 min", "3 h"]);
}
