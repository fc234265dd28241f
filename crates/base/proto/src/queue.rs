//! Describes a queue, for the listener and the test broker.

use std::collections::BTreeMap;

use quipu_types::TopicId;
use quipu_types::queue::{QueueId, QueueRecord, QueueSettings};

use crate::v1;

impl v1::DeclareQueueResponse {
    /// The response to a valid declaration with the settings `given`. A queue that it has created
    /// has the id `new_id`.
    #[must_use]
    pub fn new(
        queue: Option<v1::Queue>,
        new_id: QueueId,
        given: &BTreeMap<String, String>,
    ) -> Self {
        let is_new = queue.as_ref().is_some_and(|queue| queue.queue_id == new_id.get());
        let warnings = queue.as_ref().map(|queue| warnings(queue, given)).unwrap_or_default();
        Self { queue, is_new, warnings, error: None }
    }
}

/// A warning for each of the `given` settings that differs from the queue's.
fn warnings(queue: &v1::Queue, given: &BTreeMap<String, String>) -> Vec<String> {
    let v1::Queue { topic, name, settings, .. } = queue;
    // Parsing gives each value the form in which the queue reports it.
    let normalized = QueueSettings::parse(given).map(|it| it.to_map()).unwrap_or_default();

    let mut warnings = Vec::new();
    for (key, wanted) in &normalized {
        if given.contains_key(key)
            && let Some(actual) = settings.get(key)
            && actual != wanted
        {
            warnings.push(format!(
                "the queue keeps its {key} of {actual}; to change it, run \
                 `quipu queue set {name} --topic {topic} --{key} {wanted}`"
            ));
        }
    }
    warnings
}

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
