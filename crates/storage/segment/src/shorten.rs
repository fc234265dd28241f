//! Reclaims the disk space of the trimmed part of the first segment while the rest is retained.
//!
//! The retained part is copied to a new segment that is named after its first offset, and then the
//! old segment is removed. A crash between the two steps leaves both files. Recovery takes the end
//! of a segment from the name of the next file. The old segment then appears to be entirely below
//! the log start, so the next start removes it.

use std::sync::Arc;

use quipu_types::Offset;

use crate::error::ReadError;
use crate::file_name::{self, Kind, sibling};
use crate::prefix::finish_pending_replacement;
use crate::reader::SegmentReader;
use crate::rewrite::Rewrite;
use crate::scan::{self, Found};
use crate::sealed::Sealed;
use crate::window::{READ_AHEAD_BYTES, Window};

impl SegmentReader {
    /// Whether the log start is inside a sealed segment.
    #[must_use]
    pub fn has_trimmed_prefix(&self) -> bool {
        let start = self.trimmed();
        self.view().sealed.first().is_some_and(|first| first.base < start && start < first.next)
    }

    /// Finds where to trim an oversized segment, so that [`Self::shorten`] can reclaim most of it.
    /// This applies if the first segment from `log_start` on is by itself larger than `kept` bytes.
    /// Returns the offset from which at least `kept` bytes of the log remain, and the number of the
    /// segment's bytes before that offset. Returns `None` for smaller segments, which are deleted
    /// whole.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn offset_retaining(
        &self,
        log_start: Offset,
        kept: u64,
        gain_min: u64,
    ) -> Result<Option<(Offset, u64)>, ReadError> {
        let view = self.view();
        let at = view.sealed.partition_point(|sealed| sealed.next <= log_start);
        let Some(first) = view.sealed.get(at).filter(|first| first.bytes > kept) else {
            return Ok(None);
        };

        let behind: u64 = view.sealed[at + 1..].iter().map(|sealed| sealed.bytes).sum();
        let behind = behind + view.active.read().bytes;
        let until = first.bytes - kept.saturating_sub(behind);
        let gain_min = gain_min.max(first.bytes / 2);
        let note = sibling(first.file.path(), Kind::Cleaned);
        if until < gain_min || first.file.disk().exists(&note) {
            return Ok(None);
        }

        let (open, index) = first.open()?;
        let mut window = Window::new(&*open.file, first.file.path(), first.bytes, READ_AHEAD_BYTES);
        let near = index.floor_of_position(until);
        let found = batch_of(&mut window, first, near, |found| found.end() > until)?;
        let base = found.header.base_offset;
        let is_worth = base > log_start && found.position >= gain_min;
        Ok(is_worth.then_some((base, found.position)))
    }

    /// Copies the retained part of the first segment and removes the rest, if that frees most of
    /// the segment and at least `gain_min` bytes. Returns the bytes freed.
    ///
    /// Considers only what was trimmed as of a durable checkpoint, and skips compacted segments.
    /// Must not run concurrently with compaction, repair or itself.
    ///
    /// # Errors
    /// [`ReadError`]. No retained data is lost by a crash or a failure.
    pub fn shorten(&self, gain_min: u64) -> Result<u64, ReadError> {
        finish_pending_replacement(self)?;
        let view = self.view();
        let start = self.trimmed();
        let Some(first) = view.sealed.first() else { return Ok(0) };

        let is_cut_through = first.base < start && start < first.next;
        let disk = first.file.disk();
        if !is_cut_through
            || first.next > self.settled()
            || self.is_held()
            || disk.exists(&sibling(first.file.path(), Kind::Cleaned))
        {
            return Ok(0);
        }

        let (open, index) = first.open()?;
        let path = first.file.path();
        let mut window = Window::new(&*open.file, path, first.bytes, READ_AHEAD_BYTES);
        let found = batch_of(&mut window, first, index.floor(start), |found| found.next > start)?;
        let gain = found.position;
        if gain < gain_min.max(first.bytes / 2) {
            return Ok(0);
        }

        let base = found.header.base_offset;
        let log = file_name::path(&self.shared().dir, base, Kind::Log);
        let file = Arc::new(first.file.at(log));
        let kept = Sealed { base, file, max_timestamp: None, ..first.copy() };
        let mut rewrite = Rewrite::begin(Arc::new(kept))?;

        let mut next = Some(found);
        while let Some(found) = next {
            let batch = scan::read_validated(&mut window, &found, &index)?;
            rewrite.put(&batch)?;
            let end = found.end();
            next = if end < first.bytes {
                Some(scan::find(&mut window, end, found.next)?)
            } else {
                None
            };
        }

        Ok(if rewrite.install_for(self, first)? { gain } else { 0 })
    }
}

/// Scans a segment from the index entry `near`, and returns the first batch that satisfies `is_match`,
/// or else the last batch.
fn batch_of(
    window: &mut Window<'_>,
    segment: &Sealed,
    near: Option<crate::index::IndexEntry>,
    is_match: impl Fn(&Found) -> bool,
) -> Result<Found, ReadError> {
    let (mut position, mut at) = near.map_or((0, segment.base), |it| (it.position, it.offset));
    loop {
        let found = scan::find(window, position, at)?;
        if is_match(&found) || found.end() >= segment.bytes {
            return Ok(found);
        }
        position = found.end();
        at = found.next;
    }
}
