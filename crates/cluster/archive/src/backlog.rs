//! Applies backpressure while uploads are overdue, so that no follower's disk fills completely.
//!
//! Such a follower rejects records, and so never reaches the later entries that let it release its
//! segments. With a majority of such followers, no upload could even be committed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use quipu_metadata::Image;
use quipu_types::{NodeId, PartitionId, ShardId};

use crate::archiver::Archiver;

/// Uploads that have been due for this long are overdue, unless the check interval is shorter.
const OVERDUE_AFTER: Duration = Duration::from_secs(5);

/// Since when each partition has had a due upload without interruption, on the monotonic clock.
#[derive(Default)]
pub(crate) struct Backlog(BTreeMap<PartitionId, Duration>);

impl Backlog {
    /// Returns the longest wait.
    fn update(&mut self, due: &BTreeSet<PartitionId>, now: Duration) -> Duration {
        self.0.retain(|partition, _| due.contains(partition));
        for &partition in due {
            self.0.entry(partition).or_insert(now);
        }
        self.0.values().min().map_or(Duration::ZERO, |since| now.saturating_sub(*since))
    }
}

impl Archiver {
    /// A follower that is short of disk space while uploads are overdue. As long as there is one,
    /// the shard must accept no records for archived topics.
    #[must_use]
    pub fn full_follower(&self, shard: ShardId) -> Option<NodeId> {
        if !self.has_overdue_uploads.load(Ordering::Relaxed) {
            return None;
        }
        let nodes = self.node.image().replica_nodes(shard);
        nodes.into_iter().find(|node| self.node.consensus.is_disk_short(*node))
    }

    /// Includes the partitions that other nodes lead, because a full node gives up its leaderships.
    pub(crate) fn review_backlog(
        &self,
        backlog: &mut Backlog,
        image: &Image,
        partitions: &BTreeSet<PartitionId>,
    ) {
        let mut due = BTreeSet::new();
        for &partition in partitions {
            if let Some(topic) = image.topic_by_id(&partition.topic)
                && topic.config.is_archived
                && let Some(handle) = self.node.own_partition(partition)
                && self.has_object_to_upload(&handle)
            {
                due.insert(partition);
            }
        }

        let longest_wait = backlog.update(&due, self.now());
        let is_overdue = longest_wait >= OVERDUE_AFTER.min(self.check_interval);
        self.has_overdue_uploads.store(is_overdue, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use quipu_types::{PartitionIndex, TopicId};

    use super::*;

    #[test]
    fn a_wait_lasts_until_its_own_partition_has_caught_up() {
        let partition = |index| PartitionId::new(TopicId::default(), PartitionIndex::new(index));
        let mut backlog = Backlog::default();

        for (now, due, expected) in
            [(1, vec![0], 0), (5, vec![0, 1], 4), (6, vec![1], 1), (7, vec![0], 0), (9, vec![], 0)]
        {
            let due: BTreeSet<_> = due.into_iter().map(partition).collect();
            assert_eq!(backlog.update(&due, Duration::from_secs(now)).as_secs(), expected);
        }
    }
}
