//! Measures the backlog: the segments that uploads and releases will remove from a disk that is
//! under pressure. Back-pressure waits only for these, so it ends when the archive has caught up.

use std::collections::BTreeSet;

use quipu_metadata::Image;
use quipu_partition::PartitionHandle;
use quipu_types::PartitionId;

use crate::archiver::Archiver;

impl Archiver {
    pub(crate) fn measure_backlog(&self, image: &Image, partitions: &BTreeSet<PartitionId>) {
        let mut bytes = 0;
        for &partition in partitions {
            if let Some(topic) = image.topic_by_id(&partition.topic)
                && topic.config.is_archived
                && let Some(handle) = self.node.own_partition(partition)
            {
                bytes += self.backlog_bytes(&handle);
            }
        }
        self.node.consensus.disk().record_backlog(bytes);
    }

    /// A small active segment does not count, because it may stay until more is written.
    fn backlog_bytes(&self, handle: &PartitionHandle) -> u64 {
        let mut segments = handle.extents();
        segments.retain(|segment| segment.is_sealed || segment.bytes >= self.object_bytes as u64);
        segments.iter().map(|segment| segment.bytes).sum()
    }
}
