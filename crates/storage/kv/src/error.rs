//! The errors of table operations.

use std::fmt;
use std::path::{Path, PathBuf};

use crate::InvalidKey;

/// A table operation failed. None of these errors may be ignored, because the process cannot
/// continue.
#[derive(Debug, thiserror::Error)]
pub enum KvError {
    /// Another process, or another handle of this one, has the tables open.
    #[error("tables in {} are in use by another process", dir.display())]
    InUse {
        /// The tables' directory.
        dir: PathBuf,
    },
    /// The tables were written by a newer release.
    #[error(
        "tables in {} have format {found}, this release reads {known}: start the newer release \
         again, or restore a backup",
        dir.display()
    )]
    NewerFormat {
        /// The tables' directory.
        dir: PathBuf,
        /// Their format version.
        found: u32,
        /// The format version that this release reads.
        known: u32,
    },
    /// Stored bytes do not match their checksum or are inconsistent. Such data is never skipped or
    /// repaired here.
    #[error("tables in {} are damaged: {reason}", dir.display())]
    Corruption {
        /// The tables' directory.
        dir: PathBuf,
        /// The message from RocksDB or from the check. It names the file if that is known.
        reason: String,
    },
    /// The disk or RocksDB returned an error.
    #[error("{operation} tables in {}: {reason}", dir.display())]
    Io {
        /// The operation that failed.
        operation: Operation,
        /// The tables' directory.
        dir: PathBuf,
        /// The error message.
        reason: String,
    },
}

impl KvError {
    /// Whether only a write failed, as on a full disk, so that the flushed rows are still intact.
    #[must_use]
    pub fn is_failed_write(&self) -> bool {
        matches!(self, Self::Io { operation: Operation::Write | Operation::Flush, .. })
    }

    /// Classifies a RocksDB error.
    pub(crate) fn new(operation: Operation, dir: &Path, error: &rocksdb::Error) -> Self {
        let dir = dir.to_owned();
        let reason = error.to_string();

        // RocksDB has no error kind for a lock that is held.
        if operation == Operation::Open && reason.contains("/LOCK") {
            return Self::InUse { dir };
        }
        if error.kind() == rocksdb::ErrorKind::Corruption {
            return Self::Corruption { dir, reason };
        }
        Self::Io { operation, dir, reason }
    }

    /// The error for a stored key that neither this release nor an earlier one writes.
    pub(crate) fn unknown_key(dir: &Path, invalid: &InvalidKey) -> Self {
        Self::Corruption { dir: dir.to_owned(), reason: invalid.to_string() }
    }
}

/// An operation on the tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Open,
    Delete,
    Read,
    Scan,
    Write,
    Flush,
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Open => "open",
            Self::Delete => "delete",
            Self::Read => "read",
            Self::Scan => "scan",
            Self::Write => "write",
            Self::Flush => "flush",
        })
    }
}
