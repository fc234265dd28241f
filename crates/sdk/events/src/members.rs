//! The services that were started on one bus.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;

use crate::event::EventType;

/// The services whose [`crate::Running`] still exists.
#[derive(Debug, Default)]
pub(crate) struct Members(Mutex<Vec<Weak<Member>>>);

/// One service.
#[derive(Debug)]
pub(crate) struct Member {
    group: String,
    /// The names of the types that it handles, by topic.
    types: BTreeMap<&'static str, BTreeSet<&'static str>>,
    /// Set when the service has stopped. An error is stored as its message.
    pub(crate) result: OnceLock<Result<(), String>>,
}

impl Member {
    pub(crate) fn new(group: &str, handled_types: impl Iterator<Item = EventType>) -> Arc<Self> {
        let mut types = BTreeMap::<_, BTreeSet<_>>::new();
        for event_type in handled_types {
            types.entry(event_type.topic).or_default().insert(event_type.name);
        }
        Arc::new(Self { group: group.to_owned(), types, result: OnceLock::new() })
    }

    /// Finds a topic of which this service and the running service `other` handle different types,
    /// although they are in one group. They would share its partitions, so each would get events
    /// that only the other handles.
    fn conflict_with(&self, other: &Self) -> Option<&'static str> {
        if self.group != other.group || other.result.get().is_some() {
            return None;
        }
        for (topic, names) in &self.types {
            if other.types.get(topic).is_some_and(|other_names| other_names != names) {
                return Some(*topic);
            }
        }
        None
    }
}

impl Members {
    /// Adds a service. Returns the topic in which it conflicts with a running one, if there is any.
    pub(crate) fn add(&self, member: &Arc<Member>) -> Option<&'static str> {
        let mut members = self.0.lock();
        members.retain(|it| it.strong_count() > 0);
        let conflict = members.iter().find_map(|other| member.conflict_with(&*other.upgrade()?));
        members.push(Arc::downgrade(member));
        conflict
    }

    /// A line for each service that has failed.
    #[cfg(feature = "memory")]
    pub(crate) fn failures(&self) -> String {
        let members = self.0.lock();
        let mut lines = String::new();
        for member in members.iter().filter_map(Weak::upgrade) {
            if let Some(Err(error)) = member.result.get() {
                lines += &format!("group {}: {error}\n", member.group);
            }
        }
        lines
    }
}
