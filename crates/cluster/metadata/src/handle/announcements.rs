//! Stores the announcements of services.

use quipu_runtime::Deadline;
use quipu_types::FormatLevel;
use quipu_types::announcement::Announcement;

use super::Metadata;
use crate::command::Command;
use crate::error::MetadataError;
use crate::state_machine::levels;

impl Metadata {
    /// Records valid announcements for `day`, in days since 1970. It proposes nothing if all are
    /// already stored for that day. Dropping the future does not cancel it.
    ///
    /// # Errors
    /// A refusal if the format level is too low. The call is always safe to retry.
    pub async fn announce(
        &self,
        mut announcements: Vec<Announcement>,
        day: u32,
        deadline: Deadline,
    ) -> Result<(), MetadataError> {
        levels::require(&self.image(), FormatLevel::SCHEMAS)?;
        announcements.retain(|it| self.image().announcements.last_day(it) < Some(day));
        if announcements.is_empty() {
            return Ok(());
        }
        self.propose(Command::Announce { announcements, day }, deadline).await.map(drop)
    }
}
