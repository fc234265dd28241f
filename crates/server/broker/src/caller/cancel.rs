//! The permissions and checks for cancelling delayed records.

use std::ops::Range;
use std::sync::Arc;

use quipu_access::Action;
use quipu_metadata::TopicRecord;
use quipu_queues::QueueError;
use quipu_runtime::Deadline;
use quipu_types::queue::{self, TicketSecret};
use quipu_types::{Offset, PartitionId, TimestampMs, TopicId};

use super::Caller;
use super::audit::AdminCall;
use crate::error::RouteError;

impl Caller {
    /// Withdraws the records of a ticket from the queues of a partition, and returns the partition
    /// counts that its topic has had. Needs `publish`.
    pub async fn cancel_delayed(
        &self,
        partition: PartitionId,
        secret: TicketSecret,
        due: TimestampMs,
        deadline: Deadline,
    ) -> Result<Vec<u32>, QueueError> {
        let topic = self.topic_to_cancel_in(Action::Publish, partition.topic, deadline).await?;
        queue::check_cancel_due(due, TimestampMs::new(self.clock().cluster_ms()))?;

        let hash = secret.to_hash();
        let call = AdminCall::new("CancelDelayed", Action::Publish, topic.name.as_str())
            .detail(format!("{}/{} hash={hash}", topic.name, partition.index));
        self.audited(call, self.broker().queues().cancel(partition, hash, due, deadline)).await?;
        Ok(topic.partition_counts())
    }

    /// Withdraws delayed records by position. Returns their number, and the offset at which to
    /// continue. Needs `delete`, because the records may belong to any publisher.
    pub async fn cancel_range(
        &self,
        partition: PartitionId,
        offsets: Range<u64>,
        deadline: Deadline,
    ) -> Result<(u64, Option<Offset>), QueueError> {
        let topic = self.topic_to_cancel_in(Action::Delete, partition.topic, deadline).await?;
        let Range { start, end } = offsets;
        let offsets = queue::cancel_offsets(start, end)?;

        let call = AdminCall::new("CancelRange", Action::Delete, topic.name.as_str())
            .detail(format!("{}/{}@{start}..{end}", topic.name, partition.index));
        self.audited(call, self.broker().queues().cancel_range(partition, offsets, deadline)).await
    }

    /// Checks the permission and the kind of the topic. Returns the topic with its current partition
    /// count, because a client that missed a count could leave a copy uncancelled.
    async fn topic_to_cancel_in(
        &self,
        action: Action,
        id: TopicId,
        deadline: Deadline,
    ) -> Result<Arc<TopicRecord>, QueueError> {
        self.require_topic(action, id).await?;

        // A store never gains partitions.
        let is_store = self.broker().image().topic_by_id(&id).is_some_and(|it| it.config.is_store);
        if !is_store {
            self.refresh_metadata(deadline).await;
            if deadline.is_past(self.clock()) {
                return Err(RouteError::MetadataUnavailable.into());
            }
        }

        let image = self.broker().image();
        let topic = image.topic_by_id(&id).ok_or(RouteError::UnknownTopicId { topic: id })?;
        queue::check_cancel_topic(topic.name.as_str(), topic.was_compacted)?;
        Ok(Arc::clone(topic))
    }
}
