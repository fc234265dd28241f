//! Writes to the audit log which offsets a commit has settled or reopened.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use quipu_groups::CommitCommand;
use quipu_groups::classic::ClassicCommit;
use quipu_types::PartitionId;
use quipu_types::dead_letters::{self, Settled};

use super::Caller;

/// Maximum number of exact ranges that one commit records. A partition whose ranges do not fit gets
/// one that spans them, so that one request cannot displace the records of other callers.
const RANGES_MAX: usize = 10_000;

/// An offset commit in progress. Create it before the commit replaces the old positions.
pub(super) struct Committing<'a> {
    caller: &'a Caller,
    /// The change to record, or `None` if the audit log is off.
    change: Option<Change>,
}

struct Change {
    group: Arc<str>,
    old: BTreeMap<PartitionId, Position>,
    /// In the order of the request, with `None` for a position that the coordinator ignores.
    new: Vec<(PartitionId, Option<Position>)>,
}

#[derive(Default)]
struct Position {
    offset: u64,
    /// The settled dead letters above `offset`. Empty in an ordinary group.
    above: String,
}

impl<'a> Committing<'a> {
    pub(super) fn native(caller: &'a Caller, command: &CommitCommand) -> Self {
        let positions = command.positions.iter();
        let positions = positions.map(|it| (it.partition, it.offset, it.metadata.as_str()));
        let only_forward = command.only_forward && command.member.is_none();
        Self::begin(caller, &command.group, positions, only_forward)
    }

    pub(super) fn classic(caller: &'a Caller, commit: &ClassicCommit) -> Self {
        // A Kafka client may commit a negative offset, which counts as 0 in the audit log.
        let positions = commit
            .positions
            .iter()
            .map(|it| (it.partition, u64::try_from(it.offset).unwrap_or(0), it.metadata.as_str()));
        Self::begin(caller, &commit.group, positions, false)
    }

    fn begin<'p>(
        caller: &'a Caller,
        group: &str,
        positions: impl Iterator<Item = (PartitionId, u64, &'p str)> + Clone,
        only_forward: bool,
    ) -> Self {
        if caller.audit().is_none() {
            return Self { caller, change: None };
        }

        let partitions = positions.clone().map(|(partition, ..)| partition);
        let old = caller.broker().groups().applied_positions(group, partitions, |stored| {
            Position::new(group, stored.offset.get(), &stored.metadata)
        });

        let mut new = Vec::new();
        for (partition, offset, metadata) in positions {
            let is_stored =
                !only_forward || old.get(&partition).is_none_or(|it| it.offset < offset);
            new.push((partition, is_stored.then(|| Position::new(group, offset, metadata))));
        }
        Self { caller, change: Some(Change { group: Arc::from(group), old, new }) }
    }

    /// Records the positions that were stored. There is one result per position.
    pub(super) fn finish<E>(self, results: &[Result<(), E>]) {
        let Some((recorder, actor)) = self.caller.audit() else { return };
        let Some(Change { group, mut old, new }) = self.change else { return };

        // If a Kafka client repeats a partition, its last position is stored.
        let mut stored = BTreeMap::new();
        for ((partition, position), result) in new.into_iter().zip(results) {
            if let (Some(position), Ok(())) = (position, result) {
                stored.insert(partition, position);
            }
        }

        let mut room = RANGES_MAX;
        for (partition, position) in stored {
            let before = old.remove(&partition).unwrap_or_default().settled();
            let after = position.settled();
            for offsets in fit(difference(&after, &before), &mut room) {
                recorder.add_committed(actor, &group, partition, offsets);
            }
            for offsets in fit(difference(&before, &after), &mut room) {
                recorder.add_rewound(actor, &group, partition, offsets);
            }
        }
    }
}

impl Position {
    fn new(group: &str, offset: u64, metadata: &str) -> Self {
        let above = if group == dead_letters::GROUP { metadata } else { "" };
        Self { offset, above: above.to_owned() }
    }

    /// The settled offsets, as ascending ranges that do not overlap.
    fn settled(&self) -> Vec<Range<u64>> {
        // The client's text may be malformed or out of order. That of `Settled` is neither.
        let settled = Settled::new(self.offset, &self.above);
        let text = settled.text();
        let above = text.split(',').filter_map(|range| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let end = last.parse::<u64>().ok()? + 1;
            Some(first.parse::<u64>().ok()?..end)
        });
        std::iter::once(0..settled.first_open()).chain(above).collect()
    }
}

/// The parts of `ranges` that are outside `others`. Each list ascends, and has no overlaps.
fn difference(ranges: &[Range<u64>], others: &[Range<u64>]) -> Vec<Range<u64>> {
    let mut parts = Vec::new();
    for range in ranges {
        let mut start = range.start;
        let first = others.partition_point(|other| other.end <= range.start);
        for other in others[first..].iter().take_while(|other| other.start < range.end) {
            parts.push(start..other.start);
            start = other.end;
        }
        parts.push(start..range.end);
    }
    parts.retain(|part| !part.is_empty());
    parts
}

/// Takes `room` for ascending ranges, or joins them into one if there is not enough.
fn fit(mut ranges: Vec<Range<u64>>, room: &mut usize) -> Vec<Range<u64>> {
    if let Some(left) = room.checked_sub(ranges.len()) {
        *room = left;
    } else if let [first, .., last] = ranges.as_mut_slice() {
        first.end = last.end;
        ranges.truncate(1);
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_difference_has_exactly_the_newly_settled_offsets() {
        let states = [(0, ""), (9, ""), (0, "3,5-6"), (2, "4-8,11"), (1, "7,x,1-2,9-5,6-7")];
        let ranges =
            |offset, text: &str| Position::new(dead_letters::GROUP, offset, text).settled();
        for (old, old_text) in states {
            for (new, new_text) in states {
                let before = Settled::new(old, old_text);
                let after = Settled::new(new, new_text);
                let expected =
                    (0..20_u64).filter(|it| after.is_settled(*it) && !before.is_settled(*it));
                let found = difference(&ranges(new, new_text), &ranges(old, old_text));
                assert!(found.into_iter().flatten().eq(expected), "{before:?} to {after:?}");
            }
        }
    }

    #[test]
    fn the_metadata_of_an_ordinary_group_settles_nothing() {
        assert_eq!(Position::new("billing", 2, "5").settled().last(), Some(&(0..2)));
    }

    #[test]
    fn ranges_beyond_the_limit_are_joined() {
        let mut room = 3;
        assert_eq!(fit(vec![1..2, 4..5], &mut room), [1..2, 4..5]);
        assert_eq!(fit(vec![1..2, 4..5], &mut room).last(), Some(&(1..5)));
    }
}
