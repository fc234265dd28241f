use quipu_types::StartId;

use super::*;
use crate::image::PartitionMove;
use crate::topic_config::TopicConfig;

/// Pins the bytes stored in the journal. Any change here requires a new version.
#[test]
fn the_replicated_form_is_the_documented_one() {
    let command = Command::CreateTopic {
        topic: NewTopic {
            name: TopicName::new("fees").expect("valid"),
            id: TopicId::from_bytes([0xab; 16]),
            partitions: 12,
            replication: None,
            config: vec![Setting::parse("retention-time", "90d").expect("valid")],
            requested_by: None,
        },
        rule: Rule::LeastLoaded,
        name_rule: None,
        down: BTreeSet::new(),
    };
    let text = concat!(
        r#"{"v":1,"command":{"create-topic":{"topic":{"name":"fees","#,
        r#""id":"abababab-abab-abab-abab-abababababab","partitions":12,"replication":null,"#,
        r#""config":[{"key":"retention-time","value":"90d"}]},"rule":"least-loaded","#,
        r#""name_rule":null}}}"#,
    );
    assert_eq!(command.encode(), text.as_bytes());
    assert_eq!(Command::decode(text.as_bytes()).expect("decode"), command);
}

#[test]
fn the_replicated_form_of_more_partitions_is_the_documented_one() {
    let topic = TopicId::from_bytes([0xab; 16]);
    let command =
        Command::AddPartitions { topic, total: 12, rule: Rule::LeastLoaded, down: BTreeSet::new() };
    let text = concat!(
        r#"{"v":1,"command":{"add-partitions":{"#,
        r#""topic":"abababab-abab-abab-abab-abababababab","total":12,"#,
        r#""rule":"least-loaded"}}}"#,
    );
    assert_eq!(command.encode(), text.as_bytes());
    assert_eq!(Command::decode(text.as_bytes()).expect("decode"), command);
}

#[test]
fn the_replicated_form_of_policies_is_the_documented_one() {
    let pattern = TopicPattern::new("healthtech.*").expect("valid");
    let settings = [Setting::parse("retention-time", "90d").expect("valid")];
    let set = Command::SetPolicy(Policy::new(pattern.clone(), settings).expect("valid"));
    let text = concat!(
        r#"{"v":1,"command":{"set-policy":{"pattern":"healthtech.*","#,
        r#""settings":[{"key":"retention-time","value":"90d"}]}}}"#,
    );
    let delete = Command::DeletePolicy { pattern };
    let deleted = r#"{"v":1,"command":{"delete-policy":{"pattern":"healthtech.*"}}}"#;
    for (command, text) in [(set, text), (delete, deleted)] {
        assert_eq!(command.encode(), text.as_bytes());
        assert_eq!(Command::decode(text.as_bytes()).expect("decode"), command);
    }
}

