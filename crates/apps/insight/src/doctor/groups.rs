//! Finds consumer groups that have no members or are falling behind.

use std::collections::BTreeMap;

use futures::StreamExt;
use quipu_client::{Admin, GroupDescription, GroupPartition};
use quipu_types::dead_letters;

use super::finding::{Finding, Place, Severity};
use crate::text::operand;

/// Number of groups that are described concurrently.
const DESCRIBES_IN_FLIGHT: usize = 16;
/// A group is not stuck while its oldest unread record is younger than this. Kafka clients commit
/// only every 5 s by default.
pub const STUCK_AFTER_MS: u64 = quipu_types::limits::BEHIND_AFTER_MS;

/// The kinds of findings of which there may be one for every group.
pub const KINDS: [&str; 4] =
    ["group-protocols-mixed", "position-above-end", "group-without-members", "group-stuck"];

/// A group at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupSample {
    pub members: u32,
    /// Number of unread records.
    pub lag: u64,
    /// The age of the oldest unread record, if it is known.
    pub lag_ms: Option<u64>,
    /// The sum of all positions, used to detect whether any of them advances.
    pub committed: u128,
    /// The first position that is above the end of its partition.
    pub above_end: Option<AboveEnd>,
    /// Describes the consumers that cannot join.
    pub waiting: Option<String>,
}

/// A group's position that is above the end of its partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AboveEnd {
    topic: String,
    partition: u32,
    position: u64,
}

impl AboveEnd {
    fn of(partition: &GroupPartition) -> Option<Self> {
        let position = partition.committed?;
        if position <= partition.end? {
            return None;
        }
        Some(Self { topic: partition.topic.clone(), partition: partition.partition, position })
    }
}

impl GroupSample {
    fn of(group: &GroupDescription) -> Self {
        Self {
            members: group.summary.members,
            lag: group.partitions.iter().filter_map(|partition| partition.lag).sum(),
            lag_ms: group.partitions.iter().filter_map(|partition| partition.lag_ms).max(),
            committed: group.partitions.iter().filter_map(|it| it.committed).map(u128::from).sum(),
            above_end: group.partitions.iter().find_map(AboveEnd::of),
            waiting: group.waiting.clone(),
        }
    }
}

/// Samples the named groups, and also returns whether all their lags are known. A group is omitted
/// if it was deleted in the meantime or its coordinator does not respond.
pub(super) async fn sample(
    admin: &Admin,
    names: Vec<String>,
) -> quipu_client::Result<(BTreeMap<String, GroupSample>, bool)> {
    let mut responses = futures::stream::iter(names)
        .map(|name| async move { (admin.describe_group(&name).await, name) })
        .buffer_unordered(DESCRIBES_IN_FLIGHT);

    let mut samples = BTreeMap::new();
    let mut is_complete = true;
    while let Some((response, name)) = responses.next().await {
        match response {
            Ok(description) => {
                let mut visible = description.partitions.iter().filter(|it| !it.topic.is_empty());
                is_complete &= visible.all(|it| it.end.is_some());
                samples.insert(name, GroupSample::of(&description));
            }
            Err(error) if error.is_not_found() => {}
            Err(error) if error.is_unavailable() => is_complete = false,
            Err(error) => return Err(error),
        }
    }
    Ok((samples, is_complete))
}

/// What is wrong with groups.
pub fn findings(
    first: &BTreeMap<String, GroupSample>,
    second: &BTreeMap<String, GroupSample>,
) -> Vec<Finding> {
    second.iter().filter_map(|(name, now)| judge(name, first.get(name)?, now)).collect()
}

