//! Writes, seals and rolls the active segment of a log.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quipu_disk::{Disk, OpenMode};
use quipu_runtime::{JobLost, spawn_background};
use quipu_types::record::HEADER_BYTES;
use quipu_types::{Offset, TimestampMs};

use super::pending::Unflushed;
use super::{DirState, SegmentLog};
use crate::active::{Active, Unwritten};
use crate::error::{FileFailure, ScanError, WriteError};
use crate::handover::HandoverDirState;
use crate::index_file;
use crate::metrics;
use crate::open_files::{WriteFile, WriteScope};
use crate::recovery::segment_file;
use crate::scan;
use crate::sealed::Sealed;
use crate::view::View;
use crate::window::{Window, to_u64, to_usize};

/// Maximum number of sealed files waiting for the next flush.
const UNFLUSHED_MAX: usize = 8;

/// Creates a log's directory, and its parents if necessary. The directory entry is not flushed
/// until the log's next flush, so that starting a thousand logs does not slow down their first
/// writes.
fn create_log_dir(disk: &dyn Disk, dir: &Path) -> io::Result<DirCreation> {
    let Err(error) = disk.create_dir(dir) else { return Ok(DirCreation::Created) };
    if error.kind() == io::ErrorKind::AlreadyExists {
        return Ok(DirCreation::AlreadyExisted);
    }
    if error.kind() == io::ErrorKind::NotFound
        && let Some(parent) = dir.parent()
    {
        disk.create_dir_all(parent)?;
        disk.create_dir(dir)?;
        return Ok(DirCreation::Created);
    }
    Err(error)
}

#[derive(PartialEq, Eq)]
enum DirCreation {
    Created,
    AlreadyExisted,
}

/// The result of a write: the file that was written to, or `None` if it was flushed and closed.
pub(super) type WriteResult = Result<Option<WriteFile>, FileFailure>;

/// Writes a segment's buffered data. The caller must be the segment's only writer.
fn write(mut writer: WriteFile, active: &Active, dir: &Path, scope: WriteScope) -> WriteResult {
    let Unwritten { pieces, position } = active.unwritten();
    quipu_failpoint::hit("segment.append.before");
    let end = writer
        .write(&pieces, position, scope)
        .map_err(|error| FileFailure::new("write", &writer.path, error))?;
    quipu_failpoint::hit("segment.append.after");

    active.mark_written(end);
    active.file.files().release_tail_bytes(to_usize(end - position));
    metrics::count_written(end - position);

    if writer.exceeds_writer_limit() {
        Unflushed::Log(writer).flush(dir)?;
        return Ok(None);
    }
    Ok(Some(writer))
}

impl SegmentLog {
    /// Whether the active segment is too large or too old for a batch of `length` bytes, or a
    /// repair has asked for it to be sealed.
    pub(super) fn is_roll_due(
        &mut self,
        length: usize,
        now: TimestampMs,
        age_max_ms: i64,
    ) -> Result<bool, WriteError> {
        let bytes = self.active.read().bytes;
        if bytes == 0 {
            return Ok(false);
        }
        if bytes + to_u64(length) > self.config.segment_bytes()
            || self.shared.is_to_be_sealed(self.active.base)
        {
            return Ok(true);
        }
        let first = self.load_first_timestamp()?;
        Ok(now.get().saturating_sub(first.get()) >= age_max_ms)
    }

    /// The timestamp of the active segment's first batch. After a restart it is read from the file.
    fn load_first_timestamp(&mut self) -> Result<TimestampMs, WriteError> {
        if let Some(timestamp) = self.first_timestamp {
            return Ok(timestamp);
        }
        // A damaged first batch has no known age, so its segment is sealed by size only.
        let timestamp = match self.read_first_timestamp() {
            Ok(timestamp) => timestamp,
            Err(ScanError::Io(failure)) => return Err(self.stop(failure)),
            Err(ScanError::Corruption(_)) => TimestampMs::new(i64::MAX),
        };
        self.first_timestamp = Some(timestamp);
        Ok(timestamp)
    }

    fn read_first_timestamp(&self) -> Result<TimestampMs, ScanError> {
        let file = &self.active.file;
        let open = file.open().map_err(|error| FileFailure::new("open", file.path(), error))?;
        let end = self.active.read().file_bytes;
        let mut window = Window::new(&*open.file, file.path(), end, HEADER_BYTES);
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
        let permit = self.config.open_files.try_write_permit();
        let is_background = permit.is_some();
        let job = move || {
            let _permit = permit;
            write(writer, &active, &shared.dir, WriteScope::Pages)
        };

        if is_background {
            self.background_write = Some(spawn_background(job));
            self.finish_if_written()
        } else {
            self.restore_writer(job())
        }
    }

    /// Stores the file handle that a finished write returned. Stops the log if the write failed.
    fn restore_writer(&mut self, result: WriteResult) -> Result<(), WriteError> {
        self.writer = result.map_err(|failure| self.stop(failure))?;
        Ok(())
    }

