//! The writer, which gathers the queued operations, writes once, flushes once, and invokes the
//! callbacks in order.
//!
//! After a failed write or flush, nothing more is written and every call fails, because the kernel
//! may have dropped the pages and would report the next flush as successful (ATC 2020).

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quipu_runtime::Clock;

use self::active::{Active, RollReason};
use crate::encoder::Encoder;
use crate::frame::{FrameMeta, Kind};
use crate::ledger::Ledger;
use crate::prepare::Preparer;
use crate::queue::{Batch, Op, Work};
use crate::recovery::Newest;
use crate::shared::{Expiry, Shared};
use crate::{Config, FlushFailed, FlushPolicy, JournalPosition, OnFatal};

mod active;
mod settle;

/// The journal counts as idle after this long without work.
const MARK_DELAY: Duration = Duration::from_millis(2);

pub(crate) struct Writer {
    shared: Arc<Shared>,
    preparer: Arc<Preparer>,
    config: Config,
    on_fatal: OnFatal,
    ledger: Ledger,
    active: Active,
    encoder: Encoder,
    /// The positions of the current batch's entries, in order.
    entry_positions: Vec<JournalPosition>,
    /// When the oldest frame that is not durable was written.
    unflushed_since: Option<Instant>,
    /// Whether frames were flushed since the last mark, which is the frame that records how far the
    /// file is durable.
    is_mark_due: bool,
    failure: Option<FlushFailed>,
}

impl Writer {
    /// Creates the writer. It continues in the newest file, so that starting the node needs no
    /// additional disk space. If that file is torn or there is none, the writer starts a new file
    /// and flushes a start frame that contains the whole ledger.
    pub(crate) fn new(
        shared: Arc<Shared>,
        preparer: Arc<Preparer>,
        config: Config,
        on_fatal: OnFatal,
        ledger: Ledger,
        newest: Option<Newest>,
    ) -> io::Result<Self> {
        let mut encoder = Encoder::default();
        let (active, torn) = match newest {
            Some(Newest { id, end, resumed: Some(resumed) }) => {
                let active = Active::resumed(id, end, &resumed, config.file_bytes);
                shared.files.insert(id, Arc::clone(&resumed.file));
                encoder.resume(resumed.page);
                (active, None)
            }
            torn => {
                let first = preparer.take(None)?;
                (Active::new(first, Some(Clock::thread_instant())), torn)
            }
        };

        let is_resumed = active.written_end > 0;
        let mut writer = Self {
            shared,
            preparer,
            config,
            on_fatal,
            ledger,
            active,
            encoder,
            entry_positions: Vec::new(),
            unflushed_since: None,
            // The recovered data is flushed, but no frame in the file records that yet.
            is_mark_due: is_resumed,
            failure: None,
        };

        if is_resumed {
            // Recovery has flushed the file. Its witness may be missing or behind.
            writer.write_witness()?;
            writer.update_file_count();
        } else {
            writer.start_file();
        }

        quipu_failpoint::hit("journal.start.before");
        writer.write()?;
        writer.flush()?;
        quipu_failpoint::hit("journal.start.after");

        // Shorten the torn file only now. Until the new file's start frame was durable, the torn
        // file was still the newest file.
        if let Some(torn) = torn
            && writer.ledger.files.contains_key(&torn.id)
        {
            writer.preparer.shorten(torn.id, torn.end);
        }
        Ok(writer)
    }

    /// The body of the writer thread, which runs until the journal is closed.
    pub(crate) fn run(&mut self) -> Result<(), FlushFailed> {
        loop {
            // Delay the mark briefly. A write that arrives in the meantime records the durable
            // position just as well, and does not have to wait for the mark to be written.
            let needs_mark = self.needs_mark();
            let timeout = if needs_mark { Some(MARK_DELAY) } else { self.time_to_work() };
            match self.shared.queue.wait(timeout) {
                Work::Write(batch) => self.process_batch(batch),
                Work::TimedOut if needs_mark => self.write_mark(),
                Work::TimedOut => self.flush_or_fail(),
                Work::Stop => return self.finish(),
            }
            self.roll_if_old();
        }
    }

    /// Processes the queued operations without blocking. Returns whether there was any work.
    pub(crate) fn step(&mut self) -> bool {
        let batch = self.shared.queue.take();
        let has_worked = batch.is_some();
        if let Some(batch) = batch {
            self.process_batch(batch);
            self.write_mark();
        }
        let has_rolled = self.roll_if_old();
        has_worked || has_rolled
    }

    /// Makes everything durable. Afterwards the queue is empty and rejects further operations.
    pub(crate) fn finish(&mut self) -> Result<(), FlushFailed> {
        while self.step() {}
        for op in self.shared.queue.close() {
            op.fail(&FlushFailed::new("the journal is closed"));
        }

        self.flush_or_fail();
        self.write_mark();
        // The final mark gets a flush of its own.
        self.active.awaited_end = self.active.written_end;
        self.flush_or_fail();

        match &self.failure {
            Some(failure) => Err(failure.clone()),
            None => Ok(()),
        }
    }

    /// Fails the journal, after which nothing more is written.
    pub(crate) fn fail(&mut self, reason: String) {
        if self.failure.is_none() {
            tracing::error!(reason, "journal failed: no more writes");
            self.failure = Some(FlushFailed::new(reason.as_str()));
            (self.on_fatal)(reason);
        }
    }

    /// Processes one batch with one write and one flush (two if a file fills up), then invokes the
    /// callbacks in order.
    fn process_batch(&mut self, batch: Batch) {
        if self.failure.is_none()
            && let Err(error) = self.store(&batch)
        {
            self.fail_at_write_position(&error);
        }
        match self.failure.clone() {
            Some(failure) => {
                for op in batch.ops {
                    op.fail(&failure);
                }
            }
            None => self.complete_batch(batch),
        }
        self.entry_positions.clear();
    }