fn judge(name: &str, before: &GroupSample, now: &GroupSample) -> Option<Finding> {
    let is_lag_growing = now.lag > before.lag;
    let is_stalled = now.committed <= before.committed;
    let increase = now.lag.saturating_sub(before.lag);
    let place = Place::Group(name.to_owned());
    let lag = now.lag;
    let records = if lag == 1 { "1 record is".to_owned() } else { format!("{lag} records are") };

    // The end offset is read from a replica that may be slightly behind, so report the position
    // only if both samples show it above the end.
    if let Some(AboveEnd { topic, partition, position }) = &now.above_end
        && now.above_end == before.above_end
    {
        return Some(Finding::new(
            Severity::Error,
            "position-above-end",
            place,
            format!(
                "its position {position} in {topic}/{partition} is above the end of the \
                 partition: it shows no lag, and reads nothing there"
            ),
            format!(
                "stop its members, then choose where it continues: quipu group reset \
                 --topic {topic} --to start {} (or --to end)",
                operand(name)
            ),
        ));
    }

    if let Some(waiting) = &now.waiting {
        return Some(Finding::new(
            Severity::Warning,
            "group-protocols-mixed",
            place,
            waiting.clone(),
            format!(
                "give all its consumers the same group.protocol; quipu group describe {} lists \
                 the members",
                operand(name)
            ),
        ));
    }

    // The dead-letter group is not a consumer: its position marks the first open dead letter.
    if name == dead_letters::GROUP {
        if lag == 0 {
            return None;
        }
        return Some(Finding::new(
            Severity::Note,
            "dead-letters",
            place,
            "there are dead letters that have not been settled".to_owned(),
            "quipu dlq list shows where they are; quipu dlq show TOPIC shows why they failed"
                .to_owned(),
        ));
    }

    if now.members == 0 && before.members == 0 && lag > 0 {
        let (severity, growth) = if is_lag_growing {
            (Severity::Warning, format!(", {increase} more than a moment ago"))
        } else {
            (Severity::Note, String::new())
        };
        return Some(Finding::predicate(
            severity,
            "group-without-members",
            place,
            format!("has no members: {records} unread{growth}"),
            // The advice is identical for all such groups, so that it is printed only once.
            "start its service; if it is not needed any more: quipu group delete GROUP",
        ));
    }

    let is_overdue = now.lag_ms.is_none_or(|age| age >= STUCK_AFTER_MS);
    let is_stuck = now.members > 0 && is_lag_growing && is_stalled && is_overdue;
    if !is_stuck {
        return None;
    }
    Some(Finding::predicate(
        Severity::Warning,
        "group-stuck",
        place,
        format!(
            "has {}, but makes no progress: {records} unread, {increase} more than a \
             moment ago",
            crate::text::counted(now.members, "member")
        ),
        format!(
            "quipu group stuck {} shows where; the log of its service shows why",
            operand(name)
        ),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind(before: (u32, u64, u128), now: (u32, u64, u128)) -> Option<(&'static str, Severity)> {
        let sample = |(members, lag, committed)| GroupSample {
            members,
            lag,
            committed,
            ..Default::default()
        };
        judge("sms", &sample(before), &sample(now)).map(|found| (found.kind, found.severity))
    }

    #[test]
    fn groups_are_judged_by_members_lag_and_what_moves() {
        let alone = "group-without-members";
        assert_eq!(kind((0, 5, 1), (0, 9, 1)), Some((alone, Severity::Warning)));
        assert_eq!(kind((0, 5, 1), (0, 5, 1)), Some((alone, Severity::Note)));
        assert_eq!(kind((0, 0, 1), (0, 0, 1)), None, "all records are read");
        assert_eq!(kind((1, 5, 1), (0, 5, 1)), None, "the only member may be restarting");
        assert_eq!(kind((2, 5, 1), (2, 9, 1)), Some(("group-stuck", Severity::Warning)));
        assert_eq!(kind((2, 5, 1), (2, 9, 3)), None, "the group makes progress, although slowly");
        assert_eq!(kind((2, 5, 1), (2, 5, 1)), None, "no new records arrived");
    }

    #[test]
    fn consumers_that_wait_for_the_other_protocol_are_reported_until_they_have_joined() {
        let joined = GroupSample { members: 1, ..Default::default() };
        let mixed = GroupSample { waiting: Some("consumers wait".to_owned()), ..joined.clone() };
        let found = judge("sms", &joined, &mixed).unwrap();
        assert_eq!((found.kind, found.severity), ("group-protocols-mixed", Severity::Warning));
        assert_eq!(judge("sms", &mixed, &joined), None);
    }

    #[test]
    fn a_group_is_not_stuck_between_two_periodic_commits() {
        let sample =
            |lag, age| GroupSample { members: 2, lag, lag_ms: Some(age), ..Default::default() };
        assert_eq!(judge("sms", &sample(5, 2_000), &sample(9, 4_000)), None);
        assert!(judge("sms", &sample(5, 58_000), &sample(9, 60_000)).is_some());
    }
}
