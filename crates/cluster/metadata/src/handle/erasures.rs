//! Starts erasures.

use quipu_runtime::Deadline;
use quipu_types::FormatLevel;
use quipu_types::erasure::Erasure;

use super::Metadata;
use super::replies::unexpected;
use crate::command::{Command, Outcome};
use crate::erasures::ErasureChange;
use crate::error::MetadataError;
use crate::state_machine::levels;

impl Metadata {
    /// Stores an erasure, and returns its id. Dropping the future does not cancel it.
    ///
    /// # Errors
    /// Another erasure is open, or the format level is too low. The call is always safe to retry.
    pub async fn start_erasure(
        &self,
        erasure: Erasure,
        deadline: Deadline,
    ) -> Result<u64, MetadataError> {
        levels::require(&self.image(), FormatLevel::V0_1)?;
        let command = Command::ChangeErasure(ErasureChange::Start(Box::new(erasure)));
        let outcome = self.propose(command, deadline).await?;
        if let Outcome::ErasureChanged(id) = outcome { Ok(id) } else { Err(unexpected()) }
    }
}
