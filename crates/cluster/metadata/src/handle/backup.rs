//! Stores the time of the last backup.

use quipu_runtime::Deadline;
use quipu_types::{FormatLevel, TimestampMs};

use super::Metadata;
use crate::command::Command;
use crate::error::MetadataError;
use crate::state_machine::levels;

impl Metadata {
    /// Checks that the cluster is finalized at the level that introduced backups.
    pub fn check_backup_level(&self) -> Result<(), MetadataError> {
        Ok(levels::require(&self.image(), FormatLevel::V0_1)?)
    }

    /// Records that the backup of this time is complete. The call is always safe to retry.
    pub async fn record_backup(
        &self,
        taken_at: TimestampMs,
        deadline: Deadline,
    ) -> Result<(), MetadataError> {
        self.check_backup_level()?;
        self.propose(Command::RecordBackup { taken_at_ms: taken_at.get() }, deadline)
            .await
            .map(drop)
    }
}
