//! The read side of a partition.

mod checksum;
mod committed;
mod expiry;
mod tiers;

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;
use quipu_delivery::Queues;
use quipu_segment::{
    CompactionReport, CompactionRule, Eraser, Extent, HandoverError, Hold, Prefix, Repair,
    RepairError, SegmentReader,
};
use quipu_types::record::BatchHeader;
use quipu_types::{Offset, OffsetGaps, PartitionId, Progress, QueueId, TimestampMs};
use tokio::sync::watch;

use crate::archive::{ArchiveHold, ColdLog, Miss, Section, SharedArchive};
use crate::error::ReadError;
use crate::floor::{Floor, Held, HeldByStream};
use crate::retention::{self, SealRule};
pub(crate) use committed::SharedTransactions;
use committed::StableView;
use tiers::Limit;

/// Reads a partition. Clones are cheap and never wait for apply; calls block on the disk.
#[derive(Clone, Debug)]
pub struct PartitionHandle {
    pub(crate) shared: Arc<Shared>,
}

/// What the handles of a partition share. A node has one for each replica, even an unused one.
#[derive(Debug)]
pub(crate) struct Shared {
    id: PartitionId,
    published: watch::Receiver<Progress>,
    queues: watch::Receiver<Arc<Queues>>,
    pub(crate) transactions: SharedTransactions,
    pub(crate) archive: Arc<SharedArchive>,
    cold: Arc<ColdLog>,
    log: SegmentReader,
    gaps: RwLock<OffsetGaps>,
    held: RwLock<Option<Held>>,
    held_by_stream: RwLock<Option<HeldByStream>>,
}

impl PartitionHandle {
    pub(crate) fn new(
        id: PartitionId,
        published: watch::Receiver<Progress>,
        queues: watch::Receiver<Arc<Queues>>,
        transactions: SharedTransactions,
        archive: SharedArchive,
        log: SegmentReader,
        gaps: OffsetGaps,
    ) -> Self {
        let archive = Arc::new(archive);
        let cold = ColdLog::new(id, Arc::clone(&archive), published.clone());
        let shared = Shared {
            id,
            published,
            queues,
            transactions,
            archive,
            cold,
            log,
            gaps: RwLock::new(gaps),
            held: RwLock::new(None),
            held_by_stream: RwLock::new(None),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Which partition this is.
    #[must_use]
    pub fn id(&self) -> PartitionId {
        self.shared.id
    }

    /// The published progress, which bounds what readers can see.
    #[must_use]
    pub fn progress(&self) -> Progress {
        *self.shared.published.borrow()
    }

    /// The offsets that restores have left unused.
    #[must_use]
    pub fn gaps(&self) -> OffsetGaps {
        self.shared.gaps.read().clone()
    }

    pub(crate) fn set_gaps(&self, gaps: OffsetGaps) {
        *self.shared.gaps.write() = gaps;
    }

    /// The archived objects, as published. While the replica skips to the end of the archive, that
    /// end may exceed the published high watermark.
    #[must_use]
    pub fn archive(&self) -> Arc<Section> {
        self.shared.archive.section()
    }

    /// The offset below which this replica relies on the archive, or 0. It rises before segments
    /// are deleted, and never exceeds the end of a later [`Self::archive`].
    #[must_use]
    pub fn released_end(&self) -> Offset {
        self.shared.archive.released_end()
    }

    /// Whether the read was of this copy of the partition. A node can have two during a move.
    #[must_use]
    pub fn is_source_of(&self, miss: &Miss) -> bool {
        Arc::ptr_eq(miss.archive(), &self.shared.archive)
    }

    /// The first retained offset that this replica reads from its segments.
    #[must_use]
    pub fn local_start(&self) -> Offset {
        let progress = self.progress();
        self.released_end().clamp(progress.log_start(), progress.high_watermark())
    }

    /// The offset below which segments may be released.
    #[must_use]
    pub fn releasable_end(&self) -> Offset {
        self.shared.archive.releasable_end()
    }

    /// Whether a [`Self::release`] waits for a checkpoint.
    #[must_use]
    pub fn is_releasing(&self) -> bool {
        self.shared.archive.requested_end() > self.released_end()
    }

    /// Requests the deletion of the sealed segments below `to` that are completely archived. It
    /// happens when the next checkpoint is durable, or a later one while a [`Hold`] needs them.
    pub fn release(&self, to: Offset) {
        let to = to.min(self.releasable_end());
        let extents = self.shared.log.extents();
        if let Some(last) = extents.iter().rfind(|extent| extent.is_sealed && extent.next <= to) {
            self.shared.archive.request_release(last.next);
        }
    }

    /// Notifies when the published progress changes. The channel closes when the partition is
    /// closed.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Progress> {
        self.shared.published.clone()
    }

    /// The queues as applied so far, which may be ahead of the published progress. A clone of the
    /// receiver is notified of changes.
    ///
    /// Apply waits while the value is borrowed, and copies the state while a clone of the `Arc`
    /// exists.
    #[must_use]
    pub fn queues(&self) -> &watch::Receiver<Arc<Queues>> {
        &self.shared.queues
    }

    /// Reads whole stored batches, starting with the one that contains `from` and ending below the
    /// published high watermark. They include open and aborted transactions; see
    /// [`Self::read_committed`].
    ///
    /// Returns at least one batch, even if it exceeds `bytes_max`, and none if `from` is the high
    /// watermark. The first batch may begin before `from`, or even before the log start; readers
    /// skip those records. A read of the archive ends at the first block that is not in memory.
    ///
    /// # Errors
    /// [`ReadError::OffsetOutOfRange`] below the log start and above the high watermark.
    /// [`ReadError::Cold`] if a piece of the archive must be loaded first.
    pub fn read(&self, from: Offset, bytes_max: usize) -> Result<Vec<Bytes>, ReadError> {
        let progress = self.progress();
        check_range(from, progress)?;
        let batches = self.read_stored(from, progress.high_watermark(), Limit::Soft(bytes_max))?;
        debug_assert!(is_published(&batches, progress));
        Ok(batches)
    }

    /// Like [`Self::read`], but returns nothing if the first batch exceeds `bytes_max`. That case
    /// costs little more than reading the batch header.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn read_within(&self, from: Offset, bytes_max: usize) -> Result<Vec<Bytes>, ReadError> {
        let progress = self.progress();
        check_range(from, progress)?;
        let batches = self.read_stored(from, progress.high_watermark(), Limit::Hard(bytes_max))?;
        debug_assert!(is_published(&batches, progress));
        Ok(batches)
    }