#[test]
fn the_replicated_form_of_moves_is_the_documented_one() {
    let topic = TopicId::from_bytes([0xab; 16]);
    let to = BTreeMap::from([
        (PartitionIndex::new(0), ShardId::new(5)),
        (PartitionIndex::new(10), ShardId::new(6)),
    ]);
    let (partition, by) = (PartitionIndex::new(0), MoveId::new(7));
    let id = "abababab-abab-abab-abab-abababababab";
    let cases = [
        (
            Command::MovePartitions { topic, to },
            r#"move-partitions":{"topic":"@","to":[[0,5],[10,6]]}"#,
        ),
        (
            Command::FinishPartitionMove { topic, partition, by },
            r#"finish-partition-move":{"topic":"@","partition":0,"by":7}"#,
        ),
        (
            Command::SetReplication {
                topic,
                replication: 5,
                rule: Rule::LeastLoaded,
                down: BTreeSet::new(),
            },
            r#"set-replication":{"topic":"@","replication":5,"rule":"least-loaded"}"#,
        ),
    ];
    for (command, body) in cases {
        let text = format!(r#"{{"v":1,"command":{{"{}}}}}"#, body.replace('@', id));
        assert_eq!(command.encode(), text.as_bytes());
        assert_eq!(Command::decode(text.as_bytes()).expect("decode"), command);
    }
}

#[test]
fn the_replicated_form_of_a_drain_is_the_documented_one() {
    let node = NodeId::new(2);
    let start = Some(StartId::from_bytes([0xe7; 16]));
    let cases = [
        (NodeState::drained_until(9), r#"{"until_ms":9}"#.to_owned()),
        (
            NodeState::Drained { until_ms: 9, start, is_forced: false },
            format!(r#"{{"until_ms":9,"start":{}}}"#, serde_json::json!(start)),
        ),
    ];
    for (state, body) in cases {
        let command = Command::SetNodeState { node, state };
        let text = format!(
            r#"{{"v":1,"command":{{"set-node-state":{{"node":2,"state":{{"drained":{body}}}}}}}}}"#
        );
        assert_eq!(command.encode(), text.as_bytes());
        assert_eq!(Command::decode(text.as_bytes()).expect("decode"), command);
    }
}

#[test]
fn the_replicated_form_of_a_rebuild_is_the_documented_one() {
    let request = NodeRebuild {
        node: NodeId::new(2),
        directory: DirectoryId::from_bytes([0xd2; 16]),
        incarnation: Incarnation::new(7),
        shards: Some([1, 4].map(ShardId::new).into()),
    };
    let text = concat!(
        r#"{"v":1,"command":{"rebuild-node":{"node":2,"#,
        r#""directory":"d2d2d2d2-d2d2-d2d2-d2d2-d2d2d2d2d2d2","incarnation":7,"#,
        r#""shards":[1,4]}}}"#,
    );
    let command = Command::RebuildNode(request);
    assert_eq!(command.encode(), text.as_bytes());
    assert_eq!(Command::decode(text.as_bytes()).expect("decode"), command);
}

#[test]
fn what_is_not_a_known_command_is_an_error() {
    for text in [
        "",
        "{}",
        r#"{"v":2,"command":{"remove-node":{"node":1}}}"#,
        r#"{"v":1,"command":{"from-the-future":{}}}"#,
        r#"{"v":1,"command":{"remove-node":{"node":1,"twice":true}}}"#,
        r#"{"v":1,"command":{"remove-node":{"node":-1}}}"#,
        r#"{"v":1,"command":{"create-topic":{"topic":{"name":"a b","id":"abababab-abab-abab-abab-abababababab","partitions":1,"replication":null,"config":[]},"rule":"least-loaded"}}}"#,
    ] {
        let refused = Command::decode(text.as_bytes()).expect_err(text);
        assert!(refused.to_string().contains("newer release"), "{refused}");
    }
}

#[test]
fn responses_round_trip() {
    let moving = TopicRecord {
        id: TopicId::from_bytes([1; 16]),
        name: TopicName::new("fees").expect("valid"),
        partitions: vec![ShardId::new(1), ShardId::new(2)],
        partitions_first: 2,
        grown_to: Vec::new(),
        replication: 3,
        config: TopicConfig::for_replication(3),
        own: BTreeSet::new(),
        lacks_nodes: false,
        was_compacted: false,
        was_archived: false,
        restoring: None,
        lineage: None,
        moves: BTreeMap::from([(
            PartitionIndex::new(1),
            PartitionMove { id: MoveId::new(9), to: ShardId::new(4) },
        )]),
        arrived: BTreeMap::from([(PartitionIndex::new(0), MoveId::new(8))]),
        approval: None,
        queues: BTreeMap::new(),
        deleted_queues: Vec::new(),
    };
    for result in [
        Ok(Outcome::PartitionsMoving(moving)),
        Ok(Outcome::Joined(NodeId::new(4))),
        Err(Refusal::NotFormed),
        Err(Refusal::InvalidPartitions { given: 0 }),
    ] {
        let answer = CommandResponse { version: MetadataVersion::new(7), result };
        assert_eq!(CommandResponse::decode(&answer.encode()), Ok(answer));
    }
}
