//! The follower's side of a snapshot transfer: validates incoming chunks and stages them.
//!
//! Replicas compact independently, which can make it unsafe to extend a partition. Suppose that the
//! follower has a record, and that the tombstone for its key is beyond the end of the follower's
//! log. If the sender has already compacted that tombstone away, appending the sender's batches
//! would make the deleted key reappear. Compaction leaves gaps in batches, so the receiver can
//! detect this risk. It aborts the transfer if a batch with gaps arrives for a partition that it is
//! extending, whether from its own log or from an earlier transfer. The next transfer then copies
//! the whole partition from its log start.

use std::any::Any;
use std::collections::BTreeMap;

use bytes::Bytes;
use quipu_consensus::{SnapshotReceiver, StateMachineError};
use quipu_types::record::ValidatedBatch;
use quipu_types::{Offset, PartitionId};

use super::chunk::{InvalidChunk, Section, sections};
use super::stage::{SlotLease, Staged, StagedPartition, Superseded};
use super::{Have, HaveRow, Manifest, ManifestRow, first_missing};
use crate::error::failed;
use crate::snapshot_progress::SnapshotProgressReporter;

/// Receives one snapshot. The shard's state does not refer to the received data until the snapshot
/// is installed. If the receiver is dropped before that, the staged data is left for the next
/// transfer.
pub(crate) struct Receiver {
    pub(crate) manifest: Manifest,
    lease: SlotLease,
    /// The staged data, once it is complete and durable. From then on, a newer transfer cannot take
    /// it over.
    finished: Option<Staged>,
    have_bytes: Bytes,
    /// Reports the progress of the transfer.
    reporter: SnapshotProgressReporter,
    /// The index in the manifest of the partition that is currently being received.
    place: usize,
    /// For each partition, the first offset that this replica was missing, and the next offset that
    /// it expects.
    bounds: Vec<Bounds>,
}

#[derive(Clone, Copy, Debug)]
struct Bounds {
    first: Offset,
    next: Offset,
    /// Whether the preceding data was already on this replica, or came from an earlier transfer.
    is_continued: bool,
}

impl Receiver {
    /// Starts receiving the snapshot of `manifest`, reusing what an interrupted transfer has
    /// staged.
    pub(crate) fn create(
        lease: SlotLease,
        reporter: SnapshotProgressReporter,
        manifest: &Bytes,
        have: Vec<HaveRow>,
    ) -> Result<Self, String> {
        let manifest = Manifest::decode(manifest).map_err(|error| error.to_string())?;
        let superseded = |error: Superseded| error.to_string();

        let whole = lease.with(|staged| staged.whole().clone()).map_err(superseded)?;
        let have: Vec<HaveRow> =
            have.into_iter().filter(|row| !whole.contains(&row.partition)).collect();
        let own = Have::open(&Have::encode(&have)).expect("the rows were just encoded");

        let is_kept = |partition, staged: &StagedPartition| {
            manifest.row(partition).is_some_and(|row| is_reusable(row, &own, staged))
        };
        lease.with(|staged| staged.retain(is_kept)).map_err(superseded)?;

        let mut have: BTreeMap<PartitionId, HaveRow> =
            have.into_iter().map(|row| (row.partition, row)).collect();
        let mut bounds = Vec::with_capacity(manifest.rows.len());
        let mut resumed = 0;
        for row in &manifest.rows {
            let first = first_missing(row, &own);
            let mut next = first;
            let end = |staged: &mut Staged| staged.partition(row.partition).map(|it| it.end);
            if let Some(end) = lease.with(end).map_err(superseded)? {
                next = end;
                resumed += next.get() - first.get();
                let partition = row.partition;
                let opened = row.opened;
                have.insert(partition, HaveRow { partition, opened, high_watermark: next });
            }
            bounds.push(Bounds { first, next, is_continued: next > row.log_start });
        }

        let rows: Vec<HaveRow> = have.into_values().collect();
        let have_bytes = Have::encode(&rows);
        let finished = None;
        let receiver = Self { manifest, lease, finished, have_bytes, reporter, place: 0, bounds };

        let missing = receiver.report_progress(0);
        tracing::info!(resumed, missing, "starting to receive a snapshot");
        Ok(receiver)
    }

    /// Reports that `bytes` more bytes were received. Returns the number of records still missing.
    fn report_progress(&self, bytes: usize) -> u64 {
        let rows = self.manifest.rows.iter().zip(&self.bounds);
        let missing =
            rows.map(|(row, bounds)| row.high_watermark.get().saturating_sub(bounds.next.get()));
        let missing = missing.sum();
        self.reporter.report(bytes, missing);
        missing
    }

