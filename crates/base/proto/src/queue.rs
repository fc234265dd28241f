//! Describes a queue, for the listener and the test broker.

use quipu_types::TopicId;
use quipu_types::queue::QueueRecord;

use crate::v1;

impl v1::Queue {
    /// Describes the queue `name` of a topic.
    #[must_use]
    pub fn new(
        topic: &str,
        topic_id: TopicId,
        partitions: u32,
        name: &str,
        record: &QueueRecord,
    ) -> Self {
        Self {
            topic: topic.to_owned(),
            topic_id: topic_id.to_bytes().to_vec().into(),
            name: name.to_owned(),
            queue_id: record.id.get(),
            settings: record.settings.to_map(),
            partitions,
            is_state_hidden: false,
        }
    }
}
