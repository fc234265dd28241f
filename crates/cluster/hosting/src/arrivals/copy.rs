//! Copies one moving partition into the target shard.

use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use quipu_consensus::CallError;
use quipu_metadata::{MetadataError, PartitionMove, wait_while};
use quipu_node::{Node, Payload, calls};
use quipu_partition::{InvalidCheckpoint, PartitionCheckpoint};
use quipu_runtime::Deadline;
use quipu_shard::{ControlError, Outcome, PartitionControl, Shard, Stage, control_at};
use quipu_types::{LeaderEpoch, NodeId, Offset, PartitionId, ShardId};

use super::piece::{self, Piece, PieceRequest};
use super::piece_size::PieceSize;
use super::pipeline;
use crate::{metrics, reconcile};

/// Limits one step. A step ends earlier if its peer or leader is lost. A slow step must not fail,
/// because the copy of a compacted partition would then restart.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);
/// How long the report to the metadata group is awaited before it is repeated.
const FINISH_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a command to the source shard checks whether that shard has another leader.
const LEADER_INTERVAL: Duration = Duration::from_millis(250);
/// Poll interval while waiting for the last records.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The reason why a partition move has not completed yet.
#[derive(Debug, thiserror::Error)]
pub(super) enum MoveError {
    #[error("the move was cancelled or has already ended")]
    Over,
    #[error("source shard {0} has no leader")]
    NoSource(ShardId),
    #[error("node {node}, the leader of the source shard: {source}")]
    Call { node: NodeId, source: CallError },
    #[error("node {node}, the leader of the source shard: {why}")]
    InvalidResponse { node: NodeId, why: String },
    #[error(
        "the last records did not arrive: copied up to offset {copied}, but the partition ends at \
         {end}"
    )]
    Incomplete { copied: Offset, end: Offset },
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

/// What the target shard does with the records that an earlier attempt has copied.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EarlierRecords {
    Keep,
    Discard,
}

/// A partition move and its progress on this node.
pub(super) struct IncomingMove<'a> {
    pub(super) local: &'a Node,
    pub(super) shard: &'a Shard,
    pub(super) partition: PartitionId,
    pub(super) moving: PartitionMove,
    /// The source shard.
    pub(super) from: ShardId,
    /// The node that supplied the first piece.
    first_source: OnceLock<NodeId>,
    /// The next offset to copy.
    next_offset: Offset,
    /// Kept across the seal, so that the last records need few round trips.
    piece_size: PieceSize,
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
    let mut incoming = IncomingMove {
        local,
        shard,
        partition,
        moving,
        from,
        first_source: OnceLock::new(),
        next_offset: Offset::ZERO,
        piece_size: PieceSize::INITIAL,
        sealed_at: None,
    };

    incoming.receive(EarlierRecords::Keep).await?;
    if incoming.stage() == Some(Stage::Receiving) {
        incoming.next_offset = incoming.copied_until();
        if incoming.must_have_one_source() && incoming.next_offset > Offset::ZERO {
            // An earlier attempt copied some records, but it is not known which source replica
            // supplied them, so start over.
            incoming.receive(EarlierRecords::Discard).await?;
            incoming.next_offset = Offset::ZERO;
        }

        if incoming.next_offset == Offset::ZERO {
            incoming.next_offset = incoming.take_over().await?;
        }
        incoming.catch_up().await?;

        incoming.sealed_at = Some(local.clock.monotonic());
        let sealed = incoming.seal().await?;
        incoming.copy_to(sealed.end).await?;
        incoming.adopt(sealed).await?;
    }

    match incoming.stage() {
        Some(Stage::Open) => incoming.finish().await,
        Some(Stage::Receiving | Stage::Sealed(_)) | None => Err(MoveError::Over),
    }
}

