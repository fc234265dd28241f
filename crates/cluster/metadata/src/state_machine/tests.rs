use std::collections::BTreeSet;

use proptest::prelude::*;
use quipu_types::{
    ClusterId, DirectoryId, FormatLevel, Incarnation, LevelRange, OperationError, StartHistory,
    StartId, TopicId,
};

use super::*;

mod approval;
mod archive;
mod compaction;
mod creation;
mod down_nodes;
mod elastic;
mod erasures;
mod joining;
mod kafka_texts;
mod leader_racks;
mod levels;
mod moving;
mod names;
mod partitions;
mod queues;
mod rebuild;
mod restore;
mod scaling;
mod stores;
mod validation;

const RULE: Rule = Rule::LeastLoaded;

fn directory(of: u64) -> DirectoryId {
    DirectoryId::from_bytes([u8::try_from(of).expect("small"); 16])
}

fn cluster(id: u8) -> ClusterId {
    ClusterId::from_bytes([id; 16])
}

/// A history that begins with start number 3.
fn starts(ids: &[u8]) -> StartHistory {
    let ids = ids.iter().map(|id| StartId::from_bytes([*id; 16])).collect();
    StartHistory::new(Incarnation::new(3), ids).expect("short")
}

fn registration(node: u64) -> NodeRegistration {
    NodeRegistration {
        node: NodeId::new(node),
        directory: directory(node),
        incarnation: Incarnation::new(3),
        starts: starts(&[3]),
        address_client: format!("host-{node}:9192"),
        address_peer: format!("host-{node}:9292"),
        rack: String::new(),
        version: "0.1.0".to_owned(),
        levels: LevelRange::default(),
        has_archive: false,
    }
}

fn form(nodes: u64) -> Command {
    let founders = (1..=nodes)
        .map(|node| Founder { node: NodeId::new(node), directory: directory(node) })
        .collect();
    Command::FormCluster {
        cluster: cluster(9),
        founders,
        shards_per_node: 4,
        level: FormatLevel::FIRST,
    }
}

/// A cluster of registered nodes with shards of its default factor.
fn formed(nodes: u64) -> State {
    let mut state = State::default();
    run(&mut state, form(nodes)).expect("form");
    for node in 1..=nodes {
        run(&mut state, Command::RegisterNode(registration(node))).expect("register");
    }
    let replication_factor = state.image.default_replication();
    run(&mut state, Command::CreateShards { replication_factor, rule: RULE })
        .expect("create shards");
    state
}

/// The command with which a leader that has the current image completes a move.
fn settlement(state: &State, shard: ShardId, replicas: BTreeSet<ReplicaId>) -> Command {
    Command::SettleShard { shard, replicas, as_of: state.image.version }
}

fn run(state: &mut State, command: Command) -> Result<Outcome, Refusal> {
    let version = MetadataVersion::new(state.image.version.get() + 1);
    apply(state, version, command)
}

fn name(text: &str) -> TopicName {
    TopicName::new(text).expect("valid")
}

fn topic(text: &str, id: u8, partitions: u32, replication: Option<u8>) -> Command {
    topic_with(text, id, partitions, replication, &[])
}

fn topic_with(
    text: &str,
    id: u8,
    partitions: u32,
    replication: Option<u8>,
    config: &[(&str, &str)],
) -> Command {
    let id = TopicId::from_bytes([id; 16]);
    let config = settings(config);
    let topic =
        NewTopic { name: name(text), id, partitions, replication, config, requested_by: None };
    Command::CreateTopic { topic, rule: RULE, name_rule: None, down: BTreeSet::new() }
}

fn settings(config: &[(&str, &str)]) -> Vec<Setting> {
    config.iter().map(|(key, value)| Setting::parse(key, value).expect("valid")).collect()
}

fn alter(text: &str, set: &[(&str, &str)], reset: &[ConfigKey]) -> Command {
    Command::AlterTopic { name: name(text), set: settings(set), reset: reset.to_vec() }
}

