//! Erasure: replaces chosen records with gaps.
//!
//! Unlike compaction, it keeps the boundaries of all batches. Replicas that have erased the same
//! records therefore store the same bytes, wherever their segments begin.

use std::sync::Arc;

use quipu_types::Offset;
use quipu_types::record::{BatchHeader, Record, ValidatedBatch};

use crate::compaction::each_batch;
use crate::error::{Defect, FileFailure, ReadError};
use crate::file_name::{self, Kind};
use crate::prefix::finish_pending_replacement;
use crate::reader::SegmentReader;
use crate::rewrite::Rewrite;
use crate::{contents, handover, index_file};

/// The size of one step of a search.
const STEP_BYTES: usize = 1 << 20;

/// Searches and rewrites the files of one log. All calls block.
#[derive(Clone, Debug)]
pub struct Eraser(SegmentReader);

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
        Self(log)
    }

    /// Whether a snapshot or a backup is reading the log.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.0.is_held()
    }

    /// Whether `at` is in a segment that was sealed as of a durable checkpoint, or before all
    /// segments.
    #[must_use]
    pub fn is_rewritable(&self, at: Offset) -> bool {
        at < self.0.settled().max(self.0.view().start())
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
        let from = from.max(self.0.view().start());
        let mut found = Matches { next: until, ..Matches::default() };
        if from >= until {
            return Ok(found);
        }

        for stored in self.0.read(from, until, STEP_BYTES)? {
            let header = BatchHeader::decode(&stored).expect("a stored batch has a header");
            let batch = ValidatedBatch::parse(stored)
                .map_err(|error| self.0.corruption_at(header.base_offset, Defect::Header(error)))?;
            found.next = header.end_offset();
            if header.is_control() {
                continue;
            }

            let Some(section) =
                contents::plain(&batch).filter(|it| batch.check_records_of(it).is_ok())
            else {
                found.opaque += 1;
                continue;
            };
            let records = batch.records_of(section).flatten();
            found.offsets.extend(records.filter(|(at, it)| is_match(*at, it)).map(|(at, _)| at));
        }
        Ok(found)
    }

    /// Rewrites the segment that contains `at`, if that [is allowed](Self::is_rewritable). Must not
    /// run concurrently with compaction or a repair.
    ///
    /// # Errors
    /// [`ReadError`]. After a failure or a crash, the segment is either unchanged or rewritten.
    pub fn erase(
        &self,
        at: Offset,
        is_match: impl Fn(Offset, &Record) -> bool,
    ) -> Result<(), ReadError> {
        finish_pending_replacement(&self.0)?;
        let view = self.0.view();
        let settled = self.0.settled();
        let found = view.sealed.iter().find(|it| (it.base..it.next).contains(&at));
        let Some(old) = found.filter(|it| it.next <= settled) else { return Ok(()) };

        let mut rewrite = Rewrite::begin(Arc::clone(old))?;
        each_batch(old, |batch| {
            let erased = quipu_compression::erase(batch, &is_match);
            Ok(rewrite.put(erased.as_ref().unwrap_or(batch))?)
        })?;
        rewrite.install(&self.0)?;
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
        finish_pending_replacement(&self.0)?;
        let view = self.0.view();
        let dir = &self.0.shared().dir;
        let disk = view.active.file.disk();
        if !disk.exists(dir) {
            return Ok(true);
        }

        handover::clear(disk, dir)?;
        let fail = |error| FileFailure::new("remove copies in", dir, error);
        let mut is_clean = true;
        for entry in disk.read_dir(dir).map_err(fail)? {
            match file_name::parse(&entry.name) {
                Some((_, Kind::Rewritten | Kind::Copied)) => {
                    index_file::remove_if_there(disk, &dir.join(entry.name)).map_err(fail)?;
                }
                Some((base, Kind::Log)) => is_clean &= base >= view.start(),
                Some(_) | None => {}
            }
        }
        Ok(is_clean)
    }
}
