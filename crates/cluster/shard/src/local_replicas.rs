//! Tracks which replica of each shard is stored on this node. A node stores the data of at most one
//! replica of a shard, never a mix of two replicas.
//!
//! A replica id is never reused. One replica must not use another's data, because votes and
//! acknowledgements are tied to the replica id. An owner record therefore names the replica whose
//! data is on disk. Before another replica starts, all data of the previous replica is deleted:
//! journal, directories and rows. During the deletion the record names no owner, so after a crash
//! at any point the deletion is resumed.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quipu_journal::Journal;
use quipu_kv::{Key, KeyPrefix, KvError, Store, WriteBatch};
use quipu_partition::{PartitionCheckpoint, PartitionEnv};
use quipu_types::{MoveId, PartitionId, Progress, ReplicaId, ShardId};

use crate::layout::{clear_stages, generation_root};
use crate::ownership::Ownership;
use crate::row::{InvalidRow, PartitionRow, ShardRow};

/// The owner that is recorded while data is being deleted. No replica has this id.
const NO_OWNER: ReplicaId = ReplicaId::new(0);

/// Why local storage could not be prepared for a replica.
#[derive(Debug, thiserror::Error)]
pub enum LocalReplicasError {
    /// The tables cannot be read or written.
    #[error("the node's tables: {0}")]
    Kv(#[from] KvError),
    /// A row is damaged, or was written by a newer release.
    #[error(transparent)]
    Row(#[from] InvalidRow),
    /// A directory cannot be removed.
    #[error("remove a replica's directory: {0}")]
    Disk(#[from] std::io::Error),
    /// The replica lost its Raft state.
    #[error(
        "replica {replica} of shard {shard} was lost with this node's journal: replicas below \
         {first} are not opened here; waiting for the metadata to name its replacement"
    )]
    ReplicaLost {
        /// The shard.
        shard: ShardId,
        /// The replica that was requested.
        replica: ReplicaId,
        /// The node's replica id in the metadata group. Every replica that was assigned to the node
        /// after it received this id has a higher id.
        first: ReplicaId,
    },
    /// The journal has stopped.
    #[error("the journal has stopped")]
    Journal,
    /// The node is shutting down.
    #[error("the node is stopping")]
    Stopping,
}

/// The owner records of one node, and the storage that they describe.
#[derive(Clone)]
pub struct LocalReplicas {
    kv: Store,
    journal: Arc<Journal>,
    partitions: PartitionEnv,
    snapshot_dir: PathBuf,
    /// The lowest replica id that may be opened. Any replica with a lower id that was on this node
    /// has lost its Raft state.
    first: ReplicaId,
}

impl std::fmt::Debug for LocalReplicas {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LocalReplicas").finish_non_exhaustive()
    }
}

impl LocalReplicas {
    /// Uses the owner records in a node's tables. Replicas with ids below `first` are not opened.
    #[must_use]
    pub const fn new(
        kv: Store,
        journal: Arc<Journal>,
        partitions: PartitionEnv,
        snapshot_dir: PathBuf,
        first: ReplicaId,
    ) -> Self {
        Self { kv, journal, partitions, snapshot_dir, first }
    }

    /// Every shard that has data on this node, with the replica that owns the data.
    ///
    /// # Errors
    /// Fails if the tables cannot be read.
    pub fn residents(&self) -> Result<Vec<(ShardId, ReplicaId)>, LocalReplicasError> {
        residents(&self.kv)
    }

    /// Prepares local storage for a replica, first deleting any data of another replica. Blocks.
    ///
    /// # Errors
    /// [`LocalReplicasError`]. The whole call should be retried.
    pub fn claim(&self, shard: ShardId, replica: ReplicaId) -> Result<(), LocalReplicasError> {
        if replica < self.first {
            return Err(LocalReplicasError::ReplicaLost { shard, replica, first: self.first });
        }

        let owner_row = self.kv.get(&Key::ShardReplica(shard))?;
        match owner_row.map(|bytes| decode_owner(&bytes)).transpose()? {
            Some(known) if known == replica => return Ok(()),
            Some(known) => {
                tracing::info!(%shard, %known, %replica, "deleting another replica's data");
                self.evict(shard, &[])?;
            }
            None => {}
        }
        self.record_owner(shard, replica)
    }

    /// Deletes all data of a shard. `partitions` lists partitions that may not be in a checkpoint
    /// yet, each with the move that placed it on this shard. The shard must be closed. Blocks.
    ///
    /// # Errors
    /// [`LocalReplicasError`]. The whole call should be retried.
    pub fn evict(
        &self,
        shard: ShardId,
        partitions: &[(PartitionId, Option<MoveId>)],
    ) -> Result<(), LocalReplicasError> {
        self.record_owner(shard, NO_OWNER)?;
        quipu_failpoint::hit("shard.evict.noted");
        self.remove_journal(shard)?;
        quipu_failpoint::hit("shard.evict.journal-removed");

        let mut batch = WriteBatch::new();
        let mut dirs: Vec<(PartitionId, u32)> = partitions
            .iter()
            .map(|(partition, arrived_by)| (*partition, Ownership::first_generation(*arrived_by)))
            .collect();
        if let Some(bytes) = self.kv.get(&Key::ShardCheckpoint(shard))? {
            dirs.extend(ShardRow::decode(&bytes)?.garbage);
        }
        for (key, bytes) in self.kv.scan(KeyPrefix::PartitionCheckpoint(shard))? {
            let Key::PartitionCheckpoint(_, partition) = key else { return Err(InvalidRow.into()) };
            dirs.push((partition, PartitionRow::decode(&bytes)?.generation));
            batch.delete(&key);
        }

        for (key, _) in self.kv.scan(KeyPrefix::ConsumerGroups(shard))? {
            batch.delete(&key);
        }
        batch.delete(&Key::ShardCheckpoint(shard));
        batch.delete(&Key::ShardReplica(shard));

        clear_stages(&*self.partitions.disk, &self.snapshot_dir, shard)?;
        self.remove_dirs(shard, &dirs)?;
        quipu_failpoint::hit("shard.evict.dirs-removed");

        self.kv.write(batch)?;
        self.kv.flush()?;
        Ok(())
    }

