//! What a restored topic shares with the topic that was backed up.
//!
//! A restore reuses the offsets after the backup point for other records. Kafka clients keep their
//! positions when a topic's id changes, but validate them when its leader epoch increases. See
//! `docs/adr/2026-12-30-clients-after-a-restore.md`.

use quipu_types::{LeaderEpoch, Offset, PartitionIndex, TimestampMs};
use serde::{Deserialize, Serialize};

/// The lowest epoch of a restore. The epochs in stored batches count elections, and are lower.
const EPOCH_MIN: i32 = 1 << 29;
/// The epoch of a restore is the time since 1970 in units of this many milliseconds. With this
/// unit, epochs fit into an `i32` until the year 2106.
const EPOCH_STEP_MS: i64 = 2_000;

/// The origin of a restored topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// The leader epoch of the restored topic. It is derived from the time of the restore, so that
    /// it also exceeds the epochs of earlier restores of which this cluster knows nothing.
    epoch: i32,
    /// The epoch of the topic that was backed up, if that was itself restored.
    parent: Option<i32>,
    /// The end offset of each partition at the backup point.
    ends: Vec<u64>,
}

impl Lineage {
    /// Describes a restore at the time `now`. `parent` is the lineage of the topic in the backup.
    pub fn new(now: TimestampMs, parent: Option<&Self>, ends: Vec<u64>) -> Self {
        let parent = parent.map(|it| it.epoch);
        let by_time = i32::try_from(now.get() / EPOCH_STEP_MS).unwrap_or(i32::MAX);
        let epoch = by_time.max(parent.unwrap_or(0).saturating_add(1)).max(EPOCH_MIN);
        Self { epoch, parent, ends }
    }

    /// The leader epoch that Kafka clients see in all partitions and batches of the topic.
    pub const fn epoch(&self) -> LeaderEpoch {
        LeaderEpoch::new(self.epoch)
    }

    /// The first offset at which a partition may differ from the one in which a client read a batch
    /// with the epoch `seen`. `None` if the client read this topic, or reports no epoch.
    pub fn divergence(&self, partition: PartitionIndex, seen: LeaderEpoch) -> Option<Offset> {
        let seen = seen.get();
        if seen < 0 || seen == self.epoch {
            return None;
        }

        let has_read_parent = match self.parent {
            Some(parent) => seen == parent,
            None => seen < EPOCH_MIN,
        };
        if !has_read_parent {
            // Nothing is known about other restores, so their readers start again.
            return Some(Offset::ZERO);
        }
        let end = self.ends.get(partition.get() as usize);
        Some(Offset::new(end.copied().unwrap_or(0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_readers_of_the_topic_that_was_backed_up_keep_their_progress() {
        let at = |seconds: i64| TimestampMs::new((1_800_000_000 + seconds) * 1_000);
        let first = Lineage::new(at(0), None, vec![900]);
        let sibling = Lineage::new(at(60), None, vec![950]);
        // Its node's clock is behind.
        let child = Lineage::new(at(-60), Some(&first), vec![2_000]);
        assert!(first.epoch < sibling.epoch && first.epoch < child.epoch);
        for (topic, partition, seen, expected) in [
            (&first, 0, 3, Some(900)),
            (&first, 1, 3, Some(0)),
            (&first, 0, -1, None),
            (&first, 0, first.epoch, None),
            (&sibling, 0, first.epoch, Some(0)),
            (&child, 0, first.epoch, Some(2_000)),
            (&child, 0, 3, Some(0)),
        ] {
            let found = topic.divergence(PartitionIndex::new(partition), LeaderEpoch::new(seen));
            assert_eq!(found.map(Offset::get), expected, "{topic:?} {partition} {seen}");
        }
    }
}
