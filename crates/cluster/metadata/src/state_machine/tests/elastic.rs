//! Adding and removing nodes, and moving replicas.

use std::collections::BTreeSet;

use quipu_types::{NodeId, PartitionId, PartitionIndex, ReplicaId, ShardId};

use super::*;
use crate::image::{NodeState, PlannedMoves, ReplicaMove};

fn node(id: u64) -> NodeId {
    NodeId::new(id)
}

fn to(shard: u32, nodes: &[u64]) -> ReplicaMove {
    ReplicaMove { shard: ShardId::new(shard), to: nodes.iter().copied().map(node).collect() }
}

/// Four nodes, of which the first three hold shard 1.
fn four() -> State {
    let mut state = formed(3);
    run(&mut state, Command::RegisterNode(registration(4))).expect("register");
    state
}

fn shard(state: &State) -> ShardRecord {
    state.image.shards[&ShardId::new(1)].clone()
}

fn settle(state: &mut State, replicas: &[ReplicaId]) -> Result<Outcome, Refusal> {
    let replicas: BTreeSet<ReplicaId> = replicas.iter().copied().collect();
    run(state, settlement(state, ShardId::new(1), replicas))
}

/// The settlement could be mistaken for that of a later move to the same nodes.
#[test]
fn a_delayed_settlement_of_an_earlier_move_removes_no_replica() {
    let mut state = four();
    let home: Vec<u64> = shard(&state).nodes().iter().map(|node| node.get()).collect();
    let away = [home[0], home[1], 4];
    run(&mut state, Command::MoveReplicas(to(1, &away))).expect("move");
    let target: Vec<ReplicaId> = shard(&state).replicas.iter().map(|(id, _)| *id).collect();
    let delayed = settlement(&state, ShardId::new(1), target.iter().copied().collect());
    run(&mut state, delayed.clone()).expect("settle");
    // The second move adds a replica, which may become a voter before the third move starts.
    run(&mut state, Command::MoveReplicas(to(1, &home))).expect("move home");
    run(&mut state, Command::MoveReplicas(to(1, &away))).expect("move away again");
    let moving = shard(&state);
    run(&mut state, delayed).expect("a duplicate is not an error");
    assert!(moving.is_moving() && shard(&state) == moving, "{:?}", shard(&state));
    settle(&mut state, &target).expect("settle");
    assert!(!shard(&state).is_moving());
}

#[test]
fn a_replica_that_moves_is_a_new_one_and_the_old_one_stays_until_the_shard_is_settled() {
    let mut state = four();
    let before = shard(&state);
    let nodes: Vec<u64> = before.nodes().iter().map(|node| node.get()).collect();
    let target = [nodes[0], nodes[1], 4];
    run(&mut state, Command::MoveReplicas(to(1, &target))).expect("move");
    let moving = shard(&state);
    assert_eq!(moving.replicas[..2], before.replicas[..2]);
    assert_eq!(moving.leaving, before.replicas[2..]);
    assert_eq!(
        moving.replica_on(node(nodes[2])),
        Some(before.replicas[2].0),
        "the outgoing replica is still on its node"
    );
    let new = moving.replicas[2].0;
    assert!(
        before.replicas.iter().all(|(replica, _)| *replica != new),
        "replica ids are never reused"
    );
    let old: Vec<ReplicaId> = before.replicas.iter().map(|(replica, _)| *replica).collect();
    settle(&mut state, &old).expect("settle");
    assert_eq!(shard(&state), moving, "the Raft group does not have the target replicas yet");
    let all: Vec<ReplicaId> = moving.replicas.iter().map(|(replica, _)| *replica).collect();
    settle(&mut state, &all).expect("settle");
    let settled = shard(&state);
    assert!(!settled.is_moving() && settled.replicas == moving.replicas, "{settled:?}");
    assert!(settled.initial_replicas.is_empty(), "the Raft group is not initialized again");
    settle(&mut state, &all).expect("settling twice is harmless");
    assert_eq!(shard(&state), settled);
}

