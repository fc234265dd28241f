//! Changes that need no special handling of a retry: each proposes or previews one command.

use std::collections::BTreeSet;

use quipu_access::Change;
use quipu_audit::Head;
use quipu_runtime::Deadline;
use quipu_types::announcement::Announcement;
use quipu_types::erasure::Erasure;
use quipu_types::{NodeId, TimestampMs};

use super::Metadata;
use super::replies::unexpected;
use crate::archive::ArchiveChange;
use crate::command::{Command, Outcome};
use crate::erasures::ErasureChange;
use crate::error::MetadataError;
use crate::restore::RestoreChange;
use crate::schemas::{Registered, Registration, SchemaChange};

impl Metadata {
    /// Changes roles, users or tokens: all changes or none. Dropping the future does not cancel it.
    ///
    /// # Errors
    /// A refusal describes the first invalid change.
    pub async fn change_access(
        &self,
        changes: Vec<Change>,
        deadline: Deadline,
    ) -> Result<(), MetadataError> {
        self.propose(Command::ChangeAccess(changes), deadline).await.map(drop)
    }

    /// Dry run of [`Self::change_access`] against the local image.
    ///
    /// # Errors
    /// The refusal that the metadata group would return.
    pub fn preview_access(&self, changes: Vec<Change>) -> Result<(), MetadataError> {
        self.dry_run(Command::ChangeAccess(changes)).map(drop)
    }

    /// Decommissions a node, and makes all other nodes close their connections to it.
    ///
    /// # Errors
    /// A refusal if the other nodes cannot hold its replicas.
    pub async fn expel_node(&self, node: NodeId, deadline: Deadline) -> Result<(), MetadataError> {
        self.propose(Command::ExpelNode { node }, deadline).await.map(drop)
    }

    /// Replaces the leader racks. Dropping the future does not cancel it.
    ///
    /// # Errors
    /// A refusal if a rack has no node. The call is always safe to retry.
    pub async fn set_leader_racks(
        &self,
        racks: BTreeSet<String>,
        deadline: Deadline,
    ) -> Result<(), MetadataError> {
        let command = Command::SetLeaderRacks(racks);
        // The dry run keeps names of arbitrary size out of the log.
        self.dry_run(command.clone())?;
        self.propose(command, deadline).await.map(drop)
    }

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
    /// A refusal of the registry.
    pub async fn change_schemas(
        &self,
        change: SchemaChange,
        deadline: Deadline,
    ) -> Result<Option<Registered>, MetadataError> {
        self.propose(Command::ChangeSchemas(change), deadline).await?.try_into()
    }

    /// Records valid announcements for `day`, in days since 1970. It proposes nothing if all are
    /// already stored for that day. Dropping the future does not cancel it.
    ///
    /// # Errors
    /// The metadata group did not respond. The call is always safe to retry.
    pub async fn announce(
        &self,
        mut announcements: Vec<Announcement>,
        day: u32,
        deadline: Deadline,
    ) -> Result<(), MetadataError> {
        announcements.retain(|it| self.image().announcements.last_day(it) < Some(day));
        if announcements.is_empty() {
            return Ok(());
        }
        self.propose(Command::Announce { announcements, day }, deadline).await.map(drop)
    }

    /// Records a head whose record is in the audit topic. Dropping the future does not cancel it.
    ///
    /// # Errors
    /// The metadata group did not respond. The call is always safe to retry.
    pub async fn record_audit_head(
        &self,
        head: Head,
        deadline: Deadline,
    ) -> Result<(), MetadataError> {
        self.propose(Command::RecordAuditHead(head), deadline).await.map(drop)
    }

    /// Records that the backup of this time is complete. The call is always safe to retry.
    pub async fn record_backup(
        &self,
        taken_at: TimestampMs,
        deadline: Deadline,
    ) -> Result<(), MetadataError> {
        self.propose(Command::RecordBackup { taken_at_ms: taken_at.get() }, deadline)
            .await
            .map(drop)
    }

    /// Changes the archive's record. The call is always safe to retry.
    pub async fn change_archive(
        &self,
        change: ArchiveChange,
        deadline: Deadline,
    ) -> Result<(), MetadataError> {
        self.propose(Command::ChangeArchive(change), deadline).await.map(drop)
    }

    /// Applies a step of a restore. Dropping the future does not cancel it.
    ///
    /// # Errors
    /// A refusal states what is wrong.
    pub async fn restore(
        &self,
        change: RestoreChange,
        deadline: Deadline,
    ) -> Result<Outcome, MetadataError> {
        self.propose(Command::Restore(change), deadline).await
    }

    /// Dry run of [`Self::restore`] against the local image.
    ///
    /// # Errors
    /// The refusal that the metadata group would return.
    pub fn preview_restore(&self, change: RestoreChange) -> Result<Outcome, MetadataError> {
        self.dry_run(Command::Restore(change))
    }

    /// Stores an erasure, and returns its id. Dropping the future does not cancel it.
    ///
    /// # Errors
    /// Another erasure is open. The call is always safe to retry.
    pub async fn start_erasure(
        &self,
        erasure: Erasure,
        deadline: Deadline,
    ) -> Result<u64, MetadataError> {
        let command = Command::ChangeErasure(ErasureChange::Start(Box::new(erasure)));
        let outcome = self.propose(command, deadline).await?;
        if let Outcome::ErasureChanged(id) = outcome { Ok(id) } else { Err(unexpected()) }
    }
}
