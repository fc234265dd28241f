//! Computes the end offsets of a stopped replica's partitions from its checkpoint and its log.
//! `quipu recover` uses this to report what is missing before it changes anything.

use std::collections::BTreeMap;

use bytes::Bytes;
use quipu_kv::{Key, KeyPrefix, Store};
use quipu_partition::PartitionCheckpoint;
use quipu_types::{EntryId, Offset, PartitionId, ShardId};

use crate::bundle::{Bundle, Command, InvalidBundle, PartitionControl};
use crate::local_replicas::LocalReplicasError;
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
    partitions: BTreeMap<PartitionId, PartitionCheckpoint>,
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
            let state = PartitionCheckpoint::decode(&PartitionRow::decode(&bytes)?.checkpoint);
            partitions.insert(partition, state.map_err(|_| InvalidRow)?);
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
                    if let Some(state) = self.partitions.get_mut(&partition) {
                        state.follow(&batch);
                    }
                }
                Command::AppendIf { partition, check, batch } => {
                    if let Some(state) = self.partitions.get_mut(&partition) {
                        state.follow_if(check, &batch);
                    }
                }
                Command::Transaction { partition, command } => {
                    if let Some(state) = self.partitions.get_mut(&partition) {
                        state.follow_participant(command);
                    }
                }
                Command::Control(PartitionControl::Open { partition, .. }) => {
                    self.partitions.entry(partition).or_default();
                }
                Command::Control(PartitionControl::Close { partition, .. }) => {
                    self.partitions.remove(&partition);
                }
                Command::Control(PartitionControl::Adopt { partition, state, .. }) => {
                    // Apply also rejects a state that it cannot decode.
                    if let Ok(state) = PartitionCheckpoint::decode(&state) {
                        self.partitions.insert(partition, state);
                    }
                }
                // These commands change no end offset that readers see.
                Command::Import { .. }
                | Command::Control(_)
                | Command::Group(_)
                | Command::Queue { .. } => {}
            }
        }
        Ok(())
    }

    /// The offset that the next event of each partition would get.
    pub fn ends(&self) -> impl Iterator<Item = (PartitionId, Offset)> + '_ {
        self.partitions
            .iter()
            .map(|(partition, state)| (*partition, state.progress().high_watermark()))
    }
}
