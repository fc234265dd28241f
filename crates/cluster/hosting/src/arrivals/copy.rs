//! Copies one moving partition into the target shard.

use std::time::Duration;

use bytes::Bytes;
use quipu_consensus::CallError;
use quipu_metadata::{MetadataError, PartitionMove};
use quipu_node::{Node, Payload, calls};
use quipu_partition::{InvalidCheckpoint, PartitionCheckpoint};
use quipu_runtime::Deadline;
use quipu_shard::{ControlError, Outcome, PartitionControl, Shard, Stage, control_at};
use quipu_types::{LeaderEpoch, NodeId, Offset, PartitionId, ShardId};

use super::piece::{self, Piece, PieceRequest};
use crate::{metrics, reconcile};

/// Timeout of one step.
const STEP_WAIT: Duration = Duration::from_secs(10);
/// Poll interval while waiting for the last records.
const REST_PAUSE: Duration = Duration::from_millis(5);

/// The reason why a partition move has not completed yet.
#[derive(Debug, thiserror::Error)]
pub(super) enum MoveError {
    #[error("the move was cancelled or has already ended")]
    Over,
    #[error("source shard {0} has no leader")]
    NoSource(ShardId),
    #[error("node {node}, the leader of the source shard: {source}")]
    Ask { node: NodeId, source: CallError },
    #[error("node {node}, the leader of the source shard: {why}")]
    Answer { node: NodeId, why: String },
    #[error(
        "the last records did not arrive: copied up to offset {has}, but the partition ends at \
         {end}"
    )]
    Rest { has: Offset, end: Offset },
    #[error("this node's disk is too full")]
    DiskFull,
    #[error("the shard still holds an earlier copy of the partition")]
    Occupied,
    #[error(
        "the source shard's leader changed and the topic is compacted: copying from the beginning"
    )]
    SourceChanged,
    #[error("the partition's state cannot be read: {0}")]
    State(#[from] InvalidCheckpoint),
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

/// The final state of the partition in the source shard, from which the target shard continues.
struct Sealed {
    end: Offset,
    epoch: LeaderEpoch,
    state: Bytes,
}

/// A partition move and its progress on this node.
pub(super) struct IncomingMove<'a> {
    pub(super) local: &'a Node,
    pub(super) shard: &'a Shard,
    pub(super) partition: PartitionId,
    pub(super) moving: PartitionMove,
    /// The source shard.
    pub(super) from: ShardId,
    /// The node that supplied the records copied so far.
    source: Option<NodeId>,
    /// The next offset to copy.
    next: Offset,
    /// When the seal was requested. `None` if an earlier attempt sealed the partition.
    sealed_at: Option<Duration>,
}

/// Runs a partition move to completion, resuming from its current stage.
pub(super) async fn copy_in(
    local: &Node,
    shard: &Shard,
    partition: PartitionId,
    moving: PartitionMove,
) -> Result<(), MoveError> {
    let from = local.image().shard_of(partition).ok_or(MoveError::Over)?;
    let mut own = IncomingMove {
        local,
        shard,
        partition,
        moving,
        from,
        source: None,
        next: Offset::ZERO,
        sealed_at: None,
    };

    own.receive(false).await?;
    if own.stage() == Some(Stage::Receiving) {
        own.next = own.copied_until();
        if own.must_have_one_source() && own.next > Offset::ZERO {
            // An earlier attempt copied some records, but it is not known which source replica
            // supplied them, so start over.
            own.receive(true).await?;
            own.next = Offset::ZERO;
        }

        if own.next == Offset::ZERO {
            own.next = own.take_over().await?;
        }
        while own.copy().await? {}

        own.sealed_at = Some(local.clock.monotonic());
        let sealed = own.seal().await?;
        own.copy_to(sealed.end).await?;
        own.adopt(sealed).await?;
    }

    match own.stage() {
        Some(Stage::Open) => own.finish().await,
        Some(Stage::Receiving | Stage::Sealed(_)) | None => Err(MoveError::Over),
    }
}

