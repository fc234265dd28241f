//! Deleting a topic.

use quipu_metadata::MetadataError;
use quipu_runtime::Deadline;
use quipu_types::{InvalidTopicName, OperationError, TopicId, TopicName};

use crate::Broker;

/// The reason why a topic deletion failed or has an unknown outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
pub enum DeleteTopicError {
    /// The topic name is invalid.
    #[error(transparent)]
    Name(#[from] InvalidTopicName),
    /// The metadata group rejected the change or did not respond.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

impl Broker {
    /// Deletes a topic. It becomes inaccessible immediately, and its data is deleted in the
    /// background, shard by shard.
    ///
    /// The topic may still be deleted if the future is dropped.
    ///
    /// # Errors
    /// [`DeleteTopicError`].
    pub(crate) async fn delete_topic(
        &self,
        name: &str,
        deadline: Deadline,
    ) -> Result<TopicId, DeleteTopicError> {
        let name = TopicName::new(name)?;
        Ok(self.node.metadata.delete_topic(name, deadline).await?)
    }
}
