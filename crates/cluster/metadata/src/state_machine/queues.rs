//! Changes of queues, whose definitions are part of their topic's record.

use std::sync::Arc;

use quipu_types::TopicId;
use quipu_types::limits::CLUSTER_QUEUES_MAX;
use quipu_types::queue::{QueueChange, QueueError, QueueRecord, QueueTopic};

use crate::image::{Image, TopicRecord};
use crate::refusal::Refusal;

/// Returns the queue after the change, unless it is deleted.
pub(super) fn change(
    image: &mut Image,
    id: TopicId,
    name: &str,
    change: &QueueChange,
) -> Result<Option<Arc<QueueRecord>>, Refusal> {
    let old = image.topic_by_id(&id).ok_or(Refusal::UnknownTopicId { id })?;
    debug_assert!(old.restoring.is_none(), "no queue changes during the restore of its topic");

    let facts = QueueTopic {
        name: old.name.as_str(),
        partitions: old.partitions.len().try_into().unwrap_or(u32::MAX),
        // Replicas compact independently, and still differ after compaction is turned off. So a
        // topic counts as compacted if it ever was.
        is_compacted: old.was_compacted,
    };

    let mut topic = TopicRecord::clone(old);
    change.apply(facts, &mut topic.queues, &mut topic.deleted_queues, name)?;
    if topic.queues.len() > old.queues.len() && queue_count(image) >= CLUSTER_QUEUES_MAX {
        return Err(QueueError::TooManyInCluster.into());
    }

    let queue = topic.queues.get(name).cloned();
    image.insert_topic(Arc::new(topic));
    Ok(queue)
}

/// The number of queues in the cluster. It scans all topics.
pub(super) fn queue_count(image: &Image) -> usize {
    image.topics.values().map(|topic| topic.queues.len()).sum()
}
