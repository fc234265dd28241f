//! The result of a search: the events in the order of their causes, each with its state in the groups
//! that read it. Field names are those of `-o json`.

use std::collections::{BTreeMap, BTreeSet};

use quipu_client::{FoundEvent, Record, SearchKey, TimestampMs, TopicPartition};
use quipu_types::dead_letters::TOPIC_SUFFIX;
use quipu_types::queue::Handling;
use quipu_worker::{DeadLetter, REDRIVE_GROUP, REDRIVE_ORIGIN};
use serde::Serialize;

use super::findings::{Findings, Location, Problem, Query, Stop};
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
    /// The number of offsets that cannot be searched until an open transaction ends.
    pub hidden_offsets: u64,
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

/// What a group or a queue has done with an event.
///
/// The variants must be ordered from the most to the least in need of attention: an event's groups
/// are sorted by state, and only the first `GROUPS_MAX` are kept.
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
    /// The group has committed an offset beyond the event, and either handled or dead-lettered it.
    /// Not all dead-letter topics could be searched, or a dead letter could also be from a queue
    /// with the group's name.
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

impl Report {
    pub fn new(query: &Query, mut findings: Findings) -> Self {
        let mut events = std::mem::take(&mut findings.events);
        events.sort_by_cached_key(|it| (it.record.timestamp, Location::of(&it.record)));
        let (mut events, mut letters) = split_dead_letters(events, &findings);
        events.retain(|event| is_in_selected_topics(&event.record, query));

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

            let letters = letters.remove(&Location::of(&found.record)).unwrap_or_default();
            let is_fully_searched = fully_searched.contains(&*found.record.topic);
            let state_if_committed =
                if is_fully_searched { State::Handled } else { State::Committed };
            let groups = group_states(&found.record, letters, &findings, state_if_committed);
            arranged_events.push(Event::new(found, node, groups));
        }

        findings.problems.sort();
        Self {
            events: arranged_events,
            is_complete: findings.stop.is_none()
                && findings.problems.is_empty()
                && findings.hidden_offsets == 0,
            stopped: findings.stop,
            problems: findings.problems,
            since: query.since.map(document::time),
            partitions_searched: findings.searched.len(),
            topics_denied: findings.denied.len(),
            records_read: findings.records_read,
            hidden_offsets: findings.hidden_offsets,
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
    pub fn note(&self, sanitize: impl Fn(&str) -> String) -> String {
        let cause = sanitize(self.causation_id.as_deref().unwrap_or_default());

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
            notes.push(format!("dead letter of {}", sanitize(origin)));
        }
        notes.join("; ")
    }

    fn new(found: &FoundEvent, node: Node, mut groups: Vec<Group>) -> Self {
        let Location { topic, partition, offset } = Location::of(&found.record);
        let origin = dead_letter_origin(&found.record);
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
                .map(|origin| format!("{}/{}@{}", origin.topic, origin.partition, origin.offset)),
            groups,
            groups_omitted,
        }
    }
}

impl Letter {
    fn new(letter: DeadLetter, event: &Record, findings: &Findings) -> Self {
        let DeadLetter { record, attempts, error, .. } = letter;
        let letter_partition = TopicPartition::new(&*record.topic, record.partition);
        let settled = findings.dead_letters.as_ref().and_then(|all| all.get(&letter_partition));
        let is_settled = settled.is_some_and(|settled| settled.is_settled(record.offset));

        let Location { topic, partition, offset } = Location::of(&record);
        let is_unverified = topic.strip_suffix(TOPIC_SUFFIX) != Some(&*event.topic);
        Self { topic, partition, offset, is_settled, is_unverified, attempts, error }
    }
}

/// Splits the found records into events, and dead letters by the location of their event. A dead
/// letter whose event was not found counts as an event. The order of `found` is kept.
fn split_dead_letters(
    found: Vec<FoundEvent>,
    findings: &Findings,
) -> (Vec<FoundEvent>, BTreeMap<Location, Vec<DeadLetter>>) {
    let originals: BTreeSet<Location> = found
        .iter()
        .filter(|event| dead_letter_origin(&event.record).is_none())
        .map(|event| Location::of(&event.record))
        .collect();

    let mut events = Vec::new();
    let mut letters: BTreeMap<Location, Vec<DeadLetter>> = BTreeMap::new();
    for event in found {
        if let Some(origin) = dead_letter_origin(&event.record)
            && findings.may_be_dead_letter(&event.record, &origin.topic)
            && originals.contains(&origin)
        {
            letters.entry(origin).or_default().push(DeadLetter::read(event.record));
        } else {
            events.push(event);
        }
    }
    (events, letters)
}

