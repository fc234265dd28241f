//! Reclaims the disk space of the trimmed part of the first segment while the rest is retained.
//!
//! The retained part is copied to a new segment that is named after its first offset, and then the
//! old segment is removed. A crash between the two steps leaves both files. Recovery takes the end
//! of a segment from the name of the next file. The old segment then appears to be entirely below
//! the log start, so the next start removes it.

use std::sync::Arc;

use quipu_types::Offset;

use crate::error::ReadError;
use crate::file_name::{self, Kind};
use crate::index::IndexEntry;
use crate::prefix::finish_pending_replacement;
use crate::reader::SegmentReader;
use crate::rewrite::Rewrite;
use crate::scan::{self, LocatedBatch};
use crate::sealed::Sealed;
use crate::view::Replacement;
use crate::window::{READ_AHEAD_BYTES, Window};

/// A batch boundary within a segment, up to which the log can be trimmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrimPoint {
    /// The first offset to keep.
    pub offset: Offset,
    /// The bytes of the segment before that offset.
    pub freed_bytes: u64,
}

impl SegmentReader {
    /// Whether the log start is inside a sealed segment.
    #[must_use]
    pub fn has_trimmed_prefix(&self) -> bool {
        let log_start = self.durable_log_start();
        self.view()
            .sealed
            .first()
            .is_some_and(|first| first.base < log_start && log_start < first.next)
    }

    /// Finds where to trim the segment that contains `log_start`, so that the log keeps at least
    /// `retained_bytes`. [`Self::shorten`] can then reclaim the trimmed part.
    ///
    /// Returns `None` in these cases:
    /// - The segment is not larger than `retained_bytes`. Retention deletes such segments whole.
    /// - The trim would free less than `freed_bytes_min`, or less than half of the segment.
    /// - The segment is active or compacted.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn find_trim_point(
        &self,
        log_start: Offset,
        retained_bytes: u64,
        freed_bytes_min: u64,
    ) -> Result<Option<TrimPoint>, ReadError> {
        let view = self.view();
        let first_index = view.sealed.partition_point(|sealed| sealed.next <= log_start);
        let Some(first) = view.sealed.get(first_index) else { return Ok(None) };
        if first.bytes <= retained_bytes {
            return Ok(None);
        }

        let later_sealed_bytes: u64 =
            view.sealed[first_index + 1..].iter().map(|sealed| sealed.bytes).sum();
        let later_bytes = later_sealed_bytes + view.active.read().bytes;
        let excess_bytes = first.bytes - retained_bytes.saturating_sub(later_bytes);
        let freed_bytes_min = freed_bytes_min.max(first.bytes / 2);
        if excess_bytes < freed_bytes_min || first.has_compaction_marker()? {
            return Ok(None);
        }

        let (open, index) = first.open()?;
        let mut window = Window::new(&*open.file, first.file.path(), first.bytes, READ_AHEAD_BYTES);
        let start_entry = index.floor_of_position(excess_bytes);
        let batch =
            find_batch(&mut window, first, start_entry, |batch| batch.end() > excess_bytes)?;
        let base = batch.header.base_offset;
        if base <= log_start || batch.position < freed_bytes_min {
            return Ok(None);
        }
        Ok(Some(TrimPoint { offset: base, freed_bytes: batch.position }))
    }

    /// Copies the retained part of the first segment and removes the rest, if that frees most of
    /// the segment and at least `freed_bytes_min` bytes. Returns the bytes freed.
    ///
    /// Considers only what was trimmed as of a durable checkpoint, and skips compacted segments.
    /// Must not run concurrently with compaction, repair or itself.
    ///
    /// # Errors
    /// [`ReadError`]. No retained data is lost by a crash or a failure.
    pub fn shorten(&self, freed_bytes_min: u64) -> Result<u64, ReadError> {
        finish_pending_replacement(self)?;
        let view = self.view();
        let log_start = self.durable_log_start();
        let Some(first) = view.sealed.first() else { return Ok(0) };

        let has_trimmed_prefix = first.base < log_start && log_start < first.next;
        if !has_trimmed_prefix
            || first.next > self.durable_sealed_end()
            || self.is_held()
            || first.has_compaction_marker()?
        {
            return Ok(0);
        }

        let (open, index) = first.open()?;
        let path = first.file.path();
        let mut window = Window::new(&*open.file, path, first.bytes, READ_AHEAD_BYTES);
        let first_retained =
            find_batch(&mut window, first, index.floor(log_start), |batch| batch.next > log_start)?;
        let freed_bytes = first_retained.position;
        if freed_bytes < freed_bytes_min.max(first.bytes / 2) {
            return Ok(0);
        }

        let base = first_retained.header.base_offset;
        let new_path = file_name::path(&self.shared().dir, base, Kind::Log);
        let file = Arc::new(first.file.for_path(new_path));
        let shortened = Sealed { base, file, max_timestamp: None, ..first.copy() };
        let mut rewrite = Rewrite::begin(Arc::new(shortened))?;

        let mut position = first_retained.position;
        let mut offset = base;
        while position < first.bytes {
            let batch = scan::find(&mut window, position, offset)?;
            rewrite.put(&scan::read_validated(&mut window, &batch, &index)?)?;
            position = batch.end();
            offset = batch.next;
        }

        match rewrite.install_and_remove(self, first)? {
            Replacement::Installed => Ok(freed_bytes),
            Replacement::SegmentRemoved => Ok(0),
        }
    }
}

/// Scans a segment from the index entry `start_entry`, and returns the first batch that satisfies
/// `is_match`, or else the last batch.
fn find_batch(
    window: &mut Window<'_>,
    segment: &Sealed,
    start_entry: Option<IndexEntry>,
    is_match: impl Fn(&LocatedBatch) -> bool,
) -> Result<LocatedBatch, ReadError> {
    let mut position = start_entry.map_or(0, |entry| entry.position);
    let mut offset = start_entry.map_or(segment.base, |entry| entry.offset);
    loop {
        let batch = scan::find(window, position, offset)?;
        if is_match(&batch) || batch.end() >= segment.bytes {
            return Ok(batch);
        }
        position = batch.end();
        offset = batch.next;
    }
}
