//! Converts announcements, which the client, the listener and the broker in memory all need.

use quipu_types::announcement::Announcement;
use quipu_types::{InvalidTopicName, TopicName};

use crate::v1;

impl From<Announcement> for v1::Announcement {
    fn from(announcement: Announcement) -> Self {
        let Announcement { topic, event_type, version, is_command, is_handler, service } =
            announcement;
        Self { topic: topic.to_string(), event_type, version, is_command, is_handler, service }
    }
}

impl TryFrom<v1::Announcement> for Announcement {
    type Error = InvalidTopicName;

    fn try_from(announcement: v1::Announcement) -> Result<Self, InvalidTopicName> {
        let v1::Announcement { topic, event_type, version, is_command, is_handler, service } =
            announcement;
        let topic = TopicName::new(&topic)?;
        Ok(Self { topic, event_type, version, is_command, is_handler, service })
    }
}