fn delete(text: &str, id: Option<u8>) -> Command {
    Command::DeleteTopic { name: name(text), id: id.map(|id| TopicId::from_bytes([id; 16])) }
}

#[cfg(debug_assertions)]
#[test]
#[should_panic(expected = "the record of every shard stays valid")]
fn a_transition_that_makes_a_target_replica_outgoing_is_noticed() {
    let mut state = formed(3);
    let before = invariants::Summary::of(&state);

    let record = state.image.shards.values_mut().next().expect("a formed cluster has shards");
    record.leaving.push(record.replicas[0]);

    let is_refused = false;
    before.check_transition(invariants::Summary::of(&state), state.image.version, is_refused);
}

/// Checks the exact text of every refusal, and that it leaves the state unchanged.
#[test]
fn what_is_refused_says_why_and_changes_nothing() {
    let mut three = formed(3);
    run(&mut three, topic("taken", 1, 1, None)).expect("create");
    let mut one = formed(1);
    run(&mut one, topic("taken", 1, 1, None)).expect("create");
    let mut forming = State::default();
    run(&mut forming, form(3)).expect("form");
    run(&mut forming, Command::RegisterNode(registration(1))).expect("register");
    let nothing = State::default();
    let mut full = formed(3);
    for id in 0..20 {
        run(&mut full, topic(&format!("big-{id}"), id, 10_000, None)).expect("create");
    }
    let other = |node: u64, change: fn(&mut NodeRegistration)| {
        let mut registration = registration(node);
        change(&mut registration);
        Command::RegisterNode(registration)
    };
    let zeros = "00000000-0000-0000-0000-000000000000";
    let cases: Vec<(&str, &State, Command, String)> = vec![
        ("exists", &three, topic("taken", 2, 1, None), "topic taken already exists".into()),
        ("the name is checked before the other fields", &three, topic("taken", 2, 0, Some(9)), "topic taken already exists".into()),
        ("id of another topic", &three, topic("new", 1, 1, None), "topic id 01010101-0101-0101-0101-010101010101 is taken by another topic".into()),
        ("one partition too many", &three, topic("new", 2, 10_001, None), "a topic has 1 to 10000 partitions, not 10001".into()),
        ("far too many partitions", &three, topic("new", 2, u32::MAX, None), "a topic has 1 to 10000 partitions, not 4294967295".into()),
        ("full cluster", &full, topic("new", 99, 1, None), "the cluster has 200000 of at most 200000 partitions; 1 more do not fit".into()),
        ("no replicas", &three, topic("new", 2, 1, Some(0)), "replication 0 is out of range: use 1 to 3, the number of nodes (3)".into()),
        ("more replicas than nodes", &three, topic("new", 2, 1, Some(4)), "replication 4 is out of range: use 1 to 3, the number of nodes (3)".into()),
        ("more replicas than one node", &one, topic("new", 2, 1, Some(2)), "replication 2 is out of range: use 1 to 1, the number of nodes (1)".into()),
        ("more replicas than any topic may have", &three, topic("new", 2, 1, Some(255)), "replication 255 is out of range: use 1 to 3, the number of nodes (3)".into()),
        ("min-insync above replication", &one, topic_with("new", 2, 1, None, &[("min-insync", "2")]), "min-insync = \"2\": with replication 1 use 1: at least a majority of the replicas, and at most all of them".into()),
        ("min-insync below the majority", &three, topic_with("new", 2, 1, None, &[("min-insync", "1")]), "min-insync = \"1\": with replication 3 use 2 to 3: at least a majority of the replicas, and at most all of them".into()),
        ("min-insync above three replicas", &three, topic_with("new", 2, 1, None, &[("min-insync", "4")]), "min-insync = \"4\": with replication 3 use 2 to 3: at least a majority of the replicas, and at most all of them".into()),
        ("min-insync of two replicas", &three, topic_with("new", 2, 1, Some(2), &[("min-insync", "1")]), "min-insync = \"1\": with replication 2 use 2: at least a majority of the replicas, and at most all of them".into()),
        ("topic while the cluster forms", &forming, topic("new", 2, 1, None), "the cluster is being formed: not all of its nodes have registered yet".into()),
        ("bad partitions while the cluster forms", &forming, topic("new", 2, 10_001, None), "a topic has 1 to 10000 partitions, not 10001".into()),
        ("topic before the cluster is formed", &nothing, topic("new", 2, 1, None), "the cluster is being formed: not all of its nodes have registered yet".into()),
        ("delete an unknown topic", &three, delete("missing", None), "there is no topic missing".into()),
        ("delete with a stale topic id", &three, delete("taken", Some(7)), "topic taken was deleted and created again: its id is no longer 07070707-0707-0707-0707-070707070707".into()),
        ("alter an unknown topic", &three, alter("missing", &[("min-acks", "quorum")], &[]), "there is no topic missing".into()),
        ("alter below the majority", &three, alter("taken", &[("min-insync", "1")], &[]), "min-insync = \"1\": with replication 3 use 2 to 3: at least a majority of the replicas, and at most all of them".into()),
        ("one bad setting of two", &three, alter("taken", &[("retention-time", "7d"), ("min-insync", "7")], &[]), "min-insync = \"7\": with replication 3 use 2 to 3: at least a majority of the replicas, and at most all of them".into()),
        ("set and reset", &three, alter("taken", &[("min-acks", "quorum")], &[ConfigKey::MinAcks]), "min-acks is set and reset by the same request: keep one of the two".into()),
        ("shards of no replicas", &three, Command::CreateShards { replication_factor: 0, rule: RULE }, "replication 0 is out of range: use 1 to 3, the number of nodes (3)".into()),
        ("shards of too many replicas", &three, Command::CreateShards { replication_factor: 5, rule: RULE }, "replication 5 is out of range: use 1 to 3, the number of nodes (3)".into()),
        ("another cluster", &three, Command::FormCluster { cluster: cluster(8), founders: vec![], shards_per_node: 1, level: FormatLevel::FIRST }, "this cluster is 09090909-0909-0909-0909-090909090909, not 08080808-0808-0808-0808-080808080808".into()),
        ("wiped disk", &three, other(2, |new| new.directory = DirectoryId::default()), format!("node 2 is known with data directory 02020202-0202-0202-0202-020202020202, this one is {zeros}: it was wiped or swapped. Start the node on its own directory; if that is permanently lost, move this directory away (it is marked as node 2's, even if it was empty), set a node.id that is new to the cluster, list that id instead of 2 in cluster.bootstrap together with the other nodes, start the node, then use `quipu node replace 2`. A node without node.id needs only an empty directory")),
        ("wiped disk of a founder that never registered", &forming, other(3, |new| new.directory = DirectoryId::default()), format!("node 3 is known with data directory 03030303-0303-0303-0303-030303030303, this one is {zeros}: it was wiped or swapped. Start the node on its own directory; if that is permanently lost, move this directory away (it is marked as node 3's, even if it was empty), set a node.id that is new to the cluster, list that id instead of 3 in cluster.bootstrap together with the other nodes, start the node, then use `quipu node replace 3`. A node without node.id needs only an empty directory")),
        ("swapped disks", &three, other(2, |new| new.directory = directory(1)), "node 2 is known with data directory 02020202-0202-0202-0202-020202020202, this one is 01010101-0101-0101-0101-010101010101: it was wiped or swapped. Start the node on its own directory; if that is permanently lost, move this directory away (it is marked as node 2's, even if it was empty), set a node.id that is new to the cluster, list that id instead of 2 in cluster.bootstrap together with the other nodes, start the node, then use `quipu node replace 2`. A node without node.id needs only an empty directory".into()),
        ("old copy", &three, other(2, |new| new.starts = starts(&[9])), "node 2 has a data directory, now at start 3, that has no record of the node's start 3: it is an old copy. Start the node on the directory it used last; if that is permanently lost, move this directory away (it is marked as node 2's, even if it was empty), set a node.id that is new to the cluster, list that id instead of 2 in cluster.bootstrap together with the other nodes, start the node, then use `quipu node replace 2`. A node without node.id needs only an empty directory".into()),
        ("directory under another id", &three, other(4, |new| new.directory = directory(1)), "data directory 01010101-0101-0101-0101-010101010101 belongs to node 1, not to node 4: give the node its own id, or an empty directory".into()),
        ("directory of a founder under another id", &forming, other(4, |new| new.directory = directory(2)), "data directory 02020202-0202-0202-0202-020202020202 belongs to node 2, not to node 4: give the node its own id, or an empty directory".into()),
    ];
    for (case, state, command, sentence) in cases {
        let mut after = state.clone();
        let refused = run(&mut after, command).expect_err(case);
        assert_eq!(refused.to_string(), sentence, "{case}");
        assert_eq!(after, *state, "{case}: a refusal changes nothing");
        assert!(!refused.code().name().is_empty());
    }
}

