//! The leader's side of a snapshot transfer: a consistent view of the shard that later applies do
//! not affect.

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_consensus::{SnapshotCursor, SnapshotSource, StateMachineError};
use quipu_partition::{Hold, PartitionHandle};
use quipu_types::Offset;
use quipu_types::record::BatchHeader;

use super::chunk::ChunkBuilder;
use super::{Have, Manifest, ManifestRow, first_missing};
use crate::error::failed;

/// A chunk is complete when it reaches this size. The size is about the amount of data in a few
/// flushes, and is small compared to the maximum frame size between peers.
const CHUNK_BYTES: usize = 1 << 20;

/// A consistent view of a shard, from which a snapshot is sent. The view consists only of readers
/// with fixed end offsets. That is enough, because segments only grow and the view prevents their
/// deletion. If a partition is closed during the transfer, the transfer fails and consensus takes a
/// new view.
pub(crate) struct Source {
    pub(crate) partitions: Vec<SourcePartition>,
    pub(crate) groups: Bytes,
}

pub(crate) struct SourcePartition {
    pub(crate) row: ManifestRow,
    pub(crate) handle: PartitionHandle,
    /// Prevents the deletion of the files, because retention continues during the transfer and may
    /// trim data that has not been sent yet. Only the view of a backup ends it early.
    pub(crate) hold: Mutex<Option<Hold>>,
}

impl Source {
    pub(crate) const fn new(partitions: Vec<SourcePartition>, groups: Bytes) -> Self {
        Self { partitions, groups }
    }
}

impl SnapshotSource for Source {
    fn manifest(&self) -> Bytes {
        // Encode lazily, because many views are taken and never sent.
        let rows = self.partitions.iter().map(|partition| partition.row.clone()).collect();
        Manifest { rows, groups: self.groups.clone() }.encode()
    }

    /// The cursor's part is the partition's index in the manifest. Its position is the next offset
    /// to send plus one, or 0 if nothing of that partition has been sent yet.
    fn chunk(
        &self,
        have: &Bytes,
        cursor: &mut SnapshotCursor,
    ) -> Result<Option<Bytes>, StateMachineError> {
        let have =
            Have::open(have).map_err(|error| failed("read", "the follower's progress", error))?;

        if cursor.part == 0 && cursor.position == 0 {
            for partition in &self.partitions {
                partition.hold_from(first_missing(&partition.row, &have));
            }
        }

        let mut chunk = ChunkBuilder::new();
        while chunk.len() < CHUNK_BYTES {
            let row_index = usize::try_from(cursor.part).unwrap_or(usize::MAX);
            let Some(partition) = self.partitions.get(row_index) else { break };
            let from = match cursor.position {
                0 => first_missing(&partition.row, &have),
                next => Offset::new(next - 1),
            };

            partition.hold_from(from);
            let batches = partition.read(from, CHUNK_BYTES - chunk.len())?;
            match batches.last() {
                Some(last) => {
                    chunk.push(u32::try_from(cursor.part).unwrap_or(u32::MAX), &batches);
                    cursor.position = end_of(last).get() + 1;
                }
                None => *cursor = SnapshotCursor { part: cursor.part + 1, position: 0 },
            }
        }

        if chunk.len() > 0 { Ok(Some(chunk.finish())) } else { Ok(None) }
    }
}

impl SourcePartition {
    /// Lets an archived partition release the segments that the transfer no longer needs, because a
    /// transfer can take longer than the disk lasts. A view is sent only once.
    fn hold_from(&self, next: Offset) {
        if self.row.archive_end == Offset::ZERO {
            return;
        }

        let hold = self.hold.lock();
        let Some(hold) = hold.as_ref() else { return };
        if next < self.row.high_watermark {
            hold.advance(next);
        } else {
            hold.finish();
        }
    }

    /// Reads whole batches from `from` up to the end of the view. Returns no batches if `from` is
    /// at the end of the view.
    fn read(&self, from: Offset, bytes_max: usize) -> Result<Vec<Bytes>, StateMachineError> {
        let end = self.row.high_watermark;
        if from >= end {
            return Ok(Vec::new());
        }

        let mut batches = self
            .handle
            .copy_range(from, end, bytes_max)
            .map_err(|error| failed("read partition", self.row.partition, error))?;
        // A batch is applied as a whole, so the view always ends at a batch boundary.
        batches.retain(|batch| end_of(batch) <= end);
        Ok(batches)
    }
}

/// The offset after the last record of a stored batch.
pub(super) fn end_of(batch: &[u8]) -> Offset {
    BatchHeader::decode(batch).expect("a stored batch has a header").end_offset()
}
