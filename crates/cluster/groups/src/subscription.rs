//! Resolves topic names and patterns to topics.

use std::collections::BTreeSet;

use quipu_group_state::TopicPartitions;
use quipu_metadata::Image;
use quipu_types::{TopicId, TopicName, limits};

use crate::{GroupError, patterns};

/// The validated topic names and patterns to which a member subscribes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicSelection {
    /// Names of topics; they may be created later.
    pub topics: Vec<TopicName>,
    /// Regular expressions that must match a whole topic name.
    pub patterns: Vec<String>,
}

impl TopicSelection {
    /// Validates the names, and the number and size of the patterns. The patterns' syntax is
    /// checked later, when a member submits them: see [`Self::check_patterns`].
    ///
    /// # Errors
    /// `InvalidSubscription`, which describes what is invalid.
    pub fn new(topics: &[String], patterns: &[String]) -> Result<Self, GroupError> {
        let invalid = |reason: String| Err(GroupError::InvalidSubscription(reason));
        let count = topics.len() + patterns.len();
        if count == 0 {
            return invalid("the subscription names no topic and no pattern".to_owned());
        }
        if count > limits::SUBSCRIPTION_TOPICS_MAX {
            let limit = limits::SUBSCRIPTION_TOPICS_MAX;
            return invalid(format!(
                "the subscription names {count} topics and patterns; at most {limit} are allowed"
            ));
        }

        let mut names = BTreeSet::new();
        for topic in topics {
            let name = match TopicName::readable(topic) {
                Ok(name) => name,
                Err(error) => return invalid(format!("topic {topic:?}: {error}")),
            };
            names.insert(name);
        }

        let count = patterns.len();
        let limit = limits::SUBSCRIPTION_PATTERNS_MAX;
        if count > limit {
            return invalid(format!(
                "the subscription has {count} patterns; at most {limit} are allowed"
            ));
        }

        let bytes: usize = patterns.iter().map(String::len).sum();
        let limit = limits::SUBSCRIPTION_PATTERN_BYTES_MAX;
        if bytes > limit {
            return invalid(format!(
                "the patterns of the subscription have {bytes} bytes; at most {limit} are allowed"
            ));
        }

        let patterns: BTreeSet<&String> = patterns.iter().collect();
        Ok(Self {
            topics: names.into_iter().collect(),
            patterns: patterns.into_iter().cloned().collect(),
        })
    }

    /// Parses and compiles the patterns. This may take a second, so do not call it on a runtime
    /// thread.
    ///
    /// # Errors
    /// `InvalidSubscription`, which identifies the invalid pattern.
    pub fn check_patterns(&self) -> Result<(), GroupError> {
        patterns::compile(&self.patterns).map(drop)
    }
}

/// The named and matched topics, sorted. The name of an alias selects all its topics.
pub(crate) fn resolve(topics: &[TopicName], matched: &[TopicId], image: &Image) -> Vec<TopicId> {
    let named = topics
        .iter()
        .flat_map(|name| image.names.topics_of(name))
        .filter_map(|name| image.topic(name))
        .map(|topic| topic.id);
    let mut ids: Vec<TopicId> = matched.iter().copied().chain(named).collect();

    // Omit a topic that is being restored. Members keep reading their other topics, and get that
    // topic later, with its restored positions.
    ids.retain(|id| image.topic_by_id(id).is_none_or(|topic| topic.restoring.is_none()));
    ids.sort();
    ids.dedup();
    ids
}

/// The names and partition counts of the topics that exist, as passed to the state machine.
pub(crate) fn partition_counts(topics: &BTreeSet<TopicId>, image: &Image) -> Vec<TopicPartitions> {
    let mut counts = Vec::new();
    for topic in topics.iter().filter_map(|id| image.topic_by_id(id)) {
        let partitions = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
        counts.push(TopicPartitions { topic: topic.id, name: topic.name.clone(), partitions });
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn strings(list: &[&str]) -> Vec<String> {
        list.iter().map(|word| (*word).to_owned()).collect()
    }

    #[test]
    fn an_invalid_subscription_is_rejected_with_the_reason() {
        let refused = |topics: &[&str], patterns: &[&str]| {
            let wanted = TopicSelection::new(&strings(topics), &strings(patterns));
            wanted.and_then(|wanted| wanted.check_patterns()).expect_err("refused").to_string()
        };
        assert_eq!(refused(&[], &[]), "the subscription names no topic and no pattern");
        assert!(refused(&["a/b"], &[]).starts_with("topic \"a/b\": "));
        assert!(refused(&[], &["("]).starts_with("pattern \"(\": "));
        assert!(refused(&[], &["a)|(b"]).starts_with("pattern \"a)|(b\": "));
        assert_eq!(
            refused(&[], &["a", "(a{1000}){1000}"]),
            "the patterns of the subscription take more than 1048576 bytes when compiled"
        );
        assert_eq!(
            refused(&[], &["a"; 51]),
            "the subscription has 51 patterns; at most 50 are allowed"
        );
        assert_eq!(
            refused(&[], &[&"a".repeat(4_000), &"b".repeat(97)]),
            "the patterns of the subscription have 4097 bytes; at most 4096 are allowed"
        );
        let many: Vec<String> = (0..1001).map(|number| format!("t{number}")).collect();
        let refused = TopicSelection::new(&many, &[]).expect_err("too many").to_string();
        assert_eq!(
            refused,
            "the subscription names 1001 topics and patterns; at most 1000 are allowed"
        );
    }

    #[test]
    fn a_topic_named_twice_counts_once() {
        let wanted =
            TopicSelection::new(&strings(&["b", "a", "b"]), &strings(&["x", "x"])).expect("valid");
        assert_eq!((wanted.topics.len(), wanted.patterns.len()), (2, 1));
    }
}
