//! Erasure: replaces chosen records with gaps.
//!
//! Unlike compaction, it keeps the boundaries of all batches. Replicas that have erased the same
//! records therefore store the same bytes, wherever their segments begin.

use std::sync::Arc;

use quipu_types::Offset;
use quipu_types::record::{BatchHeader, Record, ValidatedBatch};

use crate::compaction::each_batch;
use crate::error::{Defect, FileFailure, ReadError};
use crate::file_name::{self, Kind, exists};
use crate::prefix::finish_pending_replacement;
use crate::reader::SegmentReader;
use crate::rewrite::Rewrite;
use crate::{contents, handover, index_file};

/// The size of one step of a search.
const STEP_BYTES: usize = 1 << 20;

/// Searches and rewrites the files of one log. All calls block.
#[derive(Clone, Debug)]
pub struct Eraser {
    log: SegmentReader,
}

/// The result of [`Eraser::find`].
#[derive(Debug, Default)]
pub struct Matches {
    pub offsets: Vec<Offset>,
    /// The number of batches whose records cannot be decoded.
    pub opaque: u64,
    /// Where the search continues.
    pub next: Offset,
}

impl Eraser {
    #[must_use]
    pub const fn new(log: SegmentReader) -> Self {
        Self { log }
    }

    /// Whether a snapshot or a backup is reading the log.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.log.is_held()
    }

    /// Whether `offset` is in a segment that was sealed as of a durable checkpoint, or before all
    /// segments.
    #[must_use]
    pub fn is_rewritable(&self, offset: Offset) -> bool {
        offset < self.log.durable_sealed_end().max(self.log.view().start())
    }

    /// The log start of the last durable checkpoint. No recovery needs the records below it.
    #[must_use]
    pub fn trimmed_end(&self) -> Offset {
        self.log.durable_log_start()
    }

    /// Whether a segment still has a record in `from..end`.
    ///
    /// # Errors
    /// As [`Self::find`].
    pub fn has_record_in(&self, mut from: Offset, end: Offset) -> Result<bool, ReadError> {
        while from < end {
            let found = self.find(from, end, |offset, _| offset < end)?;
            if !found.offsets.is_empty() {
                return Ok(true);
            }
            from = found.next;
        }
        Ok(false)
    }

    /// Searches some batches of `from..until`. Trimmed records count as long as a file has them.
    ///
    /// # Errors
    /// As [`SegmentReader::read`].
    pub fn find(
        &self,
        from: Offset,
        until: Offset,
        is_match: impl Fn(Offset, &Record) -> bool,
    ) -> Result<Matches, ReadError> {
        let from = from.max(self.log.view().start());
        let mut matches = Matches { next: until, ..Matches::default() };
        if from >= until {
            return Ok(matches);
        }

        for stored in self.log.read(from, until, STEP_BYTES)? {
            let header = BatchHeader::decode(&stored).expect("a stored batch has a header");
            let batch = ValidatedBatch::parse(stored).map_err(|error| {
                self.log.corruption_at(header.base_offset, Defect::Header(error))
            })?;
            matches.next = header.end_offset();
            if header.is_control() {
                continue;
            }

            let Some(section) =
                contents::plain(&batch).filter(|section| batch.check_records_of(section).is_ok())
            else {
                matches.opaque += 1;
                continue;
            };
            // The records were validated above, so `flatten` skips none.
            for (offset, record) in batch.records_of(section).flatten() {
                if is_match(offset, &record) {
                    matches.offsets.push(offset);
                }
            }
        }
        Ok(matches)
    }

    /// Rewrites the segment that contains `offset`, if that [is allowed](Self::is_rewritable). Must
    /// not run concurrently with compaction or a repair.
    ///
    /// # Errors
    /// [`ReadError`]. After a failure or a crash, the segment is either unchanged or rewritten.
    pub fn erase(
        &self,
        offset: Offset,
        is_match: impl Fn(Offset, &Record) -> bool,
    ) -> Result<(), ReadError> {
        finish_pending_replacement(&self.log)?;
        let view = self.log.view();
        let Some(old) = view.sealed.iter().find(|sealed| sealed.contains(offset)) else {
            return Ok(());
        };
        if old.next > self.log.durable_sealed_end() {
            return Ok(());
        }

        let mut rewrite = Rewrite::begin(Arc::clone(old))?;
        each_batch(old, |batch| {
            let erased = quipu_compression::erase(batch, &is_match);
            Ok(rewrite.put(erased.as_ref().unwrap_or(batch))?)
        })?;
        rewrite.install(&self.log)?;
        Ok(())
    }

    /// Removes the copies that rewrites and handovers have left. Returns false if there are
    /// discarded segments, which only the log's next checkpoint may remove.
    ///
    /// A durable checkpoint must cover the log's takeover, if it had one. Must not run concurrently
    /// with compaction or a repair.
    ///
    /// # Errors
    /// Fails if a file cannot be removed.
    pub fn remove_copies(&self) -> Result<bool, ReadError> {
        finish_pending_replacement(&self.log)?;
        let view = self.log.view();
        let dir = &self.log.shared().dir;
        let disk = view.active.file.disk();
        if !exists(disk, dir)? {
            return Ok(true);
        }

        handover::clear(disk, dir)?;
        let fail = |error| FileFailure::new("remove copies in", dir, error);
        let mut is_clean = true;
        for entry in disk.read_dir(dir).map_err(fail)? {
            let Some((base, kind)) = file_name::parse(&entry.name) else { continue };
            if matches!(kind, Kind::Rewritten | Kind::Copied) {
                index_file::remove_if_exists(disk, &dir.join(entry.name)).map_err(fail)?;
            } else if kind == Kind::Log && base < view.start() {
                is_clean = false;
            }
        }
        Ok(is_clean)
    }
}