#[test]
fn a_topic_without_settings_has_the_defaults_of_its_cluster() {
    for (nodes, replication, min_insync) in [(1, 1, 1), (2, 2, 2), (3, 3, 2), (5, 3, 2)] {
        let mut state = formed(nodes);
        run(&mut state, topic("fees", 1, 12, None)).expect("create");
        let fees = state.image.topic(&name("fees")).expect("created");
        assert_eq!((fees.replication, fees.config.min_insync), (replication, min_insync));
        assert_eq!(fees.partitions.len(), 12);
    }
}

#[test]
fn partitions_are_spread_over_the_leaders() {
    let mut state = formed(3);
    run(&mut state, topic("fees", 1, 3, None)).expect("create");
    let fees = state.image.topic(&name("fees")).expect("created");
    let leader = |shard: &ShardId| state.image.shards[shard].preferred().expect("leader").1;
    let leaders: BTreeSet<NodeId> = fees.partitions.iter().map(leader).collect();
    assert_eq!(leaders.len(), 3, "three partitions, three nodes");
}

#[test]
fn the_shards_of_a_replication_factor_are_created_with_its_first_topic() {
    let mut state = formed(5);
    let before = state.image.shards.len();
    run(&mut state, topic("copies", 1, 4, Some(5))).expect("create");
    assert_eq!(state.image.shards_with_factor(5).count(), 20, "four for each of five nodes");
    assert_eq!(state.image.shards.len(), before + 20);
    run(&mut state, topic("more", 2, 4, Some(5))).expect("create");
    assert_eq!(state.image.shards.len(), before + 20, "the second topic reuses the shards");
    for (_, shard) in state.image.shards_with_factor(5) {
        assert_eq!(shard.replicas.len(), 5);
    }
}

