//! The result of a search: the events in the order of their causes, each with its state in the groups
//! that read it. Field names are those of `-o json`.

use std::collections::{BTreeMap, BTreeSet};

use quipu_client::{FoundEvent, Record, SearchKey, TimestampMs, TopicPartition};
use quipu_types::dead_letters::TOPIC_SUFFIX;
use quipu_types::queue::Handling;
use quipu_worker::{DeadLetter, REDRIVE_GROUP, REDRIVE_ORIGIN};
use serde::Serialize;

use super::findings::{Findings, Problem, Query, Stop};
use super::tree::{self, Node, Remark};
use crate::document;

/// Maximum number of groups per event. Those that have not handled the event are listed first.
const GROUPS_MAX: usize = 20;

#[derive(Debug, Serialize)]
pub struct Report {
    pub events: Vec<Event>,
    /// Whether everything that the caller may read was searched.
    pub is_complete: bool,
    pub stopped: Option<Stop>,
    pub problems: Vec<Problem>,
    pub since: Option<String>,
    pub partitions_searched: usize,
    pub topics_denied: usize,
    pub records_read: u64,
}

#[derive(Debug, Serialize)]
pub struct Event {
    pub id: String,
    pub correlation_id: String,
    pub causation_id: Option<String>,
    pub depth: usize,
    pub remark: Option<Remark>,
    pub time: String,
    #[serde(skip)]
    pub timestamp: TimestampMs,
    pub source: Option<String>,
    pub r#type: Option<String>,
    pub topic: String,
    pub partition: u32,
    pub offset: u64,
    pub is_redriven: bool,
    /// Set if the record is a dead letter whose event was not found: the position of that event.
    pub dead_letter_of: Option<String>,
    pub groups: Vec<Group>,
    pub groups_omitted: usize,
}

/// A group or a queue.
#[derive(Debug, Serialize)]
pub struct Group {
    pub group: String,
    pub is_queue: bool,
    pub state: State,
    pub dead_letter: Option<Letter>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    DeadLetter,
    /// A queue reports that the event was cancelled or dead-lettered, and the search found no dead
    /// letter.
    NotHandled,
    Waiting,
    /// A queue has finished with the event, but no longer remembers whether it was handled,
    /// cancelled or dead-lettered.
    Settled,
    /// The group has committed an offset beyond the event. Not all dead-letter topics could be
    /// searched, so it is unknown whether the group handled the event or dead-lettered it.
    Committed,
    Handled,
}

#[derive(Debug, Serialize)]
pub struct Letter {
    pub topic: String,
    pub partition: u32,
    pub offset: u64,
    pub is_settled: bool,
    /// Whether the dead letter is in another topic than `TOPIC.dlq`. Any publisher to that other
    /// topic could have forged it, even without a permission on the event's topic.
    pub is_unverified: bool,
    pub attempts: Option<u32>,
    pub error: Option<String>,
}

/// A topic, a partition and an offset.
type Position = (String, u32, u64);

impl Report {
    pub fn new(query: &Query, mut findings: Findings) -> Self {
        let mut events = std::mem::take(&mut findings.events);
        events.sort_by_cached_key(|it| (it.record.timestamp, position(&it.record)));
        let mut letters = take_dead_letters(&mut events, query, &findings);

        let topics: BTreeSet<&str> = events.iter().map(|it| &*it.record.topic).collect();
        let fully_searched: BTreeSet<&str> =
            topics.into_iter().filter(|topic| findings.has_all_dead_letters_of(topic)).collect();
        // A search for an event's id does not look for its cause.
        let is_trace = matches!(query.key, SearchKey::CorrelationId(_));

        let mut arranged_events = Vec::new();
        for mut node in tree::arrange(&events) {
            let found = &events[node.event];
            if !is_trace && node.remark == Some(Remark::CauseNotFound) {
                node.remark = None;
            }

            let letters = letters.remove(&position(&found.record)).unwrap_or_default();
            let is_fully_searched = fully_searched.contains(&*found.record.topic);
            let committed = if is_fully_searched { State::Handled } else { State::Committed };
            let groups = groups(&found.record, letters, &findings, committed);
            arranged_events.push(Event::new(found, node, groups));
        }

        findings.problems.sort();
        Self {
            events: arranged_events,
            is_complete: findings.stop.is_none() && findings.problems.is_empty(),
            stopped: findings.stop,
            problems: findings.problems,
            since: query.since.map(document::time),
            partitions_searched: findings.searched.len(),
            topics_denied: findings.denied.len(),
            records_read: findings.records_read,
        }
    }
}

impl From<Handling> for State {
    fn from(handling: Handling) -> Self {
        match handling {
            Handling::Handled => Self::Handled,
            Handling::NotHandled => Self::NotHandled,
            Handling::Pending => Self::Waiting,
            Handling::Unknown => Self::Settled,
        }
    }
}

impl State {
    pub const fn label(self) -> &'static str {
        match self {
            Self::DeadLetter => "dead letter",
            Self::NotHandled => "not handled",
            Self::Settled => "settled",
            Self::Waiting => "waiting",
            Self::Committed => "committed",
            Self::Handled => "handled",
        }
    }
}

