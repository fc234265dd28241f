//! The committed positions of a group.

use std::collections::{BTreeMap, BTreeSet};

use quipu_types::{LeaderEpoch, Offset, PartitionId, TimestampMs, TopicId};
use serde::{Deserialize, Serialize};

use super::Group;
use crate::GroupName;
use crate::command::{Committer, NewOffset, Outcome};
use crate::position_change::{Position, PositionChanges};
use crate::refusal::Refusal;

/// A stored position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CommittedOffset {
    /// The next record to read.
    pub offset: Offset,
    /// Leader epoch of the last record that was read, or −1 if unknown.
    pub leader_epoch: LeaderEpoch,
    /// Free-form text from the committer.
    pub metadata: String,
    /// The commit time, by the coordinator's clock.
    pub committed_at: TimestampMs,
}

impl CommittedOffset {
    /// The position before the first record of a partition, whatever that record's offset is.
    pub(super) fn beginning(now: TimestampMs) -> Self {
        Self {
            offset: Offset::ZERO,
            leader_epoch: LeaderEpoch::new(-1),
            metadata: String::new(),
            committed_at: now,
        }
    }
}

impl Group {
    /// Stores positions.
    pub(crate) fn commit(
        &mut self,
        name: &GroupName,
        now: TimestampMs,
        member: Option<&Committer>,
        offsets: Vec<(PartitionId, NewOffset)>,
    ) -> Result<Outcome, Refusal> {
        self.check_committer(name, member)?;
        if let Some(committer) = member {
            self.record_commit_order(committer)?;
        }

        let mut changed = PositionChanges::new();
        if member.is_none() {
            changed = self.position_changes(name.as_str(), &offsets);
            self.empty_since = Some(self.last_used(now));
        }

        let mut refused = BTreeMap::new();
        for (partition, position) in offsets {
            match self.check_owner(partition, member) {
                Ok(()) => self.overwrite_position(partition, position, now),
                Err(refusal) => {
                    if !member.is_some_and(|it| self.commit_late(it, partition, position, now)) {
                        refused.insert(partition, refusal);
                    }
                }
            }
        }
        Ok(Outcome::Committed { refused, changed })
    }

    /// Rejects a numbered commit that is not newer than the member's last one. A commit that has
    /// timed out in the client would otherwise move the positions back when it arrives.
    fn record_commit_order(&mut self, committer: &Committer) -> Result<(), Refusal> {
        let Committer { member: id, epoch, sequence } = committer;
        let (Some(member), Some(sequence)) = (self.members.get_mut(id), *sequence) else {
            return Ok(());
        };

        let order = (*epoch, sequence);
        if member.last_commit.is_some_and(|last| order <= last) {
            let sequence = sequence.get();
            return Err(Refusal::StaleCommit { member: id.to_string(), epoch: *epoch, sequence });
        }
        member.last_commit = Some(order);
        Ok(())
    }

    /// Returns whether the commit of a partition that the member does not own is accepted.
    ///
    /// Kafka accepts it, and applications rely on that. Here it never moves a position back: it then
    /// counts as a commit that the owner has already overwritten.
    fn commit_late(
        &mut self,
        Committer { member, epoch, .. }: &Committer,
        partition: PartitionId,
        position: NewOffset,
        now: TimestampMs,
    ) -> bool {
        if !self.member(member).is_some_and(|it| it.is_kafka() && it.joined() <= *epoch) {
            return false;
        }
        let stored = self.offset(partition).map(|stored| stored.offset);
        if stored.is_some_and(|stored| position.offset <= stored) {
            return true;
        }

        // Otherwise the position may be one in a deleted topic with the same name.
        let knows_partition = match self.owner(partition) {
            Some(owner) => owner.since <= *epoch,
            None => stored.is_some(),
        };
        if knows_partition {
            self.store_position(partition, position, now);
        }
        knows_partition
    }

    fn position_changes(
        &self,
        name: &str,
        offsets: &[(PartitionId, NewOffset)],
    ) -> PositionChanges {
        let mut changes = PositionChanges::new();
        for (partition, new) in offsets {
            let old = self.offsets.get(partition);
            let old = old.map(|it| Position::new(name, it.offset.get(), &it.metadata));
            let new = Position::new(name, new.offset.get(), &new.metadata);
            changes.insert(*partition, (old.unwrap_or_default(), new));
        }
        changes.retain(|_, (old, new)| old != new);
        changes
    }

