//! A reference model of a shard's state at each applied index, implemented independently and as
//! simply as possible.

mod moves;
mod partition;
mod producers;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quipu_group_state::Groups;
use quipu_shard::sim::SimView;
use quipu_shard::{ArchiveRefused, Bundle, Command, Outcome, PartitionControl};
use quipu_types::{EntryId, PartitionId, Term, TimestampMs};

use self::partition::PartitionModel;
use crate::stop::{Step, Stop, check};

pub(crate) use self::partition::is_same_batch;
pub(crate) use self::producers::NextSequence;

/// One applied command, with its outcome and the state before and after it.
pub(crate) struct Applied<'a> {
    pub(crate) command: &'a Command,
    pub(crate) outcome: &'a Outcome,
    pub(crate) before: &'a Model,
    pub(crate) after: &'a Model,
}

/// A shard's state after some entries. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Model {
    partitions: BTreeMap<PartitionId, Arc<PartitionModel>>,
    groups: Arc<Groups>,
}

impl Model {
    /// Applies a bundle and returns the expected outcome of each command.
    pub(crate) fn apply(&mut self, id: EntryId, bundle: &Bundle) -> Vec<Outcome> {
        let commands = bundle.commands.iter();
        commands.map(|command| self.apply_one(id, bundle.proposed_at, command)).collect()
    }

