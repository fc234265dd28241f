//! Aliases and the naming rule.

use quipu_types::ErrorCode;

use super::*;
use crate::names::{ALIAS_TOPICS_MAX, ALIASES_MAX, NAME_RULE_BYTES_MAX, NameChange, NameRefusal};

/// A cluster with the topics `v1` and `v2`, and the alias `all` of both.
fn aliased() -> State {
    let mut state = formed(1);
    for command in [topic("v1", 1, 1, None), topic("v2", 2, 1, None), alias("all", &["v1", "v2"])] {
        run(&mut state, command).expect("valid");
    }
    state
}

fn alias(text: &str, topics: &[&str]) -> Command {
    let topics = topics.iter().copied().map(name).collect();
    Command::ChangeNames(NameChange::SetAlias { name: name(text), topics })
}

fn unalias(text: &str) -> Command {
    Command::ChangeNames(NameChange::DeleteAlias(name(text)))
}

fn delete(text: &str) -> Command {
    Command::DeleteTopic { name: name(text), id: None }
}

fn set_rule(rule: Option<&str>) -> Command {
    Command::ChangeNames(NameChange::SetRule(rule.map(str::to_owned)))
}

fn under_rule(name_rule: &str) -> Command {
    let Command::CreateTopic { topic, rule, .. } = topic("new", 3, 1, None) else { unreachable!() };
    Command::CreateTopic {
        topic,
        rule,
        name_rule: Some(name_rule.to_owned()),
        down: BTreeSet::new(),
    }
}

#[test]
fn a_command_that_conflicts_with_an_alias_is_refused_and_changes_nothing() {
    use ErrorCode::{InvalidAlias, InvalidConfig, TopicExists, UnknownAlias, UnknownTopic};
    let mut state = aliased();
    let before = state.clone();
    let long = "a".repeat(NAME_RULE_BYTES_MAX + 1);
    for (command, code, message) in [
        (alias("a", &["v1", "a"]), InvalidAlias, "alias a lists itself"),
        (alias("v1", &["v1"]), InvalidAlias, "alias v1 lists itself"),
        (alias("a", &["all"]), InvalidAlias, "all is an alias, and"),
        (alias("all", &["v1", "v3"]), UnknownTopic, "there is no topic v3"),
        (alias("a", &["v1", "v2", "v1"]), InvalidAlias, "topic v1 is listed twice"),
        (alias("a", &[]), InvalidAlias, "an alias has 1 to 16 topics, not 0"),
        (alias("a", &["v1"; ALIAS_TOPICS_MAX + 1]), InvalidAlias, "an alias has 1 to 16 topics"),
        (alias("v1", &["v2"]), TopicExists, "v1 is the name of a topic"),
        (topic("all", 3, 1, None), TopicExists, "all is the name of an alias"),
        (delete("v1"), InvalidAlias, "topic v1 belongs to alias all"),
        (delete("all"), InvalidAlias, "all is an alias, and"),
        (unalias("v1"), UnknownAlias, "there is no alias v1"),
        (set_rule(Some(&long)), InvalidConfig, "the topic-name-rule has 1025 bytes"),
    ] {
        let refusal = run(&mut state, command).expect_err(message);
        assert!(refusal.to_string().starts_with(message), "{refusal}");
        assert_eq!(refusal.code(), code, "{refusal}");
        assert_eq!(state, before, "{refusal}");
    }
}

#[test]
fn a_topic_can_be_deleted_once_no_alias_lists_it() {
    let mut state = aliased();
    run(&mut state, alias("all", &["v2"])).expect("the list is replaced");
    assert_eq!(state.image.names.topics_of(&name("all")), [name("v2")]);
    run(&mut state, delete("v1")).expect("v1 is no longer listed");
    run(&mut state, unalias("all")).expect("the alias exists");
    run(&mut state, delete("v2")).expect("there is no alias");
    run(&mut state, topic("all", 3, 1, None)).expect("the name is free");
}

#[test]
fn an_alias_can_be_changed_at_the_limit_of_aliases() {
    let mut state = aliased();
    for number in 1..ALIASES_MAX {
        run(&mut state, alias(&format!("a{number}"), &["v1"])).expect("below the limit");
    }
    assert_eq!(run(&mut state, alias("more", &["v1"])), Err(NameRefusal::TooManyAliases.into()));
    run(&mut state, alias("all", &["v2"])).expect("no alias is added");
}

#[test]
fn a_topic_is_created_only_if_its_name_was_matched_against_the_current_rule() {
    let mut state = aliased();
    run(&mut state, set_rule(Some("n.*"))).expect("valid");
    for stale in [topic("new", 3, 1, None), under_rule(".*")] {
        assert_eq!(run(&mut state, stale), Err(NameRefusal::RuleChanged.into()));
    }
    let created = run(&mut state, under_rule("n.*")).expect("the rule is current");
    run(&mut state, set_rule(Some("x.*"))).expect("valid");
    assert_eq!(run(&mut state, under_rule("n.*")), Ok(created), "a retry has the same outcome");
    run(&mut state, set_rule(None)).expect("valid");
    run(&mut state, topic("other", 4, 1, None)).expect("there is no rule");
}
