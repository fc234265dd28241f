//! Converts the messages about queues, for the listener and the test broker.

use std::collections::BTreeMap;

use quipu_types::queue::{
    Purge, PurgePreview, QueueId, QueueRecord, QueueSettings, Revision, Selection, UnsettledPage,
};
use quipu_types::{Offset, TimestampMs, TopicId};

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

impl v1::ListUnsettledRequest {
    /// Returns `None` if the state is unknown.
    #[must_use]
    pub fn selection(&self) -> Option<Selection> {
        let state = match self.state {
            Some(number) => Some(v1::QueueEntryState::decode(number)?),
            None => None,
        };
        let end = Offset::new(self.end_offset.unwrap_or(u64::MAX));
        Some(Selection {
            offsets: Offset::new(self.start_offset)..end,
            key: self.key.clone(),
            state,
        })
    }
}

impl From<UnsettledPage> for v1::ListUnsettledResponse {
    fn from(page: UnsettledPage) -> Self {
        let records = page.records.into_iter().map(|record| v1::UnsettledRecord {
            offset: record.offset.get(),
            state: v1::QueueEntryState::encode(record.state),
            timestamp_ms: record.timestamp.get(),
            key: record.key,
            until_ms: record.until.map(TimestampMs::get),
            deliveries: record.deliveries,
            is_exhausted: record.is_exhausted,
        });
        Self {
            records: records.collect(),
            next_offset: page.rest.start.get(),
            end_offset: page.rest.end.get(),
            error: None,
        }
    }
}

impl v1::ReviseQueueRequest {
    /// Returns `None` if the verb is unknown.
    #[must_use]
    pub fn revision(&self) -> Option<Revision> {
        Some(Revision {
            verb: v1::revise_queue_request::Verb::decode(self.verb)?,
            offsets: self.offsets.iter().copied().map(Offset::new).collect(),
            includes_locked: self.includes_locked,
        })
    }
}

impl v1::PurgeQueueRequest {
    /// The records to drop.
    #[must_use]
    pub fn purge(&self) -> Purge {
        let due_by =
            if self.includes_delayed { None } else { Some(TimestampMs::new(self.due_by_ms)) };
        Purge { end: Offset::new(self.end_offset), due_by }
    }
}

impl From<PurgePreview> for v1::PurgeQueueResponse {
    fn from(PurgePreview { end, now, due, delayed, is_counting }: PurgePreview) -> Self {
        Self { end_offset: end.get(), due_by_ms: now.get(), due, delayed, is_counting, error: None }
    }
}