impl IncomingMove<'_> {
    pub(super) fn deadline(&self) -> Deadline {
        Deadline::after(&self.local.clock, STEP_TIMEOUT)
    }

    /// Whether all records must be copied from the same replica. Replicas of a compacted topic may
    /// have removed different records, so parts from two replicas cannot be combined.
    fn must_have_one_source(&self) -> bool {
        let image = self.local.image();
        image.topic_by_id(&self.partition.topic).is_none_or(|topic| topic.was_compacted)
    }

    /// The stage of the copy that this move creates in the target shard.
    fn stage(&self) -> Option<Stage> {
        self.shard
            .ownership(self.partition)
            .filter(|ownership| ownership.arrived_by == Some(self.moving.id))
            .map(|ownership| ownership.stage)
    }

    fn copied_until(&self) -> Offset {
        let hosted = self.shard.hosted_partition(self.partition);
        hosted.map_or(Offset::ZERO, |hosted| hosted.handle.progress().high_watermark())
    }

    pub(super) async fn control(&self, command: PartitionControl) -> Result<Outcome, MoveError> {
        Ok(self.shard.control_as_leader(command, self.deadline()).await?)
    }

    async fn receive(&self, earlier_records: EarlierRecords) -> Result<(), MoveError> {
        let image = self.local.image();
        let topic = image.topic_by_id(&self.partition.topic).ok_or(MoveError::Over)?;
        let config = reconcile::config(&image.effective(topic));
        let partition = self.partition;
        let by = self.moving.id;
        let is_restart = earlier_records == EarlierRecords::Discard;
        let command = PartitionControl::Receive { partition, by, is_restart, config };

        quipu_failpoint::hold("broker.move.receive.before");
        let outcome = self.control(command).await?;
        let is_accepted = matches!(outcome, Outcome::Opened { .. });
        if is_accepted { Ok(()) } else { Err(MoveError::Occupied) }
    }

    /// Copies pieces until one of them reaches the end of the source, which may still grow.
    async fn catch_up(&mut self) -> Result<(), MoveError> {
        let clock = &self.local.clock;
        let mut size = self.piece_size;
        let fetch = |from, bytes_max| self.fetch_piece(from, bytes_max);
        let import = |piece| self.import_piece(piece);
        let end = pipeline::copy(clock, self.next_offset, &mut size, fetch, import).await?;

        self.piece_size = size;
        self.next_offset = end;
        Ok(())
    }

    /// Waits until the target shard has applied all batches of a piece.
    async fn import_piece(&self, piece: Piece) -> Result<(), MoveError> {
        quipu_failpoint::hold("broker.move.import.before");
        let partition = self.partition;
        let by = self.moving.id;
        let deadline = self.deadline();
        let bytes = piece.bytes();
        let Piece { progress, skipped, batches } = piece;
        let log_start = progress.log_start();

        if let Some(archive) = skipped {
            let command = PartitionControl::ImportStart { partition, by, log_start, archive };
            let Outcome::Imported(_) = self.control(command).await? else {
                return Err(MoveError::Over);
            };
        }

        let imports = batches
            .into_iter()
            .map(|batch| self.shard.import(partition, by, log_start, batch, deadline));
        let outcomes = futures::future::try_join_all(imports).await?;
        if !outcomes.iter().all(|outcome| matches!(outcome, Outcome::Imported(_))) {
            return Err(MoveError::Over);
        }

        metrics::count_moved_bytes(bytes);
        Ok(())
    }

    /// Copies the remaining records, up to `end`. This polls, because the source's leader may
    /// confirm the seal shortly before it makes all records below `end` readable.
    async fn copy_to(&mut self, end: Offset) -> Result<(), MoveError> {
        let deadline = self.deadline();
        while self.next_offset < end {
            self.catch_up().await?;
            if self.next_offset >= end {
                break;
            }
            if deadline.is_past(&self.local.clock) {
                return Err(MoveError::Incomplete { copied: self.next_offset, end });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn fetch_piece(&self, from: Offset, bytes_max: usize) -> Result<Piece, MoveError> {
        if self.local.image().move_of(self.partition) != Some(self.moving) {
            return Err(MoveError::Over);
        }
        if self.local.consensus.disk().full().is_some() {
            return Err(MoveError::DiskFull);
        }

        let node = self.local.leader_of(self.from).ok_or(MoveError::NoSource(self.from))?;
        let first_source = *self.first_source.get_or_init(|| node);
        if node != first_source && self.must_have_one_source() {
            return Err(MoveError::SourceChanged);
        }

        let request =
            PieceRequest { partition: self.partition, shard: self.from, from, bytes_max }.encode();
        let consensus = &self.local.consensus;
        let response = consensus
            .call_bulk(node, calls::MOVING_PIECE, request, self.deadline())
            .await
            .map_err(|source| MoveError::Call { node, source })?;
        piece::decode_response(response).map_err(|why| MoveError::InvalidResponse { node, why })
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
        let node = self.local.leader_of(self.from).ok_or(MoveError::NoSource(self.from))?;
        // A leader that is cut off from its followers may not learn that it was replaced.
        let may_lead = || self.local.leader_of(self.from).is_none_or(|leader| leader == node);
        let sending = wait_while(LEADER_INTERVAL, may_lead, self.send_to_source(node, command));
        sending.await.ok_or(ControlError::LeadershipLost)?
    }

    async fn send_to_source(
        &self,
        node: NodeId,
        command: PartitionControl,
    ) -> Result<Outcome, MoveError> {
        if let Some(shard) = self.local.shards.get(self.from) {
            return Ok(shard.control(command, self.deadline()).await?);
        }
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
        let is_accepted = matches!(outcome, Outcome::Opened { .. });
        if is_accepted { Ok(()) } else { Err(MoveError::Occupied) }
    }

    async fn finish(&self) -> Result<(), MoveError> {
        let metadata = &self.local.metadata;
        quipu_failpoint::hold("broker.move.finish.before");
        let deadline = Deadline::after(&self.local.clock, FINISH_TIMEOUT);
        metadata.finish_partition_move(self.partition, self.moving.id, deadline).await?;
        quipu_failpoint::hold("broker.move.finish.after");

        metrics::count_move();
        let partition = self.partition;
        let from = self.from;
        let to = self.moving.to;
        let now = self.local.clock.monotonic();
        let silent_ms = self.sealed_at.map(|since| now.saturating_sub(since).as_millis());
        tracing::info!(%partition, %from, %to, silent_ms, "a partition has moved");
        Ok(())
    }
}
