//! The keys of policies that apply when a topic is created.

use super::*;
use crate::policy::{Origin, TopicPattern};

fn policy(config: &[(&str, &str)]) -> Command {
    let pattern = TopicPattern::new("a.*").expect("valid");
    Command::SetPolicy(Policy { pattern, settings: settings(config) })
}

#[test]
fn a_policy_supplies_what_the_creator_omits_and_leaves_existing_topics_unchanged() {
    let mut state = formed(5);
    for command in [
        topic("a.old", 1, 0, None),
        policy(&[("partitions", "12"), ("replication", "5"), ("min-insync", "4")]),
        topic("a.plain", 2, 0, None),
        topic("a.small", 3, 2, Some(1)),
        topic_with("a.strict", 4, 0, None, &[("min-insync", "5")]),
        topic("b", 5, 0, None),
    ] {
        run(&mut state, command).expect("valid");
    }
    let image = &state.image;
    let numbers = image
        .topics
        .values()
        .map(|it| (it.partitions.len(), it.replication, image.effective(it).min_insync));
    assert_eq!(Vec::from_iter(numbers), [(1, 3, 2), (12, 5, 4), (2, 1, 1), (12, 5, 5), (1, 3, 2)]);

    let plain = Arc::clone(image.topic(&name("a.plain")).expect("created"));
    assert!(matches!(image.explained(&plain)[0], (Setting::MinInsync(4), Origin::Policy(_))));
    run(&mut state, policy(&[("min-insync", "3")])).expect("valid");
    assert_eq!(state.image.explained(&plain)[0], (Setting::MinInsync(4), Origin::Topic));
}

#[test]
fn the_keys_need_a_policy_and_values_that_a_topic_can_have() {
    let mut state = formed(3);
    for (command, reason) in [
        (policy(&[("replication", "3"), ("min-insync", "1")]), "use 2 to 3"),
        (policy(&[("replication", "5")]), "replication 5"),
        (topic_with("a", 1, 1, None, &[("partitions", "2")]), "--partitions"),
    ] {
        let refused = run(&mut state, command).expect_err(reason).to_string();
        assert!(refused.contains(reason), "{refused}");
    }
    assert!(Setting::parse("partitions", "0").is_err());
    assert!(crate::parse_keys(["partitions"]).is_err());
}
