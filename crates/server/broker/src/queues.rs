//! Creates, changes and deletes queues. `quipu-queues` delivers their records.

use std::sync::Arc;

use quipu_groups::BeyondEnd;
use quipu_metadata::TopicRecord;
use quipu_node::Known;
use quipu_runtime::Deadline;
use quipu_types::queue::{QueueChange, QueueError, QueueRecord};
use quipu_types::{Offset, PartitionId, PartitionIndex, QueueId};
use uuid::Uuid;

use crate::topics::check_changeable;
use crate::{AdminError, Broker};

/// A change of one queue.
#[derive(Clone, Debug)]
pub struct ChangeQueue {
    /// The topic's name.
    pub topic: String,
    /// The queue's name.
    pub name: String,
    pub change: QueueChange,
    /// Validates the request without changing anything.
    pub is_validate_only: bool,
}

/// A queue with its topic.
#[derive(Clone, Debug)]
pub struct NamedQueue {
    pub topic: Arc<TopicRecord>,
    pub name: String,
    pub record: Arc<QueueRecord>,
}

/// A random id for a new queue.
#[must_use]
pub fn new_id() -> QueueId {
    // The low half of a UUID contains its variant bits, so the id is never zero.
    let (_, low_half) = Uuid::new_v4().as_u64_pair();
    QueueId::new(low_half)
}

impl Broker {
    /// Validates a change against the local image, which the caller has refreshed, and proposes it.
    pub(crate) async fn change_queue(
        &self,
        request: &ChangeQueue,
        deadline: Deadline,
    ) -> Result<Option<NamedQueue>, AdminError> {
        let ChangeQueue { topic, name, change, is_validate_only } = request;
        check_changeable(topic)?;
        let topic = self.topic_named(topic, deadline).await?;
        let metadata = &self.node.metadata;
        let with_names =
            |record| NamedQueue { topic: Arc::clone(&topic), name: name.clone(), record };

        let mut record = metadata.preview_queue(topic.id, name, change.clone())?;
        if let QueueChange::Declare { id, starts, .. } = change {
            // Every worker declares its queue when it starts. If the queue exists, that writes
            // nothing, and succeeds without the metadata group.
            if record.as_ref().is_some_and(|existing| existing.id != *id) {
                return Ok(record.map(with_names));
            }
            self.check_starts(&topic, starts, deadline).await?;
        }

        let lifetime = self.image().effective(&topic).lifetime();
        lifetime.check_change(change)?;

        if !is_validate_only {
            record = metadata.change_queue(topic.id, name, change.clone(), deadline).await?;
        }
        Ok(record.map(with_names))
    }

    /// Checks that no start offset is above the end of its partition.
    async fn check_starts(
        &self,
        topic: &TopicRecord,
        starts: &[(u32, u64)],
        deadline: Deadline,
    ) -> Result<(), QueueError> {
        let starts = starts
            .iter()
            .map(|&(index, offset)| {
                (PartitionId::new(topic.id, PartitionIndex::new(index)), Offset::new(offset))
            })
            .collect();
        let known = Known { image: self.image(), is_confirmed: true };
        let invalid_start = self.groups().first_beyond_end(starts, &known, deadline).await;
        let Some(BeyondEnd { partition, offset, end }) = invalid_start else { return Ok(()) };

        let topic = topic.name.to_string();
        let partition = partition.index.get();
        Err(QueueError::StartBeyondEnd { topic, partition, offset: offset.get(), end: end.get() })
    }
}
