//! Checkpoints: make all applied state durable atomically.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_consensus::AppliedState;
use quipu_disk::Disk;
use quipu_kv::{Key, Store, WriteBatch};
use quipu_partition::{Flush, StorageError};
use quipu_types::{PartitionId, ShardId};

use super::{PartitionEntry, ShardStateMachine};
use crate::layout::generation_root;
use crate::row::{PartitionRow, ShardRow};
use crate::table::AppliedTotals;

/// Maximum number of partitions flushed concurrently.
const FLUSH_THREADS: usize = 32;
/// Minimum number of partitions per flush thread. Starting a thread for fewer partitions is not
/// worthwhile.
const FLUSH_SHARE_MIN: usize = 4;

/// Why a checkpoint failed. The error is fatal for the process.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CheckpointError {
    #[error("flush partition {partition}: {reason}")]
    Partition { partition: PartitionId, reason: String },
    #[error(transparent)]
    Kv(#[from] quipu_kv::KvError),
}

/// A checkpoint in progress, with the work that follows once it is durable.
pub(super) struct PendingCheckpoint {
    state: AppliedState,
    /// The flushed partitions and their directory generations.
    partitions: Vec<(PartitionId, u32)>,
    /// The directories that the checkpoint no longer references.
    garbage: BTreeSet<(PartitionId, u32)>,
    covered: AppliedTotals,
}

/// The part of a checkpoint that is written concurrently with further applies.
struct Job {
    flushes: Vec<(PartitionId, Flush)>,
    rows: WriteBatch,
    kv: Store,
}

impl Job {
    /// Flushes the changed partitions, then writes all rows in one batch. After a crash, either the
    /// old or the new checkpoint exists, never a mixture.
    fn run(self) -> Result<(), CheckpointError> {
        in_parallel(self.flushes, |(partition, flush)| {
            flush.run().map_err(|error| flush_error(partition, &error))
        })?;

        quipu_failpoint::hit("shard.checkpoint.segments-flushed");
        self.kv.write(self.rows)?;
        quipu_failpoint::hit("shard.checkpoint.rows-written");
        self.kv.flush()?;
        quipu_failpoint::hit("shard.checkpoint.rows-flushed");
        Ok(())
    }
}

impl ShardStateMachine {
    /// Makes the applied state durable synchronously.
    pub(super) fn make_durable(&mut self, state: &AppliedState) -> Result<(), CheckpointError> {
        let job = self.prepare_checkpoint(state)?;
        job()?;
        if let Some(removal) = self.complete_checkpoint() {
            removal.run();
        }
        Ok(())
    }

    /// Writes the changed partitions to their files and captures the rows. The returned job makes
    /// them durable.
    pub(super) fn prepare_checkpoint(
        &mut self,
        state: &AppliedState,
    ) -> Result<impl FnOnce() -> Result<(), CheckpointError> + Send + use<>, CheckpointError> {
        quipu_failpoint::hit("shard.checkpoint.before");
        self.forget_removed();
        self.include_release_requests();
        let flushes = self.begin_flushes()?;

        let mut rows = WriteBatch::new();
        let mut partitions = Vec::new();
        for (partition, hosted) in self.hosted.iter_mut().filter(|(_, hosted)| hosted.is_changed())
        {
            let row = hosted.build_row().map_err(|error| flush_error(*partition, &error))?;
            rows.put(&Key::PartitionCheckpoint(self.shard, *partition), row.encode());
            hosted.is_row_stale = false;
            partitions.push((*partition, hosted.generation));
        }

        debug_assert!(
            !self.hosted.values().any(PartitionEntry::is_changed),
            "a checkpoint has the row of every changed partition"
        );

        for (partition, _) in &self.garbage {
            if !self.hosted.contains_key(partition) {
                rows.delete(&Key::PartitionCheckpoint(self.shard, *partition));
            }
        }

        self.put_group_rows(&mut rows);

        let row = ShardRow::new(state, self.garbage.iter().copied().collect());
        rows.put(&Key::ShardCheckpoint(self.shard), row.encode());

        let garbage = self.garbage.clone();
        let covered = self.env.debt.totals();
        self.pending_checkpoint =
            Some(PendingCheckpoint { state: state.clone(), partitions, garbage, covered });
        let job = Job { flushes, rows, kv: self.env.kv.clone() };
        Ok(move || job.run())
    }