#[test]
fn moving_back_gives_the_replica_that_has_not_left_its_place_again() {
    let mut state = four();
    let before = shard(&state);
    let home: Vec<u64> = before.nodes().iter().map(|node| node.get()).collect();
    run(&mut state, Command::MoveReplicas(to(1, &[home[0], home[1], 4]))).expect("move");
    let added = shard(&state).replicas[2];
    run(&mut state, Command::MoveReplicas(to(1, &home))).expect("move back");
    let back = shard(&state);
    assert_eq!(back.replicas, before.replicas);
    assert_eq!(back.leaving, [added]);
    let version = state.image.version;
    run(&mut state, Command::MoveReplicas(to(1, &home))).expect("again");
    assert_eq!(shard(&state), back);
    assert!(state.image.version > version);
}

#[test]
fn an_invalid_placement_is_refused_without_effect() {
    let mut state = four();
    run(&mut state, Command::SetNodeState { node: node(4), state: NodeState::Decommissioning })
        .expect("decommission");
    let before = state.clone();
    let cases = [
        (to(99, &[1, 2, 3]), "there is no shard 99"),
        (to(1, &[1, 2]), "3 replicas, not 2"),
        (to(1, &[1, 2, 2]), "named twice"),
        (to(1, &[1, 2, 9]), "there is no node 9"),
        (to(1, &[1, 2, 4]), "being decommissioned"),
    ];
    for (wrong, message) in cases {
        for command in [
            Command::MoveReplicas(wrong.clone()),
            Command::PlanMoves(PlannedMoves { moves: vec![wrong], at_once: 1 }),
        ] {
            let refused = run(&mut state, command).expect_err(message);
            assert!(refused.to_string().contains(message), "{refused}");
            assert_eq!(state, before);
        }
    }
    let twice = PlannedMoves { moves: vec![to(1, &[1, 2, 3]), to(1, &[1, 3, 2])], at_once: 1 };
    let refused = run(&mut state, Command::PlanMoves(twice)).expect_err("twice");
    assert!(refused.to_string().contains("twice"), "{refused}");
}

#[test]
fn a_node_leaves_when_others_can_take_its_replicas_and_never_comes_back() {
    let mut state = formed(3);
    run(&mut state, topic("fees", 1, 1, None)).expect("create");
    let leave = |id| Command::SetNodeState { node: node(id), state: NodeState::Decommissioning };
    let refused = run(&mut state, leave(1)).expect_err("too few nodes would remain");
    let topics = vec![name("fees")];
    assert_eq!(refused, Refusal::TooFewNodes { node: node(1), left: 2, topics, topics_total: 1 });
    run(&mut state, Command::RegisterNode(registration(4))).expect("register");
    let refused = run(&mut state, Command::RemoveNode { node: node(4) }).expect_err("active");
    assert_eq!(refused, Refusal::NodeInUse { node: node(4), shards: 0 });
    run(&mut state, leave(1)).expect("decommission");
    let refused = run(&mut state, Command::RemoveNode { node: node(1) }).expect_err("in use");
    assert!(matches!(refused, Refusal::NodeInUse { shards: 1.., .. }), "{refused}");
    let shards: Vec<ShardId> = state.image.shards.keys().copied().collect();
    for id in shards {
        let nodes = state.image.shards[&id].nodes();
        let to = nodes.iter().map(|at| if *at == node(1) { node(4) } else { *at }).collect();
        run(&mut state, Command::MoveReplicas(ReplicaMove { shard: id, to })).expect("move");
        let replicas = state.image.shards[&id].replicas.iter().map(|(id, _)| *id).collect();
        let settled = settlement(&state, id, replicas);
        run(&mut state, settled).expect("settle");
    }
    run(&mut state, Command::RemoveNode { node: node(1) }).expect("remove");
    run(&mut state, Command::RemoveNode { node: node(1) }).expect("again");
    assert!(!state.image.nodes.contains_key(&node(1)));
    let refused = run(&mut state, Command::RegisterNode(registration(1))).expect_err("removed");
    assert_eq!(refused, Refusal::NodeRemoved { node: node(1) });
    let refused = run(&mut state, leave(1)).expect_err("removed");
    assert_eq!(refused, Refusal::NodeRemoved { node: node(1) });
    let mut disguised = registration(1);
    disguised.node = node(7);
    let refused = run(&mut state, Command::RegisterNode(disguised))
        .expect_err("the directory belongs to the removed node");
    assert!(matches!(refused, Refusal::DirectoryTaken { .. }), "{refused}");
    assert_eq!(state.image.default_replication(), 3);
}