    /// Checks that the committer is a member, or else that the group has none.
    pub(super) fn check_committer(
        &self,
        name: &GroupName,
        member: Option<&Committer>,
    ) -> Result<(), Refusal> {
        let Some(Committer { member, epoch, .. }) = member else { return self.check_empty(name) };
        let is_unfenced = quipu_failpoint::is_planted("plant.commit.unfenced");
        if !self.members.contains_key(member) && !is_unfenced {
            return Err(Refusal::UnknownMember { group: name.clone(), member: member.to_string() });
        }

        if *epoch > self.epoch {
            return Err(Refusal::FutureEpoch {
                member: member.clone(),
                given: *epoch,
                current: self.epoch,
            });
        }
        Ok(())
    }

    /// Checks that a member that commits has owned the partition since its epoch.
    pub(super) fn check_owner(
        &self,
        partition: PartitionId,
        member: Option<&Committer>,
    ) -> Result<(), Refusal> {
        let Some(Committer { member, epoch, .. }) = member else { return Ok(()) };
        let is_owner = self
            .owners
            .get(&partition)
            .is_some_and(|owner| owner.member == *member && owner.since <= *epoch);
        if is_owner || quipu_failpoint::is_planted("plant.commit.unfenced") {
            return Ok(());
        }
        Err(Refusal::NotOwner { partition, member: member.clone(), epoch: *epoch })
    }

    pub(super) fn store_position(
        &mut self,
        partition: PartitionId,
        position: NewOffset,
        now: TimestampMs,
    ) {
        let NewOffset { offset, leader_epoch, metadata } = position;
        let committed_at =
            self.offsets.get(&partition).map_or(now, |previous| previous.committed_at.max(now));
        let committed = CommittedOffset { offset, leader_epoch, metadata, committed_at };
        self.offsets.insert(partition, committed);
    }

    /// Sets positions manually.
    pub(crate) fn reset(
        &mut self,
        name: &GroupName,
        now: TimestampMs,
        offsets: Vec<(PartitionId, NewOffset)>,
        fence: bool,
    ) -> Result<(), Refusal> {
        if !fence {
            self.check_empty(name)?;
        }

        if !self.members.is_empty() {
            self.members.clear();
            self.owners.clear();
            self.topics.clear();
            self.start_epoch(now, vec!["positions were reset and all members fenced".to_owned()]);
        }

        self.empty_since = Some(self.last_used(now));
        for (partition, position) in offsets {
            self.overwrite_position(partition, position, now);
        }
        Ok(())
    }

    /// Deletes positions, unless a member subscribes to one of their topics.
    pub(crate) fn delete_offsets(
        &mut self,
        name: &GroupName,
        partitions: &BTreeMap<TopicId, BTreeSet<u32>>,
    ) -> Result<(), Refusal> {
        if partitions.keys().any(|topic| self.topics.contains_key(topic)) {
            self.check_empty(name)?;
        }

        let is_named = |id: &PartitionId| {
            partitions.get(&id.topic).is_some_and(|indexes| indexes.contains(&id.index.get()))
        };
        self.offsets.retain(|id, _| !is_named(id));
        self.unstage(is_named);
        Ok(())
    }

    /// When the group was last used: the later of `now` and the last commit time. `now` alone is
    /// not enough, because it may come from a clock that is behind. Once that clock is corrected,
    /// the group would appear to have been unused for a long time.
    pub(crate) fn last_used(&self, now: TimestampMs) -> TimestampMs {
        self.offsets.values().map(|stored| stored.committed_at).fold(now, TimestampMs::max)
    }

    pub(crate) fn check_empty(&self, name: &GroupName) -> Result<(), Refusal> {
        match self.members.len() {
            0 => Ok(()),
            members => Err(Refusal::GroupNotEmpty { group: name.clone(), members }),
        }
    }

    /// Deletes the positions in deleted topics and returns their number.
    pub(crate) fn delete_offsets_of_topics(&mut self, deleted_topics: &BTreeSet<TopicId>) -> usize {
        let count_before = self.offsets.len();
        self.offsets.retain(|partition, _| !deleted_topics.contains(&partition.topic));
        count_before - self.offsets.len()
    }

    /// Whether the group has been empty for longer than `retention_ms`, and is in no transaction.
    pub(crate) fn is_expired(&self, now: TimestampMs, retention_ms: u64) -> bool {
        let is_unused = self.members.is_empty() && self.staged.is_empty();
        if !is_unused {
            return false;
        }
        let Some(since) = self.empty_since else { return false };

        let empty_ms = now.get().saturating_sub(since.get());
        u64::try_from(empty_ms).is_ok_and(|empty_ms| empty_ms > retention_ms)
    }
}
