//! Reading a file front to back with few large reads.

use std::path::Path;

use bytes::Bytes;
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
    read_ahead_bytes: usize,
    /// The file position of `bytes`.
    start: u64,
    bytes: Bytes,
}

impl<'a> Window<'a> {
    pub(crate) fn new(
        file: &'a dyn DiskFile,
        path: &'a Path,
        end: u64,
        read_ahead_bytes: usize,
    ) -> Self {
        Self { file, path, end, read_ahead_bytes, start: 0, bytes: Bytes::new() }
    }

    pub(crate) fn path(&self) -> &'a Path {
        self.path
    }

    pub(crate) fn end(&self) -> u64 {
        self.end
    }

    /// Returns `length` bytes at `position`. The range must not extend beyond the window's end.
    pub(crate) fn get(&mut self, position: u64, length: usize) -> Result<Bytes, ScanError> {
        if !self.covers(position, length) {
            self.fill(position, length)?;
        }
        let skip = to_usize(position - self.start);
        Ok(self.bytes.slice(skip..skip + length))
    }

    fn covers(&self, position: u64, length: usize) -> bool {
        position >= self.start && position + to_u64(length) <= self.start + to_u64(self.bytes.len())
    }

    fn fill(&mut self, position: u64, length: usize) -> Result<(), ScanError> {
        assert!(position + to_u64(length) <= self.end, "a read beyond the end of the log");

        let wanted_bytes = length.max(self.read_ahead_bytes).min(to_usize(self.end - position));
        let mut result = self.file.read_vec_at(wanted_bytes, position);
        if wanted_bytes > length && result.as_ref().is_err_and(is_unreadable) {
            // Retry without read-ahead, so that a bad sector does not make the data before it
            // unreadable.
            result = self.file.read_vec_at(length, position);
        }

        let buffer = match result {
            Ok(buffer) => buffer,
            Err(error) if is_unreadable(&error) => {
                // Report unreadable bytes as corruption, so that they are repaired like any other
                // damage.
                return Err(Corruption::at_byte(self.path, position, Defect::Unreadable).into());
            }
            Err(error) => return Err(FileFailure::new("read", self.path, error).into()),
        };
        if buffer.len() < length {
            let defect = Defect::Mismatch {
                field: "file length",
                expected: position + to_u64(length),
                found: position + to_u64(buffer.len()),
            };
            return Err(Corruption::at_byte(self.path, position, defect).into());
        }

        self.start = position;
        self.bytes = Bytes::from(buffer);
        self.read_ahead_bytes = self.read_ahead_bytes.min(READ_AHEAD_BYTES);
        Ok(())
    }
}

/// Converts an in-memory length to a file position.
pub(crate) fn to_u64(length: usize) -> u64 {
    u64::try_from(length).expect("a length in memory fits in 64 bits")
}

/// Converts a distance within a segment to an in-memory length.
pub(crate) fn to_usize(bytes: u64) -> usize {
    usize::try_from(bytes).expect("segments are below 4 GiB and pointers have 64 bits")
}
