//! Changes of queues.

use std::sync::Arc;

use quipu_runtime::Deadline;
use quipu_types::queue::{QueueChange, QueueRecord};
use quipu_types::{ErrorCode, OperationError, TopicId};

use super::Metadata;
use crate::command::Command;
use crate::error::MetadataError;

impl Metadata {
    /// Changes a queue, and returns it unless it is deleted. Dropping the future does not cancel
    /// the change.
    ///
    /// # Errors
    /// A refusal states what is wrong. A retried deletion whose first attempt took effect counts
    /// as a success.
    pub async fn change_queue(
        &self,
        topic: TopicId,
        name: &str,
        change: QueueChange,
        deadline: Deadline,
    ) -> Result<Option<Arc<QueueRecord>>, MetadataError> {
        let is_deletion = change == QueueChange::Delete;
        let is_gone = |error: &MetadataError| error.code() == ErrorCode::UnknownQueue;
        let command = Command::ChangeQueue { topic, name: name.to_owned(), change };
        match self.settle(command, deadline).await {
            Ok(outcome) => outcome.try_into(),
            Err(it) if is_deletion && it.may_have_applied && is_gone(&it.error) => Ok(None),
            Err(failed) => Err(failed.error),
        }
    }

    /// Dry run of [`Self::change_queue`] against the local image.
    ///
    /// # Errors
    /// The refusal that the metadata group would return.
    pub fn preview_queue(
        &self,
        topic: TopicId,
        name: &str,
        change: QueueChange,
    ) -> Result<Option<Arc<QueueRecord>>, MetadataError> {
        self.check(Command::ChangeQueue { topic, name: name.to_owned(), change })?.try_into()
    }
}