    /// Includes the partitions that are to release segments, even if no entry has changed them.
    fn include_release_requests(&mut self) {
        for hosted in self.hosted.values_mut() {
            if hosted.partition.has_release_request() {
                hosted.state = None;
                hosted.is_row_stale = true;
            }
        }
    }

    /// Adds the rows of the consumer groups that changed since the last checkpoint.
    fn put_group_rows(&self, rows: &mut WriteBatch) {
        self.env.groups.write(|groups| {
            for (group, row) in groups.stale_rows() {
                let key = Key::ConsumerGroup(self.shard, group.text().into());
                match row {
                    Some(row) => rows.put(&key, row),
                    None => rows.delete(&key),
                }
            }
            // It is safe to mark the groups as durable before the rows are flushed, because this
            // state machine stops if the flush fails.
            groups.note_durable();
        });
    }

    /// Completes a checkpoint that has become durable. Data that only the previous checkpoint
    /// needed can now be removed.
    pub(super) fn complete_checkpoint(&mut self) -> Option<Removal> {
        let pending_checkpoint = self.pending_checkpoint.take()?;
        for (partition, generation) in &pending_checkpoint.partitions {
            if let Some(hosted) = self.hosted.get_mut(partition)
                && hosted.generation == *generation
            {
                hosted.partition.checkpoint_is_durable();
            }
        }

        self.durable = pending_checkpoint.state;
        self.env.debt.subtract(pending_checkpoint.covered);
        self.env.metrics.checkpoint_partitions.record(pending_checkpoint.partitions.len() as f64);
        quipu_failpoint::hit("shard.checkpoint.after");
        Some(self.removal(&pending_checkpoint.garbage))
    }

    /// Writes the partitions that changed into their files, several at a time.
    fn begin_flushes(&mut self) -> Result<Vec<(PartitionId, Flush)>, CheckpointError> {
        let changed = self.hosted.iter_mut().filter(|(_, hosted)| hosted.is_changed());
        let flushes = in_parallel(changed.collect(), |(partition, hosted)| {
            let flush = hosted.begin_state().map_err(|error| flush_error(*partition, &error))?;
            Ok(flush.map(|flush| (*partition, flush)))
        })?;
        Ok(flushes.into_iter().flatten().collect())
    }

    /// Prepares the removal of the directories in `unreferenced`, which the durable checkpoint no
    /// longer references.
    pub(super) fn removal(&self, unreferenced: &BTreeSet<(PartitionId, u32)>) -> Removal {
        debug_assert!(
            self.garbage.iter().all(|(partition, generation)| self
                .hosted
                .get(partition)
                .is_none_or(|hosted| hosted.generation != *generation)),
            "a directory in use is never removed"
        );

        Removal {
            disk: Arc::clone(&self.env.partitions.disk),
            root: self.env.partitions.root_dir.clone(),
            shard: self.shard,
            dirs: self.garbage.intersection(unreferenced).copied().collect(),
            removed: Arc::clone(&self.removed),
        }
    }

    /// Drops the removed directories from the garbage list.
    pub(super) fn forget_removed(&mut self) {
        for dir in std::mem::take(&mut *self.removed.lock()) {
            self.garbage.remove(&dir);
        }
    }
}

/// Directories to remove in the background, because deleting large files is slow and applies need
/// not wait for it.
pub(super) struct Removal {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    shard: ShardId,
    dirs: Vec<(PartitionId, u32)>,
    removed: Arc<Mutex<Vec<(PartitionId, u32)>>>,
}

