//! The active file: writing frames, flushing, and rolling over to the next file.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use quipu_disk::DiskFile;
use quipu_runtime::Clock;
use quipu_types::ShardId;

use super::Writer;
use crate::frame::{FrameMeta, HEADER_BYTES, Kind, frame_bytes, start};
use crate::prepare::{LastFile, Prepared};
use crate::recovery::Resumed;
use crate::width::to_u64;
use crate::witness::Witness;
use crate::{JournalFileId, JournalPosition, Payload};

/// Why the writer continues in the next file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RollReason {
    Full,
    /// The file has reached its maximum age, or must expire.
    Old,
}

/// The file being written.
pub(super) struct Active {
    pub(super) id: JournalFileId,
    file: Arc<dyn DiskFile>,
    capacity: u64,
    /// The position after the file's start frame.
    start_frame_end: u64,
    /// Frames before this byte are written.
    pub(super) written_end: u64,
    /// The byte after the last frame that must be flushed. It equals `written_end`, except that a
    /// trailing mark does not count.
    pub(super) awaited_end: u64,
    /// Frames before this byte are durable.
    pub(super) durable_end: u64,
    flushes: u64,
    /// The time at which the file began to hold data that must eventually be removed: entries, or
    /// leftovers from its previous use.
    pub(super) holds_data_since: Option<Instant>,
}

impl Active {
    pub(super) fn new(prepared: Prepared, holds_data_since: Option<Instant>) -> Self {
        let Prepared { id, file, capacity, .. } = prepared;
        Self {
            id,
            file,
            capacity,
            start_frame_end: 0,
            written_end: 0,
            awaited_end: 0,
            durable_end: 0,
            flushes: 0,
            holds_data_since,
        }
    }

    /// Continues after the data that recovery found and made durable.
    pub(super) fn resumed(
        id: JournalFileId,
        end: u64,
        resumed: &Resumed,
        capacity_min: u64,
    ) -> Self {
        Self {
            id,
            file: Arc::clone(&resumed.file),
            capacity: resumed.bytes.max(capacity_min),
            start_frame_end: resumed.start_frame_end,
            written_end: end,
            awaited_end: end,
            durable_end: end,
            flushes: 0,
            holds_data_since: Some(Clock::thread_instant()),
        }
    }

    pub(super) fn is_durable(&self) -> bool {
        self.durable_end >= self.awaited_end
    }
}

impl Writer {
    /// Adds a frame to the current write, rolling over to a new file if this one is full.
    pub(super) fn put(
        &mut self,
        meta: FrameMeta,
        payload: &Payload,
    ) -> io::Result<JournalPosition> {
        let payload_bytes = u32::try_from(payload.len()).expect("payloads are bounded");
        // Leave space for a mark, so that the last write of a file can also be recorded as durable.
        let end = self.end() + frame_bytes(payload_bytes) + to_u64(HEADER_BYTES);
        // Do not roll over from a file that has only its start frame, so that a frame larger than a
        // whole file gets a file of its own.
        if end > self.active.capacity && self.end() > self.active.start_frame_end {
            self.roll(RollReason::Full)?;
        }
        Ok(self.push(meta, payload))
    }

    pub(super) fn push(&mut self, meta: FrameMeta, payload: &Payload) -> JournalPosition {
        let position = JournalPosition { file: self.active.id, byte: self.end() };
        self.encoder.push(meta, payload, position, self.active.durable_end);
        position
    }

    fn end(&self) -> u64 {
        self.active.written_end + self.encoder.bytes()
    }

    /// Seals the active file and continues in the next one. The active file is flushed first,
    /// because the next file's start frame records the active file's end as durable.
    pub(super) fn roll(&mut self, reason: RollReason) -> io::Result<()> {
        self.write()?;
        self.flush()?;
        quipu_failpoint::hit("journal.roll.before");

        // The sealed length excludes a trailing mark, which was not flushed.
        self.ledger.seal(self.active.id, self.active.durable_end);
        self.shared.files.seal(self.active.id, self.active.durable_end);

        let flush_bytes = self.active.written_end / self.active.flushes.max(1);
        let age = self.active.holds_data_since.map(|since| since.elapsed());
        let filled_quickly = reason == RollReason::Full
            && age.is_some_and(|age| age < self.config.fast_fill_threshold());
        let next = self.preparer.take(Some(LastFile { flush_bytes, filled_quickly }))?;

        let holds_data_since = match reason {
            RollReason::Full => Some(Clock::thread_instant()),
            // The caller has waited for a clean file, which holds no data until its first entry.
            RollReason::Old => None,
        };
        self.active = Active::new(next, holds_data_since);
        self.start_file();
        quipu_failpoint::hit("journal.roll.after");
        Ok(())
    }