    /// The manifest and the staged data to install.
    ///
    /// # Panics
    /// Panics if the receiver has not finished.
    pub(crate) fn into_parts(mut self) -> (Manifest, Staged) {
        let staged = self.finished.take().expect("a receiver is finished before it is installed");
        (std::mem::take(&mut self.manifest), staged)
    }

    /// Validates every batch of a section, and checks that it continues the preceding data. Returns
    /// the partition's index in the manifest.
    fn check(&mut self, section: &Section) -> Result<usize, InvalidChunk> {
        let place = usize::try_from(section.place).unwrap_or(usize::MAX);
        if place < self.place || place >= self.manifest.rows.len() {
            return Err(InvalidChunk::new("partitions are out of order"));
        }
        self.check_complete(place)?;
        self.place = place;

        let end_of_view = self.manifest.rows[place].high_watermark;
        let mut batches = section.batches.clone();
        while !batches.is_empty() {
            let batch = ValidatedBatch::split_first(&mut batches)
                .map_err(|error| InvalidChunk::new(error.to_string()))?;

            if batch.header().has_gaps() && self.bounds[place].is_continued {
                let partition = self.manifest.rows[place].partition;
                // Ignore the error: if a newer transfer has taken over the stage, it will detect
                // the gaps itself.
                let _ = self.lease.with(|staged| staged.want_whole(partition));
                return Err(InvalidChunk::new(format!(
                    "partition {partition} was compacted beyond the local data: it must be \
                     transferred whole"
                )));
            }

            let base = batch.header().base_offset;
            let end = batch.header().end_offset();
            let next = &mut self.bounds[place].next;
            if base > *next || end <= *next || end > end_of_view {
                return Err(InvalidChunk::new(format!("batch at {base} is out of order")));
            }
            *next = end;
        }
        Ok(place)
    }

    /// Checks that all partitions before index `place` are complete.
    fn check_complete(&self, place: usize) -> Result<(), InvalidChunk> {
        let rows = self.manifest.rows.iter().zip(&self.bounds).take(place).skip(self.place);
        for (row, Bounds { next, .. }) in rows {
            if *next < row.high_watermark {
                let partition = row.partition;
                let end = row.high_watermark;
                let reason =
                    format!("offsets {next} to {end} of partition {partition} are missing");
                return Err(InvalidChunk::new(reason));
            }
        }
        Ok(())
    }
}

impl SnapshotReceiver for Receiver {
    fn have(&self) -> Bytes {
        self.have_bytes.clone()
    }

    fn staged_bytes(&self) -> u64 {
        self.lease.with(|staged| staged.bytes()).unwrap_or_default()
    }

    fn discard(self: Box<Self>) {
        drop(self.lease.take_staged());
    }

    fn write(&mut self, chunk: Bytes) -> Result<(), StateMachineError> {
        let refuse = |error| failed("receive", "snapshot", error);
        for section in sections(&chunk).map_err(refuse)? {
            let place = self.check(&section).map_err(refuse)?;
            let Bounds { first, next, .. } = self.bounds[place];
            let partition = self.manifest.rows[place].partition;
            let opened = self.manifest.rows[place].opened;
            let begin = StagedPartition::new(opened, first);

            self.lease
                .with(|staged| staged.push(partition, begin, &section.batches, next))
                .map_err(|error| failed("stage", "snapshot", error))?
                .map_err(|error| failed("stage", "snapshot", error))?;
        }
        self.report_progress(chunk.len());
        Ok(())
    }

    fn finish(&mut self) -> Result<(), StateMachineError> {
        self.check_complete(self.manifest.rows.len())
            .map_err(|error| failed("receive", "snapshot", error))?;

        self.lease
            .with(|staged| staged.flush())
            .map_err(|error| failed("flush", "staged snapshot", error))?
            .map_err(|error| failed("flush", "staged snapshot", error))?;

        let staged = self.lease.take_staged();
        self.finished = Some(staged.map_err(|error| failed("finish", "snapshot", error))?);
        Ok(())
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any + Send> {
        self
    }
}

/// Whether the staged batches of a partition are a prefix of the data that this replica is missing.
fn is_reusable(row: &ManifestRow, own: &Have, staged: &StagedPartition) -> bool {
    staged.opened == row.opened
        && staged.from == first_missing(row, own)
        && staged.end <= row.high_watermark
}
