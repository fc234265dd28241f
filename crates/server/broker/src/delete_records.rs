//! Deletes a prefix of a partition at a user's request.

use quipu_consensus::CallError;
use quipu_metadata::Command;
use quipu_metadata::erasures::ErasureChange;
use quipu_node::metrics::DeletionReason;
use quipu_node::{BoundsError, Payload, Route, calls};
use quipu_runtime::Deadline;
use quipu_shard::{ControlError, Outcome, PartitionControl};
use quipu_streams::StreamsError;
use quipu_types::queue::QueueError;
use quipu_types::stream::StreamError;
use quipu_types::{NodeId, Offset, OperationError, PartitionId, PartitionIndex, Progress, ShardId};

use crate::Broker;
use crate::error::{RETRY_LATER, RETRY_SOON, RouteError, not_leader};
use crate::topics::{LookupError, check_changeable};

/// The partition and the prefix to delete.
#[derive(Clone, Debug)]
pub struct DeleteRecordsTarget {
    /// The topic's name.
    pub topic: String,
    /// The partition's index.
    pub partition: PartitionIndex,
    /// First offset to keep. `None` deletes everything up to the end.
    pub before: Option<Offset>,
    /// Whether to delete records that a queue has not settled.
    pub is_forced: bool,
}

/// Why a prefix was not removed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
pub enum DeleteRecordsError {
    /// There is no such topic.
    #[error(transparent)]
    Lookup(#[from] LookupError),
    /// There is no such partition, or its leader is unreachable.
    #[error(transparent)]
    Route(#[from] RouteError),
    /// A queue still needs the records.
    #[error(transparent)]
    Held(QueueError),
    /// A stream holds the records, or the leader cannot tell whether one does.
    #[error(transparent)]
    Streams(#[from] StreamsError),
    /// The offset is above the high watermark.
    #[error("offset {asked} is out of range: the partition has {log_start} up to {high_watermark}")]
    #[op(OffsetOutOfRange, effect = None, offset = asked, log_start, high_watermark)]
    OffsetOutOfRange {
        /// The requested offset.
        asked: Offset,
        /// First kept offset.
        log_start: Offset,
        /// First offset that is not readable yet.
        high_watermark: Offset,
    },
    /// This node is the leader, but a quorum did not confirm its leadership.
    #[error(transparent)]
    Bounds(BoundsError),
    /// The request to the leader for the partition's bounds or floor failed. It changes nothing.
    #[error("query node {node}, the partition's leader: {source}")]
    #[op(CallError::Deadline => DeadlineExceeded, effect = None, retry = RETRY_LATER, node)]
    #[op(_ => LeaderUnknown, effect = None, retry = RETRY_LATER, node)]
    Call {
        /// The leader.
        node: NodeId,
        /// What went wrong.
        source: CallError,
    },
    /// The cancellations in the prefix have not all been appended again.
    #[error("nothing was deleted, because cancellations must first be copied; retry: {0}")]
    #[op(PartitionNotReady, effect = None, retry = RETRY_LATER)]
    Unrenewed(String),
    /// The metadata may lack the trim.
    #[error(
        "the records are deleted, but sinks and workers may deliver those they hold; retry: {0}"
    )]
    #[op(DeadlineExceeded, effect = Unknown, retry = RETRY_LATER)]
    Unannounced(String),
    /// The shard did not execute the command.
    #[error("{}", control_message(.0))]
    #[op(ControlError::NotLeader { leader } => as not_leader(*leader))]
    #[op(ControlError::LeadershipLost => LeadershipLost, effect = Unknown, retry = RETRY_SOON)]
    #[op(ControlError::Deadline => DeadlineExceeded, effect = Unknown, retry = RETRY_SOON)]
    #[op(ControlError::Overloaded => Overloaded, effect = None, retry = RETRY_LATER)]
    #[op(ControlError::Stopping => Stopping, effect = None, retry = RETRY_LATER)]
    #[op(ControlError::Reply => Internal, effect = Unknown, retry = RETRY_SOON)]
    Control(ControlError),
}

fn control_message(error: &ControlError) -> String {
    if let ControlError::NotLeader { leader } = error {
        not_leader(*leader).to_string()
    } else {
        error.to_string()
    }
}

fn undecodable(node: NodeId) -> DeleteRecordsError {
    let source = CallError::Refused("the response cannot be decoded".to_owned());
    DeleteRecordsError::Call { node, source }
}

impl Broker {
    /// Advances the log start of a partition and returns it. Records below it become unreadable
    /// immediately. Any node accepts the call and forwards it to the shard's leader.
    ///
    /// Dropping the future does not cancel the operation.
    ///
    /// # Errors
    /// [`DeleteRecordsError`]. The call is always safe to retry.
    pub(crate) async fn delete_records(
        &self,
        target: &DeleteRecordsTarget,
        deadline: Deadline,
    ) -> Result<Offset, DeleteRecordsError> {
        let topic = &target.topic;
        let index = target.partition;
        check_changeable(topic)?;
        let Route { partition, shard, topic: record, .. } =
            self.partition_named::<DeleteRecordsError>(topic, index, deadline).await?;

        let bounds = self.bounds(partition, shard, deadline).await?;
        let log_start = bounds.log_start();
        let high_watermark = bounds.high_watermark();
        if let Some(asked) = target.before
            && asked > high_watermark
        {
            return Err(DeleteRecordsError::OffsetOutOfRange { asked, log_start, high_watermark });
        }

        // Records that arrive after the checks below must stay.
        let to = target.before.unwrap_or(high_watermark);
        if record.config.is_store
            && let Some(floor) = Box::pin(self.stream_floor(partition, shard, to, deadline)).await?
        {
            let error = StreamError::Held { topic: topic.clone(), floor: floor.get() };
            tracing::info!(partition = %partition.index, %error, "a trim was rejected");
            return Err(StreamsError::Rejected(error).into());
        }
        Box::pin(self.renew_cancellations(shard, partition, to, target.is_forced, deadline))
            .await?;

        let outcome = if target.is_forced {
            let command = PartitionControl::Trim { partition, to };
            self.node
                .control(shard, command, deadline)
                .await
                .map_err(DeleteRecordsError::Control)?
        } else {
            Box::pin(self.trim_unless_held(shard, partition, to, deadline)).await?
        };
        match outcome {
            Outcome::Trimmed(progress) => {
                let gaps = self.local_gaps(partition, shard);
                let records = gaps.count(log_start.get()..progress.log_start().get());
                self.count_deleted(partition, records);
                Box::pin(self.announce_trim(partition, to.min(progress.log_start()), deadline))
                    .await?;
                Ok(progress.log_start())
            }
            Outcome::UnknownPartition | Outcome::Held(_) => Err(RouteError::NotReady.into()),
            Outcome::Appended(_)
            | Outcome::Refused(_)
            | Outcome::Group(_)
            | Outcome::Queue(_)
            | Outcome::Transaction { .. }
            | Outcome::Opened { .. }
            | Outcome::Closed
            | Outcome::Imported(_)
            | Outcome::Cut(_)
            | Outcome::Archived(_)
            | Outcome::Sealed { .. }
            | Outcome::Misplaced => Err(DeleteRecordsError::Control(ControlError::Reply)),
        }
    }