impl IncomingMove<'_> {
    pub(super) fn deadline(&self) -> Deadline {
        Deadline::after(&self.local.clock, STEP_WAIT)
    }

    /// Whether all records must be copied from the same replica. Replicas of a compacted topic may
    /// have removed different records, so parts from two replicas cannot be combined.
    fn must_have_one_source(&self) -> bool {
        let image = self.local.image();
        image.topic_by_id(&self.partition.topic).is_none_or(|topic| topic.was_compacted)
    }

    /// The stage of the copy that this move creates in the target shard.
    fn stage(&self) -> Option<Stage> {
        let ownership = self.shard.ownership(self.partition);
        let own = ownership.filter(|ownership| ownership.arrived_by == Some(self.moving.id));
        own.map(|ownership| ownership.stage)
    }

    fn copied_until(&self) -> Offset {
        let hosted = self.shard.hosted_partition(self.partition);
        hosted.map_or(Offset::ZERO, |hosted| hosted.handle.progress().high_watermark())
    }

    pub(super) async fn control(&self, command: PartitionControl) -> Result<Outcome, MoveError> {
        Ok(self.shard.control_as_leader(command, self.deadline()).await?)
    }

    async fn receive(&self, is_restart: bool) -> Result<(), MoveError> {
        let image = self.local.image();
        let topic = image.topic_by_id(&self.partition.topic).ok_or(MoveError::Over)?;
        let config = reconcile::config(&image.effective(topic));
        let partition = self.partition;
        let by = self.moving.id;
        let command = PartitionControl::Receive { partition, by, is_restart, config };

        quipu_failpoint::hold("broker.move.receive.before");
        let outcome = self.control(command).await?;
        let is_taken = matches!(outcome, Outcome::Opened { .. });
        if is_taken { Ok(()) } else { Err(MoveError::Occupied) }
    }

    /// Copies one piece, which is a run of whole batches. Returns whether more records remained in
    /// the source when the piece was read.
    async fn copy(&mut self) -> Result<bool, MoveError> {
        if self.local.image().move_of(self.partition) != Some(self.moving) {
            return Err(MoveError::Over);
        }
        if self.local.consensus.disk().full().is_some() {
            return Err(MoveError::DiskFull);
        }

        let Piece { progress, batches } = self.ask().await?;
        let before = self.next;

        quipu_failpoint::hold("broker.move.import.before");
        let partition = self.partition;
        let by = self.moving.id;
        let deadline = self.deadline();
        let bytes = batches.iter().map(|batch| batch.bytes().len()).sum();
        let imports = batches
            .into_iter()
            .map(|batch| self.shard.import(partition, by, progress.log_start(), batch, deadline));
        for outcome in futures::future::try_join_all(imports).await? {
            let Outcome::Imported(progress) = outcome else { return Err(MoveError::Over) };
            self.next = progress.high_watermark();
        }

        metrics::moved(bytes);
        // Skip records that the source has already deleted.
        self.next = self.next.max(progress.log_start());

        let is_last = self.next >= progress.high_watermark();
        if !is_last && self.next == before {
            return Err(MoveError::Rest { has: self.next, end: progress.high_watermark() });
        }
        Ok(!is_last)
    }

    /// Copies the remaining records, up to `end`. This polls, because the source's leader may
    /// confirm the seal shortly before it makes all records below `end` readable.
    async fn copy_to(&mut self, end: Offset) -> Result<(), MoveError> {
        let deadline = self.deadline();
        while self.next < end {
            if self.copy().await? || self.next >= end {
                continue;
            }
            if deadline.is_past(&self.local.clock) {
                return Err(MoveError::Rest { has: self.next, end });
            }
            tokio::time::sleep(REST_PAUSE).await;
        }
        Ok(())
    }

    async fn ask(&mut self) -> Result<Piece, MoveError> {
        let node = self.local.leader_of(self.from).ok_or(MoveError::NoSource(self.from))?;
        if self.source.is_some_and(|source| source != node) && self.must_have_one_source() {
            return Err(MoveError::SourceChanged);
        }
        self.source = Some(node);

        let question =
            PieceRequest { partition: self.partition, shard: self.from, from: self.next }.encode();
        let consensus = &self.local.consensus;
        let answer = consensus.call(node, calls::MOVING_PIECE, question, self.deadline()).await;
        let answer = answer.map_err(|source| MoveError::Ask { node, source })?;
        piece::decode_answer(answer).map_err(|why| MoveError::Answer { node, why })
    }

    /// Seals the partition in the source shard, so that it accepts no more appends there.
    async fn seal(&self) -> Result<Sealed, MoveError> {
        let partition = self.partition;
        let by = self.moving.id;
        quipu_failpoint::hold("broker.move.seal.before");
        let outcome = self.control_source(PartitionControl::Seal { partition, by }).await?;
        quipu_failpoint::hold("broker.move.seal.after");

        let Outcome::Sealed { epoch, state } = outcome else {
            return Err(MoveError::Occupied);
        };
        let end = PartitionCheckpoint::decode(&state)?.progress().high_watermark();
        Ok(Sealed { end, epoch, state })
    }

    /// Sends a control command to the source shard.
    pub(super) async fn control_source(
        &self,
        command: PartitionControl,
    ) -> Result<Outcome, MoveError> {
        if let Some(shard) = self.local.shards.get(self.from) {
            return Ok(shard.control(command, self.deadline()).await?);
        }
        let node = self.local.leader_of(self.from).ok_or(MoveError::NoSource(self.from))?;
        let consensus = &self.local.consensus;
        let clock = &self.local.clock;
        Ok(control_at(consensus, node, self.from, command, clock, self.deadline()).await?)
    }

    async fn adopt(&self, Sealed { epoch, state, .. }: Sealed) -> Result<(), MoveError> {
        let partition = self.partition;
        let by = self.moving.id;
        let command = PartitionControl::Adopt { partition, by, epoch_after: epoch, state };

        quipu_failpoint::hold("broker.move.adopt.before");
        let outcome = self.control(command).await?;
        let is_taken = matches!(outcome, Outcome::Opened { .. });
        if is_taken { Ok(()) } else { Err(MoveError::Occupied) }
    }

    async fn finish(&self) -> Result<(), MoveError> {
        let metadata = &self.local.metadata;
        quipu_failpoint::hold("broker.move.finish.before");
        let deadline = self.deadline();
        metadata.finish_partition_move(self.partition, self.moving.id, deadline).await?;
        quipu_failpoint::hold("broker.move.finish.after");

        metrics::partition_moved();
        let partition = self.partition;
        let from = self.from;
        let to = self.moving.to;
        let now = self.local.clock.monotonic();
        let silent_ms = self.sealed_at.map(|since| now.saturating_sub(since).as_millis());
        tracing::info!(%partition, %from, %to, silent_ms, "a partition has moved");
        Ok(())
    }
}