impl Event {
    /// Describes what is unusual about the event. The description quotes untrusted text from the
    /// event's publisher, which is passed through `sanitize`. The caller must escape that text for
    /// its output, either in `sanitize` or afterwards.
    pub fn note(&self, shown: impl Fn(&str) -> String) -> String {
        let cause = shown(self.causation_id.as_deref().unwrap_or_default());

        let mut notes = Vec::new();
        match self.remark {
            Some(Remark::CauseNotFound) => notes.push(format!("cause {cause} not found")),
            Some(Remark::Cycle) => notes.push(format!("cycle: caused by {cause}")),
            Some(Remark::Repeated) if !self.is_redriven => notes.push("repeated id".to_owned()),
            Some(Remark::Repeated) | None => {}
        }
        if self.is_redriven {
            notes.push("redriven".to_owned());
        }
        if let Some(origin) = &self.dead_letter_of {
            notes.push(format!("dead letter of {}", shown(origin)));
        }
        notes.join("; ")
    }

    fn new(found: &FoundEvent, node: Node, mut groups: Vec<Group>) -> Self {
        let (topic, partition, offset) = position(&found.record);
        let origin = origin(&DeadLetter::read(found.record.clone()));
        let groups_omitted = groups.len().saturating_sub(GROUPS_MAX);
        groups.truncate(GROUPS_MAX);
        groups.shrink_to_fit();

        Self {
            id: found.id.clone(),
            correlation_id: found.correlation_id.clone(),
            causation_id: found.causation_id.clone(),
            depth: node.depth,
            remark: node.remark,
            time: document::time(found.record.timestamp),
            timestamp: found.record.timestamp,
            source: found.source.clone(),
            r#type: found.event_type.clone(),
            topic,
            partition,
            offset,
            is_redriven: found.record.header(REDRIVE_ORIGIN).is_some(),
            dead_letter_of: origin
                .map(|(topic, index, offset)| format!("{topic}/{index}@{offset}")),
            groups,
            groups_omitted,
        }
    }
}

/// Removes the dead letters whose events were found, and returns them by the position of the event.
/// Also removes the records of the topics that were searched only for such dead letters.
fn take_dead_letters(
    events: &mut Vec<FoundEvent>,
    query: &Query,
    findings: &Findings,
) -> BTreeMap<Position, Vec<DeadLetter>> {
    let is_selected =
        |topic: &str| query.topics.is_empty() || query.topics.iter().any(|it| it == topic);
    let read = |event: &FoundEvent| DeadLetter::read(event.record.clone());
    let originals = events.iter().filter(|it| origin(&read(it)).is_none());
    let mut letters: BTreeMap<_, _> = originals.map(|it| (position(&it.record), vec![])).collect();

    for event in std::mem::take(events) {
        let letter = read(&event);
        if let Some((topic, partition, offset)) = origin(&letter)
            && findings.may_be_dead_letter(&event.record, &topic)
            && let Some(letters_of_event) = letters.get_mut(&(topic, partition, offset))
        {
            letters_of_event.push(letter);
        } else if is_selected(&event.record.topic)
            || letter.topic.as_deref().is_some_and(is_selected)
        {
            events.push(event);
        }
    }
    letters
}

/// A group and a queue may have the same name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ReaderKind {
    Group,
    Queue,
}

/// The state of a record in each group. `committed` is the state below a group's committed offset.
fn groups(
    record: &Record,
    letters: Vec<DeadLetter>,
    findings: &Findings,
    committed: State,
) -> Vec<Group> {
    // Other groups skip an event that was redriven for one group.
    let redriven_for = record.header(REDRIVE_GROUP).flatten();
    let readers = findings.readers.get(&*record.topic).into_iter().flatten();

    let mut groups = BTreeMap::new();
    for (name, positions) in readers {
        if redriven_for.is_some_and(|group| group != name.as_bytes()) {
            continue;
        }
        let is_committed =
            positions.get(&record.partition).is_some_and(|position| *position > record.offset);
        let state = if is_committed { committed } else { State::Waiting };
        groups.insert((name.clone(), ReaderKind::Group), (state, None));
    }
    for (name, handling) in findings.queues.get(&position(record)).into_iter().flatten() {
        groups.insert((name.clone(), ReaderKind::Queue), ((*handling).into(), None));
    }

    let default_topic = format!("{}{TOPIC_SUFFIX}", record.topic);
    // The letters are sorted by time, so a group's latest is shown.
    for DeadLetter { record, group, attempts, error, .. } in letters {
        let letter_partition = TopicPartition::new(&*record.topic, record.partition);
        let settled = findings.dead_letters.as_ref().and_then(|all| all.get(&letter_partition));
        let is_settled = settled.is_some_and(|settled| settled.is_settled(record.offset));
        let (topic, partition, offset) = position(&record);
        let is_unverified = topic != default_topic;
        let letter =
            Letter { topic, partition, offset, is_settled, is_unverified, attempts, error };
        let name = group.unwrap_or_default();
        let is_queue = groups.contains_key(&(name.clone(), ReaderKind::Queue));
        let kind = if is_queue { ReaderKind::Queue } else { ReaderKind::Group };
        groups.insert((name, kind), (State::DeadLetter, Some(letter)));
    }

    let mut groups: Vec<Group> = groups
        .into_iter()
        .map(|((group, kind), (state, dead_letter))| Group {
            group,
            is_queue: kind == ReaderKind::Queue,
            state,
            dead_letter,
        })
        .collect();
    groups.sort_by_key(|group| group.state);
    groups
}

fn position(record: &Record) -> Position {
    (record.topic.to_string(), record.partition, record.offset)
}

/// The position of a dead letter's event. `None` if the record is no dead letter.
fn origin(letter: &DeadLetter) -> Option<Position> {
    Some((letter.topic.as_deref()?.to_owned(), letter.partition?, letter.offset?))
}
