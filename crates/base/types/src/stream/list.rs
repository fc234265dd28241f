//! Lists and counts of labelled streams. The leader and the test broker both answer a [`Query`].

use std::ops::Range;
use std::time::Duration;

use super::StreamError;
use super::label::{Label, Phase};
use super::labelled::{Labelled, name_of, tenant_hash, tenant_of};
use crate::limits::{LABEL_TEXT_BYTES_MAX, STREAM_LIST_NAMES_MAX, STREAM_NAME_BYTES_MAX};
use crate::record::Record;
use crate::{Offset, TimestampMs};

/// Selects labelled streams. A stream must meet every condition, and the default has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// Its phase is one of these, unless there are none.
    pub phases: Vec<Phase>,
    /// The text of its label has each of these words. Spaces separate words.
    pub words: Vec<String>,
    /// If set, it [is overdue](Label::is_overdue).
    pub is_overdue: bool,
    /// Its first event is at least this old.
    pub older: Option<Duration>,
    /// Its name starts with this.
    pub prefix: String,
    /// Its first event has this tenant.
    pub tenant: Option<String>,
}

impl Filter {
    /// Selects the streams that are open or stuck.
    #[must_use]
    pub fn open() -> Self {
        Self { phases: vec![Phase::Open, Phase::Stuck], ..Self::default() }
    }

    /// Whether a stream in this phase can match.
    #[must_use]
    pub fn admits(&self, phase: Phase) -> bool {
        let is_selected = self.phases.is_empty() || self.phases.contains(&phase);
        is_selected && (phase.is_open() || !self.is_overdue)
    }

    /// Whether a label's text has all the words.
    #[must_use]
    pub fn admits_text(&self, text: &str) -> bool {
        self.words.iter().all(|word| text.split(' ').any(|it| it == word.as_str()))
    }

    /// A test of all conditions but the prefix.
    pub fn matcher(&self, now: TimestampMs) -> impl Fn(&Labelled) -> bool + '_ {
        let tenant = self.tenant.as_deref().map(tenant_hash);
        move |stream: &Labelled| {
            let age_ms = now.get().saturating_sub(stream.created_at.get());
            let age = Duration::from_millis(u64::try_from(age_ms).unwrap_or(0));
            self.admits(stream.label.phase)
                && self.admits_text(&stream.label.text)
                && (!self.is_overdue || stream.label.is_overdue(now))
                && self.older.is_none_or(|older| age >= older)
                && tenant.is_none_or(|hash| hash == stream.tenant_hash)
        }
    }

    /// Checks the limits of a filter.
    ///
    /// # Errors
    /// [`StreamError::Listing`].
    pub fn check(&self) -> Result<(), StreamError> {
        let invalid = |reason: String| Err(StreamError::Listing { reason });
        if self.prefix.len() > STREAM_NAME_BYTES_MAX {
            return invalid(format!("use a prefix of at most {STREAM_NAME_BYTES_MAX} bytes"));
        }
        if self.words.iter().any(|word| word.is_empty() || word.contains(' ')) {
            return invalid("use words that are not empty, and have no space".to_owned());
        }
        if self.words.iter().map(String::len).sum::<usize>() > LABEL_TEXT_BYTES_MAX {
            return invalid(format!("use words of at most {LABEL_TEXT_BYTES_MAX} bytes together"));
        }
        Ok(())
    }
}

/// The order of a list, by the first events of its streams.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Order {
    /// The order of the log.
    #[default]
    OldestFirst,
    /// The reverse.
    NewestFirst,
}

/// One call for one partition. The default counts all labelled streams.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query {
    pub filter: Filter,
    pub order: Order,
    /// The offset at which the search for first events starts. A stream's first offset never
    /// changes, so successive calls examine it once.
    pub cursor: Option<Offset>,
    /// Maximum number of streams to return. `None` requests counts.
    pub streams_max: Option<usize>,
}

impl Query {
    /// The offsets of a log that remain to be searched.
    #[must_use]
    pub fn offsets(&self, log: Range<Offset>) -> Range<Offset> {
        match (self.cursor, self.order) {
            (Some(cursor), Order::OldestFirst) => cursor.max(log.start)..log.end,
            (Some(cursor), Order::NewestFirst) if cursor < log.end => log.start..cursor.plus(1),
            _ => log,
        }
    }

