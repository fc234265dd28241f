//! The last trims that users have requested.
//!
//! A consumer drops a trimmed record that it holds, but still handles one that retention has
//! removed. The log start does not distinguish the two.

use quipu_types::{Offset, PartitionId, TopicId};
use serde::{Deserialize, Serialize};

/// Each checkpoint of the metadata writes all entries.
const PARTITIONS_MAX: usize = 10_000;

/// The offset below which each partition was trimmed. The newest trim is last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trims(Vec<(PartitionId, Offset)>);

impl Trims {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The offset below which a partition was trimmed, or 0.
    #[must_use]
    pub fn end(&self, partition: PartitionId) -> Offset {
        self.0.iter().find(|(id, _)| *id == partition).map_or(Offset::ZERO, |(_, end)| *end)
    }

    /// [`Self::end`] by partition index, up to the topic's last trimmed partition.
    #[must_use]
    pub fn ends(&self, topic: TopicId) -> Vec<u64> {
        let mut ends = Vec::new();
        for (partition, end) in self.0.iter().filter(|(id, _)| id.topic == topic) {
            let index = partition.index.get() as usize;
            ends.resize(ends.len().max(index + 1), 0);
            ends[index] = end.get();
        }
        ends
    }

    pub(super) fn add(&mut self, partition: PartitionId, before: Offset) {
        let end = self.end(partition).max(before);
        self.0.retain(|(id, _)| *id != partition);
        self.0.push((partition, end));
        if self.0.len() > PARTITIONS_MAX {
            self.0.remove(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use quipu_types::PartitionIndex;

    use super::*;

    #[test]
    fn each_partition_keeps_its_highest_trim() {
        let [fees, fines] = [1, 2].map(|byte| TopicId::from_bytes([byte; 16]));
        let mut trims = Trims::default();

        for (topic, index, before) in [(fees, 2, 7), (fines, 1, 9), (fees, 2, 5), (fees, 0, 1)] {
            trims.add(PartitionId::new(topic, PartitionIndex::new(index)), Offset::new(before));
        }

        assert_eq!(trims.ends(fees), [1, 0, 7]);
    }
}
