//! The consumer groups of a shard, their commands and their stored rows.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quipu_types::transaction::ParticipantCommand;
use quipu_types::{Term, TimestampMs, TopicId, dead_letters, limits};

use crate::classic::{SavedGroup, SavedGroups};
use crate::command::{Answer, Command, Outcome};
use crate::group::{Group, MemberBytes, Update};
use crate::refusal::Refusal;
use crate::row::{self, Document, FloorRow, GroupRow};
use crate::transactions::Transactions;
use crate::{GroupEpoch, GroupName, InvalidRow, RowKey, claim};

/// Every group of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Groups {
    groups: BTreeMap<GroupName, Group>,
    /// The size of the members of all `groups`.
    member_bytes: MemberBytes,
    classic: SavedGroups,
    transactions: Transactions,
    /// The highest epoch of any deleted group. A new group starts at this epoch, so that it
    /// recognizes messages for an earlier group with the same name as stale.
    floor: GroupEpoch,
    /// Rows that were changed, created or deleted since the last checkpoint.
    stale_keys: BTreeSet<RowKey>,
}

/// What a command does if its group does not exist.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfMissing {
    Create,
    Reject,
}

impl Groups {
    /// Loads the groups from their rows.
    ///
    /// # Errors
    /// If a row cannot be decoded.
    pub fn open(rows: impl IntoIterator<Item = (RowKey, Bytes)>) -> Result<Self, InvalidRow> {
        let mut floor = GroupEpoch::default();
        let mut groups = BTreeMap::new();
        let mut classic = BTreeMap::new();
        let mut transactional_ids = BTreeMap::new();
        for (key, row) in rows {
            match key {
                RowKey::Floor => floor = row::decode::<FloorRow>(&row)?.floor,
                RowKey::Group(name) => {
                    let row: GroupRow<Group> = row::decode(&row)?;
                    groups.insert(name, row.group);
                }
                RowKey::Classic(name) => {
                    classic.insert(name, row::decode::<GroupRow<SavedGroup>>(&row)?.group);
                }
                RowKey::Transaction(id) => {
                    transactional_ids.insert(id, row::decode::<GroupRow<_>>(&row)?.group);
                }
            }
        }

        Ok(Self {
            member_bytes: MemberBytes::of(groups.values()),
            groups,
            classic: SavedGroups::new(classic),
            transactions: Transactions::new(transactional_ids),
            floor,
            stale_keys: BTreeSet::new(),
        })
    }

    /// Applies the command of a log entry that has the term `current`.
    pub fn apply_in_term(&mut self, current: Term, now: TimestampMs, command: Command) -> Answer {
        if let Command::InTerm { term, command } = command {
            return if term == current {
                self.apply(now, *command)
            } else {
                Answer(Err(Refusal::OtherTerm))
            };
        }
        self.apply(now, command)
    }

    /// Applies a command that names no term. `now` is the coordinator's time when it proposed the
    /// command.
    pub fn apply(&mut self, now: TimestampMs, command: Command) -> Answer {
        Answer(self.run(now, command))
    }