    /// Durably records which replica owns the shard's data on this node.
    fn record_owner(&self, shard: ShardId, replica: ReplicaId) -> Result<(), LocalReplicasError> {
        let mut batch = WriteBatch::new();
        let bytes = Bytes::copy_from_slice(&replica.get().to_be_bytes());
        batch.put(&Key::ShardReplica(shard), bytes);
        self.kv.write(batch)?;
        self.kv.flush()?;
        Ok(())
    }

    fn remove_journal(&self, shard: ShardId) -> Result<(), LocalReplicasError> {
        self.journal.group(shard).remove();
        self.journal.flush().map_err(|_| LocalReplicasError::Journal)
    }

    fn remove_dirs(
        &self,
        shard: ShardId,
        dirs: &[(PartitionId, u32)],
    ) -> Result<(), LocalReplicasError> {
        let disk = &self.partitions.disk;
        let root = &self.partitions.root_dir;
        let mut parents = std::collections::BTreeSet::new();
        for (partition, generation) in dirs {
            let parent = generation_root(root, shard, *generation);
            let dir = parent.join(partition.to_string());
            if disk.exists(&dir)? {
                disk.remove_dir_all(&dir)?;
            }
            parents.insert(parent);
        }

        // Also flush the parents of directories that were already deleted, because an earlier
        // attempt may have crashed between the deletion and the flush.
        parents.insert(self.snapshot_dir.clone());
        for parent in parents {
            if disk.exists(&parent)? {
                disk.sync_dir(&parent)?;
            }
        }
        Ok(())
    }
}

/// The directories below `root` that hold records according to the checkpoints, each with the
/// offsets that it must hold.
///
/// # Errors
/// Fails if the tables cannot be read.
pub fn checkpointed_logs(
    kv: &Store,
    root: &Path,
) -> Result<Vec<(PathBuf, Progress)>, LocalReplicasError> {
    let mut logs = Vec::new();
    for (shard, _) in residents(kv)?.into_iter().filter(|(_, owner)| *owner != NO_OWNER) {
        for (key, bytes) in kv.scan(KeyPrefix::PartitionCheckpoint(shard))? {
            let Key::PartitionCheckpoint(_, partition) = key else { return Err(InvalidRow.into()) };
            let row = PartitionRow::decode(&bytes)?;
            let state = PartitionCheckpoint::decode(&row.checkpoint).map_err(|_| InvalidRow)?;
            let progress = Progress::new(state.local_start(), state.progress().high_watermark());
            if progress.log_start() < progress.high_watermark() {
                let parent = generation_root(root, shard, row.generation);
                logs.push((parent.join(partition.to_string()), progress));
            }
        }
    }
    Ok(logs)
}

fn residents(kv: &Store) -> Result<Vec<(ShardId, ReplicaId)>, LocalReplicasError> {
    let mut owners = Vec::new();
    for (key, bytes) in kv.scan(KeyPrefix::ShardReplicas)? {
        let Key::ShardReplica(shard) = key else { return Err(InvalidRow.into()) };
        owners.push((shard, decode_owner(&bytes)?));
    }
    Ok(owners)
}

fn decode_owner(bytes: &[u8]) -> Result<ReplicaId, InvalidRow> {
    let bytes: [u8; 8] = bytes.try_into().map_err(|_| InvalidRow)?;
    Ok(ReplicaId::new(u64::from_be_bytes(bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The scenario: a stale image still lists the lost replica, so the node is asked to open it.
    #[test]
    fn a_replica_that_lost_its_raft_state_is_not_opened() {
        let dir = tempfile::tempdir().unwrap();
        let disk = quipu_disk::real();
        let (journal, _) = Journal::open(
            Arc::clone(&disk),
            dir.path().join("journal"),
            quipu_journal::Config::default(),
            Arc::new(|reason| panic!("{reason}")),
        )
        .unwrap();
        let partitions = PartitionEnv {
            disk,
            root_dir: dir.path().join("partitions"),
            segment: quipu_segment::Config::default(),
        };
        let kv = Store::open(&dir.path().join("meta")).unwrap();
        let journal = Arc::new(journal);
        let snapshots = dir.path().join("snapshots");
        let residence = LocalReplicas::new(kv, journal, partitions, snapshots, ReplicaId::new(50));
        let shard = ShardId::new(1);
        let refused = residence.claim(shard, ReplicaId::new(49)).unwrap_err();
        assert!(matches!(refused, LocalReplicasError::ReplicaLost { .. }), "{refused}");
        assert_eq!(residence.residents().unwrap(), [], "no owner is recorded");
        residence.claim(shard, ReplicaId::new(51)).unwrap();
        assert_eq!(residence.residents().unwrap(), [(shard, ReplicaId::new(51))]);
    }
}