#[test]
fn positions_of_consumer_groups_keep_no_node_in_the_cluster() {
    let mut state = formed(3);
    run(&mut state, topic("pairs", 1, 4, Some(2))).expect("create");
    let leave = Command::SetNodeState { node: node(3), state: NodeState::Decommissioning };
    run(&mut state, leave).expect("no topic needs three nodes");
    let groups = &state.image.shards[&state.image.coordinator_shards[0]];
    assert_eq!((groups.replication_factor, groups.leaving.len()), (2, 1));
    assert!(!groups.nodes().contains(&node(3)));
}

/// Shrinks to one node, although the topic has a setting that is invalid with fewer replicas.
#[test]
fn shrinking_a_cluster_lowers_the_replication_of_its_topics() {
    let mut state = formed(3);
    let min_insync = [("min-insync", "3"), ("retention-bytes", "7GiB")];
    run(&mut state, topic_with("fees", 1, 4, Some(3), &min_insync)).expect("create");
    for (leaves, left) in [(3, 2), (1, 1)] {
        let before = state.clone();
        let decommission =
            Command::SetNodeState { node: node(leaves), state: NodeState::Decommissioning };
        let refused =
            run(&mut state, decommission).expect_err("a topic needs the node").to_string();
        let command = format!("quipu node decommission {leaves} --lower-replication");
        assert!(refused.contains(": fees. Add a node") && refused.contains(&command), "{refused}");
        assert_eq!(state, before);

        run(&mut state, Command::Shrink { node: node(leaves) }).expect("shrink");
        let fees = TopicRecord::clone(state.image.topic(&name("fees")).expect("there"));
        assert_eq!((fees.replication, fees.config.min_insync), (left, left));
        assert_eq!(
            fees.config.retention_bytes,
            Some(7 << 30),
            "the topic's explicit settings are kept"
        );
        assert!(fees.moves.is_empty(), "the topic's partitions stay on their shards");
        assert_eq!(
            state.image.default_replication(),
            left,
            "the default for new topics is lowered too"
        );
        let busy: Vec<ShardId> =
            state.image.shards.keys().copied().filter(|it| !state.image.is_idle(*it)).collect();
        assert!(
            busy.contains(&state.image.coordinator_shards[0]),
            "a shard that hosts consumer groups is not idle"
        );
        for id in busy {
            let record = state.image.shards[&id].clone();
            assert!(record.replication_factor == left && record.leaving.len() == 1, "{record:?}");
            let has_majority = record.has_majority_on(|at| at != node(leaves));
            assert_eq!(
                has_majority,
                left == 2,
                "the majority is counted over the replicas from before the move: {record:?}"
            );
            let replicas = record.replicas.iter().map(|(id, _)| *id).collect();
            let settled = settlement(&state, id, replicas);
            run(&mut state, settled).expect("settle");
            assert!(!state.image.shards[&id].is_moving());
        }
        let idle: Vec<ShardId> = state.image.shards_on(node(leaves)).map(|(id, _)| id).collect();
        for shard in idle {
            run(&mut state, Command::RemoveShard { shard }).expect("the shard is empty");
        }
        run(&mut state, Command::RemoveNode { node: node(leaves) }).expect("remove");
    }
    let before = state.clone();
    let refused = run(&mut state, Command::Shrink { node: node(2) })
        .expect_err("the last node cannot be decommissioned");
    assert!(refused.to_string().contains("is the only one"), "{refused}");
    assert_eq!(state, before);
}

