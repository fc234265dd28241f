//! The error types, one per operation.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use quipu_types::Offset;
use quipu_types::record::{InvalidBatch, RecordError};

use crate::metrics;

/// A failed file operation.
#[derive(Debug, thiserror::Error)]
#[error("{operation} {}: {source}", .file.display())]
pub struct FileFailure {
    /// The operation, as a verb.
    pub operation: &'static str,
    /// The affected file or directory.
    pub file: PathBuf,
    /// The operating system's error.
    pub source: io::Error,
}

impl FileFailure {
    pub(crate) fn new(operation: &'static str, file: &Path, source: io::Error) -> Self {
        Self { operation, file: file.to_owned(), source }
    }
}

/// The bytes on disk differ from those that were written. Corrupt data is never skipped and never
/// served.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} is damaged at {location}: {defect}", .file.display())]
pub struct Corruption {
    /// The damaged file.
    pub file: PathBuf,
    pub location: Location,
    pub defect: Defect,
}

/// Where a damaged batch begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Location {
    /// Its position in the file.
    Byte(u64),
    /// Its offset in the log, if the damage was found after the batch had been read.
    Offset(Offset),
}

/// What is wrong with a damaged batch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Defect {
    #[error("{field} is {found:#x}, expected {expected:#x}")]
    Mismatch { field: &'static str, expected: u64, found: u64 },
    /// The checksum matches, but the header is invalid.
    #[error(transparent)]
    Header(InvalidBatch),
    /// The checksum matches, but a record is invalid.
    #[error("in the records of that batch, {0}")]
    Records(RecordError),
    #[error("the marker has no valid page of aborted transactions")]
    AbortedPage,
    #[error("the disk cannot read it (input/output error)")]
    Unreadable,
}

impl Corruption {
    pub(crate) fn at_byte(file: &Path, position: u64, defect: Defect) -> Self {
        Self::new(file, Location::Byte(position), defect)
    }

    pub(crate) fn at_offset(file: &Path, offset: Offset, defect: Defect) -> Self {
        Self::new(file, Location::Offset(offset), defect)
    }

    /// Creates the error and increments the corruption metric.
    fn new(file: &Path, location: Location, defect: Defect) -> Self {
        metrics::count_corruption();
        Self { file: file.to_owned(), location, defect }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Byte(position) => write!(f, "byte {position}"),
            Self::Offset(offset) => write!(f, "offset {offset}"),
        }
    }
}

/// Why a log cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A file is damaged.
    #[error(transparent)]
    Corruption(#[from] Corruption),
    /// A file cannot be read, truncated or removed.
    #[error(transparent)]
    Io(#[from] FileFailure),
}

/// Why a log cannot be written, flushed or trimmed. The log accepts no further writes, and the next
/// open truncates whatever the failed write left.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// The operating system reported an error.
    #[error(transparent)]
    Io(#[from] FileFailure),
    /// An earlier write or flush failed. A failed flush is never retried, because the kernel marks
    /// its pages as clean although they never reached the disk.
    #[error("{} accepts no writes because an earlier one failed", .dir.display())]
    Stopped {
        /// The log's directory.
        dir: PathBuf,
    },
}

/// Why a read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The offset is not in the log: trimmed, or not yet appended.
    #[error("offset {from} is outside of {start} to {end}")]
    OutOfRange {
        /// The requested offset.
        from: Offset,
        /// First offset of the first segment.
        start: Offset,
        /// End of the log, exclusive.
        end: Offset,
    },
    /// The bytes are damaged.
    #[error(transparent)]
    Corruption(#[from] Corruption),
    /// The operating system reported an error.
    #[error(transparent)]
    Io(#[from] FileFailure),
}

/// Why the batches of one file cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ScanError {
    #[error(transparent)]
    Corruption(#[from] Corruption),
    #[error(transparent)]
    Io(#[from] FileFailure),
}

impl From<ScanError> for ReadError {
    fn from(error: ScanError) -> Self {
        match error {
            ScanError::Corruption(corruption) => Self::Corruption(corruption),
            ScanError::Io(failure) => Self::Io(failure),
        }
    }
}
