//! The subscription of a group, which outlives its members.
//!
//! A member's start setting applies to the topics that exist when the group first subscribes to
//! them. What the subscription selects later is new to the group, and is read from its beginning: a
//! topic that matches a pattern, is added to an alias or is created again, and an added partition.
//! Only the group can know that if no member was running at the time.

use std::collections::{BTreeMap, BTreeSet};

use quipu_types::{PartitionId, PartitionIndex, TimestampMs, TopicId, TopicName};
use serde::{Deserialize, Serialize};

use super::{CommittedOffset, Group};
use crate::command::TopicPartitions;
use crate::member::Member;

/// The union of the members' subscriptions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Subscription {
    names: BTreeSet<TopicName>,
    patterns: BTreeSet<String>,
    /// The partition count of each topic that the names and patterns selected.
    topics: BTreeMap<TopicId, u32>,
}

impl Subscription {
    fn of(group: &Group) -> Self {
        // Most members have the same subscription, so deduplicate the lists first.
        let names: BTreeSet<&[TopicName]> = group.members().map(Member::topics).collect();
        let patterns: BTreeSet<&[String]> = group.members().map(Member::patterns).collect();
        Self {
            names: names.into_iter().flatten().cloned().collect(),
            patterns: patterns.into_iter().flatten().cloned().collect(),
            topics: group.topics.clone(),
        }
    }

    /// Whether this subscription selects every topic that `later` selects.
    fn covers(&self, later: &Self) -> bool {
        // An empty subscription covers everything, because it stands for a pattern that has matched
        // nothing yet: for a restricted principal, the coordinator replaces each pattern with the
        // names that it matches.
        let is_empty = self.names.is_empty() && self.patterns.is_empty();
        is_empty || (later.names.is_subset(&self.names) && later.patterns.is_subset(&self.patterns))
    }
}

impl Group {
    /// Records the members' subscription, and stores the beginning as the position of each partition
    /// that has appeared under the previous subscription.
    pub(super) fn remember_subscription(&mut self, topics: &[TopicPartitions], now: TimestampMs) {
        if self.members.is_empty() {
            return;
        }
        if self.has_only_kafka_members() {
            self.subscription = None;
            return;
        }

        let current = Subscription::of(self);
        if let Some(before) = &self.subscription {
            let is_covered = before.covers(&current);
            for TopicPartitions { topic, name, partitions } in topics {
                let first_new_index = match before.topics.get(topic) {
                    Some(known_count) => *known_count,
                    None if is_covered || before.names.contains(name) => 0,
                    None => continue,
                };
                for index in first_new_index..*partitions {
                    let partition = PartitionId::new(*topic, PartitionIndex::new(index));
                    self.offsets
                        .entry(partition)
                        .or_insert_with(|| CommittedOffset::beginning(now));
                }
            }
        }

        self.subscription = Some(current);
    }
}