    /// Stores a trim in the metadata, for the consumers that hold its records.
    async fn announce_trim(
        &self,
        partition: PartitionId,
        before: Offset,
        deadline: Deadline,
    ) -> Result<(), DeleteRecordsError> {
        if before <= self.image().erasures.trims.end(partition) {
            return Ok(());
        }

        let command = Command::ChangeErasure(ErasureChange::Trimmed { partition, before });
        let result = self.node.metadata.propose(command, deadline).await;
        result.map(drop).map_err(|error| DeleteRecordsError::Unannounced(error.to_string()))
    }

    async fn renew_cancellations(
        &self,
        shard: ShardId,
        partition: PartitionId,
        to: Offset,
        skips_damage: bool,
        deadline: Deadline,
    ) -> Result<(), DeleteRecordsError> {
        let result = match self.node.led_shard(shard) {
            Ok(_) => self.node.renew_cancellations(partition, to, skips_damage, deadline).await,
            Err(RouteError::NotLeader { leader: Some(node) }) => {
                let payload = (partition, to, skips_damage).encode();
                let call =
                    self.node.consensus.call(node, calls::RENEW_CANCELLATIONS, payload, deadline);
                call.await.map(drop).map_err(|error| error.to_string())
            }
            Err(error) => return Err(error.into()),
        };
        result.map_err(DeleteRecordsError::Unrenewed)
    }

