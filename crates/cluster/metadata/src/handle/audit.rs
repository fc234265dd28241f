//! Stores the heads of the audit log's chains.

use quipu_audit::Head;
use quipu_runtime::Deadline;
use quipu_types::FormatLevel;

use super::Metadata;
use crate::command::Command;
use crate::error::MetadataError;
use crate::state_machine::levels;

impl Metadata {
    /// Records a head whose record is in the audit topic. Dropping the future does not cancel it.
    ///
    /// # Errors
    /// A refusal if the format level is too low. The call is always safe to retry.
    pub async fn record_audit_head(
        &self,
        head: Head,
        deadline: Deadline,
    ) -> Result<(), MetadataError> {
        levels::require(&self.image(), FormatLevel::AUDIT)?;
        self.propose(Command::RecordAuditHead(head), deadline).await.map(drop)
    }
}
