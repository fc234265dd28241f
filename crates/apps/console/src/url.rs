//! The links between pages. `Console::html` adds the path of the public URL.

use std::fmt::{self, Display};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use quipu_gateway::Query;

const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

pub(crate) fn encoded(text: &str) -> impl Display {
    utf8_percent_encode(text, ENCODED)
}

#[derive(Clone)]
pub(crate) struct Url(String);

impl Url {
    pub(crate) fn new(path: &str) -> Self {
        Self(path.to_owned())
    }

    pub(crate) fn topic(name: &str) -> Self {
        Self::new("/topics").join(name)
    }

    pub(crate) fn group(name: &str) -> Self {
        Self::new("/groups").join(name)
    }

    pub(crate) fn queue(topic: &str, name: &str) -> Self {
        Self::new("/queues").join(name).with("topic", topic)
    }

    /// A further page of a queue, or a change of it.
    pub(crate) fn of_queue(topic: &str, name: &str, segment: &str) -> Self {
        Self::new("/queues").join(name).join(segment).with("topic", topic)
    }

    pub(crate) fn store(name: &str) -> Self {
        Self::new("/stores").join(name)
    }

    pub(crate) fn stream(store: &str, name: &str) -> Self {
        Self::store(store).join("stream").with("key", name)
    }

    pub(crate) fn flow(name: &str) -> Self {
        Self::new("/flows").join(name)
    }

    pub(crate) fn instance(flow: &str, key: &str) -> Self {
        Self::flow(flow).join("instance").with("key", key)
    }

    pub(crate) fn subject(name: &str) -> Self {
        Self::new("/schemas").join(name)
    }

    pub(crate) fn dead_letters(topic: &str) -> Self {
        Self::new("/dead-letters").join(topic)
    }

    pub(crate) fn service(name: &str) -> Self {
        Self::new("/map").with("service", name)
    }

    pub(crate) fn trace(id: &str) -> Self {
        Self::new("/trace").with("id", id)
    }

    pub(crate) fn record(topic: &str, partition: u32, offset: u64) -> Self {
        Self::new("/record").with("at", format_args!("{topic}/{partition}@{offset}"))
    }

    /// Adds a segment to a URL without parameters.
    pub(crate) fn join(&self, segment: &str) -> Self {
        debug_assert!(!self.0.contains('?'), "segments precede parameters");
        Self(format!("{self}/{}", encoded(segment)))
    }

    /// Adds a parameter, unless its value is empty.
    pub(crate) fn with(&self, name: &str, value: impl Display) -> Self {
        self.with_all(name, [value])
    }

    /// Adds a parameter with the value 1 if the flag is set.
    pub(crate) fn with_flag(self, name: &str, is_set: bool) -> Self {
        if is_set { self.with(name, 1) } else { self }
    }

    pub(crate) fn with_all(&self, name: &str, values: impl IntoIterator<Item: Display>) -> Self {
        let mut url = self.0.clone();
        for value in values.into_iter().map(|it| it.to_string()).filter(|it| !it.is_empty()) {
            let separator = if url.contains('?') { '&' } else { '?' };
            url += &format!("{separator}{name}={}", encoded(&value));
        }
        Self(url)
    }

    /// Points to the element with this id. Nothing can be added afterwards.
    pub(crate) fn at(&self, id: &str) -> Self {
        Self(format!("{self}#{id}"))
    }

    /// Adds the named parameters of a request.
    pub(crate) fn keep(self, query: &Query, names: &[&str]) -> Self {
        names.iter().fold(self, |url, name| url.with_all(name, query.values(name)))
    }
}

impl Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
