//! Reading a file front to back with few large reads.

use std::path::Path;

use bytes::{Bytes, BytesMut};
use quipu_disk::{DiskFile, is_unreadable};

use crate::error::{Corruption, Defect, FileFailure, ScanError};

/// Read-ahead size when the amount needed is unknown.
pub(crate) const READ_AHEAD_BYTES: usize = 64 << 10;

/// A buffered reader over a file, up to a fixed end. It returns slices of one buffer.
pub(crate) struct Window<'a> {
    file: &'a dyn DiskFile,
    path: &'a Path,
    end: u64,
    /// Minimum size of the next read. It is reduced after the first read.
    ahead: usize,
    start: u64,
    bytes: Bytes,
}

impl<'a> Window<'a> {
    pub(crate) fn new(file: &'a dyn DiskFile, path: &'a Path, end: u64, ahead: usize) -> Self {
        Self { file, path, end, ahead, start: 0, bytes: Bytes::new() }
    }

    pub(crate) fn path(&self) -> &'a Path {
        self.path
    }

    pub(crate) fn end(&self) -> u64 {
        self.end
    }

    /// Returns `length` bytes at `at`. The range must not extend beyond the window's end.
    pub(crate) fn get(&mut self, at: u64, length: usize) -> Result<Bytes, ScanError> {
        if !self.covers(at, length) {
            self.fill(at, length)?;
        }
        let skip = to_usize(at - self.start);
        Ok(self.bytes.slice(skip..skip + length))
    }

    fn covers(&self, at: u64, length: usize) -> bool {
        at >= self.start && at + widen(length) <= self.start + widen(self.bytes.len())
    }

    fn fill(&mut self, at: u64, length: usize) -> Result<(), ScanError> {
        assert!(at + widen(length) <= self.end, "a read beyond the end of the log");

        let wanted = length.max(self.ahead).min(to_usize(self.end - at));
        let mut buffer = BytesMut::zeroed(wanted);
        let mut read = self.file.read_at(&mut buffer, at);
        if wanted > length && read.as_ref().is_err_and(is_unreadable) {
            // Retry without read-ahead, so that a bad sector does not make the data before it
            // unreadable.
            buffer.truncate(length);
            read = self.file.read_at(&mut buffer, at);
        }

        let count = read.map_err(|error| {
            if is_unreadable(&error) {
                // Report unreadable bytes as corruption, so that they are repaired like any other
                // damage.
                let defect =
                    Defect::Mismatch { field: "readable bytes", expected: widen(length), found: 0 };
                return ScanError::from(Corruption::at_byte(self.path, at, defect));
            }
            FileFailure::new("read", self.path, error).into()
        })?;
        if count < length {
            let defect = Defect::Mismatch {
                field: "file length",
                expected: at + widen(length),
                found: at + widen(count),
            };
            return Err(Corruption::at_byte(self.path, at, defect).into());
        }

        buffer.truncate(count);
        self.start = at;
        self.bytes = buffer.freeze();
        self.ahead = self.ahead.min(READ_AHEAD_BYTES);
        Ok(())
    }
}

/// Converts an in-memory length to a file position.
pub(crate) fn widen(length: usize) -> u64 {
    u64::try_from(length).expect("a length in memory fits in 64 bits")
}

/// Converts a distance within a segment to an in-memory length.
pub(crate) fn to_usize(bytes: u64) -> usize {
    usize::try_from(bytes).expect("segments are below 4 GiB and pointers have 64 bits")
}