    /// Like [`Self::read_committed`], but only from memory. Returns `None` if a disk read may be
    /// needed. Never blocks, so a tail read does not need a blocking thread.
    ///
    /// # Errors
    /// [`ReadError::OffsetOutOfRange`], as for `read`.
    pub fn read_in_memory(
        &self,
        from: Offset,
        bytes_max: usize,
    ) -> Result<Option<Vec<Bytes>>, ReadError> {
        let StableView { progress, last_stable, .. } = self.stable_view();
        check_range(from, progress)?;
        if from >= last_stable {
            return Ok(Some(Vec::new()));
        }

        let Some(batches) = self.shared.log.read_in_memory(from, last_stable, bytes_max) else {
            return Ok(None);
        };
        debug_assert!(is_published(&batches, progress));

        // Checking whether a transactional batch is aborted may need the disk.
        let has_transactional = batches
            .iter()
            .any(|batch| BatchHeader::decode(batch).is_none_or(|header| header.is_transactional()));
        if has_transactional {
            return Ok(None);
        }
        Ok(Some(batches))
    }

    /// Like [`Self::checksum`], for a compacted partition. Covers only the newest committed record of
    /// each key, because replicas compact independently.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn key_checksum(&self, keys_max: usize) -> Result<(Progress, u32), ReadError> {
        let StableView { progress, last_stable, transactions } = self.stable_view();
        let from = progress.log_start();
        let crc = self
            .shared
            .log
            .key_checksum(from, last_stable, keys_max, &self.aborted_check(transactions))
            .map_err(|error| self.map_read_error(error, from))?;
        Ok((progress, crc))
    }

    /// Runs a round of compaction if one is due; see `quipu_segment::SegmentReader::compact`. It
    /// stops at the last stable offset of the durable checkpoint, because a transaction that has
    /// ended since then may be aborted by a recovery from that checkpoint.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn compact(&self, rule: CompactionRule) -> Result<CompactionReport, ReadError> {
        let StableView { progress, last_stable, transactions } = self.stable_view();
        let until = rule.until.min(last_stable).min(self.shared.transactions.durable_last_stable());
        let rule = CompactionRule { until, ..rule };
        self.shared
            .log
            .compact(&rule, &self.aborted_check(transactions))
            .map_err(|error| self.map_read_error(error, progress.log_start()))
    }

    /// Access to the partition's files, for an erasure.
    #[must_use]
    pub fn eraser(&self) -> Eraser {
        Eraser::new(self.shared.log.clone())
    }

    /// Reads stored batches for a replica that lost them, starting with the batch that begins at
    /// `from` and ending below `until` and the published high watermark. Reads whatever the files
    /// still contain, even below the log start.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn copy_range(
        &self,
        from: Offset,
        until: Offset,
        bytes_max: usize,
    ) -> Result<Vec<Bytes>, ReadError> {
        let until = until.min(self.progress().high_watermark());
        self.read_stored(from, until, Limit::Soft(bytes_max))
    }

    /// Prevents deletion of the partition's files while they are being copied, even of files that
    /// retention would otherwise delete.
    #[must_use]
    pub fn hold(&self) -> Hold {
        self.shared.log.hold()
    }

    /// The lowest offset that any [`Hold`] needs.
    #[must_use]
    pub fn held_start(&self) -> Option<Offset> {
        self.shared.log.held_start()
    }

    /// Whether a [`Hold`] prevents the deletion of the segments below `end`.
    #[must_use]
    pub fn is_held_below(&self, end: Offset) -> bool {
        self.shared.log.is_held_below(end)
    }

    /// Like [`Self::hold`], for the archived objects from `start` on.
    #[must_use]
    pub fn hold_archive(&self, start: Offset) -> ArchiveHold {
        self.shared.archive.hold(start)
    }

    /// Whether a [`Hold`] or an [`ArchiveHold`] exists.
    #[must_use]
    pub fn is_copied(&self) -> bool {
        self.eraser().is_held() || self.shared.archive.held_start().is_some()
    }

    /// The first offset that the archive must keep: the log start, unless a hold is lower.
    #[must_use]
    pub fn kept_start(&self) -> Offset {
        self.shared.cold.kept_start()
    }

    /// One unreadable offset in each segment that was found damaged when the partition was opened.
    #[must_use]
    pub fn damaged_at_open(&self) -> &[Offset] {
        self.shared.log.damaged_at_open()
    }

    /// The local segments, oldest first.
    #[must_use]
    pub fn extents(&self) -> Vec<Extent> {
        self.shared.log.extents()
    }

    /// The segment that holds an offset.
    #[must_use]
    pub fn extent_of(&self, offset: Offset) -> Option<Extent> {
        let extents = self.shared.log.extents();
        extents.into_iter().find(|extent| extent.base <= offset && offset < extent.next)
    }

    /// If the segment that contains `at` is still active, makes the next append seal it. Only a
    /// sealed segment can be repaired.
    pub fn want_seal(&self, at: Offset) {
        self.shared.log.want_seal(at);
    }

    /// Starts repairing the damaged segment that contains `at`; see the method of the same name on
    /// `quipu_segment::SegmentReader`.
    ///
    /// # Errors
    /// Fails if the replacement file cannot be created.
    pub fn repair(&self, at: Offset) -> Result<Option<Repair>, RepairError> {
        self.shared.log.repair(at)
    }

    /// Starts replacing the stored data up to offset `at` with another replica's copy; see
    /// `quipu_segment::SegmentReader::copy_prefix`.
    ///
    /// # Errors
    /// Fails if a file cannot be read or created.
    pub fn copy_prefix(&self, at: Offset) -> Result<Prefix, RepairError> {
        self.shared.log.copy_prefix(at)
    }

    /// Hands the files up to `until` over to the given partition, which must be empty and on the
    /// same disk, for [`crate::Partition::take_over`]; see
    /// `quipu_segment::SegmentReader::hand_over`. Returns the log start. The handed-over data is
    /// complete from that offset on.
    ///
    /// # Errors
    /// [`HandoverError`]. Neither partition is changed.
    pub fn hand_over(&self, target: &Self, until: Offset) -> Result<Offset, HandoverError> {
        self.shared.log.hand_over(&target.shared.log, until)?;

        // Checked afterwards, because a release may run concurrently.
        let log_start = self.progress().log_start();
        let released_end = self.released_end();
        if released_end > log_start {
            return Err(HandoverError::Released { until: released_end });
        }
        Ok(log_start)
    }

    /// Whether a sealed segment ends exactly at `offset`.
    #[must_use]
    pub fn is_cut_at(&self, offset: Offset) -> bool {
        self.shared.log.extents().iter().any(|extent| extent.is_sealed && extent.next == offset)
    }

    /// The first stored offset. It is at or below the local start.
    #[must_use]
    pub fn first_offset(&self) -> Offset {
        let first = self.shared.log.extents().first().map(|extent| extent.base);
        first.unwrap_or_else(|| self.progress().high_watermark())
    }

    /// Bytes of the segments that hold anything in `[from, until)`.
    #[must_use]
    pub fn bytes_between(&self, from: Offset, until: Offset) -> u64 {
        self.shared
            .log
            .extents()
            .into_iter()
            .filter(|extent| extent.next > from && extent.base < until)
            .map(|extent| extent.bytes)
            .sum()
    }

    /// See [`Floor::of`].
    #[must_use]
    pub fn floor(&self, declared: &[(QueueId, Offset)]) -> Option<Floor> {
        let log = self.progress();
        Floor::of(&self.shared.queues.borrow(), declared, log)
    }

    /// What the last call of [`Self::retention_cut`] kept because of the floor.
    #[must_use]
    pub fn held(&self) -> Option<Held> {
        *self.shared.held.read()
    }

    /// What the last pass of retention kept because of a stream.
    #[must_use]
    pub fn held_by_stream(&self) -> Option<HeldByStream> {
        *self.shared.held_by_stream.read()
    }

    /// Sets [`Self::held_by_stream`].
    pub fn set_held_by_stream(&self, held: Option<HeldByStream>) {
        *self.shared.held_by_stream.write() = held;
    }

    /// Whether the log start lies inside a sealed segment, so that [`Self::shorten`] can reclaim
    /// the space before it.
    #[must_use]
    pub fn has_trimmed_prefix(&self) -> bool {
        self.shared.log.has_trimmed_prefix()
    }

    /// Reclaims the disk space trimmed from the first segment, if the gain justifies copying the
    /// rest; see `quipu_segment::SegmentReader::shorten`. Returns the bytes freed.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn shorten(&self) -> Result<u64, ReadError> {
        self.shared
            .log
            .shorten(retention::FREED_BYTES_MIN)
            .map_err(|error| self.map_read_error(error, self.progress().log_start()))
    }

    /// Whether the active segment should be sealed although it is idle; see
    /// [`retention::wants_seal`]. The first call after a restart may scan the segment.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn wants_seal(&self, rule: SealRule, now: TimestampMs) -> Result<bool, ReadError> {
        let Some(active) = self.active_extent() else { return Ok(false) };
        if active.max_timestamp.is_none() && active.bytes <= rule.bytes && rule.age_ms.is_some() {
            let from = self.progress().log_start();
            self.shared
                .log
                .index_active_segment()
                .map_err(|error| self.map_read_error(error, from))?;
        }

        let start = self.progress().log_start();
        Ok(self
            .active_extent()
            .is_some_and(|active| retention::wants_seal(&active, start, rule, now)))
    }

    /// The active segment, unless it is empty.
    fn active_extent(&self) -> Option<Extent> {
        self.shared.log.extents().last().copied().filter(|last| !last.is_sealed)
    }

    /// Bytes of the partition's segments.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.shared.log.size_bytes()
    }

    /// Converts a segment read error. It takes into account that the log may have been trimmed, or
    /// the partition deleted, during the read.
    fn map_read_error(&self, error: quipu_segment::ReadError, from: Offset) -> ReadError {
        match error {
            quipu_segment::ReadError::OutOfRange { .. } => {
                ReadError::out_of_range(from, self.progress())
            }
            quipu_segment::ReadError::Corruption(damage) => damage.into(),
            quipu_segment::ReadError::Io(failure) => {
                let is_file_missing = failure.source.kind() == std::io::ErrorKind::NotFound;
                // The channel closes when the partition is dropped.
                if is_file_missing && self.shared.published.has_changed().is_err() {
                    ReadError::Closed
                } else {
                    failure.into()
                }
            }
        }
    }
}

/// Whether a reader may see the last of these batches.
fn is_published(batches: &[Bytes], progress: Progress) -> bool {
    let last = batches.last().and_then(|batch| BatchHeader::decode(batch));
    last.is_none_or(|header| header.base_offset < progress.high_watermark())
}

fn check_range(from: Offset, progress: Progress) -> Result<(), ReadError> {
    let is_within = (progress.log_start()..=progress.high_watermark()).contains(&from);
    if is_within { Ok(()) } else { Err(ReadError::out_of_range(from, progress)) }
}
