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
    encoded_have: Bytes,
    /// Reports the progress of the transfer.
    reporter: SnapshotProgressReporter,
    /// The index in the manifest of the partition that is currently being received.
    row_index: usize,
    /// For each partition, the first offset that this replica was missing, and the next offset that
    /// it expects.
    bounds: Vec<Bounds>,
}

#[derive(Clone, Copy, Debug)]
struct Bounds {
    first: Offset,
    next: Offset,
    /// Whether the preceding data was already on this replica, or came from an earlier transfer.
    /// Archived data does not count, because it is never compacted.
    is_continued: bool,
}

impl Receiver {
    /// Starts receiving the snapshot of `manifest`, reusing what an interrupted transfer has
    /// staged.
    pub(crate) fn create(
        lease: SlotLease,
        reporter: SnapshotProgressReporter,
        manifest: &Bytes,
        mut local_rows: Vec<HaveRow>,
    ) -> Result<Self, String> {
        let manifest = Manifest::decode(manifest).map_err(|error| error.to_string())?;
        let superseded = |error: Superseded| error.to_string();

        let full_copies = lease.with(|staged| staged.full_copies().clone()).map_err(superseded)?;
        local_rows.retain(|row| !full_copies.contains(&row.partition));
        if lease.lacks_space() {
            // The sender may keep more archived data than this disk can hold. It sends none of it
            // for a partition that this replica does not mention.
            local_rows.retain(|local| !ends_in_archive(local, &manifest));
        }
        let local = Have::open(&Have::encode(&local_rows)).expect("the rows were just encoded");

        let is_kept = |partition, staged: &StagedPartition| {
            manifest.row(partition).is_some_and(|row| is_reusable(row, &local, staged))
        };
        lease.with(|staged| staged.retain(is_kept)).map_err(superseded)?;

        // The sender learns the end of a partition's staged data, or else the end of its local log.
        let mut have: BTreeMap<PartitionId, HaveRow> =
            local_rows.into_iter().map(|row| (row.partition, row)).collect();
        let mut bounds = Vec::with_capacity(manifest.rows.len());
        let mut resumed = 0;
        for row in &manifest.rows {
            let first = first_missing(row, &local);
            let mut next = first;
            let staged_end = lease
                .with(|staged| staged.partition(row.partition).map(|partition| partition.end))
                .map_err(superseded)?;
            if let Some(end) = staged_end {
                next = end;
                resumed += next.get() - first.get();
                let partition = row.partition;
                let opened = row.opened;
                have.insert(partition, HaveRow { partition, opened, high_watermark: next });
            }
            bounds.push(Bounds { first, next, is_continued: next > row.unarchived_start() });
        }

        let rows: Vec<HaveRow> = have.into_values().collect();
        let encoded_have = Have::encode(&rows);
        let receiver =
            Self { manifest, lease, finished: None, encoded_have, reporter, row_index: 0, bounds };

        let missing = receiver.report_progress(0);
        tracing::info!(resumed, missing, "starting to receive a snapshot");
        Ok(receiver)
    }

    /// Reports that `bytes` more bytes were received. Returns the number of records still missing.
    fn report_progress(&self, bytes: usize) -> u64 {
        let rows = self.manifest.rows.iter().zip(&self.bounds);
        let missing = rows
            .map(|(row, bounds)| row.high_watermark.get().saturating_sub(bounds.next.get()))
            .fold(0, u64::saturating_add);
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

    /// Validates every batch of a section, and checks that it continues the preceding data.
    /// Advances the partition's next offset, and returns its index in the manifest.
    fn accept_section(&mut self, section: &Section) -> Result<usize, InvalidChunk> {
        let row_index = usize::try_from(section.row_index).unwrap_or(usize::MAX);
        if row_index < self.row_index || row_index >= self.manifest.rows.len() {
            return Err(InvalidChunk::new("partitions are out of order"));
        }
        self.check_complete(row_index)?;
        self.row_index = row_index;

        let end_of_view = self.manifest.rows[row_index].high_watermark;
        let mut batches = section.batches.clone();
        while !batches.is_empty() {
            let batch = ValidatedBatch::split_first(&mut batches)
                .map_err(|error| InvalidChunk::new(error.to_string()))?;

            if batch.header().has_gaps() && self.bounds[row_index].is_continued {
                let partition = self.manifest.rows[row_index].partition;
                // Ignore the error: if a newer transfer has taken over the stage, it will detect
                // the gaps itself.
                let _ = self.lease.with(|staged| staged.require_full_copy(partition));
                return Err(InvalidChunk::new(format!(
                    "partition {partition} was compacted beyond the local data: it must be \
                     transferred whole"
                )));
            }

            let base = batch.header().base_offset;
            let end = batch.header().end_offset();
            let next = &mut self.bounds[row_index].next;
            if base > *next || end <= *next || end > end_of_view {
                return Err(InvalidChunk::new(format!("batch at {base} is out of order")));
            }
            *next = end;
        }
        Ok(row_index)
    }

    /// Checks that all partitions before index `row_index` are complete.
    fn check_complete(&self, row_index: usize) -> Result<(), InvalidChunk> {
        let rows = self.manifest.rows.iter().zip(&self.bounds).take(row_index).skip(self.row_index);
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
        self.encoded_have.clone()
    }

    fn staged_bytes(&self) -> u64 {
        // A superseded transfer has no staged data, and its next write fails.
        self.lease.with(|staged| staged.bytes()).unwrap_or_default()
    }

    fn discard(self: Box<Self>) {
        // Dropping the stage deletes it. If this transfer was superseded, a newer one owns the
        // stage.
        drop(self.lease.take_staged());
        self.lease.set_lacks_space(true);
    }

    fn write(&mut self, chunk: Bytes) -> Result<(), StateMachineError> {
        let refuse = |error| failed("receive", "snapshot", error);
        for section in sections(&chunk).map_err(refuse)? {
            let row_index = self.accept_section(&section).map_err(refuse)?;
            let Bounds { first, next, .. } = self.bounds[row_index];
            let partition = self.manifest.rows[row_index].partition;
            let opened = self.manifest.rows[row_index].opened;
            let empty_partition = StagedPartition::new(opened, first);

            self.lease
                .with(|staged| staged.push(partition, empty_partition, &section.batches, next))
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
        self.lease.set_lacks_space(false);
        Ok(())
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any + Send> {
        self
    }
}

fn ends_in_archive(local: &HaveRow, manifest: &Manifest) -> bool {
    manifest.row(local.partition).is_some_and(|row| local.high_watermark < row.archive_end)
}

/// Whether the staged batches of a partition are a prefix of the data that this replica is missing.
fn is_reusable(row: &ManifestRow, local: &Have, staged: &StagedPartition) -> bool {
    staged.opened == row.opened
        && staged.from == first_missing(row, local)
        && staged.end <= row.high_watermark
}
