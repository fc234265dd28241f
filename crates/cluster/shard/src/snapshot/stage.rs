//! The staging area, which holds a snapshot until it is complete and keeps an interrupted
//! transfer's data for the next one.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use parking_lot::{Mutex, MutexGuard};
use quipu_disk::{Disk, DiskFile, OpenMode, Writeback};
use quipu_types::record::ValidatedBatch;
use quipu_types::{LogIndex, Offset, PartitionId};

use super::chunk::InvalidChunk;

/// The only file of a stage: batches, each with its own checksum.
const FILE: &str = "batches";

/// A stage: a directory with the batches of one snapshot. It is referenced only from memory, so
/// after a crash it is garbage.
#[derive(Debug)]
pub(crate) struct Staged {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    file: Box<dyn DiskFile>,
    file_bytes: u64,
    writeback: Writeback,
    partitions: BTreeMap<PartitionId, StagedPartition>,
    /// Partitions that are transferred from their log start, regardless of any local data.
    full_copies: BTreeSet<PartitionId>,
}

/// The staged part of a partition: whole batches without a gap.
#[derive(Clone, Debug)]
pub(crate) struct StagedPartition {
    /// The log index of the entry that opened the partition. It distinguishes the instances of a
    /// partition that was closed and reopened.
    pub(crate) opened: LogIndex,
    /// The first offset that this replica was missing when the partition's first batch arrived.
    pub(crate) from: Offset,
    /// The offset after its last batch.
    pub(crate) end: Offset,
    pieces: Vec<Piece>,
}

/// The location of consecutive batches in the stage's file.
#[derive(Clone, Copy, Debug)]
struct Piece {
    position: u64,
    length: u32,
}

impl StagedPartition {
    /// An empty staged partition that starts at the first missing offset, `from`.
    pub(crate) const fn new(opened: LogIndex, from: Offset) -> Self {
        Self { opened, from, end: from, pieces: Vec::new() }
    }
}

impl Staged {
    /// Creates an empty stage.
    pub(crate) fn create(disk: Arc<dyn Disk>, dir: PathBuf) -> io::Result<Self> {
        disk.create_dir_all(&dir)?;
        let file = disk.open(&dir.join(FILE), OpenMode::CreateNew)?;
        let writeback = Writeback::default();
        let partitions = BTreeMap::new();
        Ok(Self {
            disk,
            dir,
            file,
            file_bytes: 0,
            writeback,
            partitions,
            full_copies: BTreeSet::new(),
        })
    }

    /// Appends batches that continue a partition's staged data up to `end`. `empty_partition` is
    /// the starting point if nothing of the partition is staged yet.
    pub(crate) fn push(
        &mut self,
        partition: PartitionId,
        empty_partition: StagedPartition,
        batches: &Bytes,
        end: Offset,
    ) -> io::Result<()> {
        let length = u32::try_from(batches.len()).map_err(io::Error::other)?;
        self.file.write_all_at(batches, self.file_bytes)?;
        quipu_failpoint::hit("shard.stage.write.after");

        let staged = self.partitions.entry(partition).or_insert(empty_partition);
        staged.pieces.push(Piece { position: self.file_bytes, length });
        staged.end = end;
        self.file_bytes += u64::from(length);
        self.writeback.advance(&*self.file, self.file_bytes);
        Ok(())
    }

    /// The size of the stage on disk.
    pub(crate) const fn bytes(&self) -> u64 {
        self.file_bytes
    }

    /// The staged part of a partition, if any.
    pub(crate) fn partition(&self, partition: PartitionId) -> Option<&StagedPartition> {
        self.partitions.get(&partition)
    }

    /// Drops the partitions that cannot be reused. Their bytes stay on disk until the stage is
    /// removed.
    pub(crate) fn retain(&mut self, is_reusable: impl Fn(PartitionId, &StagedPartition) -> bool) {
        self.partitions.retain(|partition, staged| is_reusable(*partition, staged));
    }

    /// Makes the next transfer copy a partition whole, and discards its staged data.
    pub(crate) fn require_full_copy(&mut self, partition: PartitionId) {
        self.partitions.remove(&partition);
        self.full_copies.insert(partition);
    }

    /// The partitions to transfer whole. None of their earlier local data is kept.
    pub(crate) const fn full_copies(&self) -> &BTreeSet<PartitionId> {
        &self.full_copies
    }

    /// Makes the stage durable, because the install may read it back after it was evicted from the
    /// page cache.
    pub(crate) fn flush(&self) -> io::Result<()> {
        quipu_failpoint::hit("shard.stage.flush.before");
        self.file.sync_all()?;
        quipu_failpoint::hit("shard.stage.sync-dir.before");
        self.disk.sync_dir(&self.dir)?;
        quipu_failpoint::hit("shard.stage.sync-dir.after");
        Ok(())
    }

    /// Returns a reader that reads the stage partition by partition.
    pub(crate) fn reader(&self) -> StageReader<'_> {
        StageReader {
            staged: self,
            partition: None,
            next_piece: 0,
            batches: Bytes::new(),
            pieces_read: 0,
        }
    }
}

