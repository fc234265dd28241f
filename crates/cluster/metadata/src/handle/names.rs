//! Changes of aliases and of the naming rule.

use quipu_runtime::Deadline;

use super::Metadata;
use crate::command::Command;
use crate::error::MetadataError;
use crate::names::{NameChange, NameRefusal};
use crate::refusal::Refusal;

impl Metadata {
    /// Changes an alias or the naming rule. Dropping the future does not cancel the change.
    ///
    /// # Errors
    /// A refusal states what is wrong. A retried deletion whose first attempt took effect counts
    /// as a success.
    pub async fn change_names(
        &self,
        change: NameChange,
        deadline: Deadline,
    ) -> Result<(), MetadataError> {
        change.check_size().map_err(Refusal::from)?;

        let Err(failure) = self.propose_with_retries(Command::ChangeNames(change), deadline).await
        else {
            return Ok(());
        };
        let is_unknown_alias = matches!(
            failure.error,
            MetadataError::Refused(Refusal::Name(NameRefusal::UnknownAlias { .. }))
        );
        if failure.may_have_applied && is_unknown_alias { Ok(()) } else { Err(failure.error) }
    }

    /// Dry run of [`Self::change_names`] against the local image.
    ///
    /// # Errors
    /// The refusal that the metadata group would return.
    pub fn preview_names(&self, change: NameChange) -> Result<(), MetadataError> {
        self.dry_run(Command::ChangeNames(change)).map(drop)
    }
}
