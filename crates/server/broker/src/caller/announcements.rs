//! The announcements of services: which event types they publish and handle.

use std::sync::Arc;

use quipu_access::{AccessError, Action};
use quipu_metadata::MetadataError;
use quipu_runtime::Deadline;
use quipu_types::announcement::{Announcement, InvalidAnnouncement, PER_REQUEST_MAX};
use quipu_types::{InvalidTopicName, OperationError};

use super::{Caller, Guarded, Rights, allowed_items};

const DAY_MS: i64 = 24 * 3_600_000;

/// The reason why announcements were not stored, or have an unknown outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
pub enum AnnounceError {
    /// The request has more than `PER_REQUEST_MAX` announcements. The field is their number.
    #[error("the request has {0} announcements: send at most {PER_REQUEST_MAX} per request")]
    #[op(Malformed, effect = None, limit = PER_REQUEST_MAX, actual = _0)]
    TooMany(usize),
    /// The name of a topic is invalid.
    #[error(transparent)]
    #[op(Malformed, effect = None)]
    Topic(#[from] InvalidTopicName),
    /// A field of an announcement, other than its topic, is invalid.
    #[error(transparent)]
    #[op(Malformed, effect = None)]
    Invalid(#[from] InvalidAnnouncement),
    /// The metadata group rejected the change or did not respond.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

impl Caller {
    /// Records announcements for today. A handler needs `subscribe` on the announced topic, and a
    /// publisher needs `publish`. Dropping the future does not cancel the change.
    ///
    /// # Errors
    /// If a permission is missing, the other announcements are stored nevertheless. The call is
    /// always safe to retry.
    pub async fn announce(
        &self,
        announcements: Vec<Announcement>,
        deadline: Deadline,
    ) -> Result<(), Guarded<AnnounceError>> {
        check_request(&announcements).map_err(Guarded::Failed)?;
        let are_sufficient = |rights: &Rights<'_>| {
            announcements.iter().all(|it| rights.allows(action_of(it), it.topic.as_str()))
        };
        let rights = self.rights_for(are_sufficient).await?;
        let checks: Vec<_> =
            announcements.iter().map(|it| rights.check(action_of(it), it.topic.as_str())).collect();

        let node = &self.broker().node;
        let today = u32::try_from(node.cluster_time().get() / DAY_MS).unwrap_or(0);
        let result =
            node.metadata.announce(allowed_items(announcements, &checks), today, deadline).await;

        for check in checks {
            check?;
        }
        result.map_err(|error| Guarded::Failed(error.into()))
    }

    /// The announcements for the topics that the caller may describe, in order, each with its last
    /// day in days since 1970. The result is as fresh as that of [`Self::describe_topics`].
    ///
    /// # Errors
    /// If the caller's credential has ended.
    pub async fn announcements(
        &self,
        deadline: Deadline,
    ) -> Result<Vec<(Arc<Announcement>, u32)>, AccessError> {
        self.refresh_metadata(deadline).await;
        let rights = self.rights()?;
        let mut visible = Vec::new();
        for (announcement, last_day) in rights.known.image.announcements.iter() {
            if rights.allows(Action::Describe, announcement.topic.as_str()) {
                visible.push((Arc::clone(announcement), last_day));
            }
        }
        Ok(visible)
    }
}

fn check_request(announcements: &[Announcement]) -> Result<(), AnnounceError> {
    if announcements.len() > PER_REQUEST_MAX {
        return Err(AnnounceError::TooMany(announcements.len()));
    }
    Ok(announcements.iter().try_for_each(Announcement::check)?)
}

const fn action_of(announcement: &Announcement) -> Action {
    if announcement.is_handler { Action::Subscribe } else { Action::Publish }
}

#[cfg(test)]
mod tests {
    use quipu_types::TopicName;

    use super::*;

    #[test]
    fn an_announcement_with_a_control_character_is_rejected() {
        let check = |service: &str, event_type: &str| {
            check_request(&[Announcement {
                topic: TopicName::new("fees").unwrap(),
                event_type: event_type.to_owned(),
                version: 1,
                is_command: false,
                is_handler: false,
                service: service.to_owned(),
            }])
        };
        assert_eq!(check("Gebühren 2", "FeePaid"), Ok(()));
        let error = check("billing\u{1b}[2J", "FeePaid").unwrap_err().to_string();
        assert!(error.contains("service") && error.contains(r"'\u{1b}'"), "{error}");
        assert!(check("billing", "Fee\nPaid").unwrap_err().to_string().contains("type"));
    }
}
