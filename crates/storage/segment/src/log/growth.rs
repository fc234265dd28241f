//! Writes, seals and rolls the active segment of a log.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quipu_disk::{Disk, OpenMode};
use quipu_runtime::{BackgroundJob, JobLost, spawn_background};
use quipu_types::{Offset, TimestampMs};

use super::pending::Unflushed;
use super::{Folder, SegmentLog};
use crate::active::Active;
use crate::error::{FileFailure, ScanError, WriteError};
use crate::handover::HandoverDirState;
use crate::index_file;
use crate::metrics;
use crate::open_files::{Extent, WriteFile};
use crate::recovery::segment_file;
use crate::scan;
use crate::sealed::Sealed;
use crate::view::View;
use crate::window::{Window, to_usize, widen};

/// Maximum number of sealed files waiting for the next flush.
const UNFLUSHED_MAX: usize = 8;

/// Creates a log's directory. The directory entry is not flushed until the log's next flush, so
/// that starting a thousand logs does not slow down their first writes. Returns false if the
/// directory already exists, which means that files were handed over.
fn make_folder(disk: &dyn Disk, dir: &Path) -> io::Result<bool> {
    match (disk.create_dir(dir), dir.parent()) {
        (Err(error), _) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(false),
        (Err(error), Some(parent)) if error.kind() == io::ErrorKind::NotFound => {
            disk.create_dir_all(parent)?;
            disk.create_dir(dir)?;
        }
        (made, _) => made?,
    }
    Ok(true)
}

/// The result of a write: the file that was written to, or `None` if it was flushed and closed.
pub(super) type Written = Result<Option<WriteFile>, FileFailure>;

/// Writes a segment's buffered data. The caller must be the segment's only writer.
fn write(mut writer: WriteFile, active: &Active, dir: &Path, extent: Extent) -> Written {
    let (waiting, at) = active.waiting();
    quipu_failpoint::hit("segment.append.before");
    let end = writer
        .write(&waiting, at, extent)
        .map_err(|error| FileFailure::new("write", &writer.path, error))?;
    quipu_failpoint::hit("segment.append.after");

    active.is_written(end);
    let files = active.file.files();
    files.give_tail(to_usize(end - at));
    metrics::count_written(end - at, files.tail_bytes());

    if writer.exceeds_writer_limit() {
        Unflushed::Log(writer).flush(dir)?;
        return Ok(None);
    }
    Ok(Some(writer))
}

impl SegmentLog {
    pub(super) fn is_roll_due(
        &mut self,
        length: usize,
        now: TimestampMs,
        age_ms: i64,
    ) -> Result<bool, WriteError> {
        let bytes = self.active.read().bytes;
        if bytes == 0 {
            return Ok(false);
        }
        if bytes + widen(length) > self.config.segment_bytes()
            || self.shared.is_to_be_sealed(self.active.base)
        {
            return Ok(true);
        }
        let first = self.first_timestamp()?;
        Ok(now.get().saturating_sub(first.get()) >= age_ms)
    }

    /// The timestamp of the active segment's first batch. After a restart it is read from the file.
    fn first_timestamp(&mut self) -> Result<TimestampMs, WriteError> {
        if let Some(known) = self.first_timestamp {
            return Ok(known);
        }
        let read = self.read_first_timestamp();
        // A damaged first batch has no known age, so its segment is sealed by size only.
        let known = match read {
            Ok(timestamp) => timestamp,
            Err(ScanError::Io(failure)) => return Err(self.stop(failure)),
            Err(ScanError::Corruption(_)) => TimestampMs::new(i64::MAX),
        };
        self.first_timestamp = Some(known);
        Ok(known)
    }

    fn read_first_timestamp(&self) -> Result<TimestampMs, ScanError> {
        let file = &self.active.file;
        let open = file.open().map_err(|error| FileFailure::new("open", file.path(), error))?;
        let end = self.active.read().file_bytes;
        let mut window = Window::new(&*open.file, file.path(), end, 0);
        let first = scan::find(&mut window, 0, self.active.base)?;
        Ok(first.header.max_timestamp)
    }

    /// Writes the buffered data in the background, concurrently with later appends. On a disk that
    /// is busy with the journal, a write takes milliseconds, and the shard's other partitions
    /// should not wait for it. If memory is full or too many background writes are in flight, the
    /// write is synchronous instead and blocks the shard.
    pub(super) fn begin_write(&mut self) -> Result<(), WriteError> {
        self.finish_write()?;
        let Some(writer) = self.take_writer()? else { return Ok(()) };

        let active = Arc::clone(&self.active);
        let shared = Arc::clone(&self.shared);
        let permit = self.config.open_files.begin_write();
        let is_background = permit.is_some();
        let write = move || {
            let _permit = permit;
            write(writer, &active, &shared.dir, Extent::Pages)
        };

        if is_background {
            self.writing = Some(spawn_background(write));
            self.finish_if_written()
        } else {
            self.take_back(write())
        }
    }

    /// Stores the file handle that a finished write returned. Stops the log if the write failed.
    fn take_back(&mut self, written: Written) -> Result<(), WriteError> {
        self.writer = written.map_err(|failure| self.stop(failure))?;
        Ok(())
    }

    /// Collects the result of the background write, if that write has finished.
    pub(super) fn finish_if_written(&mut self) -> Result<(), WriteError> {
        if self.writing.as_mut().is_some_and(BackgroundJob::is_done) {
            self.finish_write()
        } else {
            Ok(())
        }
    }

