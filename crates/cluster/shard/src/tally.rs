//! Computes the end offsets of a stopped replica's partitions from its checkpoint and its log.
//! `quipu recover` uses this to report what is missing before it changes anything.

use std::collections::BTreeMap;

use bytes::Bytes;
use quipu_kv::{Key, KeyPrefix, Store};
use quipu_partition::PartitionCheckpoint;
use quipu_types::{EntryId, Offset, PartitionId, ShardId};

use crate::bundle::{Bundle, Command, InvalidBundle, PartitionControl};
use crate::local_replicas::LocalReplicasError;
use crate::ownership::{Claim, Ownership, Stage};
use crate::row::{InvalidRow, PartitionRow, ShardRow};

/// The last entry in the checkpoint of each shard that has one.
///
/// # Errors
/// Fails if the tables cannot be read.
pub fn checkpoints(kv: &Store) -> Result<BTreeMap<ShardId, EntryId>, LocalReplicasError> {
    let mut last_entries = BTreeMap::new();
    for (key, bytes) in kv.scan(KeyPrefix::ShardCheckpoints)? {
        let Key::ShardCheckpoint(shard) = key else { return Err(InvalidRow.into()) };
        if let Some(applied) = ShardRow::decode(&bytes)?.applied {
            last_entries.insert(shard, applied);
        }
    }
    Ok(last_entries)
}

/// The state of one shard's partitions, advanced entry by entry as apply would advance it, but
/// without writing anything.
#[derive(Debug)]
pub struct Tally {
    partitions: BTreeMap<PartitionId, TalliedPartition>,
}

#[derive(Debug, Default)]
struct TalliedPartition {
    ownership: Ownership,
    state: PartitionCheckpoint,
}

impl Tally {
    /// The partitions as of the last checkpoint.
    ///
    /// # Errors
    /// Fails if the tables cannot be read.
    pub fn open(kv: &Store, shard: ShardId) -> Result<Self, LocalReplicasError> {
        let mut partitions = BTreeMap::new();
        for (key, bytes) in kv.scan(KeyPrefix::PartitionCheckpoint(shard))? {
            let Key::PartitionCheckpoint(_, partition) = key else { return Err(InvalidRow.into()) };
            let row = PartitionRow::decode(&bytes)?;
            let state = PartitionCheckpoint::decode(&row.checkpoint).map_err(|_| InvalidRow)?;
            partitions.insert(partition, TalliedPartition { ownership: row.ownership, state });
        }
        Ok(Self { partitions })
    }

    /// Advances the partitions by one entry that follows the checkpoint.
    ///
    /// # Errors
    /// Fails if the entry is not a bundle.
    pub fn follow(&mut self, entry: Bytes) -> Result<(), InvalidBundle> {
        for command in Bundle::decode(entry)?.commands {
            match command {
                Command::Append { partition, batch } => {
                    if let Some(state) = self.served_state_mut(partition) {
                        state.follow(&batch);
                    }
                }
                Command::AppendIf { partition, check, batch } => {
                    if let Some(state) = self.served_state_mut(partition) {
                        state.follow_if(check, &batch);
                    }
                }
                Command::Transaction { partition, command } => {
                    if let Some(state) = self.served_state_mut(partition) {
                        state.follow_participant(command);
                    }
                }
                Command::Queue { partition, command } => {
                    if let Some(state) = self.served_state_mut(partition) {
                        state.follow_queues(&command);
                    }
                }
                Command::Control(control) => self.follow_control(&control),
                // These commands change no end offset that readers see.
                Command::Import { .. } | Command::Group(_) => {}
            }
        }
        Ok(())
    }

    /// The state of a partition that accepts appends.
    fn served_state_mut(&mut self, partition: PartitionId) -> Option<&mut PartitionCheckpoint> {
        let hosted = self.partitions.get_mut(&partition)?;
        if hosted.ownership.is_open() { Some(&mut hosted.state) } else { None }
    }

    /// Ignores a command that is repeated or belongs to another move, as apply does.
    fn follow_control(&mut self, control: &PartitionControl) {
        match *control {
            PartitionControl::Open { partition, .. } => {
                self.partitions.entry(partition).or_default();
            }
            PartitionControl::Close { partition, arrived_by } => {
                if let Some(hosted) = self.partitions.get(&partition)
                    && hosted.ownership.arrived_by == arrived_by
                {
                    self.partitions.remove(&partition);
                }
            }
            PartitionControl::Receive { partition, by, .. } => {
                let hosted = self.partitions.get(&partition);
                if hosted.is_none_or(|hosted| hosted.ownership.claim(by) == Claim::Replaces) {
                    let ownership = Ownership::receiving(by);
                    let state = PartitionCheckpoint::default();
                    self.partitions.insert(partition, TalliedPartition { ownership, state });
                }
            }
            PartitionControl::Seal { partition, by } => {
                if let Some(hosted) = self.partitions.get_mut(&partition)
                    && hosted.ownership.is_open()
                    && hosted.ownership.arrived_by.is_none_or(|arrived_by| arrived_by < by)
                {
                    hosted.ownership.stage = Stage::Sealed(by);
                }
            }
            PartitionControl::Unseal { partition, by } => {
                if let Some(hosted) = self.partitions.get_mut(&partition)
                    && hosted.ownership.stage == Stage::Sealed(by)
                {
                    hosted.ownership.stage = Stage::Open;
                }
            }
            // Apply also checks that the copy is complete. The tally does not follow the copy, and
            // assumes that it is.
            PartitionControl::Adopt { partition, by, ref state, .. } => {
                if let Some(hosted) = self.partitions.get_mut(&partition)
                    && hosted.ownership.is_receiving(by)
                    && let Ok(state) = PartitionCheckpoint::decode(state)
                {
                    hosted.ownership.stage = Stage::Open;
                    hosted.state = state;
                }
            }
            // A trim changes the queues, and thus whether their later commands append markers.
            PartitionControl::Trim { partition, to } => {
                if let Some(state) = self.served_state_mut(partition) {
                    state.follow_trim(to);
                }
            }
            PartitionControl::TrimUnlessHeld { partition, to, ref declared } => {
                if let Some(state) = self.served_state_mut(partition)
                    && state.floor(declared).is_none_or(|floor| to <= floor.offset)
                {
                    state.follow_trim(to);
                }
            }
            PartitionControl::Cut { .. }
            | PartitionControl::TakeOver { .. }
            | PartitionControl::Archive { .. }
            | PartitionControl::ImportStart { .. } => {}
        }
    }

    /// The offset that the next event of each partition would get.
    pub fn ends(&self) -> impl Iterator<Item = (PartitionId, Offset)> + '_ {
        self.partitions
            .iter()
            .map(|(partition, hosted)| (*partition, hosted.state.progress().high_watermark()))
    }
}
