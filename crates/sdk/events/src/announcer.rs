//! Reports to the cluster which types a service publishes and handles, for the catalogue.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::time::Duration;

use quipu_client::framework::{Task, spawn_owned};
use quipu_client::schemas::Schemas;
use quipu_client::{Client, Retry};
use quipu_types::TopicName;
use quipu_types::announcement::Announcement;
use tokio::sync::watch;

use crate::event::{EventType, Kind};

/// How often the announcements are repeated. Once a day is enough, because the cluster keeps only
/// the day of an announcement.
const INTERVAL: Duration = Duration::from_hours(24);
/// Pause after an attempt that failed because the cluster was unavailable.
const RETRY_PAUSE: Duration = Duration::from_mins(1);

/// What a service does with an event type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Publisher,
    Handler,
}

/// The announcements of a bus. Its task starts with the first one, and ends when this is dropped.
#[derive(Debug, Default)]
pub(crate) struct Announcer {
    announcements: watch::Sender<BTreeSet<Announcement>>,
    task: OnceLock<Task>,
}

impl Announcer {
    /// Announces a type in `topic`, in the background, now and once a day. Call it within a tokio
    /// runtime.
    pub(crate) fn add(&self, client: &Client, topic: &str, event_type: &EventType, role: Role) {
        // Skip an invalid topic name. Publishing to it or reading it reports the error.
        let Ok(topic) = TopicName::new(topic) else { return };
        let announcement = Announcement {
            topic,
            event_type: event_type.name.to_owned(),
            version: event_type.version,
            is_command: event_type.kind == Kind::Command,
            is_handler: role == Role::Handler,
            service: client.service().to_owned(),
        };

        self.announcements.send_if_modified(|announcements| announcements.insert(announcement));
        self.task
            .get_or_init(|| spawn_owned(repeat(client.schemas(), self.announcements.subscribe())));
    }
}

/// A failure is only logged, because a service works without its announcements.
async fn repeat(schemas: Schemas, mut announcements: watch::Receiver<BTreeSet<Announcement>>) {
    loop {
        let current: Vec<_> = announcements.borrow_and_update().iter().cloned().collect();
        let pause = match Box::pin(schemas.announce(&current)).await {
            Ok(()) => INTERVAL,
            Err(error) => {
                tracing::debug!(%error, "the event types are not announced");
                if error.retry() == Retry::Never { INTERVAL } else { RETRY_PAUSE }
            }
        };

        if let Ok(Err(_announcer_dropped)) =
            tokio::time::timeout(pause, announcements.changed()).await
        {
            return;
        }
    }
}