    async fn trim_unless_held(
        &self,
        shard: ShardId,
        partition: PartitionId,
        to: Offset,
        deadline: Deadline,
    ) -> Result<Outcome, DeleteRecordsError> {
        loop {
            // A stale image could lack a new queue.
            if !self.node.confirm_image_unpaced(deadline).await {
                return Err(RouteError::MetadataUnavailable.into());
            }
            let image = self.image();
            let topic = image.topic_by_id(&partition.topic).ok_or(RouteError::NotReady)?;

            let declared = topic.queue_starts(partition.index);
            let command = PartitionControl::TrimUnlessHeld { partition, to, declared };
            let outcome = self.node.control(shard, command, deadline).await;
            let outcome = outcome.map_err(DeleteRecordsError::Control)?;
            let Outcome::Held(floor) = outcome else { return Ok(outcome) };

            let name = topic.name.as_str();
            if let Some(error) = QueueError::held(name, &topic.queues, floor.holder, floor.offset) {
                // Kafka's response has no message, so its users find the holder only here.
                tracing::info!(partition = %partition.index, %error, "a trim was rejected");
                return Err(DeleteRecordsError::Held(error));
            }

            // The holder has just been deleted, and the partition is about to remove it.
            tokio::time::sleep(RETRY_LATER).await;
            if deadline.is_past(self.clock()) {
                return Ok(outcome);
            }
        }
    }

    /// The first offset of a held stream below `to`, according to the partition's leader.
    async fn stream_floor(
        &self,
        partition: PartitionId,
        shard: ShardId,
        to: Offset,
        deadline: Deadline,
    ) -> Result<Option<Offset>, DeleteRecordsError> {
        let Err(RouteError::NotLeader { leader: Some(node) }) = self.node.led_shard(shard) else {
            return Ok(self.streams().floor(partition, to, deadline).await?);
        };
        let payload = (partition, to).encode();
        let call = self.node.consensus.call(node, calls::STREAM_FLOOR, payload, deadline);
        let response = call.await.map_err(|source| DeleteRecordsError::Call { node, source })?;
        <Option<Offset>>::decode(response).ok_or_else(|| undecodable(node))
    }

    fn count_deleted(&self, partition: PartitionId, records: u64) {
        if let Some(topic) = self.image().topic_by_id(&partition.topic) {
            // Count no bytes here. The bytes that are freed depend on when retention deletes the
            // leader's segments.
            self.node.metrics.topic(topic).count_deleted(DeletionReason::Request, records, 0);
        }
    }

    /// A partition's bounds, confirmed by its leader.
    async fn bounds(
        &self,
        partition: PartitionId,
        shard: ShardId,
        deadline: Deadline,
    ) -> Result<Progress, DeleteRecordsError> {
        match self.node.led_shard(shard) {
            Ok(_) => {
                self.node.own_bounds(partition, deadline).await.map_err(DeleteRecordsError::Bounds)
            }
            Err(RouteError::NotLeader { leader: Some(node) }) => {
                let payload = partition.encode();
                let call =
                    self.node.consensus.call(node, calls::PARTITION_BOUNDS, payload, deadline);
                let response =
                    call.await.map_err(|source| DeleteRecordsError::Call { node, source })?;
                Progress::decode(response).ok_or_else(|| undecodable(node))
            }
            Err(error) => Err(error.into()),
        }
    }
}