impl Drop for Staged {
    /// Removes the stage, which is garbage whether it was installed or abandoned. If that fails,
    /// the next start removes it.
    fn drop(&mut self) {
        quipu_failpoint::hit("shard.stage.remove.before");
        if let Err(error) = self.disk.remove_dir_all(&self.dir) {
            tracing::warn!(dir = %self.dir.display(), %error, "cannot remove the staged snapshot");
        }
    }
}

/// The slot that holds a shard's stage from the first batch until the install. Data from an
/// interrupted transfer stays available to the next transfer, because every sender has the same
/// committed batches. The exception is records that compaction removed; see [`super::Receiver`].
/// Only the newest transfer may use the stage, and older transfers are rejected.
#[derive(Clone, Debug, Default)]
pub(crate) struct StagingSlot(Arc<Mutex<SlotState>>);

#[derive(Debug, Default)]
struct SlotState {
    staged: Option<Staged>,
    /// The number of the newest transfer.
    newest_transfer: u64,
    /// Whether the newest transfer is still running.
    is_used: bool,
    /// Whether a transfer did not fit on the disk, and none has completed since.
    lacks_space: bool,
}

/// A transfer's lease on the stage, valid until a newer transfer starts.
#[derive(Debug)]
pub(crate) struct SlotLease {
    staging_slot: StagingSlot,
    number: u64,
}

/// A newer transfer has taken over the stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("superseded by a newer transfer")]
pub(crate) struct Superseded;

impl StagingSlot {
    fn lock(&self) -> MutexGuard<'_, SlotState> {
        self.0.lock()
    }

    /// Starts a transfer, superseding any earlier one.
    pub(crate) fn begin(
        &self,
        create: impl FnOnce() -> io::Result<Staged>,
    ) -> io::Result<SlotLease> {
        let mut state = self.lock();
        if state.staged.is_none() {
            state.staged = Some(create()?);
        }
        state.newest_transfer += 1;
        state.is_used = true;
        Ok(SlotLease { staging_slot: self.clone(), number: state.newest_transfer })
    }

    /// Removes the data that an interrupted transfer left.
    pub(crate) fn clear(&self) {
        let mut state = self.lock();
        let abandoned_stage = if state.is_used { None } else { state.staged.take() };
        // Dropping a stage deletes its files, which must not happen under the lock.
        drop(state);
        drop(abandoned_stage);
    }
}

impl SlotLease {
    pub(crate) fn lacks_space(&self) -> bool {
        self.staging_slot.lock().lacks_space
    }

    pub(crate) fn set_lacks_space(&self, lacks_space: bool) {
        self.staging_slot.lock().lacks_space = lacks_space;
    }

    /// Runs `action` on the stage, unless this transfer was superseded.
    pub(crate) fn with<T>(&self, action: impl FnOnce(&mut Staged) -> T) -> Result<T, Superseded> {
        let mut state = self.staging_slot.lock();
        if state.newest_transfer != self.number {
            return Err(Superseded);
        }
        state.staged.as_mut().map(action).ok_or(Superseded)
    }

    /// Takes the stage out of the slot for installation.
    pub(crate) fn take_staged(&self) -> Result<Staged, Superseded> {
        let mut state = self.staging_slot.lock();
        let is_newest = state.newest_transfer == self.number;
        if is_newest { state.staged.take().ok_or(Superseded) } else { Err(Superseded) }
    }
}

impl Drop for SlotLease {
    fn drop(&mut self) {
        let mut state = self.staging_slot.lock();
        if state.newest_transfer == self.number {
            state.is_used = false;
        }
    }
}

/// Reads the batches of a stage, each partition's in order.
pub(crate) struct StageReader<'a> {
    staged: &'a Staged,
    partition: Option<PartitionId>,
    /// The index of the partition's next piece.
    next_piece: usize,
    batches: Bytes,
    /// The number of pieces read, across all partitions.
    pieces_read: usize,
}

/// Why a stage cannot be read back.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StageError {
    #[error("read stage: {0}")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Chunk(#[from] InvalidChunk),
}

impl StageReader<'_> {
    /// The next batch of a partition.
    pub(crate) fn next_of(
        &mut self,
        partition: PartitionId,
    ) -> Result<Option<ValidatedBatch>, StageError> {
        if self.partition != Some(partition) {
            assert!(
                self.batches.is_empty(),
                "a partition is read to its end before the next one is read"
            );
            self.partition = Some(partition);
            self.next_piece = 0;
        }

        while self.batches.is_empty() {
            let staged = self.staged.partition(partition);
            let Some(&Piece { position, length }) =
                staged.and_then(|it| it.pieces.get(self.next_piece))
            else {
                return Ok(None);
            };
            let mut bytes = BytesMut::zeroed(usize::try_from(length).map_err(io::Error::other)?);
            self.staged.file.read_exact_at(&mut bytes, position)?;
            self.batches = bytes.freeze();
            self.next_piece += 1;
            self.pieces_read += 1;
        }

        let batch = ValidatedBatch::split_first(&mut self.batches)
            .map_err(|error| InvalidChunk::new(error.to_string()))?;
        Ok(Some(batch))
    }

    /// Whether every batch was read.
    pub(crate) fn is_at_end(&self) -> bool {
        let piece_count: usize = self.staged.partitions.values().map(|it| it.pieces.len()).sum();
        self.batches.is_empty() && self.pieces_read == piece_count
    }
}
