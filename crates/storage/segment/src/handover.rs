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
use crate::file_name::{self, Kind, exists, sibling};
use crate::reader::SegmentReader;
use crate::sealed::Sealed;

/// Prefix of handover directory names. It is followed by the offset at which the files end.
const DIR_PREFIX: &str = "handover-";
/// Name suffix of an incomplete handover directory.
const STAGING_SUFFIX: &str = "half";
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
    /// The log lacks retained records, which its owner reads from the archive.
    #[error("the records below offset {until} are only in the archive")]
    Released {
        /// The offset at which the segments begin.
        until: Offset,
    },
    /// The operating system reported an error.
    #[error(transparent)]
    Io(#[from] FileFailure),
}

/// The state of the handover directories in a log's directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum HandoverDirState {
    #[default]
    Absent,
    /// The directories exist, and a restart may still need them.
    Needed,
    /// A flush has begun since the takeover. The directories are removed once the checkpoint of
    /// that flush is durable.
    Removable,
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
        let view_guard = self.shared().lock();
        let view = self.view();
        let disk = view.active.file.disk();
        let complete_dir = handover_dir(dir, until);
        let staging_dir = dir.join(format!("{DIR_PREFIX}{STAGING_SUFFIX}"));

        if exists(disk, &complete_dir)? {
            // The directory exists already, but the process that created it may have been killed
            // before it flushed the directory entry.
            return Ok(flush_dir(disk, dir)?);
        }

        let segments = view.sealed.partition_point(|sealed| sealed.next <= until);
        let is_segment_boundary =
            view.sealed[..segments].last().is_some_and(|last| last.next == until);
        if !is_segment_boundary || until > self.durable_sealed_end() {
            return Err(HandoverError::NotSealed { until });
        }
        if segments > SEGMENTS_MAX {
            return Err(HandoverError::TooMany { segments });
        }

        let fail = |operation, error| FileFailure::new(operation, &staging_dir, error);
        if exists(disk, &staging_dir)? {
            disk.remove_dir_all(&staging_dir).map_err(|error| fail("remove", error))?;
        }
        disk.create_dir_all(&staging_dir).map_err(|error| fail("make", error))?;

        for sealed in &view.sealed[..segments] {
            link_segment(sealed, &staging_dir)?;
        }
        drop(view_guard);

        flush_dir(disk, &staging_dir)?;
        quipu_failpoint::hit("segment.handover.linked");
        disk.rename(&staging_dir, &complete_dir).map_err(|error| fail("rename", error))?;
        Ok(flush_dir(disk, dir)?)
    }
}

fn handover_dir(dir: &Path, until: Offset) -> PathBuf {
    dir.join(format!("{DIR_PREFIX}{until}"))
}

fn flush_dir(disk: &dyn Disk, dir: &Path) -> Result<(), FileFailure> {
    disk.sync_dir(dir).map_err(|error| FileFailure::new("flush", dir, error))
}

/// Creates a hard link in `dir` for each file of a segment.
fn link_segment(sealed: &Sealed, dir: &Path) -> Result<(), FileFailure> {
    let log = sealed.file.path();
    for kind in Kind::SEALED {
        let source = if kind == Kind::Log { log.to_owned() } else { sibling(log, kind) };
        let target = file_name::path(dir, sealed.base, kind);
        match sealed.file.disk().link(&source, &target) {
            Ok(()) => {}
            // Derived files may be missing.
            Err(error) if kind != Kind::Log && error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(FileFailure::new("link", &source, error)),
        }
    }
    Ok(())
}

/// Links the files that were handed over up to `until` into the log's directory as its own
/// segments. Blocks only for creating the links, which are flushed later with the log.
pub(crate) fn link_into_log(
    disk: &dyn Disk,
    dir: &Path,
    log_start: Offset,
    until: Offset,
) -> Result<(), FileFailure> {
    let folder = handover_dir(dir, until);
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
        let target = dir.join(&file.name);
        disk.link(&source, &target).map_err(|error| FileFailure::new("link", &source, error))?;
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
    let fail = |error| FileFailure::new("make", &path, error);
    disk.create_dir_all(dir).map_err(fail)?;
    let file = disk.open(&path, OpenMode::CreateNew).map_err(fail)?;
    // A single byte is too short for a batch header.
    file.write_all_at(&[0], 0).map_err(fail)
}

/// Determines from a directory listing whether earlier handovers left directories behind.
pub(crate) fn dir_state<'a>(mut names: impl Iterator<Item = &'a str>) -> HandoverDirState {
    let has_dirs = names.any(|name| name.starts_with(DIR_PREFIX));
    if has_dirs { HandoverDirState::Needed } else { HandoverDirState::Absent }
}

/// Removes the handover directories.
pub(crate) fn clear(disk: &dyn Disk, dir: &Path) -> Result<(), FileFailure> {
    let entries = disk.read_dir(dir).map_err(|error| FileFailure::new("list", dir, error))?;
    for entry in entries.into_iter().filter(|entry| entry.name.starts_with(DIR_PREFIX)) {
        let path = dir.join(&entry.name);
        disk.remove_dir_all(&path).map_err(|error| FileFailure::new("remove", &path, error))?;
    }
    Ok(())
}
