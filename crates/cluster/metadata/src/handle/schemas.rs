//! Changes of the schema registry.

use quipu_runtime::Deadline;
use quipu_types::FormatLevel;

use super::Metadata;
use super::replies::unexpected;
use crate::command::Command;
use crate::error::MetadataError;
use crate::schemas::{Registered, Registration, SchemaChange};
use crate::state_machine::levels;

impl Metadata {
    /// Adds a version to a subject. Dropping the future does not cancel it.
    ///
    /// # Errors
    /// As [`Self::change_schemas`]. After `Stale`, check the schema again.
    pub async fn register_schema(
        &self,
        registration: Registration,
        deadline: Deadline,
    ) -> Result<Registered, MetadataError> {
        self.change_schemas(SchemaChange::Register(registration), deadline)
            .await?
            .ok_or_else(unexpected)
    }

    /// Changes the registry. Only a registration has a result. Dropping the future does not cancel
    /// the change.
    ///
    /// # Errors
    /// A refusal of the registry, or of a format level that is too low. The level is checked before
    /// the command is sent, because a node of an earlier release cannot decode the command.
    pub async fn change_schemas(
        &self,
        change: SchemaChange,
        deadline: Deadline,
    ) -> Result<Option<Registered>, MetadataError> {
        levels::require(&self.image(), FormatLevel::SCHEMAS)?;
        self.propose(Command::ChangeSchemas(change), deadline).await?.try_into()
    }
}
