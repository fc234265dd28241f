//! The steps of a restore.

use quipu_runtime::Deadline;
use quipu_types::FormatLevel;

use super::Metadata;
use crate::command::{Command, Outcome};
use crate::error::MetadataError;
use crate::restore::RestoreChange;
use crate::state_machine::levels;

impl Metadata {
    /// Applies a step of a restore. Dropping the future does not cancel it.
    ///
    /// # Errors
    /// A refusal states what is wrong, or that the format level is too low.
    pub async fn restore(
        &self,
        change: RestoreChange,
        deadline: Deadline,
    ) -> Result<Outcome, MetadataError> {
        // A node of an earlier release cannot decode the command.
        levels::require(&self.image(), FormatLevel::V0_1)?;
        self.propose(Command::Restore(change), deadline).await
    }

    /// Dry run of [`Self::restore`] against the local image.
    ///
    /// # Errors
    /// The refusal that the metadata group would return.
    pub fn preview_restore(&self, change: RestoreChange) -> Result<Outcome, MetadataError> {
        self.check(Command::Restore(change))
    }
}