    fn run(&mut self, now: TimestampMs, command: Command) -> Result<Outcome, Refusal> {
        match command {
            Command::Update { group, joins, leaves, subscriptions, topics, image } => {
                let update = Update { joins, leaves, subscriptions, topics, image };
                let if_missing =
                    if update.joins.is_empty() { IfMissing::Reject } else { IfMissing::Create };
                let shard_bytes = self.member_bytes.clone();
                let epoch = self.change_members(now, &group, if_missing, |state, name| {
                    state.check_size(&update, &shard_bytes)?;
                    state.update(name, now, update)
                })?;
                Ok(Outcome::Updated { epoch })
            }
            Command::Confirm { group, confirmations } => {
                self.change(now, group, IfMissing::Reject, |state, _| {
                    state.confirm(&confirmations);
                    Ok(())
                })?;
                Ok(Outcome::Confirmed)
            }
            Command::Commit { group, member, mut offsets } => {
                let if_missing =
                    if member.is_some() { IfMissing::Reject } else { IfMissing::Create };
                self.change(now, group, if_missing, |state, name| {
                    if name.as_str() == dead_letters::GROUP {
                        let resolve =
                            |(id, new)| Some((id, claim::resolve(state.offset(id), new, now)?));
                        offsets = offsets.into_iter().filter_map(resolve).collect();
                    }
                    state.commit(name, now, member.as_ref(), offsets)
                })
            }
            Command::Advance { group, mut offsets } => {
                self.change(now, group, IfMissing::Create, |state, name| {
                    offsets.retain(|(id, new)| {
                        state.offset(*id).is_none_or(|stored| stored.offset < new.offset)
                    });
                    state.commit(name, now, None, offsets)
                })
            }
            Command::Reset { group, offsets, fence } => {
                self.change_members(now, &group, IfMissing::Create, |state, name| {
                    state.reset(name, now, offsets, fence)
                })?;
                // Delete the saved classic group too, or the next coordinator would restore the
                // fenced members from it.
                self.save_classic(group, None);
                Ok(Outcome::Reset)
            }
            Command::DeleteOffsets { group, partitions } => {
                self.change(now, group, IfMissing::Reject, |state, name| {
                    state.delete_offsets(name, &partitions)
                })?;
                Ok(Outcome::Deleted)
            }
            Command::Delete { group } => {
                self.delete(group)?;
                Ok(Outcome::Deleted)
            }
            Command::Sweep { retention_ms, gone } => {
                Ok(self.sweep(now, retention_ms, &gone.into_iter().collect()))
            }
            Command::SaveClassic { group, saved } => {
                self.save_classic(group, saved);
                Ok(Outcome::Saved)
            }
            Command::InTerm { .. } => Err(Refusal::OtherTerm),
            Command::Transaction { id, command } => {
                let (outcome, evicted) = self.transactions.apply(now, &id, command)?;
                if let Some(evicted_id) = evicted {
                    self.stale_keys.insert(RowKey::Transaction(evicted_id));
                }
                self.stale_keys.insert(RowKey::Transaction(id));
                Ok(outcome)
            }
            Command::Participate { group, command: ParticipantCommand::Enlist(enlistment) } => {
                self.change(now, group, IfMissing::Create, |state, name| {
                    state.enlist(name, enlistment)
                })?;
                Ok(Outcome::Transaction(enlistment.key))
            }
            Command::Participate { group, command: ParticipantCommand::End(key, result) } => {
                if let Some(state) = self.groups.get_mut(&group) {
                    state.end_transaction(now, key, result);
                    self.stale_keys.insert(RowKey::Group(group));
                }
                Ok(Outcome::Transaction(key))
            }
            Command::Stage { group, key, epoch, member, offsets } => {
                if self.group(&group).is_none() {
                    return Err(Refusal::NotInTransaction { group });
                }
                self.change(now, group, IfMissing::Reject, |state, name| {
                    state.stage(name, key, epoch, member.as_ref(), offsets)
                })?;
                Ok(Outcome::Transaction(key))
            }
        }
    }

    fn delete(&mut self, name: GroupName) -> Result<(), Refusal> {
        let Some(group) = self.group(&name) else {
            return Err(Refusal::UnknownGroup { group: name });
        };
        group.check_empty(&name)?;
        if group.staged().next().is_some() {
            return Err(Refusal::InTransaction { group: name });
        }

        self.remove(name.clone());
        self.save_classic(name, None);
        Ok(())
    }

    fn save_classic(&mut self, name: GroupName, saved: Option<SavedGroup>) {
        let is_row_changed = self.classic.set(&name, saved);
        if is_row_changed {
            self.stale_keys.insert(RowKey::Classic(name));
        }
    }

    /// Like [`Self::change`], for every change that may affect the members.
    fn change_members<T>(
        &mut self,
        now: TimestampMs,
        name: &GroupName,
        if_missing: IfMissing,
        change: impl FnOnce(&mut Group, &GroupName) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let before = MemberBytes::of(self.group(name));
        let outcome = self.change(now, name.clone(), if_missing, change)?;
        let after = MemberBytes::of(self.group(name));
        self.member_bytes.replace(before, after);
        Ok(outcome)
    }

    /// Changes a group. A rejection leaves the state unchanged.
    fn change<T>(
        &mut self,
        now: TimestampMs,
        name: GroupName,
        if_missing: IfMissing,
        change: impl FnOnce(&mut Group, &GroupName) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        if let Some(group) = self.groups.get_mut(&name) {
            let outcome = group.apply_checked(|group| change(group, &name))?;
            self.stale_keys.insert(RowKey::Group(name));
            return Ok(outcome);
        }

        if if_missing == IfMissing::Reject {
            return Err(Refusal::UnknownGroup { group: name });
        }
        let limit = limits::GROUPS_PER_SHARD_MAX;
        if self.groups.len() >= limit {
            return Err(Refusal::TooManyGroups { limit });
        }

        let mut group = Group::new(now, self.floor);
        let outcome = group.apply_checked(|group| change(group, &name))?;
        debug_assert!(
            group.epoch() >= self.floor,
            "a new group continues the epochs of deleted ones"
        );

        self.groups.insert(name.clone(), group);
        self.stale_keys.insert(RowKey::Group(name));
        Ok(outcome)
    }

