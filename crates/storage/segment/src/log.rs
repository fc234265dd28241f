//! The writer of one log.

mod growth;
mod pending;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quipu_disk::Disk;
use quipu_runtime::BackgroundJob;
use quipu_types::record::ValidatedBatch;
use quipu_types::{LeaderEpoch, Offset, TimestampMs};

use self::growth::WriteResult;
pub(crate) use self::pending::DirState;
pub use self::pending::Flush;
use self::pending::{Retired, RunningFlush, Unflushed};
use crate::active::Active;
use crate::config::Config;
use crate::error::{FileFailure, OpenError, WriteError};
use crate::file_name::{Kind, sibling};
use crate::handover::{self, HandoverDirState};
use crate::index::BatchPlacement;
use crate::index_file;
use crate::metrics;
use crate::open_files::{WriteFile, buffer_for};
use crate::reader::SegmentReader;
use crate::recovery::{self, Recovered};
use crate::view::Shared;
use crate::window::to_usize;

/// While a background write is in flight, a log buffers up to this multiple of
/// `write_threshold_bytes`. Beyond that, appends wait for the disk.
const BACKLOG_WRITES: u64 = 4;
/// Number of bytes at the start of a stored batch that are set on append.
const PREFIX_BYTES: usize = 16;
/// Lower bound of the segment age limit when appending batches that were already stored elsewhere,
/// such as those of a snapshot. With such batches, a segment is sealed by age only after it spans
/// at least a day.
const STORED_AGE_MIN_MS: i64 = 86_400_000;

/// The end of a log, as a checkpoint records it. The default is the end of an empty log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogEnd {
    /// First offset of the active segment.
    pub segment: Offset,
    /// Bytes of the active segment's file.
    pub bytes: u64,
    /// Next offset to append.
    pub next: Offset,
}

/// What [`SegmentLog::trim`] removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrimReport {
    /// Segments removed.
    pub segments: u64,
    /// Bytes freed.
    pub bytes: u64,
}

/// One log, and the only writer of its directory.
///
/// - Appends go to memory first and are immediately visible to readers. The caller decides how far
///   readers may read.
/// - After a failed write or flush, no further writes are accepted ([`WriteError::Stopped`]).
/// - Dropping the log writes nothing. Unflushed data is appended again from the journal.
#[derive(Debug)]
pub struct SegmentLog {
    disk: Arc<dyn Disk>,
    config: Config,
    shared: Arc<Shared>,
    active: Arc<Active>,
    /// Timestamp of the active segment's first batch, once known.
    first_timestamp: Option<TimestampMs>,
    /// The active segment's file, opened by the first write after the last flush. `None` while
    /// `background_write` owns the file.
    writer: Option<WriteFile>,
    /// A background write that runs concurrently with appends.
    background_write: Option<BackgroundJob<WriteResult>>,
    unflushed: Vec<Unflushed>,
    running_flushes: Vec<RunningFlush>,
    /// Segments discarded by a reset since the last flush began. The durable checkpoint may still
    /// refer to them.
    retired: Vec<Retired>,
    /// Segments discarded before the last flush began. The next trim removes them.
    removable: Vec<Retired>,
    dir_state: DirState,
    /// Whether files were created or removed since the directory was last flushed.
    is_dir_dirty: bool,
    /// Whether the active segment's file existed before the log was opened and has not been flushed
    /// since. The file may have been truncated at open, by this process or by an earlier process
    /// that was killed, and that truncation may not be durable yet.
    is_inherited: bool,
    /// The state of the handover directories, which hold hard links to the files that were handed
    /// over to this log.
    handover_dirs: HandoverDirState,
    is_stopped: bool,
}

