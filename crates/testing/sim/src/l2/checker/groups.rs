//! The checker's view of consumer groups: handled records, commits and partition ownership.

use std::collections::{BTreeMap, BTreeSet};

use quipu_types::PartitionId;

use super::Checker;
use crate::l1::census::Event;

/// The checker's state for one group.
#[derive(Debug, Default)]
pub(super) struct GroupState {
    /// The highest epoch seen. The group's epoch must never fall below it.
    epoch: u64,
    partitions: BTreeMap<PartitionId, Progress>,
}

#[derive(Debug, Default)]
struct Progress {
    handled: BTreeSet<u64>,
    /// Records that were deleted before they were read, as reported to the members.
    skipped: BTreeSet<u64>,
    /// The highest position that was acknowledged as committed.
    acknowledged: u64,
    /// The stored position.
    position: u64,
}

/// A commit in flight.
#[derive(Clone, Debug)]
pub(super) struct Commit {
    group: String,
    member: String,
    epoch: u64,
    positions: Vec<(PartitionId, u64)>,
    /// The partitions whose positions were stored.
    stored: BTreeSet<PartitionId>,
    is_refused: bool,
    /// Whether the member that sent the commit is dead.
    is_late: bool,
}

/// The response that a member got for a committed position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::l2) enum CommitResponse {
    Stored,
    NotOwner,
}

/// A position before and after a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::l2) struct Stored {
    pub(in crate::l2) before: Option<u64>,
    pub(in crate::l2) after: u64,
}

impl Checker {
    fn group(&mut self, group: &str) -> &mut GroupState {
        self.groups.entry(group.to_owned()).or_default()
    }

    /// Records the group's current epoch, and checks that it has not decreased.
    pub(in crate::l2) fn has_epoch(&mut self, group: &str, epoch: u64) -> Result<(), String> {
        let book = self.group(group);
        if epoch < book.epoch {
            return Err(format!(
                "the epoch of group {group} decreases to {epoch} from {}",
                book.epoch
            ));
        }
        book.epoch = epoch;
        Ok(())
    }

    /// Notes that a member has handled a record.
    pub(in crate::l2) fn handled(
        &mut self,
        (group, member): (&str, &str),
        partition: PartitionId,
        offset: u64,
    ) {
        self.settled(member, partition, offset);
        let progress = self.group(group).partitions.entry(partition).or_default();
        let is_new = progress.handled.insert(offset);
        let event = if is_new { Event::Handled } else { Event::HandledAgain };
        self.note(event, format_args!("group {group} handled {offset} of {partition}"));
    }

    /// Notes that a member was notified of deleted records, and checks that those records are below
    /// the log start.
    pub(in crate::l2) fn skipped(
        &mut self,
        group: &str,
        partition: PartitionId,
        from: u64,
        to: u64,
    ) -> Result<(), String> {
        let log_start = self.log_start(partition);
        if to > log_start {
            return Err(format!(
                "group {group} is notified that the log start of {partition} is {to}, but it is \
                 {log_start}"
            ));
        }
        let progress = self.group(group).partitions.entry(partition).or_default();
        progress.skipped.extend(from..to);
        self.note(
            Event::Skipped,
            format_args!("group {group} skips {from} to {to} of {partition}"),
        );
        Ok(())
    }

    /// The highest position acknowledged as committed. A later lookup must not return less.
    pub(in crate::l2) fn acknowledged_commit(&self, group: &str, partition: PartitionId) -> u64 {
        let book = self.groups.get(group).and_then(|book| book.partitions.get(&partition));
        book.map_or(0, |progress| progress.acknowledged)
    }

    /// Checks the position at which a member starts reading. `known` is the position that had been
    /// acknowledged when the member began its lookup.
    pub(in crate::l2) fn begins(
        &self,
        group: &str,
        partition: PartitionId,
        known: u64,
        start: u64,
    ) -> Result<(), String> {
        let book = self.groups.get(group).and_then(|book| book.partitions.get(&partition));
        let stored = book.map_or(0, |progress| progress.position);
        if known <= start && start <= stored {
            return Ok(());
        }
        Err(format!(
            "group {group} resumes {partition} at {start}, but {known} was acknowledged earlier \
             and {stored} is stored"
        ))
    }

    /// The stored position of a group.
    pub(in crate::l2) fn position(&self, group: &str, partition: PartitionId) -> u64 {
        let book = self.groups.get(group).and_then(|book| book.partitions.get(&partition));
        book.map_or(0, |progress| progress.position)
    }

