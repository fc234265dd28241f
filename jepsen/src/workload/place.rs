//! The topics of a run and their partitions.

use std::sync::Arc;

use crate::history::{Acks, Partition, TopicSettings};

/// The topic that the consumer group reads. Appends are acknowledged by a quorum.
pub(super) const EVENTS: Topic = Topic::new("events", 4, Acks::Quorum);
/// A topic whose appends are acknowledged by the leader alone, so they may be lost if the leader
/// fails.
pub(super) const FLEETING: Topic = Topic::new("fleeting", 2, Acks::Leader);
/// A topic whose records are occasionally deleted on request.
pub(super) const TRIMMED: Topic = Topic::new("trimmed", 2, Acks::Quorum);
/// A topic with time-based retention.
pub(super) const AGING: Topic =
    Topic { settings: &[RETENTION], ..Topic::new("aging", 2, Acks::Quorum) };
/// Like [`AGING`], with timestamps from the leader's clock.
pub(super) const STAMPED: Topic = Topic {
    settings: &[RETENTION, ("timestamp-type", "log-append")],
    ..Topic::new("stamped", 1, Acks::Quorum)
};
/// All topics of the workload.
pub(super) const TOPICS: [Topic; 5] = [EVENTS, FLEETING, TRIMMED, AGING, STAMPED];

/// Small segments, so that a short run seals some.
pub(super) const SETTINGS: [(&str, &str); 2] = [("segment-bytes", "1MiB"), ("segment-time", "10s")];
/// The minimum allowed retention time.
const RETENTION: (&str, &str) = ("retention-time", "1m");
const RETENTION_MS: u64 = 60_000;

/// A topic of the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Topic {
    pub(super) name: &'static str,
    pub(super) partitions: u32,
    /// How its appends are acknowledged.
    pub(super) acks: Acks,
    /// Settings in addition to those that all topics share.
    pub(super) settings: &'static [(&'static str, &'static str)],
}

impl Topic {
    const fn new(name: &'static str, partitions: u32, acks: Acks) -> Self {
        Self { name, partitions, acks, settings: &[] }
    }

    /// Whether the topic uses time-based retention.
    pub(super) fn is_aging(&self) -> bool {
        self.settings.contains(&RETENTION)
    }

    /// The retention settings to record in the history for a topic with time-based retention.
    pub(super) fn retention(&self) -> TopicSettings {
        TopicSettings {
            topic: self.name.to_owned(),
            retention_ms: Some(RETENTION_MS),
            retention_bytes: None,
            segment_bytes: 0,
            check_interval_ms: 0,
        }
    }
}

/// A partition of the run.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct WorkloadPartition {
    pub(super) topic: Arc<str>,
    pub(super) index: u32,
}

impl WorkloadPartition {
    pub(super) fn new(topic: &str, index: u32) -> Self {
        Self { topic: topic.into(), index }
    }

    /// The partition's name in the history.
    pub(super) fn name(&self) -> Partition {
        let name = format!("{}/{}", self.topic, self.index);
        name.parse().expect("the name has the form TOPIC/INDEX")
    }

    /// The timestamp to include in a record's checksum: 0 if the leader assigns timestamps.
    pub(super) fn stamp(&self, timestamp_ms: i64) -> i64 {
        if *self.topic == *STAMPED.name { 0 } else { timestamp_ms }
    }

    /// Whether the topic uses time-based retention.
    pub(super) fn is_aging(&self) -> bool {
        TOPICS.iter().any(|topic| *self.topic == *topic.name && topic.is_aging())
    }

    pub(super) fn all_of(topic: Topic) -> impl Iterator<Item = Self> {
        (0..topic.partitions).map(move |index| Self::new(topic.name, index))
    }

    pub(super) fn all() -> Vec<Self> {
        TOPICS.into_iter().flat_map(Self::all_of).collect()
    }
}