/// Whether a record is in a topic that the query selects, or is a dead letter from one. The search
/// also reads dead-letter topics that were not selected, which can hold unrelated records.
fn is_in_selected_topics(record: &Record, query: &Query) -> bool {
    let is_selected =
        |topic: &str| query.topics.is_empty() || query.topics.iter().any(|it| it == topic);
    let source_topic = DeadLetter::read(record.clone()).topic;
    is_selected(&record.topic) || source_topic.as_deref().is_some_and(is_selected)
}

/// The state of an event in each group and queue, sorted by state and name. `state_if_committed` is
/// for a group that has committed an offset beyond the event, and has no dead letter for it.
fn group_states(
    event: &Record,
    letters: Vec<DeadLetter>,
    findings: &Findings,
    state_if_committed: State,
) -> Vec<Group> {
    // Other groups skip an event that was redriven for one group.
    let redriven_for = event.header(REDRIVE_GROUP).flatten();

    let mut groups = Vec::new();
    for (name, positions) in findings.readers.get(&*event.topic).into_iter().flatten() {
        if redriven_for.is_some_and(|group| group != name.as_bytes()) {
            continue;
        }
        let is_committed =
            positions.get(&event.partition).is_some_and(|position| *position > event.offset);
        let state = if is_committed { state_if_committed } else { State::Waiting };
        groups.push(Group { group: name.clone(), is_queue: false, state, dead_letter: None });
    }
    for (name, handling) in findings.queues.get(&Location::of(event)).into_iter().flatten() {
        let state = State::from(*handling);
        groups.push(Group { group: name.clone(), is_queue: true, state, dead_letter: None });
    }

    for (name, letter) in choose_letters(event, letters, findings) {
        attach_letter(&mut groups, name, letter);
    }

    groups.sort_by(|a, b| (a.state, &a.group, a.is_queue).cmp(&(b.state, &b.group, b.is_queue)));
    groups
}

/// Chooses the dead letter to show for each name of a group or queue. `letters` must be sorted by
/// time, and the latest one is chosen.
///
/// A verified dead letter takes precedence over any unverified one. Publishers choose timestamps,
/// so a forged dead letter could otherwise hide the real one.
fn choose_letters(
    event: &Record,
    letters: Vec<DeadLetter>,
    findings: &Findings,
) -> BTreeMap<String, Letter> {
    let mut chosen: BTreeMap<String, Letter> = BTreeMap::new();
    for letter in letters {
        // A dead letter that names no group is still shown, under an empty name.
        let name = letter.group.clone().unwrap_or_default();
        let letter = Letter::new(letter, event, findings);
        let has_verified = chosen.get(&name).is_some_and(|earlier| !earlier.is_unverified);
        if letter.is_unverified && has_verified {
            continue;
        }
        chosen.insert(name, letter);
    }
    chosen
}

/// Shows a dead letter at the group or queue `name`, which is added if `groups` lacks it.
///
/// A group and a queue may have the same name, and a dead letter does not say which of them stored
/// it. The queue's own report about the event then decides.
fn attach_letter(groups: &mut Vec<Group>, name: String, letter: Letter) {
    let group = groups.iter().position(|it| it.group == name && !it.is_queue);
    let queue = groups.iter().position(|it| it.group == name && it.is_queue);

    let owner = match (group, queue) {
        (Some(group), Some(queue)) => {
            let queue_may_have_failed =
                matches!(groups[queue].state, State::NotHandled | State::Settled);
            // Even if the queue has failed, the group may have failed too.
            if groups[group].state == State::Handled {
                groups[group].state = State::Committed;
            }
            Some(if queue_may_have_failed { queue } else { group })
        }
        _ => group.or(queue),
    };

    let state = State::DeadLetter;
    let dead_letter = Some(letter);
    if let Some(owner) = owner {
        groups[owner].state = state;
        groups[owner].dead_letter = dead_letter;
    } else {
        groups.push(Group { group: name, is_queue: false, state, dead_letter });
    }
}

/// The location of the event that a record claims to be a dead letter of. `None` for an ordinary
/// record, which lacks the headers with that topic, partition and offset.
fn dead_letter_origin(record: &Record) -> Option<Location> {
    let DeadLetter { topic, partition, offset, .. } = DeadLetter::read(record.clone());
    Some(Location { topic: topic?.to_string(), partition: partition?, offset: offset? })
}
