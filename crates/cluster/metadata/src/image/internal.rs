//! The internal topics, which only nodes write.

use std::sync::Arc;

use quipu_types::TopicName;

use super::{Image, TopicRecord};

impl Image {
    /// The topic of the audit log, once a node has created it.
    #[must_use]
    pub fn audit_topic(&self) -> Option<&Arc<TopicRecord>> {
        self.topics.get(TopicName::AUDIT)
    }

    /// The topics that lists show: all but the internal ones, sorted by name.
    pub fn listed_topics(&self) -> impl Iterator<Item = &Arc<TopicRecord>> {
        self.topics.values().filter(|topic| !topic.name.is_internal())
    }
}