    /// Like [`Self::apply`], but calls `each` for every command with the state before and after it.
    pub(crate) fn apply_each(
        &mut self,
        id: EntryId,
        bundle: &Bundle,
        each: &mut dyn FnMut(&Applied<'_>) -> Result<(), String>,
    ) -> Result<Vec<Outcome>, String> {
        let mut outcomes = Vec::new();
        for command in &bundle.commands {
            let before = self.clone();
            let outcome = self.apply_one(id, bundle.proposed_at, command);
            each(&Applied { command, outcome: &outcome, before: &before, after: self })?;
            outcomes.push(outcome);
        }
        Ok(outcomes)
    }

    fn apply_one(&mut self, id: EntryId, now: TimestampMs, command: &Command) -> Outcome {
        match command {
            Command::Append { partition, batch } => match self.partition(*partition) {
                Some(found) => found.append(id.term, batch),
                None => Outcome::UnknownPartition,
            },
            Command::AppendIf { partition, check, batch } => match self.partition(*partition) {
                Some(found) => found.append_if(id.term, *check, batch),
                None => Outcome::UnknownPartition,
            },
            Command::Import { partition, by, log_start, batch } => {
                let found = self.hosted(*partition).filter(|it| it.ownership.is_receiving(*by));
                found.map_or(Outcome::Misplaced, |found| found.import(*log_start, batch))
            }
            Command::Queue { partition, command } => match self.partition(*partition) {
                Some(found) => found.change_queues(id.term, command),
                None => Outcome::UnknownPartition,
            },
            Command::Transaction { .. } => unreachable!("no simulated client has transactions"),
            Command::Control(control) => self.apply_control(id, control),
            Command::Group(bytes) => {
                let command = quipu_group_state::Command::decode(bytes)
                    .expect("the simulator encoded this command");
                Outcome::Group(
                    Arc::make_mut(&mut self.groups).apply_in_term(id.term, now, command).encode(),
                )
            }
        }
    }

    fn apply_control(&mut self, id: EntryId, control: &PartitionControl) -> Outcome {
        match *control {
            PartitionControl::Open { partition, epoch_base, .. } => {
                if let Some(found) = self.hosted(partition) {
                    found.raise_epoch_base(epoch_base);
                    return Outcome::Opened { is_new: false };
                }
                let opened = Arc::new(PartitionModel::new(id.index, epoch_base));
                self.partitions.insert(partition, opened);
                Outcome::Opened { is_new: true }
            }
            PartitionControl::Close { partition, arrived_by }
                if self.ownership(partition).is_some_and(|it| it.arrived_by != arrived_by) =>
            {
                Outcome::Misplaced
            }
            PartitionControl::Close { partition, .. } => match self.partitions.remove(&partition) {
                Some(_) => Outcome::Closed,
                None => Outcome::UnknownPartition,
            },
            PartitionControl::Trim { partition, to } => match self.partition(partition) {
                Some(found) => Outcome::Trimmed(found.trim(to)),
                None => Outcome::UnknownPartition,
            },
            PartitionControl::TrimUnlessHeld { partition, to, ref declared } => {
                match self.partition(partition) {
                    Some(found) => found.trim_unless_held(to, declared),
                    None => Outcome::UnknownPartition,
                }
            }
            // A cut only seals the active segment. It neither adds nor removes records.
            PartitionControl::Cut { partition } => match self.hosted(partition) {
                Some(found) => Outcome::Cut(found.progress()),
                None => Outcome::UnknownPartition,
            },
            PartitionControl::Receive { partition, by, is_restart, .. } => {
                self.receive(id, partition, by, is_restart)
            }
            PartitionControl::Seal { partition, by } => self.seal(id, partition, by),
            PartitionControl::Adopt { partition, by, epoch_after, ref state } => {
                let found = self.hosted(partition).filter(|it| it.ownership.arrived_by == Some(by));
                found.map_or(Outcome::Misplaced, |found| found.adopt(id.term, epoch_after, state))
            }
            PartitionControl::Archive { partition, arrived_by, ref archive } => {
                let Some(found) = self.hosted(partition) else {
                    return Outcome::Archived(Err(ArchiveRefused::NotOwner));
                };
                Outcome::Archived(found.change_archive(arrived_by, archive))
            }
            PartitionControl::ImportStart { partition, by, log_start, ref archive } => {
                let found = self.hosted(partition).filter(|it| it.ownership.is_receiving(by));
                found.map_or(Outcome::Misplaced, |found| found.import_start(log_start, archive))
            }
            PartitionControl::Unseal { partition, by } => self.unseal(partition, by),
            PartitionControl::TakeOver { .. } => {
                unreachable!("simulated moves are too small for a handover: {control:?}")
            }
        }
    }

    fn partition(&mut self, id: PartitionId) -> Option<&mut PartitionModel> {
        self.hosted(id).filter(|found| found.ownership.is_open())
    }

    /// A partition, even if it is moving.
    fn hosted(&mut self, id: PartitionId) -> Option<&mut PartitionModel> {
        self.partitions.get_mut(&id).map(Arc::make_mut)
    }

    /// The epoch and sequence number that a producer would use next in a partition.
    pub(crate) fn next_sequence(&self, partition: PartitionId, producer: i64) -> NextSequence {
        let found = self.partitions.get(&partition);
        found.map_or_else(NextSequence::default, |found| found.next_sequence(producer))
    }

    /// The next offset of a partition.
    pub(crate) fn high_watermark(&self, partition: PartitionId) -> u64 {
        self.partitions.get(&partition).map_or(0, |found| found.high_watermark())
    }

    /// The log start and the high watermark of a partition, if it is hosted.
    pub(crate) fn progress(&self, partition: PartitionId) -> Option<(u64, u64)> {
        self.partitions.get(&partition).map(|found| (found.log_start(), found.high_watermark()))
    }

    /// The newest batch of a partition, as it is stored.
    pub(crate) fn last_batch(&self, partition: PartitionId) -> Option<Bytes> {
        self.partitions.get(&partition)?.last_batch()
    }

    /// Total size of the batches that a partition retains.
    pub(crate) fn kept_bytes(&self, partition: PartitionId) -> u64 {
        self.partitions.get(&partition).map_or(0, |found| found.kept_bytes())
    }

    /// The consumer groups.
    pub(crate) fn groups(&self) -> &Groups {
        &self.groups
    }

    /// Checks that no partition has regressed from an earlier state, unless it was closed and
    /// reopened in between.
    pub(crate) fn check_follows(&self, earlier: &Self) -> Result<(), String> {
        for (id, before) in &earlier.partitions {
            if let Some(now) = self.partitions.get(id) {
                now.check_follows(before).map_err(|error| format!("partition {id} {error}"))?;
            }
        }
        Ok(())
    }

    /// Compares the model with a real shard, byte for byte. `refused` classifies a failed disk
    /// read.
    pub(crate) fn compare(&self, shard: &SimView, refused: &dyn Fn(String) -> Stop) -> Step {
        let found = shard.partitions();
        let ids: Vec<PartitionId> = found.iter().map(|handle| handle.id()).collect();
        let open = self.partitions.iter().filter(|(_, model)| model.ownership.is_open());
        let (expected, models): (Vec<PartitionId>, Vec<_>) = open.map(|(id, it)| (*id, it)).unzip();
        check(ids == expected, || format!("hosts partitions {ids:?}, should host {expected:?}"))?;
        for (handle, model) in found.iter().zip(models) {
            let base = shard.leader_epoch(handle.id(), Term::new(0)).map(|epoch| epoch.get());
            model.compare(handle, base, refused)?;
        }
        let groups: Bytes = shard.groups().read(Groups::export);
        let expected = self.groups.export();
        check(groups == expected, || format!("groups are {groups:?}, should be {expected:?}"))
    }
}
