//! Merges repeated failures, so that no client can fill the audit log with them.

use std::collections::HashMap;
use std::time::Duration;

use quipu_audit::{Kind, Outcome, Record};

/// Maximum number of distinct failures per second that get their own audit record. Further ones are
/// only counted.
const PER_SECOND_MAX: usize = 100;
/// Maximum number of distinct failures of one caller that get their own audit record in one
/// `audit.interval`. Further ones are only counted, so that one caller cannot use up the limits
/// that all callers share.
const PER_CALLER_MAX: usize = 50;
/// Maximum number of distinct failures, of all callers, that get their own audit record in one
/// `audit.interval`.
const ENTRIES_MAX: usize = 6_000;
const COUNT_ONLY: &str = "further failures, of which only the number was kept";

/// The fields in which the repetitions of a failure agree.
#[derive(Debug, PartialEq, Eq, Hash)]
struct FailureKey {
    kind: Kind,
    outcome: Outcome,
    caller: CallerKey,
    credential: Option<String>,
    claimed_address: Option<String>,
    action: Option<String>,
    operation: Option<String>,
    detail: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct CallerKey {
    principal: Option<String>,
    address: Option<String>,
}

/// The failures of the current interval.
#[derive(Debug, Default)]
pub(super) struct Failures {
    /// One record per distinct failure. Its `count` is the number of occurrences that are not in
    /// the audit log yet.
    entries: HashMap<FailureKey, Record>,
    entries_by_caller: HashMap<CallerKey, usize>,
    /// The second of the monotonic clock that `entries_in_second` counts.
    second: u64,
    entries_in_second: usize,
}

impl Failures {
    /// Adds a failure. Returns its record if that must be stored now, or `None` if the failure was
    /// only counted, because it is a repetition or exceeds a limit.
    pub(super) fn add(&mut self, record: Record, now: Duration) -> Option<Record> {
        let key = key_of(&record);
        if let Some(entry) = self.entries.get_mut(&key) {
            count_repetition(entry, &record);
            return None;
        }

        if self.second != now.as_secs() {
            self.second = now.as_secs();
            self.entries_in_second = 0;
        }

        let is_caller_full =
            self.entries_by_caller.get(&key.caller).is_some_and(|count| *count >= PER_CALLER_MAX);
        let is_node_full =
            self.entries_in_second >= PER_SECOND_MAX || self.entries.len() >= ENTRIES_MAX;
        if !is_caller_full && !is_node_full {
            self.entries_in_second += 1;
            *self.entries_by_caller.entry(key.caller.clone()).or_default() += 1;
            self.entries.insert(key, Record { trace: None, ..record.clone() });
            return Some(record);
        }

        // Only a count is kept: for the caller if it is at its own limit, and else for all callers.
        let mut counter = Record::new(record.time, record.kind, record.outcome);
        counter.detail = Some(COUNT_ONLY.to_owned());
        if is_caller_full {
            counter.principal = key.caller.principal;
            counter.address = key.caller.address;
        }
        let entry = self.entries.entry(key_of(&counter)).or_insert(counter);
        count_repetition(entry, &record);
        None
    }

    /// Ends the interval, and returns one record for the repetitions of each failure.
    pub(super) fn drain(&mut self) -> Vec<Record> {
        self.entries_by_caller = HashMap::new();
        let entries = std::mem::take(&mut self.entries).into_values();
        entries.filter(|record| record.count.is_some()).collect()
    }
}

fn key_of(record: &Record) -> FailureKey {
    FailureKey {
        kind: record.kind,
        outcome: record.outcome,
        caller: CallerKey { principal: record.principal.clone(), address: record.address.clone() },
        credential: record.credential.clone(),
        claimed_address: record.claimed_address.clone(),
        action: record.action.clone(),
        operation: record.operation.clone(),
        detail: record.detail.clone(),
    }
}

fn count_repetition(entry: &mut Record, repetition: &Record) {
    entry.count = Some(entry.count.unwrap_or(0) + 1);
    entry.since = entry.since.or(Some(repetition.time));
    entry.time = repetition.time;
}

#[cfg(test)]
mod tests {
    use quipu_types::TimestampMs;

    use super::*;

    fn denial(principal: &str, topic: u64) -> Record {
        Record {
            principal: Some(principal.to_owned()),
            action: Some(format!("publish:{topic}")),
            ..Record::new(TimestampMs::new(0), Kind::Denial, Outcome::Denied)
        }
    }

    /// The records for denials that all happen in one second.
    fn recorded(denials: impl Iterator<Item = Record>) -> Vec<Record> {
        let mut failures = Failures::default();
        let mut records: Vec<_> =
            denials.filter_map(|it| failures.add(it, Duration::ZERO)).collect();
        records.extend(failures.drain());
        assert!(failures.drain().is_empty());
        records
    }

    fn total(records: &[Record]) -> u64 {
        records.iter().map(|record| record.count.unwrap_or(1)).sum()
    }

    #[test]
    fn case_114_a_million_denials_become_two_records() {
        let records = recorded(std::iter::repeat_n(denial("noisy", 1), 1_000_000));
        assert_eq!((records.len(), total(&records)), (2, 1_000_000));
    }

    #[test]
    fn a_caller_with_many_different_failures_does_not_hide_those_of_another() {
        let noise = (0..10_000).map(|topic| denial("noisy", topic));
        let records = recorded(noise.chain([denial("quiet", 1)]));
        assert_eq!((records.len(), total(&records)), (PER_CALLER_MAX + 2, 10_001));
        assert!(records.contains(&denial("quiet", 1)));
    }

    #[test]
    fn above_100_failures_a_second_only_a_count_is_kept() {
        let records = recorded((0..10_000).map(|caller| denial(&caller.to_string(), 1)));
        assert_eq!((records.len(), total(&records)), (PER_SECOND_MAX + 1, 10_000));
    }
}
