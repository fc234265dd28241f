//! The positions that transactions have staged in a group (KIP-447).

use std::collections::BTreeMap;

use quipu_types::transaction::{Enlistment, TransactionKey, TransactionResult};
use quipu_types::{PartitionId, ProducerEpoch, TimestampMs, limits};
use serde::{Deserialize, Serialize};

use super::Group;
use crate::command::{Committer, NewOffset};
use crate::refusal::Refusal;
use crate::{GroupName, by_topic};

/// A transaction that may stage positions, and those that it has staged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Staged {
    enlisted: Enlistment,
    #[serde(with = "by_topic::map")]
    offsets: BTreeMap<PartitionId, NewOffset>,
}

impl Group {
    /// The transactions that have not ended in the group, with their positions.
    pub fn staged(&self) -> impl Iterator<Item = (Enlistment, &BTreeMap<PartitionId, NewOffset>)> {
        self.staged.values().map(|it| (it.enlisted, &it.offsets))
    }

    /// Lets a transaction stage positions, and drops those of an earlier one of its producer.
    pub(crate) fn enlist(&mut self, name: &GroupName, new: Enlistment) -> Result<(), Refusal> {
        let is_full = self.staged.len() >= limits::PARTICIPANT_TRANSACTIONS_MAX;
        let old = self.staged.get(&new.key.producer).map(|it| it.enlisted.key);
        if old.map_or(is_full, |old| old > new.key) {
            return Err(Refusal::NotInTransaction { group: name.clone() });
        }

        if old != Some(new.key) {
            self.staged
                .insert(new.key.producer, Staged { enlisted: new, offsets: BTreeMap::new() });
        }
        Ok(())
    }

    /// Stages all positions or none. A member must own their partitions, as for a commit.
    pub(crate) fn stage(
        &mut self,
        name: &GroupName,
        (key, epoch): (TransactionKey, ProducerEpoch),
        member: Option<&Committer>,
        offsets: Vec<(PartitionId, NewOffset)>,
    ) -> Result<(), Refusal> {
        self.check_committer(name, member)?;
        offsets.iter().try_for_each(|(partition, _)| self.check_owner(*partition, member))?;

        let staged = self.staged.get_mut(&key.producer);
        let staged = staged.filter(|it| (it.enlisted.key, it.enlisted.epoch) == (key, epoch));
        let staged = staged.ok_or_else(|| Refusal::NotInTransaction { group: name.clone() })?;
        staged.offsets.extend(offsets);
        Ok(())
    }

    /// Stores or drops the positions of a transaction.
    pub(crate) fn end(&mut self, now: TimestampMs, key: TransactionKey, result: TransactionResult) {
        let is_open = self.staged.get(&key.producer).is_some_and(|it| it.enlisted.key == key);
        if !is_open {
            return;
        }
        let Some(ended) = self.staged.remove(&key.producer) else { return };
        if result != TransactionResult::Commit {
            return;
        }

        for (partition, new) in ended.offsets {
            self.store(partition, new, now);
        }
        if self.members.is_empty() {
            self.empty_since = Some(self.last_used(now));
        }
    }

    /// Drops the staged positions of some partitions, because a later change replaces them.
    pub(super) fn unstage(&mut self, is_dropped: impl Fn(&PartitionId) -> bool) {
        for staged in self.staged.values_mut() {
            staged.offsets.retain(|partition, _| !is_dropped(partition));
        }
    }

    /// Stores a position outside of any transaction.
    pub(super) fn overwrite(&mut self, partition: PartitionId, new: NewOffset, now: TimestampMs) {
        for staged in self.staged.values_mut() {
            staged.offsets.remove(&partition);
        }
        self.store(partition, new, now);
    }
}
