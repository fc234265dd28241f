//! The topic settings of compaction.

use super::*;

const LAG_MIN: (&str, &str) = ("compaction-lag-min", "30d");

#[test]
fn a_maximum_lag_that_is_not_set_follows_the_minimum() {
    let mut state = formed(3);
    let mut lag_max_after = |command| {
        run(&mut state, command).ok()?;
        Some(state.image.topic(&name("fees"))?.config.get(ConfigKey::CompactionLagMax).value())
    };
    for (command, expected) in [
        (topic_with("fees", 1, 1, None, &[LAG_MIN]), Some("30d")),
        (alter("fees", &[("compaction-lag-min", "40d")], &[]), Some("40d")),
        (alter("fees", &[], &[ConfigKey::CompactionLagMin]), Some("7d")),
        (alter("fees", &[("compaction-lag-max", "7d")], &[]), Some("7d")),
        // A maximum that is set is a deadline for deletion, which must not move.
        (alter("fees", &[LAG_MIN], &[]), None),
        (alter("fees", &[LAG_MIN], &[ConfigKey::CompactionLagMax]), Some("30d")),
    ] {
        assert_eq!(lag_max_after(command.clone()).as_deref(), expected, "{command:?}");
    }
}

#[test]
fn a_derived_maximum_lag_survives_a_change_of_the_replication_factor() {
    let mut state = formed(3);
    run(&mut state, topic("fees", 1, 1, None)).expect("create");
    run(&mut state, alter("fees", &[("compaction-lag-min", "30d")], &[])).expect("alter");
    let fees = state.image.topic(&name("fees")).expect("it exists");
    assert_eq!(fees.with_replication(1).config.check(1), Ok(()));
}
