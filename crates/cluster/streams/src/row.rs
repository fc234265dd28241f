//! The keys and values of the index. Byte tables: `docs/formats/stream-index.md`.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quipu_types::stream::Head;
use quipu_types::{Offset, PartitionId, PartitionIndex, TopicId};
use sha2::{Digest, Sha256};

/// The first byte of a key. Persisted; never reuse.
pub(crate) const COVERAGE: u8 = 3;
const EVENT: u8 = 4;
/// The byte after the partition in the key of an event. Persisted; never reuse.
const HEAD: u8 = 1;
const REVISION: u8 = 2;
const ID: u8 = 3;
const HASH_BYTES: usize = 16;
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
}

impl Row for Coverage {
    fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        bytes.put_u64(self.start.get());
        bytes.put_u64(self.end.get());
        bytes.put_u32(self.checksum);
        bytes.freeze()
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        let start = Offset::new(bytes.try_get_u64().ok()?);
        let end = Offset::new(bytes.try_get_u64().ok()?);
        let checksum = u32::from_be_bytes(bytes.try_into().ok()?);
        (start <= end).then_some(Self { start, end, checksum })
    }
}

/// Where an event is, in its partition and in its stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventRow {
    pub(crate) offset: Offset,
    pub(crate) head: Head,
}

impl Row for EventRow {
    fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        bytes.put_u64(self.offset.get());
        bytes.put_u64(self.head.revision);
        bytes.put_u8(self.head.is_deleted.into());
        bytes.freeze()
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        let offset = Offset::new(bytes.try_get_u64().ok()?);
        let revision = bytes.try_get_u64().ok()?;
        let is_deleted = match bytes {
            [0] => false,
            [1] => true,
            _ => return None,
        };
        Some(Self { offset, head: Head { revision, is_deleted } })
    }
}

fn key(kind: u8, partition: PartitionId, rest: &[&[u8]]) -> Vec<u8> {
    let mut key = Vec::with_capacity(KEY_CAPACITY_BYTES);
    key.push(kind);
    key.put_slice(&partition.topic.to_bytes());
    key.put_u32(partition.index.get());
    for part in rest {
        key.put_slice(part);
    }
    key
}

pub(crate) fn coverage_key(partition: PartitionId) -> Vec<u8> {
    key(COVERAGE, partition, &[])
}

/// The partition of a [`coverage_key`].
pub(crate) fn covered_partition(key: &[u8]) -> Option<PartitionId> {
    let (topic, index) = key.strip_prefix(&[COVERAGE])?.split_first_chunk()?;
    let index = u32::from_be_bytes(index.try_into().ok()?);
    Some(PartitionId::new(TopicId::from_bytes(*topic), PartitionIndex::new(index)))
}

/// The keys of all [`EventRow`]s of a partition.
pub(crate) fn event_keys(partition: PartitionId) -> Range<Vec<u8>> {
    key(EVENT, partition, &[])..key(EVENT, partition, &[&[u8::MAX]])
}

pub(crate) fn head_key(partition: PartitionId, stream: &[u8]) -> Vec<u8> {
    key(EVENT, partition, &[&[HEAD], &hash(stream, &[])])
}

pub(crate) fn revision_key(partition: PartitionId, stream: &[u8], revision: u64) -> Vec<u8> {
    key(EVENT, partition, &[&[REVISION], &hash(stream, &[]), &revision.to_be_bytes()])
}

pub(crate) fn id_key(partition: PartitionId, stream: &[u8], id: &[u8]) -> Vec<u8> {
    key(EVENT, partition, &[&[ID], &hash(stream, id)])
}

/// The hash that stands for a stream's name and an event's id in a key. Keys must not contain the
/// names, because RocksDB keeps deleted keys in its files, including those of erased streams.
fn hash(stream: &[u8], id: &[u8]) -> [u8; HASH_BYTES] {
    let hash = Sha256::new_with_prefix((stream.len() as u64).to_be_bytes())
        .chain_update(stream)
        .chain_update(id)
        .finalize();
    std::array::from_fn(|at| hash[at])
}
