//! A sealed, immutable segment.

use std::sync::Arc;

use quipu_types::{Offset, TimestampMs};

use crate::error::{Corruption, Defect, FileFailure, ScanError};
use crate::file_name::{Kind, exists, sibling};
use crate::index::SparseIndex;
use crate::index_file::{self, Summary};
use crate::metrics;
use crate::open_files::{OpenFile, SegmentFile};
use crate::scan;
use crate::window::{READ_AHEAD_BYTES, Window};

/// The size limit of a segment file.
pub(crate) const BYTES_MAX: u64 = (1 << 32) - 1;

/// A sealed, immutable segment.
#[derive(Debug)]
pub(crate) struct Sealed {
    pub(crate) base: Offset,
    /// The offset after the segment's last record.
    pub(crate) next: Offset,
    /// Bytes of the log file.
    pub(crate) bytes: u64,
    /// The largest timestamp; `None` if the segment is too damaged to determine it.
    pub(crate) max_timestamp: Option<TimestampMs>,
    pub(crate) file: Arc<SegmentFile>,
    /// The distance between two index entries, in bytes.
    pub(crate) index_interval: u64,
}

impl Sealed {
    pub(crate) fn contains(&self, offset: Offset) -> bool {
        (self.base..self.next).contains(&offset)
    }

    pub(crate) fn has_compaction_marker(&self) -> Result<bool, FileFailure> {
        exists(self.file.disk(), &sibling(self.file.path(), Kind::CompactionMarker))
    }

    /// The file, open for reading, and its index.
    pub(crate) fn open(&self) -> Result<(Arc<OpenFile>, Arc<SparseIndex>), ScanError> {
        let open = self.file.open().map_err(|error| self.failure("open", error))?;
        let index = match open.index.get() {
            Some(index) => Arc::clone(index),
            None => {
                let index = Arc::new(self.load_index(&open)?);
                Arc::clone(open.index.get_or_init(|| index))
            }
        };
        Ok((open, index))
    }

    /// Loads the index from its files, or rebuilds it from the log.
    fn load_index(&self, open: &OpenFile) -> Result<SparseIndex, ScanError> {
        let path = self.file.path();
        if let Some(summary) = self.summary() {
            let stored_index = index_file::read(self.file.disk(), path, &summary)
                .map_err(|error| self.failure("read the index of", error))?;
            if let Some(index) = stored_index {
                return Ok(index);
            }
        }
        tracing::warn!(segment = %path.display(), "index is missing or damaged, rebuilding it");
        self.rebuild_index(open)
    }

    /// Rebuilds the index by scanning the whole segment.
    pub(crate) fn rebuild_index(&self, open: &OpenFile) -> Result<SparseIndex, ScanError> {
        metrics::count_index_rebuilt();
        let mut window = Window::new(&*open.file, self.file.path(), self.bytes, READ_AHEAD_BYTES);
        let (index, next) = scan::index_all(&mut window, self.base, self.index_interval)?;
        if next != self.next {
            let defect = Defect::Mismatch {
                field: "end offset",
                expected: self.next.get(),
                found: next.get(),
            };
            return Err(Corruption::at_byte(self.file.path(), self.bytes, defect).into());
        }
        Ok(index)
    }

    /// Another handle to the same segment.
    pub(crate) fn copy(&self) -> Self {
        let Self { base, next, bytes, max_timestamp, index_interval, .. } = *self;
        Self { base, next, bytes, max_timestamp, file: Arc::clone(&self.file), index_interval }
    }

    pub(crate) fn summary(&self) -> Option<Summary> {
        let Self { base, next, bytes, max_timestamp, .. } = *self;
        max_timestamp.map(|max_timestamp| Summary { base, next, bytes, max_timestamp })
    }

    fn failure(&self, operation: &'static str, error: std::io::Error) -> FileFailure {
        FileFailure::new(operation, self.file.path(), error)
    }
}
