//! What a search looks for, and what it has found so far.

use std::collections::{BTreeMap, BTreeSet};

use quipu_client::{FoundEvent, Record, SearchKey, TimestampMs, TopicPartition};
use quipu_types::dead_letters::{Settled, TOPIC_SUFFIX};
use quipu_types::queue::Handling;
use serde::Serialize;

pub struct Query {
    pub key: SearchKey,
    pub since: Option<TimestampMs>,
    /// The topics to search. An empty list selects all topics.
    pub topics: Vec<String>,
    /// Maximum number of records, including dead letters.
    pub limit: usize,
}

/// Why a search ended early.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stop {
    Interrupted,
    Limit,
}

/// Something that could not be read.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Problem {
    /// What could not be read, such as `partition fees/3` or `group sms`.
    pub subject: String,
    pub error: String,
}

/// Where a record is stored.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location {
    pub topic: String,
    pub partition: u32,
    pub offset: u64,
}

impl Location {
    pub fn of(record: &Record) -> Self {
        Self { topic: record.topic.to_string(), partition: record.partition, offset: record.offset }
    }
}

/// A group's committed offsets in one topic, by partition.
pub type Positions = BTreeMap<u32, u64>;

#[derive(Default)]
pub struct Findings {
    pub events: Vec<FoundEvent>,
    /// The groups that read each topic, by topic and group.
    pub readers: BTreeMap<String, BTreeMap<String, Positions>>,
    /// What each queue has done with an event, as pairs of the queue's name and its report.
    pub queues: BTreeMap<Location, Vec<(String, Handling)>>,
    /// The partitions of dead-letter topics. `None` if they are not known.
    pub dead_letters: Option<BTreeMap<TopicPartition, Settled>>,
    /// The topics that the caller may see.
    pub visible: BTreeSet<String>,
    /// The topics that the caller may see, but not read.
    pub denied: BTreeSet<String>,
    /// The partitions that were searched completely.
    pub searched: BTreeSet<TopicPartition>,
    pub records_read: u64,
    /// The progress. `steps` is 0 until the partitions are known.
    pub steps_done: u64,
    pub steps: u64,
    pub problems: Vec<Problem>,
    pub stop: Option<Stop>,
}

impl Findings {
    pub fn add_problem(&mut self, subject: String, error: impl ToString) {
        self.problems.push(Problem { subject, error: error.to_string() });
    }

    /// Whether a dead-letter topic belongs to a topic other than `topic`. `T.dlq` is taken to hold
    /// only dead letters of `T`, if that topic exists.
    fn is_for_another(&self, dead_letters: &str, topic: &str) -> bool {
        let source = dead_letters.strip_suffix(TOPIC_SUFFIX);
        source.is_some_and(|source| source != topic && self.visible.contains(source))
    }

    /// Whether a record can be a dead letter of an event in `topic`. Its headers do not prove that,
    /// because any publisher can set them.
    pub(super) fn may_be_dead_letter(&self, record: &Record, topic: &str) -> bool {
        let partition = TopicPartition::new(&*record.topic, record.partition);
        let holds_dead_letters =
            self.dead_letters.as_ref().is_none_or(|all| all.contains_key(&partition));
        record.topic.strip_suffix(TOPIC_SUFFIX) == Some(topic)
            || (holds_dead_letters && !self.is_for_another(&record.topic, topic))
    }

    /// Whether every partition that can hold dead letters of a topic's events was searched.
    pub(super) fn has_all_dead_letters_of(&self, topic: &str) -> bool {
        let Some(partitions) = &self.dead_letters else { return false };
        partitions.keys().all(|partition| {
            self.searched.contains(partition) || self.is_for_another(&partition.topic, topic)
        })
    }
}
