//! The keys and values that all kinds share. Byte tables: `docs/formats/indexes.md`.

use std::num::NonZeroU64;
use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quipu_types::record::Record;
use quipu_types::{Offset, PartitionId, PartitionIndex, TopicId};

use crate::error::{IndexError, Result};

/// Enough for the longest key.
const KEY_CAPACITY_BYTES: usize = 64;

/// A value of the index.
pub trait Row: Sized {
    /// The stored bytes.
    fn encode(&self) -> Bytes;

    /// Returns `None` if the bytes are invalid or have another length.
    fn decode(bytes: &[u8]) -> Option<Self>;
}

/// The range of a partition's offsets that is indexed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Coverage {
    pub(crate) start: Offset,
    pub(crate) end: Offset,
    /// The checksum of the last batch, by which the index recognises its log.
    pub(crate) checksum: u32,
    /// Identifies the object or the catalog that has the last batch, if that is archived. By this,
    /// the index recognises its log without a request to the bucket.
    pub(crate) archived_in: Option<NonZeroU64>,
}

impl Row for Coverage {
    fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        bytes.put_u64(self.start.get());
        bytes.put_u64(self.end.get());
        bytes.put_u32(self.checksum);
        if let Some(archived_in) = self.archived_in {
            bytes.put_u64(archived_in.get());
        }
        bytes.freeze()
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        let start = Offset::new(bytes.try_get_u64().ok()?);
        let end = Offset::new(bytes.try_get_u64().ok()?);
        let checksum = bytes.try_get_u32().ok()?;
        let archived_in = match bytes {
            [] => None,
            rest => Some(NonZeroU64::new(u64::from_be_bytes(rest.try_into().ok()?))?),
        };
        (start <= end).then_some(Self { start, end, checksum, archived_in })
    }
}

/// The rows of consecutive batches.
pub(crate) struct Derived {
    /// Keys and values, in the order of the log.
    pub(crate) rows: Vec<(Vec<u8>, Bytes)>,
    /// The events that can change a labelled stream: its first, and the last of each append.
    pub(crate) events: Vec<(Offset, Record)>,
    /// The end of the last batch.
    pub(crate) end: Offset,
    /// The checksum of the last batch.
    pub(crate) checksum: u32,
}

impl Derived {
    /// The rows of no batch.
    pub(crate) fn at(end: Offset) -> Self {
        Self { rows: Vec::new(), events: Vec::new(), end, checksum: 0 }
    }
}

/// The first bytes of the keys of one kind.
#[derive(Clone, Copy)]
pub(crate) struct Keys {
    coverage: u8,
    row: u8,
}

impl Keys {
    // Persisted; never reuse.
    pub(crate) const STREAMS: Self = Self { coverage: 3, row: 4 };
    pub(crate) const DELAYS: Self = Self { coverage: 5, row: 6 };

    pub(crate) fn coverage(self, partition: PartitionId) -> Vec<u8> {
        key(self.coverage, partition, &[])
    }

    pub(crate) fn all_coverages(self) -> Range<Vec<u8>> {
        vec![self.coverage]..vec![self.coverage + 1]
    }

    /// The partition in the key of a coverage.
    pub(crate) fn covered_partition(self, key: &[u8]) -> Option<PartitionId> {
        let (topic, index) = key.strip_prefix(&[self.coverage])?.split_first_chunk()?;
        let index = u32::from_be_bytes(index.try_into().ok()?);
        Some(PartitionId::new(TopicId::from_bytes(*topic), PartitionIndex::new(index)))
    }

    /// The key of a row. `rest` must not start with the byte 255.
    pub(crate) fn row(self, partition: PartitionId, rest: &[&[u8]]) -> Vec<u8> {
        key(self.row, partition, rest)
    }

    pub(crate) fn all_rows(self, partition: PartitionId) -> Range<Vec<u8>> {
        key(self.row, partition, &[])..key(self.row, partition, &[&[u8::MAX]])
    }
}

fn key(first_byte: u8, partition: PartitionId, rest: &[&[u8]]) -> Vec<u8> {
    let mut key = Vec::with_capacity(KEY_CAPACITY_BYTES);
    key.push(first_byte);
    key.put_slice(&partition.topic.to_bytes());
    key.put_u32(partition.index.get());
    for part in rest {
        key.put_slice(part);
    }
    key
}

pub(crate) fn decode<T: Row>(bytes: &[u8]) -> Result<T> {
    T::decode(bytes).ok_or_else(IndexError::malformed_row)
}