impl Removal {
    /// Removes the directories. A failed removal is retried after the next checkpoint, or at the
    /// next start.
    pub(super) fn run(self) {
        let mut parents = BTreeMap::new();
        for (partition, generation) in self.dirs {
            let parent = generation_root(&self.root, self.shard, generation);
            let dir = parent.join(partition.to_string());
            let removed_dirs = parents.entry(parent).or_insert_with(Vec::new);
            // If the lookup fails, the directory may still exist.
            if self.disk.exists(&dir).unwrap_or(true) {
                quipu_failpoint::hit("shard.garbage.remove.before");
                let removed = self.disk.remove_dir_all(&dir);
                quipu_failpoint::hit("shard.garbage.remove.after");
                if let Err(error) = removed {
                    let dir = dir.display();
                    tracing::warn!(%dir, %error, "cannot remove the directory of a closed partition");
                    continue;
                }
            }
            removed_dirs.push((partition, generation));
        }

        for (parent, removed_dirs) in parents {
            // The next checkpoint no longer lists the removed directories as garbage, so their
            // removal must be durable before that checkpoint is written.
            // A parent that does not exist has nothing to flush.
            if let Err(error) = self.disk.sync_dir(&parent)
                && self.disk.exists(&parent).unwrap_or(true)
            {
                tracing::warn!(dir = %parent.display(), %error, "cannot flush the removal");
                continue;
            }
            self.removed.lock().extend(removed_dirs);
        }
    }
}

/// Runs `work` on every item, on several threads. This speeds up flushes, because a flush mostly
/// waits for the disk and the file system combines concurrent flushes.
///
/// The calling thread works too, so the work is done even if the system refuses to start a thread.
fn in_parallel<T: Send, U: Send>(
    items: Vec<T>,
    work: impl Fn(T) -> Result<U, CheckpointError> + Sync,
) -> Result<Vec<U>, CheckpointError> {
    let threads = items.len().div_ceil(FLUSH_SHARE_MIN).min(FLUSH_THREADS);
    let items = Mutex::new(items.into_iter());
    let next_item = || items.lock().next();
    let run_share = || std::iter::from_fn(next_item).map(&work).collect::<Result<Vec<U>, _>>();

    std::thread::scope(|scope| {
        let start_helper = |_| std::thread::Builder::new().spawn_scoped(scope, run_share).ok();
        let helpers: Vec<_> = (1..threads).map_while(start_helper).collect();

        let mut results = run_share()?;
        for helper in helpers {
            results.extend(helper.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
        }
        Ok(results)
    })
}

fn flush_error(partition: PartitionId, error: &impl std::fmt::Display) -> CheckpointError {
    CheckpointError::Partition { partition, reason: error.to_string() }
}

impl PartitionEntry {
    /// Whether its row has to be written again.
    fn is_changed(&self) -> bool {
        self.is_row_stale || self.partition.is_dirty()
    }

    /// The partition's encoded state, after flushing all data that it refers to.
    fn flush_and_encode_state(&mut self) -> Result<Bytes, StorageError> {
        if let Some(flush) = self.begin_state()? {
            flush.run().map_err(|error| StorageError::Log(error.into()))?;
        }
        Ok(self.state.clone().expect("begin_state has set the state"))
    }

    /// Encodes the partition's state, and returns the flush that it still requires.
    fn begin_state(&mut self) -> Result<Option<Flush>, StorageError> {
        if self.state.is_some() && !self.partition.is_dirty() {
            return Ok(None);
        }

        let (state, flush) = self.partition.begin_checkpoint()?;
        // The partition now considers itself clean, but its row still has to be written.
        self.is_row_stale = true;
        self.state = Some(state.encode());
        Ok(Some(flush))
    }

    fn build_row(&mut self) -> Result<PartitionRow, StorageError> {
        Ok(PartitionRow {
            checkpoint: self.flush_and_encode_state()?,
            opened: self.opened,
            epoch_base: self.epoch_base,
            config: self.config,
            ownership: self.ownership,
            generation: self.generation,
        })
    }
}
