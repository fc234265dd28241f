//! Applies the commands that move a partition from one shard to another (ADR
//! `partitions-move-through-the-log`).

use std::sync::Arc;

use bytes::Bytes;
use quipu_consensus::StateMachineError;
use quipu_partition::archive::Section;
use quipu_partition::{Partition, PartitionCheckpoint};
use quipu_types::record::ValidatedBatch;
use quipu_types::{EntryId, LeaderEpoch, MoveId, Offset, PartitionId, Progress};

use super::ShardStateMachine;
use crate::bundle::PartitionConfig;
use crate::error::failed;
use crate::ownership::{Claim, Ownership, Stage};
use crate::reply::Outcome;
use crate::table::leader_epoch;

impl ShardStateMachine {
    /// Starts receiving a partition. With `is_restart`, an incomplete copy is discarded and the
    /// transfer restarts.
    pub(super) fn apply_receive(
        &mut self,
        id: EntryId,
        partition: PartitionId,
        by: MoveId,
        is_restart: bool,
        config: PartitionConfig,
    ) -> Result<Outcome, StateMachineError> {
        if let Some(ownership) = self.hosted.get(&partition).map(|hosted| hosted.ownership) {
            match ownership.claim(by) {
                Claim::Same if is_restart && ownership.is_receiving(by) => self.unhost(partition),
                Claim::Same => return Ok(Outcome::Opened { is_new: false }),
                Claim::Refused => return Ok(Outcome::Misplaced),
                Claim::Replaces => self.unhost(partition),
            }
        }

        // `Adopt` raises the epoch base before the partition accepts appends.
        let epoch_base = 0;
        let hosted =
            self.open_new(partition, id.index, epoch_base, Ownership::receiving(by), config)?;
        self.host(partition, hosted);
        quipu_failpoint::hit("shard.move.receive.after");
        Ok(Outcome::Opened { is_new: true })
    }

    /// Seals the active segment, so that all current data can be handed over.
    pub(super) fn apply_cut(
        &mut self,
        partition: PartitionId,
    ) -> Result<Outcome, StateMachineError> {
        let Some(hosted) = self.hosted.get_mut(&partition) else {
            return Ok(Outcome::UnknownPartition);
        };
        hosted
            .partition
            .apply_cut()
            .map(Outcome::Cut)
            .map_err(|error| failed("seal the active segment of", partition, error))
    }

    /// Initializes an incoming partition from the files that this node's replica of the source
    /// shard has handed over. The leader has confirmed that every replica has those files and that
    /// no replica has joined since. A replica that joins later starts from a snapshot.
    pub(super) fn apply_take_over(
        &mut self,
        partition: PartitionId,
        by: MoveId,
        progress: Progress,
    ) -> Result<Outcome, StateMachineError> {
        let entry = self.hosted.get(&partition);
        let Some(hosted) = entry.filter(|hosted| hosted.ownership.is_receiving(by)) else {
            return Ok(Outcome::Misplaced);
        };

        let local_progress = hosted.partition.progress();
        if local_progress.high_watermark() >= progress.high_watermark() {
            return Ok(Outcome::Imported(local_progress));
        }
        if local_progress.high_watermark() > Offset::ZERO {
            return Ok(Outcome::Misplaced);
        }

        let env = self.partition_env(hosted.generation, hosted.config);
        let new_partition = Partition::take_over(&env, partition, progress)
            .map_err(|error| failed("take over the files of", partition, error))?;
        let hosted = self.hosted.get_mut(&partition).expect("the partition was looked up above");
        *hosted.partition = new_partition;
        quipu_failpoint::hit("shard.move.take-over.after");
        Ok(Outcome::Imported(progress))
    }

    /// Skips the records that the source has archived. They stay readable, so the indexes of the
    /// incoming partition are built from all of them.
    pub(super) fn apply_import_start(
        &mut self,
        partition: PartitionId,
        by: MoveId,
        log_start: Offset,
        archive: &Arc<Section>,
    ) -> Outcome {
        let entry = self.hosted.get_mut(&partition);
        let Some(hosted) = entry.filter(|hosted| hosted.ownership.is_receiving(by)) else {
            return Outcome::Misplaced;
        };

        let is_accepted = hosted.partition.apply_import_start(log_start, archive);
        if is_accepted {
            Outcome::Imported(hosted.partition.progress())
        } else {
            Outcome::Misplaced
        }
    }

