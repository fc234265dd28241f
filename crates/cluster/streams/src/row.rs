//! The keys and values of the index. Byte tables: `docs/formats/stream-index.md`.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quipu_node::Payload;
use quipu_types::stream::Head;
use quipu_types::{Offset, PartitionId};
use sha2::{Digest, Sha256};

/// The first byte of a key. Persisted; never reuse.
pub(crate) const COVERAGE: u8 = 3;
const EVENT: u8 = 4;
/// The byte after the partition in the key of an event. Persisted; never reuse.
const HEAD: u8 = 1;
const REVISION: u8 = 2;
const ID: u8 = 3;
const HASH_BYTES: usize = 16;

/// The records of a partition that have rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Coverage {
    pub(crate) start: Offset,
    pub(crate) end: Offset,
    /// The checksum of the last batch, by which the index recognises its log.
    pub(crate) checksum: u32,
}

impl Payload for Coverage {
    fn put(&self, bytes: &mut BytesMut) {
        (self.start, self.end).put(bytes);
        bytes.put_u32(self.checksum);
    }

    fn take(bytes: &mut Bytes) -> Option<Self> {
        let (start, end) = Payload::take(bytes)?;
        let checksum = bytes.try_get_u32().ok()?;
        Some(Self { start, end, checksum }).filter(|it| it.start <= it.end)
    }
}

/// Where an event is, in its partition and in its stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventRow {
    pub(crate) offset: Offset,
    pub(crate) head: Head,
}

impl Payload for EventRow {
    fn put(&self, bytes: &mut BytesMut) {
        (self.offset, self.head.revision).put(bytes);
        bytes.put_u8(self.head.is_deleted.into());
    }

    fn take(bytes: &mut Bytes) -> Option<Self> {
        let (offset, revision) = Payload::take(bytes)?;
        let is_deleted = bytes.try_get_u8().ok().filter(|flag| *flag <= 1)? == 1;
        Some(Self { offset, head: Head { revision, is_deleted } })
    }
}

fn key(kind: u8, partition: PartitionId, rest: &[&[u8]]) -> Vec<u8> {
    let mut key = Vec::with_capacity(64);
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

/// Keys have no names, because RocksDB keeps deleted keys in its files, also those of erased streams.
fn hash(stream: &[u8], id: &[u8]) -> [u8; HASH_BYTES] {
    let hash = Sha256::new_with_prefix((stream.len() as u64).to_be_bytes());
    let hash = hash.chain_update(stream).chain_update(id).finalize();
    std::array::from_fn(|at| hash[at])
}
