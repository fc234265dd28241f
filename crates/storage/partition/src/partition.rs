//! The state machine of one partition.

mod archiving;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use quipu_delivery::{Applied, Command, Marker, Queues, Reply};
use quipu_disk::Disk;
use quipu_segment::{Config, Flush, LogEnd, OpenError, SegmentLog};
use quipu_types::record::ValidatedBatch;
use quipu_types::transaction::ParticipantCommand;
use quipu_types::{LeaderEpoch, Offset, PartitionId, Progress, QueueId, TimestampMs};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::archive::{Section, SharedArchive};
use crate::checkpoint::PartitionCheckpoint;
use crate::error::{AppendRefused, StorageError};
use crate::floor::Floor;
use crate::metrics;
use crate::producers::{Producers, SequenceCheck};
use crate::reader::{PartitionHandle, SharedTransactions};
use crate::slots::{SlotCheck, Slots};
use crate::transactions::{Outcome, Transactions};

/// The environment that a partition needs.
#[derive(Clone, Debug)]
pub struct PartitionEnv {
    /// The disk that holds its files.
    pub disk: Arc<dyn Disk>,
    /// The parent directory of all partitions. Each partition gets a subdirectory once it has a
    /// batch on disk.
    pub root_dir: PathBuf,
    /// How logs are split into segments.
    pub segment: Config,
}

/// The result of a successful append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Appended {
    /// The offset of the batch's first record. For a retry, the offset that was assigned
    /// originally.
    pub base_offset: Offset,
    /// First kept offset.
    pub log_start: Offset,
    /// Next offset to assign.
    pub high_watermark_after: Offset,
    /// Whether the batch had already been appended, in which case nothing was written.
    pub is_duplicate: bool,
    /// Largest timestamp of the batch as it is stored.
    pub max_timestamp: TimestampMs,
}

/// One partition, owned by its shard.
///
/// Deterministic: the same calls in the same order give the same results and the same bytes on
/// every replica. Only the segment boundaries and the local start are local.
#[derive(Debug)]
pub struct Partition {
    id: PartitionId,
    log: SegmentLog,
    progress: Progress,
    producers: Arc<Producers>,
    queues: watch::Sender<Arc<Queues>>,
    slots: Slots,
    transactions: Arc<Transactions>,
    archive: Arc<Section>,
    published_progress: watch::Sender<Progress>,
    handle: PartitionHandle,
    is_dirty: bool,
    /// The log start of the last checkpoint. Segments below it are deleted once that checkpoint is
    /// durable.
    checkpointed_log_start: Offset,
    /// The offset below which the last checkpoint relies on the archive.
    checkpointed_released_end: Offset,
    /// The log end of the last checkpoint.
    checkpointed_end: LogEnd,
    /// The last stable offset of the last checkpoint.
    checkpointed_stable: Offset,
}

impl Partition {
    /// Opens a partition as of a checkpoint. The default checkpoint means a new partition, and any
    /// files in its directory are removed.
    ///
    /// # Errors
    /// [`OpenError`] if the files cannot be accessed. Missing data does not cause an error here; it
    /// is treated as damage.
    pub fn open(
        env: &PartitionEnv,
        id: PartitionId,
        checkpoint: PartitionCheckpoint,
    ) -> Result<Self, OpenError> {
        let local_start = checkpoint.local_start();
        let end = checkpoint.end;
        let dir = env.root_dir.join(id.to_string());
        let log =
            SegmentLog::open(Arc::clone(&env.disk), dir, env.segment.clone(), local_start, end)?;
        Ok(Self::from_log(id, log, checkpoint))
    }

