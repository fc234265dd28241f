//! Segment summaries for retention.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use quipu_types::{Offset, TimestampMs};

use crate::error::ReadError;
use crate::reader::SegmentReader;

/// The properties of a segment that retention needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// The segment's first offset.
    pub base: Offset,
    /// The offset after the segment's last record.
    pub next: Offset,
    /// Size of its log file in bytes.
    pub bytes: u64,
    /// The segment's largest timestamp. `None` if the segment is too damaged, or if it is active
    /// and has not been scanned since the restart.
    pub max_timestamp: Option<TimestampMs>,
    /// Whether the segment is sealed.
    pub is_sealed: bool,
}

impl SegmentReader {
    /// All non-empty segments, oldest first.
    #[must_use]
    pub fn extents(&self) -> Vec<Extent> {
        let view = self.view();
        let mut extents = Vec::with_capacity(view.sealed.len() + 1);
        extents.extend(view.sealed.iter().map(|sealed| Extent {
            base: sealed.base,
            next: sealed.next,
            bytes: sealed.bytes,
            max_timestamp: sealed.max_timestamp,
            is_sealed: true,
        }));

        let state = view.active.read();
        if state.bytes > 0 {
            extents.push(Extent {
                base: view.active.base,
                next: state.next,
                bytes: state.bytes,
                max_timestamp: state.max_timestamp(),
                is_sealed: false,
            });
        }
        extents
    }

    /// When a segment's file was last modified, by this machine's clock. For a copied or rewritten
    /// segment this is later than the time its records were written.
    #[must_use]
    pub fn written_at(&self, base: Offset) -> Option<TimestampMs> {
        let view = self.view();
        let sealed = view.sealed.iter().find(|sealed| sealed.base == base);
        let file = sealed.map_or(&view.active.file, |sealed| &sealed.file);
        let modified = file.disk().modified(file.path())?;
        let since_epoch = modified.duration_since(UNIX_EPOCH).ok()?;
        Some(TimestampMs::new(i64::try_from(since_epoch.as_millis()).ok()?))
    }

    /// Determines the largest timestamp of the active segment, if it is still unknown since the
    /// restart. Scans the whole segment, once.
    ///
    /// # Errors
    /// [`ReadError`], as for any read.
    pub fn index_active_segment(&self) -> Result<(), ReadError> {
        let active = Arc::clone(&self.view().active);
        Ok(active.index_up_to(active.base)?)
    }
}
