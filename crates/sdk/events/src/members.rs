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
    /// Set when it has stopped, with the message of its error if it has failed.
    pub(crate) end: OnceLock<Option<String>>,
}

impl Member {
    pub(crate) fn new(group: &str, handled: impl Iterator<Item = EventType>) -> Arc<Self> {
        let mut types = BTreeMap::<_, BTreeSet<_>>::new();
        for event_type in handled {
            types.entry(event_type.topic).or_default().insert(event_type.name);
        }
        Arc::new(Self { group: group.to_owned(), types, end: OnceLock::new() })
    }

    /// A topic whose partitions the two would share, although they handle different types of it.
    fn conflict_with(&self, other: &Self) -> Option<&'static str> {
        if self.group != other.group || other.end.get().is_some() {
            return None;
        }
        let mut topics = self.types.iter();
        let found =
            topics.find(|(topic, names)| other.types.get(*topic).is_some_and(|it| it != *names));
        found.map(|(topic, _)| *topic)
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
        let line = |member: Arc<Member>| {
            Some(format!("group {}: {}\n", member.group, member.end.get()?.as_ref()?))
        };
        members.iter().filter_map(Weak::upgrade).filter_map(line).collect()
    }
}
