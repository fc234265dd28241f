//! Hands the files of one log over to another log on the same disk, so that a partition is not
//! copied when it moves to a shard whose replicas are on the same nodes
//! (`docs/adr/2026-12-18-files-change-hands.md`).
//!
//! Only sealed segments that a restart can no longer change are handed over. Their files are
//! hard-linked into a handover directory next to the target log's own files. The target log takes
//! the files over by linking them again under its own names. If the node restarts before the next
//! checkpoint of the target's shard is durable, it finds the target log in its old state and
//! repeats the takeover. The handover directory is therefore kept until that checkpoint.

use std::io;
use std::path::{Path, PathBuf};

use quipu_disk::{Disk, OpenMode};
use quipu_types::Offset;

use crate::error::FileFailure;
use crate::file_name::{self, Kind, sibling};
use crate::reader::SegmentReader;

/// Prefix of handover directory names. It is followed by the offset at which the files end.
const FOLDER: &str = "handover-";
/// Name suffix of an incomplete handover directory.
const HALF: &str = "half";
/// Maximum number of segments to hand over. It is limited because the target log is blocked while
/// it takes the segments over.
const SEGMENTS_MAX: usize = 1_000;

/// Why files were not handed over. Neither log is changed.
#[derive(Debug, thiserror::Error)]
pub enum HandoverError {
    /// No segment ends at the offset, or no durable checkpoint covers that segment yet.
    #[error("no durably sealed segment ends at offset {until}")]
    NotSealed {
        /// The offset at which the target log is to continue.
        until: Offset,
    },
    /// The target would be blocked for too long while taking the segments over.
    #[error("{segments} segments are too many to hand over in one step")]
    TooMany {
        /// The number of segments.
        segments: usize,
    },
    /// The operating system reported an error.
    #[error(transparent)]
    Io(#[from] FileFailure),
}

/// The state of the handover directories in a log's directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum HandoverDirState {
    #[default]
    Nothing,
    /// The directories exist, and a restart may still need them.
    Needed,
    /// A flush has begun since the takeover. The directories are removed once the checkpoint of
    /// that flush is durable.
    Spent,
}

impl SegmentReader {
    /// Hands the segments below `until` over to a log that was never appended to, for
    /// [`crate::SegmentLog::take_over`]. Durable on return. Repeating the call is a no-op.
    ///
    /// Calls must not overlap.
    ///
    /// # Errors
    /// [`HandoverError::NotSealed`] unless a segment that a restart can no longer change ends at
    /// `until`.
    pub fn hand_over(&self, target: &Self, until: Offset) -> Result<(), HandoverError> {
        let dir = target.shared().dir.as_path();
        // The lock keeps compaction and repair from renaming files meanwhile.
        let unchanged = self.shared().lock();
        let view = self.view();
        let disk = view.active.file.disk();
        let whole = folder(dir, until);
        let half = dir.join(format!("{FOLDER}{HALF}"));

        let flush_names = || {
            let flushed = disk.sync_dir(dir);
            flushed.map_err(|error| FileFailure::new("flush", dir, error))
        };
        if disk.exists(&whole) {
            // The directory exists already, but the process that created it may have been killed
            // before it flushed the directory entry.
            return Ok(flush_names()?);
        }

        let segments = view.sealed.partition_point(|sealed| sealed.next <= until);
        let ends_there = view.sealed[..segments].last().is_some_and(|last| last.next == until);
        if !ends_there || until > self.settled() {
            return Err(HandoverError::NotSealed { until });
        }
        if segments > SEGMENTS_MAX {
            return Err(HandoverError::TooMany { segments });
        }

        let fail = |doing, error| FileFailure::new(doing, &half, error);
        if disk.exists(&half) {
            disk.remove_dir_all(&half).map_err(|error| fail("remove", error))?;
        }
        disk.create_dir_all(&half).map_err(|error| fail("make", error))?;

        for sealed in &view.sealed[..segments] {
            let log = sealed.file.path();
            for kind in Kind::SEALED {
                let name = file_name::path(&half, sealed.base, kind);
                let file = if kind == Kind::Log { log.to_owned() } else { sibling(log, kind) };
                match disk.link(&file, &name) {
                    // Derived files may be missing.
                    Err(error) if kind != Kind::Log && error.kind() == io::ErrorKind::NotFound => {}
                    linked => linked.map_err(|error| FileFailure::new("link", &file, error))?,
                }
            }
        }
        drop(unchanged);

        disk.sync_dir(&half).map_err(|error| fail("flush", error))?;
        quipu_failpoint::hit("segment.handover.linked");
        disk.rename(&half, &whole).map_err(|error| fail("rename", error))?;
        Ok(flush_names()?)
    }
}

fn folder(dir: &Path, until: Offset) -> PathBuf {
    dir.join(format!("{FOLDER}{until}"))
}

/// Links the files that were handed over up to `until` into the log's directory as its own
/// segments. Blocks only for creating the links, which are flushed later with the log.
pub(crate) fn put_in_place(
    disk: &dyn Disk,
    dir: &Path,
    log_start: Offset,
    until: Offset,
) -> Result<(), FileFailure> {
    let folder = folder(dir, until);
    let files = match disk.read_dir(&folder) {
        Ok(files) => files,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            tracing::error!(folder = %folder.display(), "the handed-over files are missing");
            return create_damaged_placeholder(disk, dir, log_start);
        }
        Err(error) => return Err(FileFailure::new("list", &folder, error)),
    };

    for file in files {
        let source = folder.join(&file.name);
        let name = dir.join(&file.name);
        disk.link(&source, &name).map_err(|error| FileFailure::new("link", &source, error))?;
    }
    Ok(())
}

/// Creates an unreadable placeholder segment. Like any other corruption, it is reported to readers
/// and repaired from another replica's copy.
pub(crate) fn create_damaged_placeholder(
    disk: &dyn Disk,
    dir: &Path,
    base: Offset,
) -> Result<(), FileFailure> {
    let path = file_name::path(dir, base, Kind::Log);
    let put = || {
        disk.create_dir_all(dir)?;
        disk.open(&path, OpenMode::CreateNew)?.write_all_at(&[0], 0)
    };
    put().map_err(|error| FileFailure::new("make", &path, error))
}

/// Determines from a directory listing whether earlier handovers left directories behind.
pub(crate) fn remains<'a>(mut names: impl Iterator<Item = &'a str>) -> HandoverDirState {
    let is_there = names.any(|name| name.starts_with(FOLDER));
    if is_there { HandoverDirState::Needed } else { HandoverDirState::Nothing }
}

/// Removes the handover directories.
pub(crate) fn clear(disk: &dyn Disk, dir: &Path) -> Result<(), FileFailure> {
    let entries = disk.read_dir(dir).map_err(|error| FileFailure::new("list", dir, error))?;
    for entry in entries.into_iter().filter(|entry| entry.name.starts_with(FOLDER)) {
        let path = dir.join(&entry.name);
        disk.remove_dir_all(&path).map_err(|error| FileFailure::new("remove", &path, error))?;
    }
    Ok(())
}
