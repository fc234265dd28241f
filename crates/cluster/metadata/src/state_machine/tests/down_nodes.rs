//! The placement of partitions while nodes are down.

use super::*;
use crate::restore::{RestoreChange, Restoring};

const PARTITIONS: u32 = 12;

fn create(replication: u8, down: BTreeSet<NodeId>) -> Command {
    let command = topic("new", 1, PARTITIONS, Some(replication));
    let Command::CreateTopic { topic, rule, .. } = command else { unreachable!() };
    Command::CreateTopic { topic, rule, down, name_rule: None }
}

fn restore_copy(source: &TopicRecord, replication: u8, down: BTreeSet<NodeId>) -> Command {
    let mark =
        Restoring { backup: "a".into(), source: source.id, is_whole_cluster: false, losses: None };
    let record = Box::new(TopicRecord {
        id: TopicId::from_bytes([3; 16]),
        name: name("restored"),
        restoring: Some(Arc::new(mark)),
        ..source.with_replication(replication)
    });
    Command::Restore(RestoreChange::Topic { record, set: Vec::new(), down })
}

#[test]
fn no_command_places_a_partition_on_a_shard_without_a_live_majority() {
    let dead_node = NodeId::new(3);
    let down = || BTreeSet::from([dead_node]);
    for replication in [1, 2] {
        let mut state = formed(3);
        run(&mut state, topic("old", 2, PARTITIONS, Some(3))).expect("create");
        let old = Arc::clone(state.image.topic(&name("old")).expect("created"));
        let new_id = TopicId::from_bytes([1; 16]);

        for command in [
            create(replication, down()),
            Command::AddPartitions { topic: new_id, total: 24, rule: RULE, down: down() },
            Command::SetReplication { topic: old.id, replication, rule: RULE, down: down() },
            restore_copy(&old, replication, down()),
        ] {
            let replicated = Command::decode(&command.encode()).expect("decode");
            run(&mut state, replicated).expect("valid");

            for shard in state.image.used_shards_on(dead_node) {
                assert_eq!(state.image.shards[&shard].replication_factor, 3, "{command:?}");
            }
        }
    }
}

#[test]
fn nodes_that_all_shards_or_no_shards_need_do_not_change_the_placement() {
    let placed_without = |down: &[u64]| {
        let mut state = formed(3);
        let down = down.iter().copied().map(NodeId::new).collect();
        run(&mut state, create(3, down)).expect("create");
        state
    };
    assert_eq!(placed_without(&[3]), placed_without(&[]));
    assert_eq!(placed_without(&[2, 3]), placed_without(&[]));
}