impl SegmentLog {
    /// Opens the log in `dir` as of a checkpoint.
    ///
    /// Data beyond `end` is removed, because it will be appended again. Segments entirely below
    /// `log_start` are removed too. Missing or damaged indexes are rebuilt. A log that was never
    /// appended to has no file and no directory.
    ///
    /// If the files hold less data than the checkpoint records, the log keeps its offsets, and
    /// reads of the lost offsets fail until they are repaired ([`SegmentReader::damaged_at_open`]).
    ///
    /// # Errors
    /// [`OpenError`] if a file operation fails, or the marker of a replacement is damaged.
    ///
    /// # Panics
    /// If `end` is inconsistent. The caller must have validated the checkpoint.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        config: Config,
        log_start: Offset,
        end: LogEnd,
    ) -> Result<Self, OpenError> {
        let is_empty = end.next == end.segment;
        assert!(
            end.segment <= end.next && is_empty == (end.bytes == 0),
            "the log end is consistent"
        );

        let Recovered { view, dir_state, is_dir_dirty, handover_dirs, damaged } =
            recovery::recover(&disk, &dir, &config, log_start, end)?;
        let is_inherited = view.active.read().bytes > 0;
        let active = Arc::clone(&view.active);
        let shared = Shared::new(dir, view, end.segment, damaged);
        if !shared.damaged_at_open.is_empty() {
            // A repair must not request trimmed offsets, which other replicas may have removed.
            shared.advance_durable_log_start(log_start);
        }

        Ok(Self {
            disk,
            config,
            active,
            shared: Arc::new(shared),
            first_timestamp: None,
            writer: None,
            background_write: None,
            unflushed: Vec::new(),
            running_flushes: Vec::new(),
            retired: Vec::new(),
            removable: Vec::new(),
            dir_state,
            is_dir_dirty,
            is_inherited,
            handover_dirs,
            is_stopped: false,
        })
    }

    /// Opens a log that was never appended to, using the files that were handed over to it up to
    /// `until` ([`SegmentReader::hand_over`]). The result becomes durable with the next flush.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn take_over(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        config: Config,
        log_start: Offset,
        until: Offset,
    ) -> Result<Self, OpenError> {
        handover::link_into_log(&*disk, &dir, log_start, until)?;
        let end = LogEnd { segment: until, bytes: 0, next: until };
        let mut log = Self::open(disk, dir, config, log_start, end)?;
        log.is_dir_dirty = true;
        Ok(log)
    }

    /// Seals the active segment, so that every replica has a segment boundary at the same offset.
    ///
    /// # Errors
    /// As [`Self::append`].
    pub fn cut(&mut self) -> Result<(), WriteError> {
        self.check_running()?;
        if self.active.read().bytes > 0 {
            self.roll()?;
        }
        Ok(())
    }

    /// Appends a batch at `base`, which must be the log's end. The base offset and leader epoch are
    /// set in its first 16 bytes.
    ///
    /// `now` determines whether the active segment is too old to accept the batch. The batch's
    /// largest timestamp is a suitable value.
    ///
    /// # Errors
    /// [`WriteError`]: the log accepts no further writes.
    ///
    /// # Panics
    /// When `base` is not the log's end.
    pub fn append(
        &mut self,
        base: Offset,
        epoch: LeaderEpoch,
        batch: &ValidatedBatch,
        now: TimestampMs,
    ) -> Result<(), WriteError> {
        self.put(base, epoch, batch, now, self.config.segment_age_ms())
    }

    /// Appends a batch that already has its offset and leader epoch, such as a batch from a
    /// snapshot.
    ///
    /// # Errors
    /// As [`Self::append`].
    ///
    /// # Panics
    /// When the batch's base offset is not the log's end.
    pub fn append_stored(&mut self, stored: &ValidatedBatch) -> Result<(), WriteError> {
        let header = stored.header();
        // Years of data may arrive at once, so start a new segment by age at most once per day of
        // data.
        let age_max_ms = self.config.segment_age_ms().max(STORED_AGE_MIN_MS);
        self.put(header.base_offset, header.leader_epoch, stored, header.max_timestamp, age_max_ms)
    }

    fn put(
        &mut self,
        base: Offset,
        epoch: LeaderEpoch,
        batch: &ValidatedBatch,
        now: TimestampMs,
        age_max_ms: i64,
    ) -> Result<(), WriteError> {
        self.check_running()?;
        let length = batch.bytes().len();
        if self.is_roll_due(length, now, age_max_ms)? {
            self.roll()?;
        }
        self.first_timestamp.get_or_insert(now);

        let position = self.active.read().bytes;
        // Copy the bytes, because the batch may be a slice of a much larger buffer.
        let mut bytes = buffer_for(position, length);
        bytes.extend_from_slice(&batch.stamped_prefix(base, epoch));
        bytes.extend_from_slice(&batch.bytes()[PREFIX_BYTES..]);
        let max_timestamp = batch.header().max_timestamp;
        let placement = BatchPlacement { offset: base, position, epoch, max_timestamp };

        // Account for the memory before the push, because a write that is in flight may write the
        // batch and release its memory as soon as it is pushed.
        self.config.open_files.add_tail_bytes(length);
        self.active.push(placement, base.plus(batch.record_count().into()), bytes.freeze());

        self.finish_if_written()?;
        let backlog_factor = if self.background_write.is_some() { BACKLOG_WRITES } else { 1 };
        if self.unwritten_bytes() >= backlog_factor * self.config.open_files.write_threshold_bytes()
        {
            self.begin_write()?;
        }
        Ok(())
    }

    /// Makes all appended data durable and returns the log end.
    ///
    /// # Errors
    /// [`WriteError`]: must not be retried; the process should exit.
    pub fn flush(&mut self) -> Result<LogEnd, WriteError> {
        let (end, flush) = self.begin_flush()?;
        flush.run().map_err(|failure| self.stop(failure))?;
        Ok(end)
    }

    /// Writes all appended data and returns the log end. The data is durable once the returned
    /// flush has run, which can happen concurrently with further appends. If the flush fails,
    /// nothing more may be written.
    ///
    /// # Errors
    /// As [`Self::flush`].
    pub fn begin_flush(&mut self) -> Result<(LogEnd, Flush), WriteError> {
        self.check_running()?;
        quipu_failpoint::hit("segment.flush.before");
        self.write_tail()?;
        self.active.drop_cached_tail();

        self.removable.append(&mut self.retired);
        // If the log is still empty, it may not have taken over the handed-over files yet, so the
        // handover directories must be kept.
        if self.handover_dirs == HandoverDirState::Needed && self.end().next > Offset::ZERO {
            self.handover_dirs = HandoverDirState::Removable;
        }
        Ok((self.end(), self.take_flush()))
    }

    /// Collects everything that currently needs flushing.
    fn take_flush(&mut self) -> Flush {
        let mut files = std::mem::take(&mut self.unflushed);
        if let Some(writer) = self.writer.take() {
            files.push(Unflushed::Log(writer));
        }

        let is_dir_dirty = std::mem::take(&mut self.is_dir_dirty);
        let is_dir_new = self.dir_state == DirState::Unflushed;
        if is_dir_new {
            self.dir_state = DirState::Flushed;
        }

        let disk = Arc::clone(&self.disk);
        let dir = self.shared.dir.clone();
        let running = std::mem::take(&mut self.running_flushes);
        Flush { disk, dir, files, running, is_dir_dirty, is_dir_new }
    }

    /// Removes segments entirely below `log_start`, and segments that a reset discarded before the
    /// last flush began.
    ///
    /// Call this only after a checkpoint with this log start is durable, because an older
    /// checkpoint needs the files. While a hold needs them ([`Self::is_held_below`]), nothing is
    /// removed; a later call removes them.
    ///
    /// # Errors
    /// Fails if a file cannot be removed. The log remains usable, and the next open removes the
    /// file.
    pub fn trim(&mut self, log_start: Offset) -> Result<TrimReport, WriteError> {
        self.check_running()?;
        self.shared.advance_durable_log_start(log_start);
        if self.is_held_below(log_start) {
            return Ok(TrimReport::default());
        }

        if log_start >= self.end().next && self.size_bytes() > 0 {
            // Neither the log nor the durable checkpoint retains any record.
            self.reset(self.end().next);
            self.removable.append(&mut self.retired);
        }

        let removable = &mut self.removable;
        self.shared.change(|view| {
            let first_kept = view.sealed.partition_point(|sealed| sealed.next <= log_start);
            removable.extend(view.sealed[..first_kept].iter().map(|sealed| Retired::of(sealed)));
            view.with_sealed(view.sealed[first_kept..].to_vec())
        });
        self.remove_discarded()
    }

    fn remove_discarded(&mut self) -> Result<TrimReport, WriteError> {
        let mut report = TrimReport::default();
        if self.handover_dirs == HandoverDirState::Removable {
            handover::clear(&*self.disk, &self.shared.dir)?;
            self.handover_dirs = HandoverDirState::Absent;
        }

        for Retired { file, bytes } in std::mem::take(&mut self.removable) {
            quipu_failpoint::hit("segment.remove.before");
            for kind in Kind::ALL {
                let path = sibling(file.path(), kind);
                index_file::remove_if_exists(&*self.disk, &path)
                    .map_err(|error| FileFailure::new("remove", &path, error))?;
            }
            self.is_dir_dirty = self.dir_state != DirState::Missing;
            report.segments += 1;
            report.bytes += bytes;
            quipu_failpoint::hit("segment.remove.after");
        }

        metrics::count_removed(report.segments);
        Ok(report)
    }

    /// Discards all segments and continues at `base`, at or above the log's end. The files are
    /// removed by the first [`Self::trim`] after the next flush, because the old checkpoint needs
    /// them until a checkpoint of the new state is durable.
    ///
    /// # Panics
    /// When `base` is below the log's end: offsets are never used twice.
    pub fn reset(&mut self, base: Offset) {
        assert!(base >= self.end().next, "a reset must not move the log end backwards");
        self.finish_write_or_log();

        // Keep these two statements separate. Each takes the read lock of `active`, and holding it
        // twice would deadlock with a waiting writer.
        let written_bytes = self.active.read().written_bytes;
        let unwritten_bytes = self.unwritten_bytes();
        if written_bytes > 0 {
            self.retired
                .push(Retired { file: Arc::clone(&self.active.file), bytes: written_bytes });
        }
        self.config.open_files.release_tail_bytes(to_usize(unwritten_bytes));
        self.writer = None;
        self.unflushed.clear();

        let mut retired = Vec::new();
        self.start_segment(base, |sealed| {
            retired.extend(sealed.iter().map(|sealed| Retired::of(sealed)));
            Vec::new()
        });
        self.retired.extend(retired);
    }

    /// Records that the owner's checkpoint ending at `end` is durable. Segments sealed by then may
    /// be compacted.
    pub fn mark_checkpoint_durable(&self, end: LogEnd) {
        self.shared.advance_durable_sealed_end(end.segment);
    }

    /// Changes the segment size and age limits from now on. Sealed segments are unaffected. If the
    /// active segment is too large or too old, the next append seals it.
    pub fn reconfigure(&mut self, segment_bytes: u64, segment_age_max: Duration) {
        self.config.segment_bytes = segment_bytes;
        self.config.segment_age_max = segment_age_max;
    }

    /// Where the log ends now, flushed or not.
    #[must_use]
    pub fn end(&self) -> LogEnd {
        let state = self.active.read();
        LogEnd { segment: self.active.base, bytes: state.bytes, next: state.next }
    }

    /// Bytes of all segments.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.shared.size_bytes()
    }

    /// Whether a reader currently prevents a trim up to `end`. A hold that has not advanced
    /// prevents every trim, so it also keeps the files that a reset has discarded.
    #[must_use]
    pub fn is_held_below(&self, end: Offset) -> bool {
        self.shared.is_held_below(end)
    }

    /// Returns a reader, which is cheap to clone.
    #[must_use]
    pub fn reader(&self) -> SegmentReader {
        SegmentReader::new(Arc::clone(&self.shared))
    }

    fn check_running(&self) -> Result<(), WriteError> {
        if self.is_stopped {
            return Err(WriteError::Stopped { dir: self.shared.dir.clone() });
        }
        Ok(())
    }

    fn stop(&mut self, failure: FileFailure) -> WriteError {
        self.is_stopped = true;
        self.writer = None;
        self.unflushed.clear();
        failure.into()
    }

    fn unwritten_bytes(&self) -> u64 {
        let state = self.active.read();
        state.bytes - state.written_bytes
    }
}

impl Drop for SegmentLog {
    fn drop(&mut self) {
        // No write may still be in flight when the directory is opened again.
        self.finish_write_or_log();
        self.config.open_files.release_tail_bytes(to_usize(self.unwritten_bytes()));
    }
}
