//! The latest measurements of the groups, from which `Cluster.Summary` is served.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quipu_group_state::GroupName;
use quipu_types::{ShardId, Term, TimestampMs, TopicId};

/// The groups of one shard, including the one that records settled dead letters.
pub type MeasuredGroups = BTreeMap<GroupName, MeasuredGroup>;

#[derive(Debug)]
pub struct MeasuredGroup {
    /// When its positions were read.
    pub at: TimestampMs,
    pub members: usize,
    pub topics: BTreeMap<TopicId, MeasuredLag>,
}

/// The lag of a group in all partitions of a topic, including those in which it has no position.
#[derive(Debug)]
pub struct MeasuredLag {
    /// Unread records, or open dead letters. `None` if a partition could not be queried.
    pub records: Option<u64>,
    /// Age of the oldest unread record.
    pub age_ms: u64,
    /// Whether a position is above the end of its partition, at a replica that may be behind.
    pub is_above_end: bool,
    /// The number of partitions in which the group has a position.
    pub positions: usize,
    /// The sum of those positions.
    pub committed: u64,
}

#[derive(Default)]
pub(crate) struct Measurements {
    /// The latest measurement of the groups of each shard that this node leads, with the term in
    /// which it was taken.
    pub(crate) shards: BTreeMap<ShardId, (Term, Arc<MeasuredGroups>)>,
    /// Until this monotonic time, the groups are measured more often.
    pub(crate) watched_until: Duration,
}
