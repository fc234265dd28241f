//! Deleting a topic.

use quipu_runtime::Deadline;
use quipu_types::{TopicId, TopicName};

use crate::{AdminError, Broker};

impl Broker {
    /// Deletes a topic. It becomes inaccessible immediately, and its data is deleted in the
    /// background, shard by shard.
    ///
    /// The topic may still be deleted if the future is dropped.
    ///
    /// # Errors
    /// [`AdminError`].
    pub(crate) async fn delete_topic(
        &self,
        name: &str,
        expected_id: Option<TopicId>,
        deadline: Deadline,
    ) -> Result<TopicId, AdminError> {
        let name = TopicName::new(name)?;
        Ok(self.node.metadata.delete_topic(name, expected_id, deadline).await?)
    }
}
