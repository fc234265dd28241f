//! Which services publish and handle which event types.

use quipu_proto::v1;
use quipu_types::announcement::{Announcement, PER_REQUEST_MAX};
use quipu_types::{Retry, TimestampMs};

use super::Schemas;
use crate::Result;

const DAY_MS: i64 = 24 * 3_600_000;

/// An announcement in the cluster's metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredAnnouncement {
    /// What the service announced.
    pub announcement: Announcement,
    /// The start of the last day (UTC) on which it did so.
    pub last_day: TimestampMs,
}

impl Schemas {
    /// Records that services publish or handle event types today, for `quipu catalog build`. A bus
    /// of `quipu-events` does this itself. The call is safe to repeat.
    ///
    /// # Errors
    /// `MALFORMED`. `DENIED` if a publisher lacks `publish` on its topic or a handler lacks
    /// `subscribe`; the other announcements are then stored nevertheless.
    pub async fn announce(&self, announcements: &[Announcement]) -> Result<()> {
        let mut result = Ok(());
        for part in announcements.chunks(PER_REQUEST_MAX) {
            let announcements = part.iter().cloned().map(Into::into).collect();
            let request = v1::AnnounceRequest { announcements };
            match self.shared.call("announce event types", request).await {
                Err(error) if error.retry() != Retry::Never => return Err(error),
                Err(error) => result = Err(error),
                Ok(_) => {}
            }
        }
        result
    }

    /// The announcements for the topics that the caller may describe, sorted by topic and type.
    ///
    /// # Errors
    /// If no server responds.
    pub async fn announcements(&self) -> Result<Vec<StoredAnnouncement>> {
        let response =
            self.shared.call("list announcements", v1::ListAnnouncementsRequest {}).await?;
        // An announcement that this client cannot parse must not hide the others.
        let announcements = response.announcements.into_iter().filter_map(|stored| {
            let announcement = stored.announcement?.try_into().ok()?;
            let last_day = TimestampMs::new(i64::from(stored.last_day) * DAY_MS);
            Some(StoredAnnouncement { announcement, last_day })
        });
        Ok(announcements.collect())
    }
}