    /// Waits for the background write, if there is one.
    fn finish_write(&mut self) -> Result<(), WriteError> {
        match self.writing.take().map(BackgroundJob::wait) {
            None => Ok(()),
            Some(Ok(written)) => self.take_back(written),
            Some(Err(JobLost)) => {
                tracing::error!(dir = %self.shared.dir.display(), "a background write did not complete");
                self.is_stopped = true;
                self.check_running()
            }
        }
    }

    /// Waits for the background write when the file is no longer needed. A failure is only logged.
    pub(super) fn end_write(&mut self) {
        if let Err(error) = self.finish_write() {
            tracing::error!(%error, "the last write of a log failed");
        }
    }

    /// Writes all buffered data.
    pub(super) fn write_tail(&mut self) -> Result<(), WriteError> {
        self.finish_write()?;
        let Some(writer) = self.take_writer()? else { return Ok(()) };
        let written = write(writer, &self.active, &self.shared.dir, Extent::All);
        self.take_back(written)
    }

    /// The file to write to, if there is anything to write.
    fn take_writer(&mut self) -> Result<Option<WriteFile>, WriteError> {
        if self.waiting_bytes() == 0 {
            return Ok(None);
        }
        if let Some(writer) = self.writer.take() {
            return Ok(Some(writer));
        }
        let written = self.active.read().written;
        self.open_writer(written).map(Some).map_err(|failure| self.stop(failure))
    }

    fn open_writer(&mut self, file_bytes: u64) -> Result<WriteFile, FileFailure> {
        let mode = if file_bytes > 0 { OpenMode::ReadWrite } else { OpenMode::CreateNew };
        if mode == OpenMode::CreateNew {
            self.make_dir()?;
            self.is_dir_dirty = true;
            quipu_failpoint::hit("segment.create.before");
        }
        let file = &self.active.file;
        file.open_for_writing(mode, file_bytes)
            .map_err(|error| FileFailure::new("open", file.path(), error))
    }

    fn make_dir(&mut self) -> Result<(), FileFailure> {
        if self.folder == Folder::Missing {
            let dir = &self.shared.dir;
            let made = make_folder(&*self.disk, dir);
            if !made.map_err(|error| FileFailure::new("make", dir, error))? {
                self.remains = HandoverDirState::Needed;
            }
            self.folder = Folder::Unflushed;
        }
        Ok(())
    }

    /// Seals the active segment and begins the next one.
    pub(super) fn roll(&mut self) -> Result<(), WriteError> {
        self.write_tail()?;
        self.active.drop_cached_tail();

        if self.is_inherited && self.writer.is_none() {
            // Flush the file even though nothing was written to it since the log was opened.
            // Otherwise a power cut could undo the truncation that was done at open.
            let file_bytes = self.active.read().file_bytes;
            let writer = self.open_writer(file_bytes);
            self.writer = Some(writer.map_err(|failure| self.stop(failure))?);
        }

        quipu_failpoint::hit("segment.roll.before");
        let sealed = self.seal().map_err(|failure| self.stop(failure))?;
        self.unflushed.extend(self.writer.take().map(Unflushed::Log));
        if self.unflushed.len() > UNFLUSHED_MAX {
            self.flush_files().map_err(|failure| self.stop(failure))?;
        }

        let next = sealed.next;
        self.start_segment(next, |segments| {
            let sealed = std::iter::once(Arc::new(sealed));
            segments.iter().cloned().chain(sealed).collect()
        });
        quipu_failpoint::hit("segment.roll.after");
        metrics::count_sealed();
        Ok(())
    }

    /// Converts the active segment into a sealed one and writes its index.
    fn seal(&mut self) -> Result<Sealed, FileFailure> {
        let active = &self.active;
        let indexed = active.index_up_to(active.base);
        let state = active.read();
        let mut sealed = Sealed {
            base: active.base,
            next: state.next,
            bytes: state.file_bytes,
            max_timestamp: None,
            file: Arc::clone(&active.file),
            interval: active.interval,
        };

        match indexed {
            Ok(()) => sealed.max_timestamp = state.index.max_timestamp,
            Err(ScanError::Io(failure)) => return Err(failure),
            // Reads of the damaged part will return an error. Writes can continue.
            Err(ScanError::Corruption(error)) => {
                tracing::error!(%error, "segment is sealed without index");
            }
        }

        if let Some(summary) = sealed.summary() {
            let path = active.file.path();
            let files = index_file::write(&*self.disk, path, &summary, &state.index)
                .map_err(|error| FileFailure::new("write the index of", path, error))?;
            self.unflushed.extend(files.into_iter().map(Unflushed::Index));
            self.is_dir_dirty = true;
        }
        Ok(sealed)
    }

    /// Starts a new active segment at `base`. `sealed` computes the new list of sealed segments
    /// from the current one.
    pub(super) fn start_segment(
        &mut self,
        base: Offset,
        sealed: impl FnOnce(&[Arc<Sealed>]) -> Vec<Arc<Sealed>>,
    ) {
        let file = segment_file(&self.disk, &self.shared.dir, &self.config, base);
        let interval = self.config.index_interval_bytes.into();
        self.active = Arc::new(Active::empty(base, file, interval));
        self.first_timestamp = None;
        self.is_inherited = false;
        let active = Arc::clone(&self.active);
        self.shared.change(|view| View::new(sealed(&view.sealed), active));
    }
}
