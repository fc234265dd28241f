//! The state machine's part in sending and installing snapshots.

use std::sync::Arc;

use quipu_consensus::{AppliedState, StateMachineError};
use quipu_group_state::Groups;
use quipu_partition::PartitionCheckpoint;
use quipu_types::record::ValidatedBatch;
use quipu_types::{Offset, PartitionId};

use super::{PartitionEntry, ShardStateMachine};
use crate::error::failed;
use crate::snapshot::{
    HaveRow, Manifest, ManifestRow, Receiver, Source, SourcePartition, StageReader,
};

impl ShardStateMachine {
    /// The end offset of each partition on this replica. An offset is enough to describe the local
    /// data, because the committed prefix of a partition is the same on every replica.
    pub(super) fn local_end_offsets(&self) -> Vec<HaveRow> {
        let rows = self.hosted.iter().map(|(partition, hosted)| {
            let progress = hosted.partition.progress();
            HaveRow {
                partition: *partition,
                opened: hosted.opened,
                high_watermark: progress.high_watermark(),
            }
        });
        rows.collect()
    }

    /// A view of every partition as applied so far. Committed data may be sent without being
    /// flushed locally first.
    pub(super) fn snapshot_source(&mut self) -> Arc<Source> {
        self.publish();
        quipu_failpoint::hit("shard.snapshot.build.before");
        let partitions =
            self.hosted.iter().map(|(id, hosted)| source_partition(*id, hosted)).collect();
        quipu_failpoint::hit("shard.snapshot.build.after");
        let groups = self.env.groups.read(Groups::export);
        Arc::new(Source::new(partitions, groups))
    }

    /// Durably replaces this replica's partitions with those of the snapshot.
    ///
    /// A crash during the install leaves the old checkpoint in effect. That checkpoint is still
    /// usable: the next start truncates the data that the install appended, and the data that the
    /// install discarded has not been deleted from disk yet.
    pub(super) fn install_received(
        &mut self,
        state: &AppliedState,
        receiver: Receiver,
    ) -> Result<(), StateMachineError> {
        self.publish();
        let (manifest, staged) = receiver.into_parts();
        let mut groups = Groups::import(&manifest.groups)
            .map_err(|error| failed("install snapshot of", self.shard, error))?;
        if quipu_failpoint::is_planted("plant.groups.not-in-snapshot") {
            groups = Groups::default();
        }

        for partition in staged.full_copies() {
            self.unhost(*partition);
        }
        self.drop_closed_partitions(&manifest);
        // Publish now, so that readers stop using the dropped partitions. The remaining steps are
        // slow, and they remove the directories of those partitions.
        self.publish();

        let mut reader = staged.reader();
        for row in &manifest.rows {
            self.install_partition(row, &mut reader)?;
        }

        assert!(
            reader.is_at_end(),
            "the receiver accepted only batches of partitions in the manifest"
        );
        debug_assert!(
            self.hosted.keys().eq(manifest.rows.iter().map(|row| &row.partition)),
            "the replica has exactly the partitions of the snapshot"
        );
        quipu_failpoint::hit("shard.install.partitions-filled");

        self.env.groups.replace(groups);
        self.is_group_touched = true;
        self.make_durable(state)
            .map_err(|error| failed("install snapshot of", self.shard, error))?;
        quipu_failpoint::hit("shard.install.after");

        self.publish();
        self.env.metrics.snapshots_installed.increment(1);

        let partitions = manifest.rows.len();
        let applied = state.applied.map(|id| id.to_string());
        tracing::info!(shard = %self.shard, partitions, applied, "snapshot is installed");
        drop(staged);
        Ok(())
    }

    /// Drops the local partitions that were closed before the snapshot was taken. This includes
    /// partitions that were reopened since, because the local data belongs to the earlier instance.
    pub(super) fn drop_closed_partitions(&mut self, manifest: &Manifest) {
        let closed: Vec<PartitionId> = self
            .hosted
            .iter()
            .filter(|(id, hosted)| manifest.row(**id).is_none_or(|row| row.opened != hosted.opened))
            .map(|(id, _)| *id)
            .collect();
        for partition in closed {
            self.unhost(partition);
        }
    }

    pub(super) fn install_partition(
        &mut self,
        row: &ManifestRow,
        reader: &mut StageReader<'_>,
    ) -> Result<(), StateMachineError> {
        let id = row.partition;
        let mut hosted = match self.hosted.remove(&id) {
            Some(hosted) => hosted,
            None => self.open_new(id, row.opened, row.epoch_base, row.ownership, row.config)?,
        };
        debug_assert_eq!(hosted.opened, row.opened, "data of an earlier instance is not continued");

        hosted.epoch_base = row.epoch_base;
        hosted.ownership = row.ownership;
        hosted.reconfigure(&self.env.partitions.segment, row.config);
        hosted.is_row_stale = true;

        let state = PartitionCheckpoint::decode(&row.state)
            .map_err(|error| failed("install partition", id, error))?;
        let local_end = hosted.partition.progress().high_watermark();
        let mut batches = std::iter::from_fn(|| next_missing(reader, id, local_end).transpose());
        hosted
            .partition
            .install(state, &mut batches)
            .map_err(|error| failed("install partition", id, error))?;

        self.host(id, hosted);
        Ok(())
    }
}

/// The next staged batch that the partition does not have yet. Some staged batches may be
/// redundant, because the partition may have advanced since this replica reported its progress to
/// the sender.
fn next_missing(
    reader: &mut StageReader<'_>,
    partition: PartitionId,
    local_end: Offset,
) -> Result<Option<ValidatedBatch>, StateMachineError> {
    while let Some(batch) =
        reader.next_of(partition).map_err(|error| failed("read", "staged snapshot", error))?
    {
        if batch.header().base_offset >= local_end {
            return Ok(Some(batch));
        }
        // A batch without records may start before the local end offset and extend beyond it. Keep
        // only the part beyond that offset.
        if let Some(rest) = batch.cut_to(local_end, Offset::new(u64::MAX)) {
            return Ok(Some(rest));
        }
    }
    Ok(None)
}

fn source_partition(partition: PartitionId, hosted: &PartitionEntry) -> SourcePartition {
    let progress = hosted.partition.progress();
    let handle = hosted.partition.handle();
    debug_assert_eq!(handle.progress(), progress, "every applied change was published");

    let row = ManifestRow {
        partition,
        opened: hosted.opened,
        epoch_base: hosted.epoch_base,
        config: hosted.config,
        log_start: progress.log_start(),
        high_watermark: progress.high_watermark(),
        released_end: handle.released_end(),
        archive_end: handle.archive().end(),
        ownership: hosted.ownership,
        state: hosted.partition.handover().encode(),
    };
    SourcePartition { row, hold: Some(handle.hold()).into(), handle }
}