    pub(super) fn start_file(&mut self) {
        self.push(
            FrameMeta::new(Kind::Start, ShardId::default()),
            &start::encode(&self.ledger).into(),
        );
        self.ledger.start_file(self.active.id);
        self.active.start_frame_end = self.end();
        self.shared.files.insert(self.active.id, Arc::clone(&self.active.file));
        self.update_file_count();
    }

    pub(super) fn write(&mut self) -> io::Result<()> {
        let bytes = self.encoder.bytes();
        let frames = self.encoder.frames();
        if bytes == 0 {
            return Ok(());
        }

        quipu_failpoint::hit("journal.write.before");
        self.encoder.write(&*self.active.file, self.active.written_end)?;
        quipu_failpoint::hit("journal.write.after");

        self.active.written_end += bytes;
        self.active.awaited_end = self.active.written_end;
        self.unflushed_since.get_or_insert_with(Clock::thread_instant);

        self.shared.counters.bytes_written.fetch_add(bytes, Ordering::Relaxed);
        crate::metrics::count_written(bytes);
        crate::metrics::record_batch(frames);
        Ok(())
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        if self.active.is_durable() {
            return Ok(());
        }

        let started = Clock::thread_instant();
        quipu_failpoint::hit("journal.flush.before");
        self.sync_active_file()?;
        quipu_failpoint::hit("journal.flush.after");

        let duration = started.elapsed();
        crate::metrics::record_flush(duration);
        self.shared.counters.count_flush(duration);

        let is_first_flush = self.active.durable_end == 0;
        if is_first_flush {
            self.write_witness()?;
        }
        self.active.durable_end = self.active.written_end;
        self.active.flushes += 1;
        self.unflushed_since = None;
        self.is_mark_due = true;
        self.free_files();
        Ok(())
    }

    fn sync_active_file(&self) -> io::Result<()> {
        if quipu_failpoint::is_planted("plant.journal.flush-skipped") {
            return Ok(());
        }

        let result = self.active.file.sync_data();
        if quipu_failpoint::is_planted("plant.journal.flush-error-ignored") {
            return Ok(());
        }
        result
    }

    /// Records in the witness file that the active file is the newest. Call this only directly
    /// after a flush of the active file. Otherwise a crash could look like the loss of that file.
    pub(super) fn write_witness(&self) -> io::Result<()> {
        let witness = Witness { file: self.active.id, bytes: self.active.file.len()? };
        self.preparer.write_witness(witness)
    }

    /// Recycles the files that were freed by frames that are now durable.
    fn free_files(&mut self) {
        let free = self.ledger.take_free_files();
        if free.is_empty() {
            return;
        }

        quipu_failpoint::hit("journal.purge.before");
        for id in &free {
            self.shared.files.remove(*id);
        }
        self.preparer.recycle(free);
        quipu_failpoint::hit("journal.purge.after");
        self.update_file_count();
    }

    pub(super) fn update_file_count(&self) {
        let count = self.ledger.files.len();
        self.shared.counters.files.store(count, Ordering::Relaxed);
        crate::metrics::set_files(count);
    }

    /// Whether a mark is due and may be written.
    pub(super) fn needs_mark(&self) -> bool {
        self.is_mark_due && self.active.is_durable() && self.failure.is_none()
    }

    /// Writes a mark that records how far the file is durable, when no other work is queued. The
    /// mark itself is not flushed.
    pub(super) fn write_mark(&mut self) {
        if !self.needs_mark() {
            return;
        }

        self.is_mark_due = false;
        let at = self.active.written_end;
        self.push(FrameMeta::new(Kind::Mark, ShardId::default()), &Bytes::new().into());
        let bytes = self.encoder.bytes();

        quipu_failpoint::hit("journal.mark.before");
        if let Err(error) = self.encoder.write(&*self.active.file, at) {
            let position = JournalPosition { file: self.active.id, byte: at };
            self.fail(format!("write journal mark at {position}: {error}"));
        }
        self.active.written_end += bytes;
    }
}
