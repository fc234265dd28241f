//! Repairs a damaged segment with an intact copy of its batches from another replica.

use std::ops::Range;
use std::sync::Arc;

use quipu_types::record::ValidatedBatch;
use quipu_types::{LeaderEpoch, Offset};

use crate::error::{FileFailure, ReadError};
use crate::file_name::{self, Kind};
use crate::metrics;
use crate::reader::SegmentReader;
use crate::rewrite::Rewrite;
use crate::sealed::Sealed;
use crate::view::Replacement;

/// Why a copy cannot repair a segment. The segment is left unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// The copy does not continue where it should.
    #[error("the copy continues at offset {found}, not at {expected}")]
    Gap {
        /// The next offset that the segment needs.
        expected: Offset,
        /// The offset that was received.
        found: Offset,
    },
    /// The sizes differ, so the copy is of a different log: the same batches have the same bytes on
    /// every replica.
    #[error("the copy has {found} bytes, the segment has {expected}")]
    Size {
        /// Bytes of the segment.
        expected: u64,
        /// Bytes of the copy.
        found: u64,
    },
    /// Leader epochs must never decrease.
    #[error("the copy's batch at offset {at} has epoch {found}, the previous batch has {before}")]
    Epoch {
        /// The batch's offset.
        at: Offset,
        /// The epoch of the previous batch.
        before: LeaderEpoch,
        /// The batch's epoch.
        found: LeaderEpoch,
    },
    /// The local data that is to be kept cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The operating system reported an error.
    #[error(transparent)]
    Io(#[from] FileFailure),
}

/// A repair in progress: the part of a segment's intact copy that has been received so far.
///
/// The source replica is not trusted blindly. Every batch was validated when its [`ValidatedBatch`]
/// was created, and each batch must also continue the previous batch. The copy must end at the same
/// offset as the segment and have the same size, unless records were erased.
///
/// The copy of a log's first segment begins with the batch that contains the log start, and not at
/// the segment's base offset. There are two reasons: other replicas may have removed the earlier
/// batches, and a placeholder for a lost segment may begin inside a batch.
pub struct Repair {
    reader: SegmentReader,
    damaged: Arc<Sealed>,
    /// Whether the next batch is the first of the log, and so may begin before `next`.
    is_at_log_start: bool,
    /// Whether the copy has gaps from erased records. The damaged segment may still have those
    /// records, so the sizes of the two cannot be compared.
    has_gaps: bool,
    rewrite: Rewrite,
    next: Offset,
}

impl SegmentReader {
    /// Starts repairing the segment that contains `at`. Returns `None` if the segment was removed.
    /// Also returns `None` if the segment was not sealed as of a durable checkpoint, because a
    /// restart could still truncate it.
    ///
    /// Must not run concurrently with compaction or with another repair.
    ///
    /// # Errors
    /// Fails if the replacement file cannot be created.
    pub fn repair(&self, at: Offset) -> Result<Option<Repair>, RepairError> {
        let view = self.view();
        let Some(damaged) = view.sealed.iter().find(|sealed| sealed.contains(at)) else {
            return Ok(None);
        };
        if damaged.next > self.durable_sealed_end() {
            return Ok(None);
        }

        let rewrite = Rewrite::begin(Arc::clone(damaged))?;
        let is_at_log_start = damaged.base == view.start();
        let may_shorten =
            is_at_log_start && self.durable_log_start() < damaged.next && !self.is_held();
        let next =
            if may_shorten { damaged.base.max(self.durable_log_start()) } else { damaged.base };
        let reader = self.clone();
        let damaged = Arc::clone(damaged);
        Ok(Some(Repair { reader, damaged, is_at_log_start, has_gaps: false, rewrite, next }))
    }
}

impl Repair {
    /// The range of offsets that is still missing; `None` once the copy is complete.
    #[must_use]
    pub fn missing_offsets(&self) -> Option<Range<Offset>> {
        let end = self.rewrite.old().next;
        if self.next < end { Some(self.next..end) } else { None }
    }

    /// Adds the next batch of the copy. Batches beyond the segment's end are ignored.
    ///
    /// # Errors
    /// [`RepairError::Gap`] if the batch is not the next one, or extends past the segment's end.
    pub fn put(&mut self, batch: &ValidatedBatch) -> Result<(), RepairError> {
        let Some(Range { start: expected, end }) = self.missing_offsets() else { return Ok(()) };
        let found = batch.header().base_offset;
        let next = found.plus(batch.record_count().into());
        let contains_log_start = self.is_at_log_start && found < expected && expected < next;
        if (found != expected && !contains_log_start) || next > end {
            return Err(RepairError::Gap { expected, found });
        }

        let is_first_batch = self.is_at_log_start;
        self.is_at_log_start = false;
        if is_first_batch && found != self.damaged.base {
            // The repaired segment gets a new file name, so a crash may leave both files. Recovery
            // takes the end of a segment from the name of the next file. The earlier file then
            // appears to end at or below the log start, so the next start removes it.
            let path = file_name::path(&self.reader.shared().dir, found, Kind::Log);
            let file = Arc::new(self.damaged.file.for_path(path));
            let rebased = Sealed { base: found, file, max_timestamp: None, ..self.damaged.copy() };
            self.rewrite = Rewrite::begin(Arc::new(rebased))?;
        }

        self.rewrite.put(batch)?;
        self.has_gaps |= batch.header().has_gaps();
        self.next = next;
        Ok(())
    }

    /// Replaces the damaged segment with the copy. Returns false if the segment was removed in the
    /// meantime.
    ///
    /// # Errors
    /// [`RepairError`]. After a crash the segment is either unchanged or repaired.
    pub fn finish(self) -> Result<bool, RepairError> {
        if let Some(missing) = self.missing_offsets() {
            return Err(RepairError::Gap { expected: missing.start, found: missing.end });
        }

        let old = self.rewrite.old();
        let found = self.rewrite.bytes();
        // The copy must have the size of the damaged segment, with three exceptions. A segment too
        // damaged to have a known largest timestamp may also be truncated. A copy with gaps
        // lacks erased records that the segment may still have. And the segment may lack trimmed
        // records that the copy still has.
        let may_differ = self.has_gaps || old.base < self.reader.durable_log_start();
        if old.max_timestamp.is_some() && !may_differ && found != old.bytes {
            return Err(RepairError::Size { expected: old.bytes, found });
        }

        let replacement = if old.base == self.damaged.base {
            self.rewrite.install(&self.reader)?
        } else {
            self.rewrite.install_and_remove(&self.reader, &self.damaged)?
        };
        let is_repaired = replacement == Replacement::Installed;
        metrics::count_repaired(u64::from(is_repaired));
        Ok(is_repaired)
    }
}