#[test]
fn replica_ids_are_never_used_twice_and_are_no_node_ids() {
    let mut state = formed(3);
    run(&mut state, topic("a", 1, 1, Some(1))).expect("create");
    run(&mut state, Command::RegisterNode(registration(4))).expect("register");
    run(&mut state, Command::CreateShards { replication_factor: 3, rule: RULE }).expect("create");
    let mut seen = BTreeSet::new();
    for shard in state.image.shards.values() {
        for (replica, _) in &shard.replicas {
            assert!(seen.insert(*replica), "{replica} twice");
            assert!(replica.get() >= limits::REPLICA_ID_FIRST);
        }
    }
    assert!(!state.image.shards.contains_key(&ShardId::METADATA));
}

#[test]
fn a_retry_with_the_same_id_returns_the_same_topic() {
    let mut state = formed(3);
    let first = run(&mut state, topic("fees", 1, 2, None)).expect("create");
    let version = state.image.version;
    let second = run(&mut state, topic("fees", 1, 2, None)).expect("again");
    assert_eq!(first, second);
    assert_eq!(state.image.version, version, "the retry changed nothing");
}

#[test]
fn a_topic_created_again_is_another_one() {
    let mut state = formed(3);
    run(&mut state, topic("fees", 1, 2, None)).expect("create");
    run(&mut state, delete("fees", Some(1))).expect("delete");
    assert_eq!(state.image.partitions_total(), 0);
    run(&mut state, topic("fees", 2, 2, None)).expect("create");
    assert!(state.image.topic_by_id(&TopicId::from_bytes([1; 16])).is_none());
    assert!(state.image.topic_by_id(&TopicId::from_bytes([2; 16])).is_some());
}

