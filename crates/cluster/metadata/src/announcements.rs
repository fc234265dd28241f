//! Which services publish and handle which event types, as they have announced it.

use std::cmp::Reverse;
use std::sync::Arc;

use quipu_types::TopicName;
use quipu_types::announcement::{Announcement, PER_REQUEST_MAX, STORED_MAX};
use serde::{Deserialize, Serialize};

use crate::sorted_map::SortedMap;

/// An announcement, and the last day (UTC) on which it was made, in days since 1970.
type Row = (Arc<Announcement>, u32);

/// At most [`STORED_MAX`] announcements, each with its last day.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<Row>", into = "Vec<Row>")]
pub struct Announcements(SortedMap<Arc<Announcement>, u32>);

impl Announcements {
    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The last day on which an announcement was made, in days since 1970.
    #[must_use]
    pub fn last_day(&self, announcement: &Announcement) -> Option<u32> {
        self.0.get(announcement).copied()
    }

    /// All announcements in order, each with its last day.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<Announcement>, u32)> {
        self.0.iter().map(|(announcement, day)| (announcement, *day))
    }

    /// Stores announcements. The broker rejects invalid and surplus ones; they are ignored here,
    /// so that the size is bounded whatever a peer proposes.
    pub(crate) fn record(
        &mut self,
        announcements: Vec<Announcement>,
        day: u32,
        topic_exists: impl Fn(&TopicName) -> bool,
    ) {
        for announcement in announcements.into_iter().take(PER_REQUEST_MAX) {
            if announcement.check().is_ok() && self.last_day(&announcement) < Some(day) {
                self.0.insert(Arc::new(announcement), day);
            }
        }
        if self.0.len() > STORED_MAX {
            self.evict(topic_exists);
        }
    }

    /// Removes the rows of topics that do not exist, and then the oldest rows of the topics that have
    /// the most rows. A client that makes many announcements therefore displaces only its own.
    fn evict(&mut self, topic_exists: impl Fn(&TopicName) -> bool) {
        let mut rows = Vec::from(self.clone());
        // The rank of a row is its position among the rows of its topic, newest first.
        let mut ranked = Vec::with_capacity(rows.len());
        for topic_rows in rows.chunk_by_mut(|(left, _), (right, _)| left.topic == right.topic) {
            topic_rows.sort_by_key(|(_, day)| Reverse(*day));
            ranked.extend(topic_rows.iter().cloned().enumerate());
        }

        // The rows to keep sort first.
        ranked.sort_by_cached_key(|(rank, (announcement, day))| {
            (!topic_exists(&announcement.topic), *rank, Reverse(*day))
        });
        for (_, (announcement, _)) in ranked.iter().skip(STORED_MAX) {
            self.0.remove(announcement);
        }
    }
}

impl From<Vec<Row>> for Announcements {
    fn from(rows: Vec<Row>) -> Self {
        Self(rows.into_iter().collect())
    }
}

impl From<Announcements> for Vec<Row> {
    fn from(announcements: Announcements) -> Self {
        announcements.iter().map(|(announcement, day)| (Arc::clone(announcement), day)).collect()
    }
}

#[cfg(test)]
mod tests {
    use quipu_types::MetadataVersion;

    use super::*;
    use crate::Command;
    use crate::state_machine::{State, apply};

    fn announcement(topic: &str, service: &str) -> Announcement {
        Announcement {
            topic: TopicName::new(topic).unwrap(),
            event_type: "FeePaid".to_owned(),
            version: 1,
            is_command: false,
            is_handler: false,
            service: service.to_owned(),
        }
    }

    #[test]
    fn an_announcement_keeps_its_latest_day() {
        let billing = announcement("fees", "billing");
        let run = |state: &mut State, day| {
            let announcements = vec![billing.clone(), announcement("fees", "")];
            let command = Command::decode(&Command::Announce { announcements, day }.encode());
            apply(state, MetadataVersion::new(1), command.unwrap())
        };
        let mut state = State::default();
        for day in [5, 7, 6] {
            run(&mut state, day).unwrap();
        }
        let stored = &state.image.announcements;
        assert_eq!((stored.last_day(&billing), stored.iter().count()), (Some(7), 1));
        let json = serde_json::to_string(stored).unwrap();
        assert_eq!(&serde_json::from_str::<Arc<Announcements>>(&json).unwrap(), stored);
    }

    #[test]
    fn a_flood_of_announcements_displaces_only_the_oldest_of_its_own_topic() {
        let innocent = announcement("fees", "billing");
        let first = announcement("spam", "first");
        let mut stored = Announcements::default();
        stored.record(vec![innocent.clone()], 1, |_| true);
        stored.record(vec![first.clone()], 2, |_| true);
        for request in 0..=STORED_MAX / PER_REQUEST_MAX {
            let one = |number| announcement("spam", &format!("{request}-{number}"));
            stored.record((0..PER_REQUEST_MAX).map(one).collect(), 3, |_| true);
        }
        assert_eq!(stored.iter().count(), STORED_MAX);
        assert_eq!((stored.last_day(&innocent), stored.last_day(&first)), (Some(1), None));
    }

    #[test]
    fn announcements_for_missing_topics_displace_none_for_existing_topics() {
        let exists = |topic: &TopicName| topic.as_str() == "fees";
        let innocent = ["billing", "audit"].map(|service| announcement("fees", service));
        let mut stored = Announcements::default();
        stored.record(innocent.to_vec(), 1, exists);
        for request in 0..=STORED_MAX / PER_REQUEST_MAX {
            let one = |number| announcement(&format!("spam-{request}-{number}"), "spammer");
            stored.record((0..PER_REQUEST_MAX).map(one).collect(), 3, exists);
        }
        assert_eq!(stored.iter().count(), STORED_MAX);
        assert_eq!(innocent.map(|it| stored.last_day(&it)), [Some(1); 2]);
    }
}
