//! Deleting a topic.

use quipu_metadata::MetadataError;
use quipu_runtime::Deadline;
use quipu_types::{Effect, ErrorCode, InvalidTopicName, Retry, TopicId, TopicName};

use super::name_code;
use crate::Broker;
use crate::error::OperationError;

/// The reason why a topic deletion failed or has an unknown outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeleteTopicError {
    /// The topic name is invalid.
    #[error(transparent)]
    Name(#[from] InvalidTopicName),
    /// The metadata group rejected the change or did not respond.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

impl OperationError for DeleteTopicError {
    fn classify(&self) -> (ErrorCode, Effect, Retry) {
        match self {
            Self::Name(error) => (name_code(error), Effect::None, Retry::Never),
            Self::Metadata(error) => error.classify(),
        }
    }

    fn fields(&self) -> Vec<(&'static str, String)> {
        match self {
            Self::Name(_) => Vec::new(),
            Self::Metadata(error) => error.fields(),
        }
    }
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
