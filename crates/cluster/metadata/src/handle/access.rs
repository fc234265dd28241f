//! The commands of format level 2.
//!
//! They are checked against the local image before they are sent, because a node of an earlier
//! release cannot decode them.

use quipu_access::Change;
use quipu_runtime::Deadline;
use quipu_types::{FormatLevel, NodeId};

use super::Metadata;
use crate::command::Command;
use crate::error::MetadataError;
use crate::state_machine::levels;

impl Metadata {
    /// Changes roles, users or tokens: all changes or none. Dropping the future does not cancel it.
    ///
    /// # Errors
    /// A refusal describes the first invalid change, or reports that the format level is too low.
    pub async fn change_access(
        &self,
        changes: Vec<Change>,
        deadline: Deadline,
    ) -> Result<(), MetadataError> {
        levels::require_access(&self.image(), &changes)?;
        self.propose(Command::ChangeAccess(changes), deadline).await.map(drop)
    }

    /// Dry run of [`Self::change_access`] against the local image.
    ///
    /// # Errors
    /// The refusal that the metadata group would return.
    pub fn preview_access(&self, changes: Vec<Change>) -> Result<(), MetadataError> {
        self.check(Command::ChangeAccess(changes)).map(drop)
    }

    /// Decommissions a node, and makes all other nodes close their connections to it.
    ///
    /// # Errors
    /// A refusal if the other nodes cannot hold its replicas, or the format level is too low.
    pub async fn expel_node(&self, node: NodeId, deadline: Deadline) -> Result<(), MetadataError> {
        levels::require(&self.image(), FormatLevel::ACCESS)?;
        self.propose(Command::ExpelNode { node }, deadline).await.map(drop)
    }
}
