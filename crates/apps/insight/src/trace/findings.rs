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

/// The topics that a search still has to cover after an interruption. The default is all topics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Remainder {
    /// Topics are searched by name, and those before this name are finished.
    pub first_topic: String,
    /// The topics that have events. They are searched again with their dead letters, so that the
    /// last search has the whole result.
    pub with_events: BTreeSet<String>,
}

impl Remainder {
    /// Sorts after the name of every topic.
    const END: &'static str = "~";

    pub(super) fn contains(&self, topic: &str) -> bool {
        topic >= self.first_topic.as_str()
            || self.with_events.contains(topic)
            || topic.strip_suffix(TOPIC_SUFFIX).is_some_and(|it| self.with_events.contains(it))
    }
}

#[derive(Default)]
pub struct Findings {
    /// Set it before a search, to continue an earlier one.
    pub scope: Remainder,
    /// The partitions whose search has not ended. `None` until the partitions are known.
    pub pending: Option<BTreeSet<TopicPartition>>,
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
    /// The number of offsets that cannot be searched until an open transaction ends.
    pub hidden_offsets: u64,
    /// The progress. `steps` is 0 until the partitions are known.
    pub steps_done: u64,
    pub steps: u64,
    pub problems: Vec<Problem>,
    pub stop: Option<Stop>,
}

impl Findings {
    /// The scope of a search that continues this one.
    pub fn remainder(&self) -> Remainder {
        let mut remainder = self.scope.clone();
        if let Some(pending) = &self.pending {
            let mut topics = pending.iter().map(|partition| &*partition.topic);
            let first = topics.find(|topic| *topic >= self.scope.first_topic.as_str());
            remainder.first_topic = first.unwrap_or(Remainder::END).to_owned();
        }
        remainder.with_events.extend(self.events.iter().map(|it| it.record.topic.to_string()));
        remainder
    }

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_search_continues_at_its_first_unfinished_topic() {
        let remaining = |pending: Option<Vec<&str>>| {
            let scope =
                Remainder { first_topic: "c".to_owned(), with_events: ["a".to_owned()].into() };
            let pending = pending.map(|topics| {
                BTreeSet::from_iter(topics.into_iter().map(|it| TopicPartition::new(it, 0)))
            });
            let remainder = Findings { scope, pending, ..Findings::default() }.remainder();

            let mut topics = vec!["a", "a.dlq", "b", "c", "d", "z"];
            topics.retain(|topic| remainder.contains(topic));
            topics.join(" ")
        };

        assert_eq!(remaining(None), "a a.dlq c d z");
        assert_eq!(remaining(Some(vec!["a", "d"])), "a a.dlq d z");
        assert_eq!(remaining(Some(Vec::new())), "a a.dlq");
    }
}
