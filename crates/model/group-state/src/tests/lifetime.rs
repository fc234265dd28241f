//! The retention of a group's positions.

use quipu_types::TimestampMs;

use super::full::group;
use crate::{Command, Groups};

const DAY_MS: i64 = 86_400_000;

#[test]
fn a_group_that_is_idle_for_years_keeps_its_positions_unless_a_retention_is_set() {
    let mut groups = Groups::default();
    let name = group("yearly-report");
    let commit = Command::Commit { group: name.clone(), member: None, offsets: Vec::new() };
    assert!(groups.apply(TimestampMs::new(0), commit).0.is_ok());
    let mut sweep = |retention_ms| {
        let later = TimestampMs::new(10 * 365 * DAY_MS);
        assert!(groups.apply(later, Command::Sweep { retention_ms, gone: Vec::new() }).0.is_ok());
        groups.group(&name).is_some()
    };
    assert!(sweep(u64::MAX), "no retention is set");
    assert!(!sweep(7 * 86_400_000));
}
