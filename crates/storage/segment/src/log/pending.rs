//! Files that are waiting to be flushed or removed.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quipu_disk::{Disk, DiskFile};

use crate::error::FileFailure;
use crate::open_files::{SegmentFile, WriteFile};
use crate::sealed::Sealed;

/// The durability state of a log's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DirState {
    /// The directory does not exist, because the log was never appended to.
    Missing,
    /// The directory exists, but a power cut may lose its entry.
    Unflushed,
    Flushed,
}

/// The pending flush that makes a log's written data durable; see
/// [`super::SegmentLog::begin_flush`].
#[derive(Debug)]
#[must_use = "nothing is durable until the flush has run"]
pub struct Flush {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) dir: PathBuf,
    pub(super) files: Vec<Unflushed>,
    pub(super) is_dir_dirty: bool,
    /// Whether the directory's own entry is not durable yet.
    pub(super) is_dir_new: bool,
}

impl Flush {
    /// Runs the flush and returns once the data is durable. Blocks.
    ///
    /// # Errors
    /// [`FileFailure`]: must not be retried; the process should exit.
    pub fn run(self) -> Result<(), FileFailure> {
        let Self { disk, dir, files, is_dir_dirty, is_dir_new } = self;
        for unflushed in files {
            unflushed.flush(&dir)?;
        }

        quipu_failpoint::hit("segment.flush.sync-dir.before");
        if is_dir_dirty {
            disk.sync_dir(&dir).map_err(|error| FileFailure::new("flush", &dir, error))?;
        }
        if is_dir_new {
            let parent = dir.parent().unwrap_or(&dir);
            disk.sync_dir(parent).map_err(|error| FileFailure::new("flush", parent, error))?;
        }
        quipu_failpoint::hit("segment.flush.after");
        Ok(())
    }
}

/// A file to flush.
#[derive(Debug)]
pub(super) enum Unflushed {
    Log(WriteFile),
    Index(Box<dyn DiskFile>),
}

/// A segment that is no longer visible to readers.
#[derive(Debug)]
pub(super) struct Retired {
    pub(super) file: Arc<SegmentFile>,
    pub(super) bytes: u64,
}

impl Unflushed {
    pub(super) fn flush(&self, dir: &Path) -> Result<(), FileFailure> {
        match self {
            Self::Log(writer) => writer
                .file
                .sync_data()
                .map_err(|error| FileFailure::new("flush", &writer.path, error)),
            Self::Index(file) => {
                file.sync_data().map_err(|error| FileFailure::new("flush an index in", dir, error))
            }
        }
    }
}

impl Retired {
    pub(super) fn of(sealed: &Sealed) -> Self {
        Self { file: Arc::clone(&sealed.file), bytes: sealed.bytes }
    }
}