#[test]
fn a_restart_keeps_the_state_of_a_node() {
    let mut state = four();
    let drained = NodeState::drained_until(7);
    run(&mut state, Command::SetNodeState { node: node(2), state: drained }).expect("drain");
    let mut again = registration(2);
    again.starts = starts(&[3, 4]);
    again.incarnation = Incarnation::new(4);
    run(&mut state, Command::RegisterNode(again)).expect("register");
    assert_eq!(state.image.nodes[&node(2)].state, drained);
    let refused = run(&mut state, Command::SetNodeState { node: node(9), state: drained });
    assert_eq!(refused, Err(Refusal::UnknownNode { node: node(9) }));
}

#[test]
fn shards_are_made_while_a_node_leaves() {
    let mut state = four();
    // This becomes the only replica on node 4.
    run(&mut state, Command::MoveReplicas(to(1, &[1, 2, 4]))).expect("move");
    let leave = Command::SetNodeState { node: node(4), state: NodeState::Decommissioning };
    run(&mut state, leave).expect("decommission");
    for replication in [1, 2] {
        run(&mut state, topic("pairs", replication, 3, Some(replication))).expect("create");
        run(&mut state, Command::DeleteTopic { name: name("pairs"), id: None }).expect("delete");
    }
    let shards = state.image.shards_with_factor(2);
    assert!(shards.flat_map(|(_, shard)| shard.nodes()).all(|at| at != node(4)));
}

#[test]
fn only_a_shard_that_holds_nothing_can_be_removed() {
    let mut state = four();
    run(&mut state, topic("pairs", 1, 1, Some(4))).expect("create");
    let (shard, _) = state.image.shards_with_factor(4).next().expect("a shard was created");
    let remove = |shard| Command::RemoveShard { shard };
    let held = state
        .image
        .shard_of(PartitionId::new(TopicId::from_bytes([1; 16]), PartitionIndex::new(0)));
    let refused =
        run(&mut state, remove(held.expect("placed"))).expect_err("the shard hosts a partition");
    assert!(matches!(refused, Refusal::InvalidPlacement { .. }), "{refused}");
    let groups = state.image.coordinator_shards[0];
    run(&mut state, remove(groups)).expect_err("the shard hosts consumer groups");
    let leave = Command::SetNodeState { node: node(4), state: NodeState::Decommissioning };
    run(&mut state, leave.clone()).expect_err("four replicas need four nodes");

    run(&mut state, Command::DeleteTopic { name: name("pairs"), id: None }).expect("delete");
    run(&mut state, leave).expect("nothing needs four nodes any more");
    for _ in 0..2 {
        run(&mut state, remove(shard)).expect("removing a shard is idempotent");
        assert!(!state.image.shards.contains_key(&shard));
    }
}

#[test]
fn the_shard_of_consumer_groups_grows_with_the_cluster() {
    let mut state = formed(1);
    run(&mut state, topic("early", 1, 1, Some(1))).expect("create");
    let groups = state.image.coordinator_shards[0];
    for id in 2..=3 {
        run(&mut state, Command::RegisterNode(registration(id))).expect("register");
    }
    let to = |nodes: &[u64]| {
        let to = nodes.iter().copied().map(node).collect();
        Command::MoveReplicas(ReplicaMove { shard: groups, to })
    };
    run(&mut state, to(&[1, 2]))
        .expect_err("the shard may grow only to the default of three replicas");
    run(&mut state, to(&[1, 2, 3])).expect("more replicas");
    let record = state.image.shards[&groups].clone();
    assert!(
        record.is_moving() && record.leaving.is_empty() && record.replication_factor == 3,
        "{record:?}"
    );
    let replicas = record.replicas.iter().map(|(id, _)| *id).collect();
    let settled = settlement(&state, groups, replicas);
    run(&mut state, settled).expect("settle");
    assert!(!state.image.shards[&groups].is_moving());

    // An existing topic with one replica can still get more partitions.
    let id = TopicId::from_bytes([1; 16]);
    let more = Command::AddPartitions { topic: id, total: 5, rule: RULE, down: BTreeSet::new() };
    run(&mut state, more).expect("add partitions");
    assert_eq!(state.image.topic_by_id(&id).expect("the topic exists").partitions.len(), 5);
}