    /// Opens a partition that has no records yet from the files that were handed over to it
    /// ([`PartitionHandle::hand_over`]). The files must reach `progress`. The result becomes
    /// durable with the next checkpoint.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn take_over(
        env: &PartitionEnv,
        id: PartitionId,
        progress: Progress,
    ) -> Result<Self, OpenError> {
        let log_start = progress.log_start();
        let until = progress.high_watermark();
        let dir = env.root_dir.join(id.to_string());
        let disk = Arc::clone(&env.disk);
        let log = SegmentLog::take_over(disk, dir, env.segment.clone(), log_start, until)?;
        Ok(Self { is_dirty: true, ..Self::from_log(id, log, PartitionCheckpoint::bare(progress)) })
    }

    fn from_log(id: PartitionId, log: SegmentLog, checkpoint: PartitionCheckpoint) -> Self {
        let PartitionCheckpoint {
            progress,
            end,
            producers,
            queues,
            slots,
            transactions,
            gaps,
            archive,
            released_end,
        } = checkpoint;
        debug_assert_eq!(
            log.end().next,
            progress.high_watermark(),
            "the log ends at its checkpoint"
        );

        let published_progress = watch::Sender::new(progress);
        let queues = watch::Sender::new(queues);
        let checkpointed_stable = transactions.last_stable(progress);
        let shared = SharedTransactions::new(Arc::clone(&transactions), checkpointed_stable);
        let handle = PartitionHandle::new(
            id,
            published_progress.subscribe(),
            queues.subscribe(),
            shared,
            SharedArchive::new(Arc::clone(&archive), released_end),
            log.reader(),
            gaps,
        );

        Self {
            id,
            log,
            progress,
            producers,
            queues,
            slots,
            transactions,
            archive,
            published_progress,
            handle,
            is_dirty: false,
            checkpointed_log_start: progress.log_start(),
            checkpointed_released_end: released_end,
            checkpointed_end: end,
            checkpointed_stable,
        }
    }

    /// Applies a committed batch at the high watermark. A duplicate gets the offset that it was
    /// assigned originally.
    ///
    /// Readers see the batch after the next [`Self::publish`].
    ///
    /// # Errors
    /// The outer error, [`StorageError`], is fatal. The inner error, [`AppendRefused`], is the same
    /// on every replica.
    pub fn apply_append(
        &mut self,
        epoch: LeaderEpoch,
        batch: &ValidatedBatch,
    ) -> Result<Result<Appended, AppendRefused>, StorageError> {
        let header = batch.header();
        let check = match self.producers.check(header) {
            // If the topic was created again during a transaction, both checks fail.
            // `UnknownProducer` takes precedence, because a client then aborts and continues,
            // whereas librdkafka treats `NotInTransaction` as being fenced.
            Err(AppendRefused::UnknownProducer) => Err(AppendRefused::UnknownProducer),
            check => self.transactions.check(header).and(check),
        };

        match check {
            Err(refused) => {
                metrics::count_refused(&refused);
                return Ok(Err(refused));
            }
            Ok(SequenceCheck::Duplicate(original)) => {
                debug_assert!(
                    original.base_offset.plus(original.record_count.into())
                        <= self.progress.high_watermark(),
                    "a duplicate repeats a batch that is stored"
                );
                metrics::count_duplicate();
                let appended = self.append_result(original.base_offset, original.max_timestamp);
                return Ok(Ok(Appended { is_duplicate: true, ..appended }));
            }
            Ok(SequenceCheck::Append) => {}
        }

        let base = self.progress.high_watermark();
        debug_assert_eq!(base, self.log.end().next, "the base offset is the end of the log");
        self.log.append(base, epoch, batch, header.max_timestamp)?;
        self.record_append(batch, base);

        debug_assert_eq!(self.progress.high_watermark(), self.log.end().next, "offsets are dense");
        debug_assert!(
            !header.is_idempotent()
                || matches!(self.producers.check(header), Ok(SequenceCheck::Duplicate(kept)) if kept.base_offset == base),
            "a retry gets the offset of the first attempt"
        );
        Ok(Ok(self.append_result(base, header.max_timestamp)))
    }

    /// Like [`Self::apply_append`], but only if `check` holds.
    ///
    /// # Errors
    /// As [`Self::apply_append`], and [`AppendRefused::SlotChanged`].
    pub fn apply_append_if(
        &mut self,
        epoch: LeaderEpoch,
        check: SlotCheck,
        batch: &ValidatedBatch,
    ) -> Result<Result<Appended, AppendRefused>, StorageError> {
        if !self.slots.satisfies(check, self.progress.high_watermark()) {
            metrics::count_refused(&AppendRefused::SlotChanged);
            return Ok(Err(AppendRefused::SlotChanged));
        }

        let result = self.apply_append(epoch, batch)?;
        if result.is_ok_and(|appended| !appended.is_duplicate) {
            self.slots.record(check.slot, self.progress.high_watermark());
        }
        Ok(result)
    }

    fn append_result(&self, base_offset: Offset, max_timestamp: TimestampMs) -> Appended {
        Appended {
            base_offset,
            log_start: self.progress.log_start(),
            high_watermark_after: self.progress.high_watermark(),
            is_duplicate: false,
            max_timestamp,
        }
    }

    /// Records the producer and advances the high watermark after a batch was written to the log.
    fn record_append(&mut self, batch: &ValidatedBatch, base: Offset) {
        debug_assert_eq!(base, self.progress.high_watermark(), "a batch is recorded at the end");

        if batch.header().is_idempotent() {
            Arc::make_mut(&mut self.producers).record(batch.header(), base);
        }
        self.transactions.record(batch.header(), base);
        self.progress.advance_high_watermark_to(base.plus(batch.record_count().into()));
        self.is_dirty = true;
    }

    /// Applies a committed command of a transaction's coordinator, which may append a marker with
    /// the time `now`. Returns whether the command was accepted.
    ///
    /// Readers see the result after the next [`Self::publish`].
    ///
    /// # Errors
    /// [`StorageError`], fatal.
    pub fn apply_to_transactions(
        &mut self,
        epoch: LeaderEpoch,
        now: TimestampMs,
        command: ParticipantCommand,
    ) -> Result<bool, StorageError> {
        let end = self.progress.high_watermark();
        let outcome = Arc::make_mut(&mut self.transactions).apply(command, end, now);
        let is_accepted = !matches!(outcome, Outcome::Rejected);
        if let Outcome::Marker(marker) = outcome {
            self.append_marker(epoch, &marker)?;
        }
        self.is_dirty = true;
        Ok(is_accepted)
    }

    /// Appends a marker. The producer table and the slots of streams do not record it.
    fn append_marker(
        &mut self,
        epoch: LeaderEpoch,
        marker: &ValidatedBatch,
    ) -> Result<(), StorageError> {
        let end = self.progress.high_watermark();
        self.log.append(end, epoch, marker, marker.header().max_timestamp)?;
        self.progress.advance_high_watermark_to(end.plus(1));
        debug_assert_eq!(self.progress.high_watermark(), self.log.end().next, "offsets are dense");
        Ok(())
    }

    /// See [`Floor::of`].
    #[must_use]
    pub fn floor(&self, declared: &[(QueueId, Offset)]) -> Option<Floor> {
        Floor::of(&self.queues.borrow(), declared, self.progress)
    }

    /// Advances the log start to `to`, but not beyond the high watermark and never backwards. Files
    /// are deleted after the next checkpoint ([`Self::checkpoint_is_durable`]).
    ///
    /// # Errors
    /// Never fails at present. The `Result` allows for a log whose trim requires a write.
    pub fn apply_trim(&mut self, to: Offset) -> Result<Progress, StorageError> {
        if quipu_failpoint::is_planted("plant.trim.ignored") {
            return Ok(self.progress);
        }

        let has_advanced = self.progress.advance_log_start_to(to);
        self.is_dirty |= has_advanced;
        let log_start = self.progress.log_start();
        let gaps = self.handle.gaps();
        self.queues.send_modify(|queues| Arc::make_mut(queues).trim(log_start, &gaps));
        Ok(self.progress)
    }

    /// Applies a committed command to the partition's queues, which may append a marker.
    ///
    /// Readers see the queues immediately, but the marker only after the next [`Self::publish`].
    ///
    /// # Errors
    /// [`StorageError`], fatal.
    pub fn apply_to_queues(
        &mut self,
        epoch: LeaderEpoch,
        command: &Command,
    ) -> Result<Reply, StorageError> {
        let mut applied = Applied { reply: Reply::Done, marker: None };
        self.queues
            .send_modify(|queues| applied = Arc::make_mut(queues).apply(command, self.progress));
        self.is_dirty = true;

        if let Some(Marker { now, payload }) = &applied.marker {
            debug_assert!(command.may_append(), "the shard publishes only after such a command");
            self.append_marker(epoch, &ValidatedBatch::queue_marker(*now, payload))?;
        }
        Ok(applied.reply)
    }

    /// Seals the active segment. Every replica that applies this command gets a segment boundary at
    /// the high watermark, so that the files can be handed over to another shard.
    ///
    /// # Errors
    /// [`StorageError`], fatal.
    pub fn apply_cut(&mut self) -> Result<Progress, StorageError> {
        self.log.cut()?;
        debug_assert_eq!(
            self.log.end().segment,
            self.progress.high_watermark(),
            "a segment begins at the cut"
        );
        self.is_dirty = true;
        Ok(self.progress)
    }

    /// Makes the applied batches visible to readers and wakes waiting readers. Called once after
    /// each round of applied Raft entries.
    pub fn publish(&mut self) {
        let progress = self.progress;
        self.published_progress.send_if_modified(|published_progress| {
            debug_assert!(
                published_progress.high_watermark() <= progress.high_watermark(),
                "readers never see the high watermark fall"
            );
            debug_assert!(
                published_progress.log_start() <= progress.log_start(),
                "readers never see the log start fall"
            );
            // Publish the transactions while the progress is locked, so that readers get both from
            // the same moment.
            self.handle.shared.transactions.publish(&self.transactions);
            if self.archive.version() > 0 {
                self.handle.shared.archive.publish(&self.archive);
            }

            let is_changed = *published_progress != progress;
            *published_progress = progress;
            is_changed
        });
    }

    /// Flushes the log and returns the matching state to store. Nothing is deleted yet, because the
    /// previous checkpoint remains in effect until the owner has stored this one durably.
    ///
    /// # Errors
    /// [`StorageError`]: must not be retried; the process should exit.
    pub fn checkpoint(&mut self) -> Result<PartitionCheckpoint, StorageError> {
        let end = self.log.flush()?;
        Ok(self.record_checkpoint(end))
    }

    /// Like [`Self::checkpoint`], but returns the flush so that it can run concurrently with
    /// further applies. The flush must finish before the state is stored and before the next
    /// checkpoint begins.
    ///
    /// # Errors
    /// As [`Self::checkpoint`].
    pub fn begin_checkpoint(&mut self) -> Result<(PartitionCheckpoint, Flush), StorageError> {
        let (end, flush) = self.log.begin_flush()?;
        Ok((self.record_checkpoint(end), flush))
    }

    fn record_checkpoint(&mut self, end: LogEnd) -> PartitionCheckpoint {
        debug_assert_eq!(
            end.next,
            self.progress.high_watermark(),
            "a checkpoint covers every batch"
        );
        debug_assert!(self.checkpointed_end.next <= end.next, "checkpoints never go back");

        self.is_dirty = false;
        self.checkpointed_log_start = self.progress.log_start();
        self.checkpointed_released_end = self.handle.shared.archive.requested_end();
        self.checkpointed_end = end;
        self.checkpointed_stable = self.transactions.last_stable(self.progress);

        let released_end = self.checkpointed_released_end;
        PartitionCheckpoint { end, released_end, ..self.handover() }
    }

    /// The state from which another shard continues the partition. It excludes everything that is
    /// local to this replica.
    #[must_use]
    pub fn handover(&self) -> PartitionCheckpoint {
        let mut producers = Arc::clone(&self.producers);
        if quipu_failpoint::is_planted("plant.dedupe.lost-in-checkpoint") {
            producers = Arc::default();
        }
        let queues = Arc::clone(&self.queues.borrow());
        let slots = self.slots.clone();
        let transactions = Arc::clone(&self.transactions);
        let gaps = self.handle.gaps();
        let archive = Arc::clone(&self.archive);
        let bare = PartitionCheckpoint::bare(self.progress);
        PartitionCheckpoint { producers, queues, slots, transactions, gaps, archive, ..bare }
    }

    /// Deletes the segments below the local start of the last [`Self::checkpoint`], and makes the
    /// segments that it sealed eligible for compaction. Call this after that checkpoint is stored
    /// durably. If the call is skipped, the next open deletes the segments.
    pub fn checkpoint_is_durable(&mut self) {
        debug_assert!(
            self.checkpointed_log_start <= self.progress.log_start(),
            "only trimmed records are deleted"
        );
        self.log.mark_checkpoint_durable(self.checkpointed_end);
        self.handle
            .shared
            .transactions
            .mark_checkpoint_durable(self.checkpointed_log_start, self.checkpointed_stable);

        let mut local_start = self.checkpointed_log_start;
        if self.log.is_held_below(local_start.max(self.checkpointed_released_end)) {
            // While a reader holds the log's files, no segments are deleted. The next checkpoint
            // tries again.
            self.is_dirty = true;
        } else {
            self.handle.shared.archive.mark_released(self.checkpointed_released_end);
            local_start = local_start.max(self.checkpointed_released_end);
        }

        if let Err(error) = self.log.trim(local_start) {
            tracing::warn!(partition = %self.id, %error, "cannot remove trimmed segments");
        }
    }

    /// Changes the segment size and age limits from now on; see [`SegmentLog::reconfigure`].
    pub fn reconfigure(&mut self, segment: &Config) {
        self.log.reconfigure(segment.segment_bytes, segment.segment_age_max);
    }

    /// Whether something changed since the last checkpoint.
    #[must_use]
    pub fn is_dirty(&self) -> bool {
        self.is_dirty
    }

    /// Whether [`PartitionHandle::release`] has requested more than the last checkpoint releases.
    /// Unlike [`Self::is_dirty`], it can become true at any moment.
    #[must_use]
    pub fn has_release_request(&self) -> bool {
        self.handle.shared.archive.requested_end() > self.checkpointed_released_end
    }

    /// Which partition this is.
    #[must_use]
    pub fn id(&self) -> PartitionId {
        self.id
    }

    /// The progress of apply. Readers see only the published progress.
    #[must_use]
    pub fn progress(&self) -> Progress {
        self.progress
    }

    /// A reader's handle.
    #[must_use]
    pub fn handle(&self) -> PartitionHandle {
        self.handle.clone()
    }

    /// Clears the producer table. Tests use this to inject a bug.
    pub fn forget_producers(&mut self) {
        self.producers = Arc::default();
    }

    /// Installs a snapshot. `batches` are the stored batches from this partition's end onward. If
    /// the snapshot's log start is beyond this partition's end, `batches` begins with the batch
    /// that contains the snapshot's log start. They may also begin later, up to the archive end.
    ///
    /// The partition keeps its own section of the archive if that is the later one.
    ///
    /// A checkpoint must follow. Until that checkpoint is durable, a restart finds the old state.
    /// Readers see the snapshot after the next [`Self::publish`].
    ///
    /// # Errors
    /// [`StorageError::Snapshot`] if the batches do not cover the range from the local end to the
    /// snapshot's high watermark.
    pub fn install<E: fmt::Display>(
        &mut self,
        state: PartitionCheckpoint,
        batches: &mut dyn Iterator<Item = Result<ValidatedBatch, E>>,
    ) -> Result<(), StorageError> {
        // `end` and `released_end` are not installed, because segments differ between replicas.
        let PartitionCheckpoint {
            progress: target,
            end: _,
            producers,
            queues,
            slots,
            transactions,
            gaps,
            archive,
            released_end: _,
        } = state;
        if target.high_watermark() < self.progress.high_watermark()
            || target.log_start() < self.progress.log_start()
        {
            return Err(snapshot_mismatch(format!(
                "it ends at {target:?}, this replica is at {:?}",
                self.progress
            )));
        }

        if archive.supersedes(&self.archive) {
            self.archive = archive;
        }
        self.install_batches(target, batches)?;

        if self.progress.high_watermark() != target.high_watermark() {
            return Err(snapshot_mismatch(format!(
                "batches end at {}, not at {}",
                self.progress.high_watermark(),
                target.high_watermark()
            )));
        }

        self.progress.advance_log_start_to(target.log_start());
        debug_assert_eq!(self.progress, target, "the replica has the offsets of the snapshot");
        debug_assert_eq!(
            self.log.end().next,
            target.high_watermark(),
            "the log ends with the snapshot"
        );

        self.producers = producers;
        self.handle.set_gaps(gaps);
        self.transactions = transactions;
        if quipu_failpoint::is_planted("plant.transaction.ranges-not-installed") {
            Arc::make_mut(&mut self.transactions).forget_aborted();
        }
        if !quipu_failpoint::is_planted("plant.streams.slots-not-installed") {
            self.slots = slots;
        }
        if !quipu_failpoint::is_planted("plant.queues.not-installed") {
            self.queues.send_replace(queues);
        }

        self.is_dirty = true;
        Ok(())
    }

    fn install_batches<E: fmt::Display>(
        &mut self,
        target: Progress,
        batches: &mut dyn Iterator<Item = Result<ValidatedBatch, E>>,
    ) -> Result<(), StorageError> {
        let unreadable = |error: E| snapshot_mismatch(error.to_string());
        let Some(first) = batches.next() else {
            return self.continue_at(target.high_watermark(), target.log_start());
        };

        let first = first.map_err(unreadable)?;
        self.continue_at(first.header().base_offset, target.log_start())?;
        self.install_batch(&first)?;

        for batch in batches {
            self.install_batch(&batch.map_err(unreadable)?)?;
        }
        Ok(())
    }

    /// Skips to `base` if the offsets before it are archived, or are below the new log start.
    fn continue_at(&mut self, base: Offset, log_start: Offset) -> Result<(), StorageError> {
        let end = self.progress.high_watermark();
        if end < base && base <= self.archive.end() {
            self.skip_to(base, log_start);
        } else if end < log_start {
            if base < end || base > log_start {
                return Err(snapshot_mismatch(format!(
                    "first batch at {base}, log start at {log_start}"
                )));
            }
            self.skip_to(base, log_start);
        }
        Ok(())
    }

    /// Discards all segments, and continues the log at `base`.
    fn skip_to(&mut self, base: Offset, log_start: Offset) {
        // Concurrent readers must find the retained records in the archive before they miss them in
        // the segments.
        if base > log_start {
            self.handle.shared.archive.publish(&self.archive);
            self.handle.shared.archive.mark_released(base);
        }

        self.log.reset(base);
        self.progress.advance_high_watermark_to(base);
        self.progress.advance_log_start_to(log_start);
        self.is_dirty = true;
    }

    fn install_batch(&mut self, batch: &ValidatedBatch) -> Result<(), StorageError> {
        let base = batch.header().base_offset;
        let expected = self.progress.high_watermark();
        if base != expected {
            return Err(snapshot_mismatch(format!("batch at {base}, expected {expected}")));
        }

        self.log.append_stored(batch)?;
        self.progress.advance_high_watermark_to(base.plus(batch.record_count().into()));
        self.is_dirty = true;
        Ok(())
    }
}

fn snapshot_mismatch(reason: String) -> StorageError {
    StorageError::Snapshot { reason }
}

#[cfg(test)]
mod tests;
