//! Replaces a sealed segment with a new file.
//!
//! The order of steps makes it crash-safe. The new file is complete and flushed before it is
//! renamed. The old file's indexes are durably removed before the rename, and missing indexes are
//! rebuilt.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quipu_disk::{DiskFile, OpenMode, Writeback};
use quipu_types::TimestampMs;
use quipu_types::record::ValidatedBatch;

use crate::error::FileFailure;
use crate::file_name::{Kind, sibling};
use crate::index::{BatchPlacement, SparseIndex};
use crate::index_file;
use crate::reader::SegmentReader;
use crate::sealed::{BYTES_MAX, Sealed};
use crate::view::{Replacement, Swap};
use crate::window::to_u64;

/// Size of each write.
const WRITE_BYTES: usize = 1 << 20;

/// A partially written replacement file for a segment. If it is dropped before it is installed, the
/// next rewrite or the next start removes the file.
pub(crate) struct Rewrite {
    old: Arc<Sealed>,
    path: PathBuf,
    file: Box<dyn DiskFile>,
    written_bytes: u64,
    writeback: Writeback,
    buffer: BytesMut,
    index: SparseIndex,
    max_timestamp: Option<TimestampMs>,
}

impl Rewrite {
    /// Starts writing the replacement for `old`. Only one rewrite per segment may be in progress.
    pub(crate) fn begin(old: Arc<Sealed>) -> Result<Self, FileFailure> {
        Self::begin_as(old, Kind::Rewritten)
    }

    /// Like [`Self::begin`], with the file extension of `kind`.
    pub(crate) fn begin_as(old: Arc<Sealed>, kind: Kind) -> Result<Self, FileFailure> {
        let disk = old.file.disk();
        let path = sibling(old.file.path(), kind);
        let fail = |operation, error| FileFailure::new(operation, &path, error);
        index_file::remove_if_exists(disk, &path).map_err(|error| fail("remove", error))?;
        let file = disk.open(&path, OpenMode::CreateNew).map_err(|error| fail("create", error))?;

        Ok(Self {
            old,
            path,
            file,
            written_bytes: 0,
            writeback: Writeback::default(),
            buffer: BytesMut::new(),
            index: SparseIndex::default(),
            max_timestamp: None,
        })
    }

    /// The segment that is to be replaced.
    pub(crate) fn old(&self) -> &Sealed {
        &self.old
    }

    /// Bytes added so far.
    pub(crate) fn bytes(&self) -> u64 {
        self.written_bytes + to_u64(self.buffer.len())
    }

    /// Appends a batch.
    pub(crate) fn put(&mut self, batch: &ValidatedBatch) -> Result<(), FileFailure> {
        // The size can exceed the limit when the old segment is a placeholder that represents many
        // lost segments.
        if self.bytes() + to_u64(batch.bytes().len()) > BYTES_MAX {
            let reason = "the lost data exceeds the 4 GiB of one segment: run `quipu node replace`";
            return Err(FileFailure::new("write", &self.path, io::Error::other(reason)));
        }

        let header = batch.header();
        let placement = BatchPlacement {
            offset: header.base_offset,
            position: self.bytes(),
            epoch: header.leader_epoch,
            max_timestamp: header.max_timestamp,
        };
        self.index.push(placement, self.old.index_interval);
        self.max_timestamp = self.max_timestamp.max(Some(header.max_timestamp));
        self.buffer.extend_from_slice(batch.bytes());
        if self.buffer.len() >= WRITE_BYTES { self.write() } else { Ok(()) }
    }

    fn write(&mut self) -> Result<(), FileFailure> {
        let bytes: Bytes = self.buffer.split().freeze();
        self.file
            .write_all_at(&bytes, self.written_bytes)
            .map_err(|error| FileFailure::new("write", &self.path, error))?;
        self.written_bytes += to_u64(bytes.len());
        self.writeback.advance(&*self.file, self.written_bytes);
        Ok(())
    }

    /// Makes the file durable under its temporary name.
    pub(crate) fn stage(mut self) -> Result<Sealed, FileFailure> {
        self.write()?;
        let Self { old, path, file, written_bytes, max_timestamp, .. } = self;
        file.sync_all().map_err(|error| FileFailure::new("flush", &path, error))?;
        let file = Arc::new(old.file.for_path(path));
        Ok(Sealed { bytes: written_bytes, file, max_timestamp, ..old.copy() })
    }

    /// Makes the file durable and replaces the old segment with it.
    pub(crate) fn install(self, reader: &SegmentReader) -> Result<Replacement, FileFailure> {
        let old = Arc::clone(&self.old);
        self.swap_in(reader, &old)
    }

    /// Makes the file durable and swaps it in for `replaced`, which has a different name and is
    /// deleted.
    pub(crate) fn install_and_remove(
        self,
        reader: &SegmentReader,
        replaced: &Arc<Sealed>,
    ) -> Result<Replacement, FileFailure> {
        if self.swap_in(reader, replaced)? == Replacement::SegmentRemoved {
            return Ok(Replacement::SegmentRemoved);
        }

        let disk = replaced.file.disk();
        let log = replaced.file.path();
        for kind in Kind::ALL {
            let path = sibling(log, kind);
            index_file::remove_if_exists(disk, &path)
                .map_err(|error| FileFailure::new("remove", &path, error))?;
        }
        Ok(Replacement::Installed)
    }

    /// Flushes the file, gives it the old segment's name, and replaces `replaced` in the view.
    fn swap_in(
        mut self,
        reader: &SegmentReader,
        replaced: &Arc<Sealed>,
    ) -> Result<Replacement, FileFailure> {
        self.write()?;
        let Self { old, path, file, written_bytes, index, max_timestamp, .. } = self;
        let disk = old.file.disk();
        let log = old.file.path();

        let fail = |operation, error| FileFailure::new(operation, &path, error);
        file.sync_all().map_err(|error| fail("flush", error))?;

        for kind in [Kind::Index, Kind::TimeIndex] {
            let path = sibling(log, kind);
            index_file::remove_if_exists(disk, &path)
                .map_err(|error| FileFailure::new("remove", &path, error))?;
        }
        flush_dir(&old)?;

        let file = Arc::new(old.file.successor());
        let max_timestamp = old.max_timestamp.or(max_timestamp);
        let new = Sealed { bytes: written_bytes, file, max_timestamp, ..old.copy() };
        // Readers that still hold the old segment keep reading the old file.
        let swapped = match replaced.file.pin() {
            Ok(()) => reader.swap(replaced, new, || disk.rename(&path, log)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Swap::Gone),
            Err(error) => return Err(FileFailure::new("open", log, error)),
        };
        let new = match swapped.map_err(|error| fail("rename", error))? {
            Swap::Done(new) => new,
            Swap::Gone => {
                index_file::remove_if_exists(disk, &path).map_err(|error| fail("remove", error))?;
                return Ok(Replacement::SegmentRemoved);
            }
        };

        flush_dir(&old)?;
        if let Some(summary) = new.summary() {
            index_file::write(disk, log, &summary, &index)
                .map_err(|error| FileFailure::new("write the index of", log, error))?;
        }
        Ok(Replacement::Installed)
    }
}

fn flush_dir(segment: &Sealed) -> Result<(), FileFailure> {
    let log = segment.file.path();
    let dir = log.parent().unwrap_or_else(|| Path::new("."));
    segment.file.disk().sync_dir(dir).map_err(|error| FileFailure::new("flush", dir, error))
}
