//! The follower's response to a snapshot manifest: the end offset of each partition that the
//! follower already has.

use bytes::{Buf, BufMut, Bytes};
use quipu_types::{LogIndex, Offset, PartitionId};

use crate::bundle::{
    LOG_INDEX_BYTES, OFFSET_BYTES, PARTITION_ID_BYTES, get_partition, put_partition,
};
use crate::row::{CRC_BYTES, InvalidRow, header, seal, unseal};

/// Bytes of a row.
const ROW_BYTES: usize = PARTITION_ID_BYTES + LOG_INDEX_BYTES + OFFSET_BYTES;

/// The progress of each partition on a follower, sorted by partition. The rows stay encoded because
/// they are searched for every chunk. With thousands of partitions, decoding them each time would
/// cost more than building the chunk.
#[derive(Clone, Debug)]
pub(crate) struct Have {
    rows: Bytes,
}

/// One partition of a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HaveRow {
    pub(crate) partition: PartitionId,
    /// The log index of the entry that opened the partition. It distinguishes the instances of a
    /// partition that was closed and reopened.
    pub(crate) opened: LogIndex,
    pub(crate) high_watermark: Offset,
}

impl Have {
    /// Encodes rows that are in order of partition.
    pub(crate) fn encode(rows: &[HaveRow]) -> Bytes {
        let mut bytes = header(0);
        bytes.reserve(ROW_BYTES * rows.len() + CRC_BYTES);
        for row in rows {
            put_partition(&mut bytes, row.partition);
            bytes.put_u64(row.opened.get());
            bytes.put_u64(row.high_watermark.get());
        }
        seal(bytes)
    }

    /// Opens what [`Self::encode`] wrote.
    pub(crate) fn open(bytes: &Bytes) -> Result<Self, InvalidRow> {
        let (_, rows) = unseal(bytes, 0)?;
        if rows.len() % ROW_BYTES == 0 { Ok(Self { rows }) } else { Err(InvalidRow) }
    }

    /// The row of a partition.
    pub(crate) fn row(&self, partition: PartitionId) -> Option<HaveRow> {
        let mut start = 0;
        let mut end = self.rows.len() / ROW_BYTES;
        while start < end {
            let middle = start + (end - start) / 2;
            let row = self.row_at(middle);
            match row.partition.cmp(&partition) {
                std::cmp::Ordering::Equal => return Some(row),
                std::cmp::Ordering::Less => start = middle + 1,
                std::cmp::Ordering::Greater => end = middle,
            }
        }
        None
    }

    fn row_at(&self, index: usize) -> HaveRow {
        let mut row = &self.rows[index * ROW_BYTES..(index + 1) * ROW_BYTES];
        HaveRow {
            partition: get_partition(&mut row),
            opened: LogIndex::new(row.get_u64()),
            high_watermark: Offset::new(row.get_u64()),
        }
    }
}

#[cfg(test)]
mod tests {
    use quipu_types::{PartitionIndex, TopicId};

    use super::*;

    #[test]
    fn each_row_is_found_and_others_are_not() {
        let id = |n| PartitionId::new(TopicId::from_bytes([5; 16]), PartitionIndex::new(n));
        let rows: Vec<HaveRow> = (0..100)
            .map(|n| HaveRow {
                partition: id(2 * n),
                opened: LogIndex::new(u64::from(n)),
                high_watermark: Offset::new(u64::from(n) * 10),
            })
            .collect();
        let have = Have::open(&Have::encode(&rows)).unwrap();
        for (n, row) in (0..).zip(&rows) {
            assert_eq!(have.row(id(2 * n)), Some(*row));
            assert_eq!(have.row(id(2 * n + 1)), None);
        }
        let empty = Have::open(&Have::encode(&[])).unwrap();
        assert_eq!(empty.row(id(0)), None);
    }
}