    /// How many names the call may read. `None` if it needs none.
    #[must_use]
    pub fn names_max(&self) -> Option<usize> {
        if self.filter.prefix.is_empty() { self.streams_max } else { Some(STREAM_LIST_NAMES_MAX) }
    }

    /// Whether the result depends on nothing but the number of streams with each label.
    #[must_use]
    pub fn counts_labels_only(&self) -> bool {
        self.names_max().is_none() && self.filter.older.is_none() && self.filter.tenant.is_none()
    }
}

/// A stream in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// Its name.
    pub name: String,
    /// The tenant of its first event.
    pub tenant: Option<String>,
    /// Its latest label.
    pub label: Label,
    /// Its last revision.
    pub head: u64,
    /// The offset of its first event.
    pub first_offset: Offset,
    /// The time of its first event.
    pub created_at: TimestampMs,
    /// The time of its last event.
    pub updated_at: TimestampMs,
}

/// The number of streams whose labels have one phase and text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Count {
    /// The phase.
    pub phase: Phase,
    /// The text.
    pub text: String,
    /// The number of streams.
    pub streams: u64,
    /// How many of them are overdue.
    pub overdue: u64,
}

/// A stream that keeps retention from deleting records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// Its partition.
    pub partition: u32,
    /// Its name.
    pub stream: String,
    /// The size of the segments that retention would delete if no stream were held.
    pub bytes: u64,
    /// Whether that is at least half of the partition, and 256 MiB.
    pub is_urgent: bool,
}

/// Numbers of streams.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// In the order of phase and text.
    pub labels: Vec<Count>,
    /// At most one for each partition, whatever the filter.
    pub holders: Vec<Holder>,
}

impl Counts {
    /// Adds to the count of a label.
    pub fn add(&mut self, count: Count) {
        let key = (count.phase, count.text.as_str());
        match self.labels.binary_search_by(|it| (it.phase, it.text.as_str()).cmp(&key)) {
            Ok(at) => {
                self.labels[at].streams += count.streams;
                self.labels[at].overdue += count.overdue;
            }
            Err(at) => self.labels.insert(at, count),
        }
    }

    /// The number of all streams.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.labels.iter().map(|it| it.streams).sum()
    }

    /// The number of streams in a phase.
    #[must_use]
    pub fn of(&self, phase: Phase) -> u64 {
        self.labels.iter().filter(|it| it.phase == phase).map(|it| it.streams).sum()
    }

    /// The number of overdue streams.
    #[must_use]
    pub fn overdue(&self) -> u64 {
        self.labels.iter().map(|it| it.overdue).sum()
    }
}

/// The result of a [`Query`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    pub streams: Vec<Listed>,
    pub counts: Counts,
    /// The cursor of the next call, unless the partition is finished.
    pub cursor: Option<Offset>,
    /// The cluster's time.
    pub now: TimestampMs,
}

impl Found {
    /// Counts one stream.
    pub fn count(&mut self, label: Label) {
        let overdue = u64::from(label.is_overdue(self.now));
        self.counts.add(Count { phase: label.phase, text: label.text, streams: 1, overdue });
    }

    /// Whether no further stream may be added.
    #[must_use]
    pub fn is_full(&self, query: &Query) -> bool {
        query.streams_max.is_some_and(|max| self.streams.len() >= max)
    }

    /// Lists or counts a stream, if the name in its `first` event has the prefix.
    pub fn add(&mut self, query: &Query, stream: Labelled, first: &Record) {
        let name = name_of(first);
        if !name.starts_with(query.filter.prefix.as_str()) {
            return;
        }
        if query.streams_max.is_none() {
            self.count(stream.label);
            return;
        }

        let tenant = tenant_of(first).map(str::to_owned);
        let Labelled { label, head, first_offset, created_at, updated_at, .. } = stream;
        self.streams.push(Listed {
            name,
            tenant,
            label,
            head,
            first_offset,
            created_at,
            updated_at,
        });
    }
}
