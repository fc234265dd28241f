//! The positions that transactions have staged in a group (KIP-447).

use std::collections::BTreeMap;

use quipu_types::transaction::{Enlistment, TransactionKey, TransactionResult};
use quipu_types::{PartitionId, ProducerEpoch, TimestampMs, limits};
use serde::{Deserialize, Serialize};

use super::Group;
use crate::command::{Committer, NewOffset};
use crate::member::Member;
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

    /// Lets a transaction stage positions. If an earlier transaction of the same producer has staged
    /// positions, they are dropped.
    pub(crate) fn enlist(
        &mut self,
        name: &GroupName,
        enlistment: Enlistment,
    ) -> Result<(), Refusal> {
        let open_key = self.staged.get(&enlistment.key.producer).map(|staged| staged.enlisted.key);
        let is_stale = open_key.is_some_and(|open_key| open_key > enlistment.key);
        let exceeds_limit =
            open_key.is_none() && self.staged.len() >= limits::PARTICIPANT_TRANSACTIONS_MAX;
        if is_stale || exceeds_limit {
            return Err(Refusal::NotInTransaction { group: name.clone() });
        }

        if open_key != Some(enlistment.key) {
            self.staged.insert(
                enlistment.key.producer,
                Staged { enlisted: enlistment, offsets: BTreeMap::new() },
            );
        }
        Ok(())
    }

    /// Stages all positions or none. A member must own their partitions, as for a commit.
    pub(crate) fn stage(
        &mut self,
        name: &GroupName,
        key: TransactionKey,
        epoch: ProducerEpoch,
        member: Option<&Committer>,
        offsets: Vec<(PartitionId, NewOffset)>,
    ) -> Result<(), Refusal> {
        // A Kafka producer may rely on its transactional id for fencing, and name no member.
        if member.is_some() || !self.members().any(Member::is_kafka) {
            self.check_committer(name, member)?;
        }
        for (partition, _) in &offsets {
            self.check_owner(*partition, member)?;
        }

        let staged = self
            .staged
            .get_mut(&key.producer)
            .filter(|staged| staged.enlisted.key == key && staged.enlisted.epoch == epoch)
            .ok_or_else(|| Refusal::NotInTransaction { group: name.clone() })?;
        staged.offsets.extend(offsets);
        Ok(())
    }

    /// Stores or drops the positions of a transaction.
    pub(crate) fn end_transaction(
        &mut self,
        now: TimestampMs,
        key: TransactionKey,
        result: TransactionResult,
    ) {
        let is_open = self.staged.get(&key.producer).is_some_and(|it| it.enlisted.key == key);
        if !is_open {
            return;
        }
        let Some(staged) = self.staged.remove(&key.producer) else { return };
        if result != TransactionResult::Commit {
            return;
        }

        for (partition, position) in staged.offsets {
            self.store_position(partition, position, now);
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
    pub(super) fn overwrite_position(
        &mut self,
        partition: PartitionId,
        position: NewOffset,
        now: TimestampMs,
    ) {
        for staged in self.staged.values_mut() {
            staged.offsets.remove(&partition);
        }
        self.store_position(partition, position, now);
    }
}