#[test]
fn settings_are_set_and_reset_together() {
    let mut state = formed(3);
    let config = [("retention-time", "90d"), ("min-acks", "quorum")];
    run(&mut state, topic_with("fees", 1, 1, None, &config)).expect("create");
    let change = alter("fees", &[("segment-bytes", "64MiB")], &[ConfigKey::RetentionTime]);
    run(&mut state, change).expect("alter");
    let fees = state.image.topic(&name("fees")).expect("there");
    let changed: Vec<(&str, String)> = fees
        .config
        .entries(fees.replication)
        .filter(|entry| !entry.is_default)
        .map(|entry| (entry.key, entry.value))
        .collect();
    assert_eq!(changed, [("min-acks", "quorum".to_owned()), ("segment-bytes", "64MiB".to_owned())]);
    let by_id = state.image.topic_by_id(&fees.id).expect("there");
    assert!(Arc::ptr_eq(by_id, fees), "both indexes show the change");
}

#[test]
fn a_node_may_register_again_and_move() {
    let mut state = formed(3);
    let mut again = registration(2);
    again.incarnation = Incarnation::new(4);
    again.starts = starts(&[3, 4]);
    again.address_client = "elsewhere:9192".to_owned();
    run(&mut state, Command::RegisterNode(again)).expect("register");
    assert_eq!(state.image.nodes[&NodeId::new(2)].address_client, "elsewhere:9192");
}

#[test]
fn an_expelled_node_cannot_register_again() {
    let mut state = formed(4);
    let node = NodeId::new(4);
    run(&mut state, Command::ExpelNode { node }).expect("expel");

    let refused = run(&mut state, Command::RegisterNode(registration(4)));
    assert_eq!(refused, Err(Refusal::NodeRemoved { node }));
}

#[test]
fn kafka_addresses_outlive_a_restart() {
    let advertise = |node, address: Option<&str>| Command::AdvertiseKafka {
        node: NodeId::new(node),
        addresses: address.map(|it| ("kafka".to_owned(), it.to_owned())).into_iter().collect(),
    };
    let mut state = formed(3);
    run(&mut state, advertise(1, Some("a:9092"))).expect("advertise");
    run(&mut state, advertise(9, Some("b:9092"))).expect_err("the node is not registered");

    let restart = NodeRegistration { starts: starts(&[3, 4]), ..registration(1) };
    run(&mut state, Command::RegisterNode(restart)).expect("register");
    assert_eq!(state.image.kafka[&NodeId::new(1)]["kafka"], "a:9092");

    run(&mut state, advertise(1, None)).expect("the port is closed");
    assert!(state.image.kafka.is_empty());
}

