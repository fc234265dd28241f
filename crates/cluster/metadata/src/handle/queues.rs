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
        let is_unknown_queue = |error: &MetadataError| error.code() == ErrorCode::UnknownQueue;
        let command = Command::ChangeQueue { topic, name: name.to_owned(), change };
        match self.propose_with_retries(command, deadline).await {
            Ok(outcome) => outcome.try_into(),
            Err(failure)
                if is_deletion && failure.may_have_applied && is_unknown_queue(&failure.error) =>
            {
                Ok(None)
            }
            Err(failure) => Err(failure.error),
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
        self.dry_run(Command::ChangeQueue { topic, name: name.to_owned(), change })?.try_into()
    }
}
