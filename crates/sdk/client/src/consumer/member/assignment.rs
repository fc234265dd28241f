//! Acquires and releases partitions according to the coordinator's assignment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quipu_proto::v1;
use quipu_types::{PartitionId, PartitionIndex, TopicId};
use tokio::time::Instant;

use super::{LookupResults, Member, NewlyAssigned};
use crate::consumer::Rebalance;
use crate::error::AckError;
use crate::metrics::Consuming;
use crate::position::Start;
use crate::record::TopicPartition;

/// The latest assignment from the coordinator.
#[derive(Debug, Default)]
pub(super) struct Assignment {
    assigned: BTreeMap<PartitionId, Arc<str>>,
    revoking: BTreeSet<PartitionId>,
}

impl Assignment {
    fn from_proto(assignment: v1::Assignment) -> Self {
        Self {
            assigned: named(&assignment.assigned).collect(),
            revoking: named(&assignment.revoking).map(|(id, _)| id).collect(),
        }
    }
}

impl Member {
    /// Applies the coordinator's latest assignment. Held partitions that it does not list are lost,
    /// revoked partitions start to be released, and new partitions are acquired.
    pub(super) fn follow(&mut self, news: Option<v1::Assignment>) {
        if let Some(news) = news {
            self.committing.assignment = Assignment::from_proto(news);
        }

        let assignment = &self.committing.assignment;
        let held: BTreeSet<PartitionId> = self.table.ids().into_iter().collect();
        let until = Instant::now() + self.config.revoke_grace();
        let mut lost = Vec::new();
        let mut revoked = Vec::new();
        let mut taken = Vec::new();

        for id in &held {
            if assignment.revoking.contains(id) {
                revoked.extend(self.table.revoke(*id, until));
            } else if !assignment.assigned.contains_key(id) {
                lost.extend(self.table.lose(*id, &AckError::AssignmentLost));
            }
        }

        for (id, topic) in &assignment.assigned {
            if !held.contains(id) {
                let metrics = Consuming::new(&self.client.service, topic, &self.config.group);
                taken.push(self.table.take(*id, topic.clone(), metrics));
            }
        }

        let name = |it: &NewlyAssigned| TopicPartition::new(it.topic.clone(), it.id.index.get());
        let assigned: Vec<TopicPartition> = taken.iter().map(name).collect();
        self.config.notify_rebalance(Rebalance::Lost(lost));
        self.config.notify_rebalance(Rebalance::Revoked(revoked));
        self.config.notify_rebalance(Rebalance::Assigned(assigned));

        // Look up each topic separately, so that a deleted topic does not delay the others.
        let mut by_topic: BTreeMap<TopicId, Vec<NewlyAssigned>> = BTreeMap::new();
        for taken in taken {
            by_topic.entry(taken.id.topic).or_default().push(taken);
        }
        for taken in by_topic.into_values() {
            self.look_up(taken);
        }
    }

    /// Looks up where partitions of one topic start.
    fn look_up(&self, taken: Vec<NewlyAssigned>) {
        let looking = super::origin::look_up(
            self.client.clone(),
            self.config.clone(),
            self.origin.clone(),
            self.coordinator,
            taken,
        );
        self.starting.push(Box::pin(looking));
    }

    /// Starts reading the partitions whose positions were found, and continues the lookup for the
    /// rest.
    pub(super) fn on_positions_found(&mut self, looked: LookupResults) {
        let mut open = Vec::new();
        for (taken, found) in looked {
            match found {
                Some(Ok(start)) => {
                    // After a crash, a start that is not stored yet would resolve to a later offset.
                    if start.committed.is_none() && self.config.start != Start::Earliest.into() {
                        self.committing.end_interval();
                    }
                    self.table.start(&taken, start.offset, start.committed, start.crashes);
                }
                Some(Err(error)) => self.table.output.put_failure(taken.id, error),
                None => open.push(taken),
            }
        }

        if !open.is_empty() {
            self.look_up(open);
        }
    }

    /// Releases revoked partitions whose messages are settled (acknowledged or dropped) and whose
    /// positions are committed, or whose deadline has passed.
    pub(super) fn release_revoked(&mut self, now: Instant) {
        // A commit that cannot reach the coordinator must not hold a partition indefinitely.
        let too_late = self.config.session_timeout / 4;
        for id in self.table.settled(now) {
            let until = self.table.release_of(id);
            let is_late = until.is_some_and(|until| now >= until + too_late);
            if is_late || !self.table.is_dirty(id, now) {
                // The listener was already notified when the partition was revoked.
                self.table.lose(id, &AckError::AssignmentLost);
            }
        }
    }
}

/// The held partitions in the wire format.
pub(in crate::consumer) fn held(ids: &[PartitionId]) -> v1::HeldPartitions {
    let mut by_topic: BTreeMap<TopicId, Vec<u32>> = BTreeMap::new();
    for id in ids {
        by_topic.entry(id.topic).or_default().push(id.index.get());
    }
    let partitions = by_topic.into_iter().map(|(topic, partitions)| v1::TopicPartitions {
        topic_id: topic.to_bytes().to_vec().into(),
        topic: String::new(),
        partitions,
    });
    v1::HeldPartitions { partitions: partitions.collect() }
}

/// Partitions with the names of their topics.
fn named(topics: &[v1::TopicPartitions]) -> impl Iterator<Item = (PartitionId, Arc<str>)> + '_ {
    topics.iter().flat_map(|topic| {
        let name: Arc<str> = topic.topic.as_str().into();
        let id = TopicId::from_slice(&topic.topic_id);
        topic.partitions.iter().filter_map(move |partition| {
            Some((PartitionId::new(id?, PartitionIndex::new(*partition)), name.clone()))
        })
    })
}
