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
    pub(super) fn from_proto(assignment: v1::Assignment) -> Self {
        Self {
            assigned: with_topic_names(&assignment.assigned).collect(),
            revoking: with_topic_names(&assignment.revoking).map(|(id, _)| id).collect(),
        }
    }
}

impl Member {
    /// Applies the coordinator's latest assignment. Held partitions that it does not list are lost,
    /// revoked partitions start to be released, and new partitions are acquired.
    pub(super) fn apply_assignment(&mut self) {
        let assignment = &self.committing.assignment;
        let held_ids: BTreeSet<PartitionId> = self.table.ids().into_iter().collect();
        let release_deadline = Instant::now() + self.config.revoke_grace();
        let mut lost = Vec::new();
        let mut revoked = Vec::new();
        let mut new_partitions = Vec::new();

        for id in &held_ids {
            if assignment.revoking.contains(id) {
                if let Some(name) = self.table.revoke(*id, release_deadline) {
                    revoked.push(name);
                }
                continue;
            }
            if assignment.assigned.contains_key(id) {
                continue;
            }
            if let Some(name) = self.table.lose(*id, &AckError::AssignmentLost) {
                lost.push(name);
            }
        }

        for (id, topic) in &assignment.assigned {
            if !held_ids.contains(id) {
                let metrics = Consuming::new(&self.client.service, topic, &self.config.group);
                new_partitions.push(self.table.acquire(*id, topic.clone(), metrics));
            }
        }

        let assigned: Vec<TopicPartition> = new_partitions
            .iter()
            .map(|partition| TopicPartition::new(partition.topic.clone(), partition.id.index.get()))
            .collect();
        self.config.notify_rebalance(Rebalance::Lost(lost));
        self.config.notify_rebalance(Rebalance::Revoked(revoked));
        self.config.notify_rebalance(Rebalance::Assigned(assigned));

        // Look up each topic separately, so that a deleted topic does not delay the others.
        let mut by_topic: BTreeMap<TopicId, Vec<NewlyAssigned>> = BTreeMap::new();
        for partition in new_partitions {
            by_topic.entry(partition.id.topic).or_default().push(partition);
        }
        for partitions in by_topic.into_values() {
            self.look_up(partitions);
        }
    }

    /// Looks up where partitions of one topic start.
    fn look_up(&self, partitions: Vec<NewlyAssigned>) {
        let lookup = super::origin::look_up(
            self.client.clone(),
            self.config.clone(),
            self.origin.clone(),
            self.coordinator,
            partitions,
        );
        self.lookups.push(Box::pin(lookup));
    }

    /// Starts reading the partitions whose positions were found, and continues the lookup for the
    /// rest.
    pub(super) fn on_positions_found(&mut self, results: LookupResults) {
        let mut unresolved = Vec::new();
        for (partition, result) in results {
            match result {
                Some(Ok(start)) => {
                    // Commit the start offset immediately. A start such as `Latest` depends on the
                    // time, so after a crash it would resolve to a later offset, and skip events.
                    if start.committed.is_none() && self.config.start != Start::Earliest.into() {
                        self.committing.end_interval();
                    }
                    self.table.start(
                        &partition,
                        start.offset,
                        start.committed,
                        start.crashes,
                        start.letters,
                    );
                }
                Some(Err(error)) => self.table.output.put_failure(partition.id, error),
                None => unresolved.push(partition),
            }
        }

        if !unresolved.is_empty() {
            self.look_up(unresolved);
        }
    }

    /// Releases revoked partitions whose messages are settled (acknowledged or dropped) and whose
    /// positions are committed, or whose deadline has passed.
    pub(super) fn release_revoked(&mut self, now: Instant) {
        // A commit that cannot reach the coordinator must not hold a partition indefinitely.
        let commit_grace = self.config.session_timeout / 4;
        for id in self.table.releasable_ids(now) {
            let deadline = self.table.release_deadline(id);
            let is_late = deadline.is_some_and(|deadline| now >= deadline + commit_grace);
            if is_late || !self.table.is_dirty(id, now) {
                // The listener was already notified when the partition was revoked.
                self.table.lose(id, &AckError::AssignmentLost);
            }
        }
    }
}

/// The held partitions in the wire format.
pub(in crate::consumer) fn held_to_proto(ids: &[PartitionId]) -> v1::HeldPartitions {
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
fn with_topic_names(
    topics: &[v1::TopicPartitions],
) -> impl Iterator<Item = (PartitionId, Arc<str>)> + '_ {
    topics.iter().flat_map(|topic| {
        let name: Arc<str> = topic.topic.as_str().into();
        let id = TopicId::from_slice(&topic.topic_id);
        topic.partitions.iter().filter_map(move |partition| {
            Some((PartitionId::new(id?, PartitionIndex::new(*partition)), name.clone()))
        })
    })
}