    /// Rolls over to a new file if the active file has reached its maximum age or must expire. The
    /// old file can then be freed once its entries are purged, even if nothing more is written.
    /// Returns whether the writer rolled over.
    fn roll_if_old(&mut self) -> bool {
        let expiry = *self.shared.expiry.lock();
        if let Expiry::Before(file) = expiry
            && self.ledger.files.range(..file).next().is_none()
            && self.preparer.has_cleared(file)
        {
            self.advance_expiry(expiry, Expiry::Done);
        }

        let is_requested = expiry == Expiry::Requested && self.failure.is_none();
        let is_due =
            is_requested || self.time_to_roll().is_some_and(|remaining| remaining.is_zero());
        if !is_due {
            return false;
        }
        let has_clean_file = self.preparer.request_clean();
        if !has_clean_file {
            return false;
        }

        match self.roll(RollReason::Old).and_then(|()| self.write()) {
            Ok(()) => self.flush_or_fail(),
            Err(error) => self.fail_at_write_position(&error),
        }

        if is_requested && self.failure.is_none() {
            self.preparer.expire_before(self.active.id);
            self.advance_expiry(expiry, Expiry::Before(self.active.id));
        }
        true
    }

    /// Changes the state of the expiry from `from` to `to`. If the state is no longer `from`, a new
    /// request has arrived in the meantime, and is kept.
    fn advance_expiry(&self, from: Expiry, to: Expiry) {
        let mut expiry = self.shared.expiry.lock();
        if *expiry == from {
            *expiry = to;
        }
    }

    fn fail_at_write_position(&mut self, error: &io::Error) {
        let position = JournalPosition { file: self.active.id, byte: self.active.written_end };
        self.fail(format!("write or flush journal file at {position}: {error}"));
    }

    fn store(&mut self, batch: &Batch) -> io::Result<()> {
        for op in &batch.ops {
            self.encode(op)?;
        }
        for (shard, committed) in &batch.committed {
            self.put(FrameMeta::new(Kind::Committed, *shard), &committed.clone().into())?;
            self.ledger.save_committed(*shard, committed.clone());
        }

        self.write()?;
        let is_urgent = match self.config.flush {
            FlushPolicy::Always => true,
            FlushPolicy::Interval(_) => {
                batch.ops.iter().any(Op::is_urgent) || self.is_flush_overdue()
            }
        };
        if is_urgent { self.flush() } else { Ok(()) }
    }

    fn encode(&mut self, op: &Op) -> io::Result<()> {
        match op {
            Op::Append { group, entries, .. } => {
                for entry in entries {
                    let meta = FrameMeta::entry(group.shard, entry.id);
                    let position = self.put(meta, &entry.payload)?;
                    self.ledger.append(position.file, group.shard, entry.id.index);
                    self.entry_positions.push(position);
                    self.active.holds_data_since.get_or_insert_with(Clock::thread_instant);
                }
            }
            Op::Vote { shard, vote, .. } => {
                self.put(FrameMeta::new(Kind::Vote, *shard), &vote.clone().into())?;
                self.ledger.save_vote(*shard, vote.clone());
            }
            Op::Truncate { group, last_kept } => {
                self.put(FrameMeta::truncate(group.shard, *last_kept), &Bytes::new().into())?;
                self.ledger.truncate_after(group.shard, *last_kept);
            }
            Op::Purge { shard, upto } => {
                self.put(FrameMeta::purge(*shard, *upto), &Bytes::new().into())?;
                self.ledger.purge(*shard, *upto);
            }
            Op::Remove { shard } => {
                self.put(FrameMeta::new(Kind::Remove, *shard), &Bytes::new().into())?;
                self.ledger.remove(*shard);
            }
            Op::Barrier { .. } | Op::Refused { .. } => {}
        }
        Ok(())
    }

    fn flush_or_fail(&mut self) {
        if self.failure.is_some() {
            return;
        }
        match self.flush() {
            Ok(()) => self.mark_groups_flushed(),
            Err(error) => self.fail(format!("flush journal file {}: {error}", self.active.id)),
        }
    }

    fn interval(&self) -> Option<Duration> {
        match self.config.flush {
            FlushPolicy::Always => None,
            FlushPolicy::Interval(interval) => Some(interval),
        }
    }

    /// How much longer written data may stay unflushed. `None` if there is no such data or no
    /// deadline.
    fn time_to_flush(&self) -> Option<Duration> {
        if self.failure.is_some() {
            return None;
        }
        let since = self.unflushed_since?;
        Some(self.interval()?.saturating_sub(since.elapsed()))
    }

    /// How much longer the active file may be written to, or `None` if there is currently no limit.
    fn time_to_roll(&self) -> Option<Duration> {
        if self.failure.is_some() {
            return None;
        }
        let since = self.active.holds_data_since?;
        Some(self.config.file_age_max().saturating_sub(since.elapsed()))
    }

    /// How long the writer may wait for more operations.
    fn time_to_work(&self) -> Option<Duration> {
        // The next file may still have to be prepared, in which case the writer checks again later.
        let roll_timeout =
            self.time_to_roll().map(|remaining| remaining.max(self.config.fast_fill_threshold()));
        [self.time_to_flush(), roll_timeout].into_iter().flatten().min()
    }

    fn is_flush_overdue(&self) -> bool {
        self.time_to_flush().is_some_and(|remaining| remaining.is_zero())
    }
}
