//! Changes of aliases and of the naming rule.

use quipu_runtime::Deadline;
use quipu_types::FormatLevel;

use super::Metadata;
use crate::command::Command;
use crate::error::MetadataError;
use crate::names::{NameChange, NameRefusal};
use crate::refusal::Refusal;
use crate::state_machine::levels;

impl Metadata {
    /// Changes an alias or the naming rule. Dropping the future does not cancel the change.
    ///
    /// # Errors
    /// A refusal states what is wrong, or that the format level is too low. A retried deletion
    /// whose first attempt took effect counts as a success.
    pub async fn change_names(
        &self,
        change: NameChange,
        deadline: Deadline,
    ) -> Result<(), MetadataError> {
        // A node of an earlier release cannot decode the command.
        levels::require(&self.image(), FormatLevel::SCHEMAS)?;
        change.check_size().map_err(Refusal::from)?;

        let Err(failed) = self.settle(Command::ChangeNames(change), deadline).await else {
            return Ok(());
        };
        let is_gone = matches!(
            failed.error,
            MetadataError::Refused(Refusal::Name(NameRefusal::UnknownAlias { .. }))
        );
        if failed.may_have_applied && is_gone { Ok(()) } else { Err(failed.error) }
    }

    /// Dry run of [`Self::change_names`] against the local image.
    ///
    /// # Errors
    /// The refusal that the metadata group would return.
    pub fn preview_names(&self, change: NameChange) -> Result<(), MetadataError> {
        self.check(Command::ChangeNames(change)).map(drop)
    }
}