    /// Records a commit that a member is about to send, and returns its number.
    pub(in crate::l2) fn commit(
        &mut self,
        (group, member, epoch): (&str, &str, u64),
        positions: Vec<(PartitionId, u64)>,
    ) -> u64 {
        let number = u64::try_from(self.commits.len()).expect("the value is small") + 1;
        let commit = Commit {
            group: group.to_owned(),
            member: member.to_owned(),
            epoch,
            positions,
            stored: BTreeSet::new(),
            is_refused: false,
            is_late: self.member(member).is_none(),
        };
        self.context.note(format_args!("commit {number} arrives: {commit:?}"));
        self.commits.insert(number, commit);
        number
    }

    /// Notes that a commit was rejected as a whole, and checks that none of its positions is
    /// stored.
    pub(in crate::l2) fn commit_refused(&mut self, number: u64) -> Result<(), String> {
        let commit = self.commits.get_mut(&number).expect("the commit was registered");
        commit.is_refused = true;
        if commit.stored.is_empty() {
            return Ok(());
        }
        Err(format!("commit {number} was rejected but is stored: {commit:?}"))
    }

    /// Checks the response for one position of a commit.
    pub(in crate::l2) fn commit_responded(
        &mut self,
        number: u64,
        partition: PartitionId,
        told: CommitResponse,
    ) -> Result<(), String> {
        let commit = self.commits.get(&number).expect("the commit was registered").clone();
        let is_stored = commit.stored.contains(&partition);
        if is_stored != (told == CommitResponse::Stored) {
            return Err(format!(
                "the response {told:?} to commit {number} of {partition} contradicts the log: \
                 {commit:?}"
            ));
        }
        let found = commit.positions.iter().find(|(id, _)| *id == partition);
        if let Some((_, position)) = found.filter(|_| is_stored) {
            let book = self.group(&commit.group).partitions.entry(partition).or_default();
            book.acknowledged = book.acknowledged.max(*position);
        }
        let event = if is_stored { Event::Committed } else { Event::CommitRefused };
        self.note(
            event,
            format_args!("commit {number} of {partition} receives the response {told:?}"),
        );
        Ok(())
    }

    /// Notes that one position of a commit is in the log, and checks it against the commit that the
    /// member sent.
    pub(in crate::l2) fn committed(
        &mut self,
        number: Option<u64>,
        (group, member, epoch): (&str, &str, u64),
        partition: PartitionId,
        position: Stored,
    ) -> Result<(), String> {
        let found = number.and_then(|number| self.commits.get_mut(&number));
        let Some(commit) = found else {
            return Err(format!("group {group} stores a commit that no client sent: {number:?}"));
        };
        let is_meant = commit.positions.contains(&(partition, position.after));
        if (commit.group.as_str(), commit.member.as_str(), commit.epoch) != (group, member, epoch)
            || !is_meant
        {
            return Err(format!(
                "group {group} stores a commit that differs from the one that was sent: {commit:?}"
            ));
        }
        if commit.is_refused {
            return Err(format!("group {group} stores a commit that was rejected: {commit:?}"));
        }
        commit.stored.insert(partition);
        let is_late = commit.is_late;
        if is_late {
            self.note(Event::LateCommit, format_args!("a dead member's commit is stored"));
        }
        self.check_passed(group, partition, position)
    }

    /// Checks that every record between the old and the new position was handled, or was reported
    /// as deleted.
    fn check_passed(
        &mut self,
        group: &str,
        partition: PartitionId,
        Stored { before, after }: Stored,
    ) -> Result<(), String> {
        // A group without a position starts at the log start.
        let from = before.unwrap_or_else(|| self.log_start(partition).min(after));
        if after < from {
            return Err(format!(
                "the position of group {group} moves back from {from} to {after} in {partition}"
            ));
        }
        let end = self.end(partition);
        if after > end {
            return Err(format!(
                "group {group} commits position {after} of {partition}, beyond its end offset \
                 {end}"
            ));
        }
        let log = &self.partitions[&partition].log;
        let records = Vec::from_iter((from..after).filter(|offset| log.contains_key(offset)));
        let progress = self.group(group).partitions.entry(partition).or_default();
        let is_known =
            |offset: &u64| progress.handled.contains(offset) || progress.skipped.contains(offset);
        match records.into_iter().find(|offset| !is_known(offset)) {
            None => {
                progress.position = after;
                Ok(())
            }
            Some(offset) => Err(format!(
                "group {group} commits position {after} of {partition}, but no member handled \
                 offset {offset}"
            )),
        }
    }
}
