//! Format levels: which nodes may start, and when the cluster advances to the next level.

use super::*;

fn level(number: u32) -> FormatLevel {
    FormatLevel::new(number)
}

fn starts_with(node: u64, min: u32, max: u32) -> Command {
    let levels = LevelRange { min: level(min), max: level(max) };
    // Every start has a new id and includes the previous start in its history.
    let starts = starts(&[3, 4]);
    Command::RegisterNode(NodeRegistration { levels, starts, ..registration(node) })
}

fn finalize(number: u32) -> Command {
    Command::FinalizeLevel { level: level(number) }
}

#[test]
fn a_level_is_finalized_once_every_node_has_it_and_never_falls() {
    let mut state = formed(3);
    let unchanged = state.image.version;
    let done = run(&mut state, finalize(1));
    assert_eq!(
        done,
        Ok(Outcome::LevelFinalized { before: level(1) }),
        "the cluster is already at level 1"
    );
    assert_eq!(state.image.version, unchanged);
    for node in [1, 2] {
        let before = state.image.clone();
        let refused = run(&mut state, finalize(2)).expect_err("not all nodes support level 2");
        let Refusal::LevelNotEverywhere { behind, .. } = &refused else { panic!("{refused}") };
        assert!(behind.iter().any(|(behind, _)| *behind == NodeId::new(node)), "{refused}");
        assert_eq!(refused.code().name(), "LEVEL_UNSUPPORTED");
        assert_eq!(state.image, before);
        run(&mut state, starts_with(node, 1, 2)).expect("a newer release, still at level 1");
    }
    let refused =
        run(&mut state, finalize(2)).expect_err("node 3 does not support level 2").to_string();
    assert_eq!(
        refused,
        "format level 2 cannot be finalized: node 3 has level 1. Start them with a release that supports it, or remove nodes that are permanently lost"
    );
    run(&mut state, starts_with(3, 2, 3)).expect_err("the release does not support level 1");
    run(&mut state, starts_with(3, 1, 3)).expect("the release supports level 1");
    let done = run(&mut state, finalize(2));
    assert_eq!(done, Ok(Outcome::LevelFinalized { before: level(1) }));
    assert_eq!(state.image.level, level(2));
    let refused = run(&mut state, finalize(1)).expect_err("back").to_string();
    assert_eq!(refused, "the cluster is finalized at format level 2 and cannot be lowered to 1");
}

#[test]
fn a_node_without_the_clusters_level_does_not_register() {
    let mut state = formed(3);
    for node in [1, 2, 3] {
        run(&mut state, starts_with(node, 1, 2)).expect("register");
    }
    run(&mut state, finalize(2)).expect("every node supports level 2");
    let before = state.clone();
    let refused = run(&mut state, starts_with(2, 1, 1))
        .expect_err("the previous release does not support level 2");
    assert_eq!(
        refused.to_string(),
        "the cluster is finalized at format level 2, node 2 reads and writes level 1: start it \
         with a release that supports level 2, like the other nodes"
    );
    run(&mut state, starts_with(4, 3, 4))
        .expect_err("the new node's release no longer supports level 2");
    assert_eq!(state, before, "a refusal changes nothing");
    run(&mut state, starts_with(2, 2, 4)).expect("the release after next");
}

#[test]
fn commands_of_level_2_are_refused_until_it_is_finalized() {
    let mut state = formed(4);
    let role = quipu_access::Change::SetRole("fees".into(), quipu_access::Role::default());
    let commands = [Command::ChangeAccess(vec![role]), Command::ExpelNode { node: NodeId::new(4) }];
    let before = state.clone();
    for command in commands.clone() {
        let required = Refusal::LevelRequired { required: level(2), known: level(1) };
        assert_eq!(run(&mut state, command), Err(required));
    }
    assert_eq!(state, before, "a refusal changes nothing");
    for node in 1..=4 {
        run(&mut state, starts_with(node, 1, 2)).expect("register");
    }
    run(&mut state, finalize(2)).expect("every node supports level 2");
    for command in commands {
        run(&mut state, command).expect("the level is finalized");
    }
    assert!(state.image.access.roles.contains_key("fees"));
    let refused = run(&mut state, starts_with(4, 1, 2));
    assert_eq!(refused, Err(Refusal::NodeRemoved { node: NodeId::new(4) }));
}

#[test]
fn issuers_and_user_groups_need_level_5() {
    use quipu_access::Change::{DeleteGroup, DeleteIssuer, DeleteRole};
    let mut state = formed(1);
    for change in [DeleteIssuer("corp".into()), DeleteGroup("corp/clerks".into())] {
        let command = Command::ChangeAccess(vec![DeleteRole("fees".into()), change]);
        state.image.level = level(4);
        let required = Refusal::LevelRequired { required: level(5), known: level(4) };
        assert_eq!(run(&mut state, command.clone()), Err(required));
        state.image.level = level(5);
        run(&mut state, command).expect("the level suffices");
    }
}

#[test]
fn a_name_with_two_leading_underscores_needs_level_6_in_every_command() {
    use crate::names::NameChange::{DeleteAlias, SetAlias};
    let announcement = quipu_types::announcement::Announcement {
        topic: name("__beats"),
        event_type: "Beat".to_owned(),
        version: 1,
        is_command: false,
        is_handler: false,
        service: "shop".to_owned(),
    };
    let mut state = formed(1);
    run(&mut state, topic("fees", 1, 1, None)).expect("create");
    for command in [
        topic("__beats", 2, 1, None),
        alter("__beats", &[("retention-time", "1h")], &[]),
        Command::Announce { announcements: vec![announcement], day: 1 },
        Command::ChangeNames(SetAlias { name: name("all"), topics: vec![name("__beats")] }),
        Command::ChangeNames(SetAlias { name: name("all"), topics: vec![name("fees")] }),
        Command::ChangeNames(SetAlias { name: name("__all"), topics: vec![name("fees")] }),
        Command::ChangeNames(DeleteAlias(name("__all"))),
        Command::DeleteTopic { name: name("__beats"), id: None },
    ] {
        state.image.level = level(5);
        let required = Refusal::LevelRequired { required: level(6), known: level(5) };
        let has_name = format!("{command:?}").contains("__");
        assert_eq!(run(&mut state, command.clone()).err(), has_name.then_some(required));
        state.image.level = level(6);
        run(&mut state, command).expect("the level suffices");
    }
}

#[test]
fn kafka_addresses_need_level_3_and_outlive_a_restart() {
    let advertise = |node, address: Option<&str>| Command::AdvertiseKafka {
        node: NodeId::new(node),
        addresses: address.map(|it| ("kafka".to_owned(), it.to_owned())).into_iter().collect(),
    };
    let mut state = formed(3);
    let required = Refusal::LevelRequired { required: level(3), known: level(1) };
    assert_eq!(run(&mut state, advertise(1, Some("a:9092"))), Err(required));
    for node in 1..=3 {
        run(&mut state, starts_with(node, 1, 3)).expect("register");
    }
    run(&mut state, finalize(3)).expect("every node supports level 3");
    run(&mut state, advertise(1, Some("a:9092"))).expect("the level is finalized");
    run(&mut state, advertise(9, Some("b:9092"))).expect_err("the node is not registered");
    run(&mut state, starts_with(1, 1, 3)).expect("register");
    assert_eq!(state.image.kafka[&NodeId::new(1)]["kafka"], "a:9092");
    run(&mut state, advertise(1, None)).expect("the port is closed");
    assert!(state.image.kafka.is_empty());
}