    fn remove(&mut self, name: GroupName) {
        debug_assert!(
            self.group(&name).is_some_and(|group| group.members().next().is_none()),
            "only an empty group is deleted"
        );

        let epoch = self.groups.remove(&name).map_or(self.floor, |group| group.epoch());
        self.stale_keys.insert(RowKey::Group(name));
        if epoch > self.floor {
            self.floor = epoch;
            self.stale_keys.insert(RowKey::Floor);
        }
    }

    fn sweep(
        &mut self,
        now: TimestampMs,
        retention_ms: u64,
        deleted_topics: &BTreeSet<TopicId>,
    ) -> Outcome {
        let mut deleted_offsets = 0;
        let mut expired_groups = Vec::new();
        for (name, group) in &mut self.groups {
            let offsets = group.delete_offsets_of_topics(deleted_topics);
            if offsets > 0 {
                deleted_offsets += offsets;
                self.stale_keys.insert(RowKey::Group(name.clone()));
            }
            if group.is_expired(now, retention_ms) {
                deleted_offsets += group.offsets().count();
                expired_groups.push(name.clone());
            }
        }

        let groups = expired_groups.len() as u64;
        for name in expired_groups {
            self.remove(name);
        }
        Outcome::Swept { groups, offsets: deleted_offsets as u64 }
    }

    /// One group.
    #[must_use]
    pub fn group(&self, name: &GroupName) -> Option<&Group> {
        self.groups.get(name)
    }

    /// The names of all groups, sorted.
    pub fn names(&self) -> impl Iterator<Item = &GroupName> {
        self.groups.keys()
    }

    /// The saved classic groups. Such a group is among [`Self::names`] only after its first commit.
    #[must_use]
    pub const fn classic(&self) -> &BTreeMap<GroupName, SavedGroup> {
        self.classic.all()
    }

    /// The transactional ids.
    #[must_use]
    pub const fn transactions(&self) -> &Transactions {
        &self.transactions
    }

    /// The rows that differ from the last checkpoint. `None` means that the row is deleted.
    #[must_use]
    pub fn stale_rows(&self) -> Vec<(RowKey, Option<Bytes>)> {
        self.stale_keys.iter().map(|key| (key.clone(), self.encode_row(key))).collect()
    }

    fn encode_row(&self, key: &RowKey) -> Option<Bytes> {
        match key {
            RowKey::Floor => Some(row::encode_floor(self.floor)),
            RowKey::Group(name) => self.groups.get(name).map(row::encode_group),
            RowKey::Classic(name) => self.classic().get(name).map(row::encode_group),
            RowKey::Transaction(id) => self.transactions.get(id).map(row::encode_group),
        }
    }

    /// Records that the stale rows are now durable.
    pub fn note_durable(&mut self) {
        self.stale_keys.clear();
    }

    /// All groups as one document, for snapshots.
    ///
    /// # Panics
    /// Never: every group has a JSON form.
    #[must_use]
    pub fn export(&self) -> Bytes {
        let Self { groups, classic, transactions, floor, member_bytes: _, stale_keys: _ } = self;
        row::encode_document(*floor, groups, classic.all().clone(), transactions.all().clone())
    }

    /// Loads the groups from a snapshot document. An empty document has no groups.
    ///
    /// # Errors
    /// If the document cannot be decoded.
    pub fn import(document: &[u8]) -> Result<Self, InvalidRow> {
        if document.is_empty() {
            return Ok(Self::default());
        }
        let document: Document<BTreeMap<GroupName, Group>> = row::decode(document)?;
        let Document { floor, group: groups, classic, transactions, .. } = document;
        let classic = SavedGroups::new(classic);
        let transactions = Transactions::new(transactions);
        let member_bytes = MemberBytes::of(groups.values());
        Ok(Self { groups, member_bytes, classic, transactions, floor, stale_keys: BTreeSet::new() })
    }

    /// Replaces the state with that of a snapshot. All rows become stale, including those of
    /// deleted groups.
    pub fn replace(&mut self, imported: Self) {
        let names = self.groups.keys().chain(imported.groups.keys()).cloned();
        self.stale_keys.extend(names.map(RowKey::Group).chain([RowKey::Floor]));
        let classic_names = self.classic.all().keys().chain(imported.classic().keys()).cloned();
        self.stale_keys.extend(classic_names.map(RowKey::Classic));
        let ids = self.transactions.all().keys().chain(imported.transactions.all().keys()).cloned();
        self.stale_keys.extend(ids.map(RowKey::Transaction));

        *self = Self { stale_keys: std::mem::take(&mut self.stale_keys), ..imported };
    }
}