    /// Imports a batch exactly as it was stored. A batch that is already present is ignored.
    pub(super) fn apply_import(
        &mut self,
        partition: PartitionId,
        by: MoveId,
        log_start: Offset,
        batch: &ValidatedBatch,
    ) -> Result<Outcome, StateMachineError> {
        let entry = self.hosted.get_mut(&partition);
        let Some(hosted) = entry.filter(|hosted| hosted.ownership.is_receiving(by)) else {
            return Ok(Outcome::Misplaced);
        };

        let progress = hosted.partition.progress();
        let base = batch.header().base_offset;
        let local_end = progress.high_watermark();
        let end = batch.header().end_offset();
        if end <= local_end {
            return Ok(Outcome::Imported(progress));
        }

        // A batch may start beyond the local end if the source trimmed the offsets in between
        // during the move.
        let follows_trimmed_range = local_end < base && base <= log_start;
        if base != local_end && !follows_trimmed_range {
            return Ok(Outcome::Misplaced);
        }

        let start = progress.log_start().max(log_start.min(end));
        let state = PartitionCheckpoint::bare(Progress::new(start, end));
        hosted
            .partition
            .install(state, &mut std::iter::once(Ok::<_, !>(batch.clone())))
            .map_err(|error| failed("import into partition", partition, error))?;

        let progress = hosted.partition.progress();
        debug_assert_eq!(
            progress,
            Progress::new(start, end),
            "an imported batch keeps its offsets"
        );

        self.touched.insert(partition);
        quipu_failpoint::hit("shard.move.import.after");
        Ok(Outcome::Imported(progress))
    }

    /// Seals the partition against further changes, and returns the state from which the target
    /// shard continues.
    pub(super) fn apply_seal(
        &mut self,
        id: EntryId,
        partition: PartitionId,
        by: MoveId,
    ) -> Outcome {
        let Some(hosted) = self.hosted.get_mut(&partition) else {
            return Outcome::UnknownPartition;
        };

        let is_stale_move = hosted.ownership.arrived_by.is_some_and(|arrived| arrived >= by);
        match hosted.ownership.stage {
            Stage::Open if quipu_failpoint::is_planted("plant.move.not-sealed") => {}
            Stage::Open if !is_stale_move => {
                hosted.ownership.stage = Stage::Sealed(by);
                hosted.is_row_stale = true;
                quipu_failpoint::hit("shard.move.seal.after");
            }
            Stage::Sealed(sealed_by) if sealed_by == by => {}
            Stage::Open | Stage::Receiving | Stage::Sealed(_) => return Outcome::Misplaced,
        }

        Outcome::Sealed {
            epoch: leader_epoch(hosted.epoch_base, id.term),
            state: hosted.partition.handover().encode(),
        }
    }

    /// Resumes the partition after its move was cancelled.
    pub(super) fn apply_unseal(&mut self, partition: PartitionId, by: MoveId) -> Outcome {
        let Some(hosted) = self.hosted.get_mut(&partition) else {
            return Outcome::UnknownPartition;
        };
        match hosted.ownership.stage {
            Stage::Sealed(sealed_by) if sealed_by == by => {
                hosted.ownership.stage = Stage::Open;
                hosted.is_row_stale = true;
                quipu_failpoint::hit("shard.move.unseal.after");
                Outcome::Opened { is_new: false }
            }
            Stage::Open => Outcome::Opened { is_new: false },
            Stage::Receiving | Stage::Sealed(_) => Outcome::Misplaced,
        }
    }

    /// Starts serving a completely received partition, with higher leader epochs.
    pub(super) fn apply_adopt(
        &mut self,
        id: EntryId,
        partition: PartitionId,
        by: MoveId,
        epoch_after: LeaderEpoch,
        state: &Bytes,
    ) -> Result<Outcome, StateMachineError> {
        let entry = self.hosted.get_mut(&partition);
        let Some(hosted) = entry.filter(|hosted| hosted.ownership.arrived_by == Some(by)) else {
            return Ok(Outcome::Misplaced);
        };
        if hosted.ownership.stage != Stage::Receiving {
            return Ok(Outcome::Opened { is_new: false });
        }

        let Ok(state) = PartitionCheckpoint::decode(state) else { return Ok(Outcome::Misplaced) };
        let local_progress = hosted.partition.progress();
        let source_progress = state.progress();
        let is_source_empty = source_progress.log_start() == source_progress.high_watermark();
        // If the source has trimmed all its records, the offsets up to its end need no batches.
        let is_complete = local_progress.high_watermark() == source_progress.high_watermark()
            || (is_source_empty
                && local_progress.high_watermark() < source_progress.high_watermark());
        if !is_complete || local_progress.log_start() > source_progress.log_start() {
            return Ok(Outcome::Misplaced);
        }

        hosted
            .partition
            .install(state, &mut std::iter::empty::<Result<ValidatedBatch, !>>())
            .map_err(|error| failed("adopt partition", partition, error))?;
        if quipu_failpoint::is_planted("plant.move.producers-lost") {
            hosted.partition.forget_producers();
        }

        // Choose the base so that the epoch in the current term is above `epoch_after`.
        let term = leader_epoch(0, id.term);
        let base = epoch_after.get().saturating_add(1).saturating_sub(term.get());
        hosted.epoch_base = hosted.epoch_base.max(base);
        debug_assert!(
            leader_epoch(hosted.epoch_base, id.term).get() >= epoch_after.get().saturating_add(1),
            "the target shard continues with a higher leader epoch"
        );

        hosted.ownership.stage = Stage::Open;
        hosted.is_row_stale = true;
        quipu_failpoint::hit("shard.move.adopt.after");
        Ok(Outcome::Opened { is_new: true })
    }
}