    /// Collects the result of the background write, if that write has finished.
    pub(super) fn finish_if_written(&mut self) -> Result<(), WriteError> {
        if let Some(job) = &mut self.background_write
            && job.is_done()
        {
            self.finish_write()?;
        }
        Ok(())
    }

    /// Waits for the background write, if there is one.
    fn finish_write(&mut self) -> Result<(), WriteError> {
        let Some(job) = self.background_write.take() else { return Ok(()) };
        match job.wait() {
            Ok(result) => self.restore_writer(result),
            Err(JobLost) => {
                tracing::error!(dir = %self.shared.dir.display(), "a background write did not complete");
                self.is_stopped = true;
                self.check_running()
            }
        }
    }

    /// Waits for the background write when the file is no longer needed. A failure is only logged.
    pub(super) fn finish_write_or_log(&mut self) {
        if let Err(error) = self.finish_write() {
            tracing::error!(%error, "the last write of a log failed");
        }
    }

    /// Writes all buffered data.
    pub(super) fn write_tail(&mut self) -> Result<(), WriteError> {
        self.finish_write()?;
        let Some(writer) = self.take_writer()? else { return Ok(()) };
        let result = write(writer, &self.active, &self.shared.dir, WriteScope::All);
        self.restore_writer(result)
    }

    /// The file to write to, if there is anything to write.
    fn take_writer(&mut self) -> Result<Option<WriteFile>, WriteError> {
        if self.unwritten_bytes() == 0 {
            return Ok(None);
        }
        if let Some(writer) = self.writer.take() {
            return Ok(Some(writer));
        }
        let written_bytes = self.active.read().written_bytes;
        self.open_writer(written_bytes).map(Some).map_err(|failure| self.stop(failure))
    }

    fn open_writer(&mut self, file_bytes: u64) -> Result<WriteFile, FileFailure> {
        let mode = if file_bytes > 0 { OpenMode::ReadWrite } else { OpenMode::CreateNew };
        if mode == OpenMode::CreateNew {
            self.ensure_dir()?;
            self.is_dir_dirty = true;
            quipu_failpoint::hit("segment.create.before");
        }
        let file = &self.active.file;
        file.open_for_writing(mode, file_bytes)
            .map_err(|error| FileFailure::new("open", file.path(), error))
    }

    fn ensure_dir(&mut self) -> Result<(), FileFailure> {
        if self.dir_state == DirState::Missing {
            let dir = &self.shared.dir;
            let creation = create_log_dir(&*self.disk, dir)
                .map_err(|error| FileFailure::new("make", dir, error))?;
            if creation == DirCreation::AlreadyExisted {
                // A handover has created the directory since the log was opened.
                self.handover_dirs = HandoverDirState::Needed;
            }
            self.dir_state = DirState::Unflushed;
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
            let writer = self.open_writer(file_bytes).map_err(|failure| self.stop(failure))?;
            self.writer = Some(writer);
        }

        quipu_failpoint::hit("segment.roll.before");
        let sealed = self.seal().map_err(|failure| self.stop(failure))?;
        if let Some(writer) = self.writer.take() {
            self.unflushed.push(Unflushed::Log(writer));
        }
        if self.unflushed.len() > UNFLUSHED_MAX {
            self.flush_sealed_files().map_err(|failure| self.stop(failure))?;
        }

        let next = sealed.next;
        self.start_segment(next, |segments| {
            segments.iter().cloned().chain([Arc::new(sealed)]).collect()
        });
        quipu_failpoint::hit("segment.roll.after");
        metrics::count_sealed();
        Ok(())
    }

    /// Starts to flush the sealed files concurrently, so that a slow disk does not stop the shard's
    /// appends. It first waits for the flushes that it started before, which bounds the open files.
    fn flush_sealed_files(&mut self) -> Result<(), FileFailure> {
        let dir = &self.shared.dir;
        for flush in self.running_flushes.drain(..) {
            flush.wait(dir)?;
        }
        self.running_flushes.extend(self.unflushed.drain(..).map(|file| file.start_flush(dir)));
        Ok(())
    }

    /// Converts the active segment into a sealed one and writes its index.
    fn seal(&mut self) -> Result<Sealed, FileFailure> {
        let active = &self.active;
        let index_result = active.index_up_to(active.base);
        let state = active.read();
        let mut sealed = Sealed {
            base: active.base,
            next: state.next,
            bytes: state.file_bytes,
            max_timestamp: None,
            file: Arc::clone(&active.file),
            index_interval: active.index_interval,
        };

        match index_result {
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

    /// Starts a new active segment at `base`. `update_sealed` computes the new list of sealed
    /// segments from the current one.
    pub(super) fn start_segment(
        &mut self,
        base: Offset,
        update_sealed: impl FnOnce(&[Arc<Sealed>]) -> Vec<Arc<Sealed>>,
    ) {
        let file = segment_file(&self.disk, &self.shared.dir, &self.config, base);
        let index_interval = self.config.index_interval_bytes.into();
        self.active = Arc::new(Active::empty(base, file, index_interval));
        self.first_timestamp = None;
        self.is_inherited = false;
        let active = Arc::clone(&self.active);
        self.shared.change(|view| View::new(update_sealed(&view.sealed), active));
    }
}