fn any_command() -> impl Strategy<Value = Command> {
    let named = (0..6_u8, 0..8_u8);
    prop_oneof![
        (named.clone(), 0..20_u32, prop::option::of(0..5_u8)).prop_map(
            |((topic_name, id), partitions, replication)| topic(
                &format!("t{topic_name}"),
                id,
                partitions,
                replication
            )
        ),
        (named, any::<bool>()).prop_map(|((topic_name, id), any)| delete(
            &format!("t{topic_name}"),
            any.then_some(id)
        )),
        (0..6_u8, 1..4_u8).prop_map(|(topic_name, count)| {
            alter(&format!("t{topic_name}"), &[("min-insync", &count.to_string())], &[])
        }),
        (0..8_u8, 0..30_u32).prop_map(|(id, total)| partitions::add(id, total)),
        (0..8_u8, 0..20_u32, 1..14_u32).prop_map(|(id, at, to)| moving::send(id, &[(at, to)])),
        (0..8_u8, 0..20_u32, 1..60_u64).prop_map(|(id, at, by)| moving::arrive(id, at, by)),
        (0..8_u8, 0..5_u8).prop_map(|(id, count)| moving::replicate(id, count)),
        (1..7_u64).prop_map(|node| Command::RegisterNode(registration(node))),
        (0..5_u8).prop_map(|replication_factor| Command::CreateShards {
            replication_factor,
            rule: RULE
        }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// For any sequence of commands: the indexes are consistent, every partition is on a shard of
    /// its factor, the load is balanced, and replicas that apply the same commands are identical.
    #[test]
    fn the_state_keeps_its_invariants(commands in prop::collection::vec(any_command(), 1..60)) {
        let mut state = formed(3);
        let mut twin = state.clone();
        for command in commands {
            let before = state.clone();
            let result = run(&mut state, command.clone());
            prop_assert_eq!(&result, &run(&mut twin, command));
            if result.is_err() {
                prop_assert_eq!(&before, &state);
            }
            check_invariants(&state.image);
        }
        prop_assert_eq!(state, twin);
    }
}

fn check_invariants(image: &Image) {
    let mut hosted = 0;
    for topic in image.topics.values() {
        assert!(image.topic_by_id(&topic.id).is_some_and(|by_id| Arc::ptr_eq(by_id, topic)));
        topic
            .config
            .check(topic.replication)
            .expect("the settings are valid for the replication factor");
        for (partition, shard) in topic.placed() {
            hosted += 1;
            let moving = topic.moves.get(&partition.index);
            let last = moving.map_or(shard, |moving| moving.to);
            assert_eq!(
                image.shards[&last].replication_factor, topic.replication,
                "the partition ends up on a shard of its factor"
            );
            assert_ne!(moving.map(|moving| moving.to), Some(shard));
            assert_eq!(image.shard_of(partition), Some(shard));
            assert!(image.partitions_of(shard).any(|(found, _)| found == partition));
        }
    }
    assert_eq!(hosted, image.partitions_total());
    let moving: Vec<_> = image.topics.values().flat_map(|topic| topic.moving()).collect();
    assert_eq!(moving.len(), image.partitions_moving());
    for (partition, moving) in moving {
        assert!(image.arriving_at(moving.to).any(|found| found == (partition, moving)));
    }
}

#[test]
fn coordinator_slices_are_spread_over_the_first_shards_and_stay_there() {
    let mut state = formed(3);
    let first: BTreeSet<ShardId> = state.image.coordinator_shards.iter().copied().collect();
    assert_eq!(state.image.coordinator_shards.len(), 16);
    let default = state.image.shards_with_factor(3).map(|(id, _)| id).collect::<BTreeSet<_>>();
    assert_eq!(first, default, "every shard has at least one slice");
    let before = state.image.coordinator_shards.clone();
    let home = state.image.coordinator_shard("sms-service");
    run(&mut state, Command::RegisterNode(registration(4))).expect("register");
    run(&mut state, Command::CreateShards { replication_factor: 3, rule: RULE }).expect("create");
    assert!(state.image.shards.len() > default.len());
    assert_eq!(state.image.coordinator_shards, before);
    assert_eq!(state.image.coordinator_shard("sms-service"), home);
    assert!(Image::default().coordinator_shard("sms-service").is_none());
}
