//! The rows of a store's events. Byte tables: `docs/formats/indexes.md`.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quipu_partition::PartitionHandle;
use quipu_types::record::{BatchHeader, Codec, HEADER_BYTES, Record, RecordsIter};
use quipu_types::stream::{Entry, Head, Origin, request};
use quipu_types::{Offset, PartitionId, TimestampMs};
use sha2::{Digest, Sha256};

use crate::error::{IndexError, Result};
use crate::row::{Derived, Keys, Row};

/// The byte after the partition in the key of an event. Persisted; never reuse.
const HEAD: u8 = 1;
const REVISION: u8 = 2;
const ID: u8 = 3;
const ALLOWANCE: u8 = 4;
const HASH_BYTES: usize = 16;

/// Where an event is, in its partition and in its stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventRow {
    pub(crate) offset: Offset,
    pub(crate) head: Head,
    /// Set in the row of revision 1. A later label thus needs no read of that event, during which
    /// all appends to the partition might have to wait for the archive.
    pub(crate) origin: Option<Origin>,
}

impl Row for EventRow {
    fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        bytes.put_u64(self.offset.get());
        bytes.put_u64(self.head.revision);
        bytes.put_u8(self.head.is_deleted.into());
        if let Some(origin) = self.origin {
            bytes.put_i64(origin.created_at.get());
            bytes.put_u128(origin.tenant_hash);
        }
        bytes.freeze()
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        let offset = Offset::new(bytes.try_get_u64().ok()?);
        let revision = bytes.try_get_u64().ok()?;
        let is_deleted = match bytes.try_get_u8().ok()? {
            0 => false,
            1 => true,
            _ => return None,
        };

        let mut origin = None;
        if !bytes.is_empty() {
            let created_at = TimestampMs::new(bytes.try_get_i64().ok()?);
            let tenant_hash = u128::from_be_bytes(bytes.try_into().ok()?);
            origin = Some(Origin { created_at, tenant_hash });
        }
        Some(Self { offset, head: Head { revision, is_deleted }, origin })
    }
}

/// How much of a [`request::allowance`] is used, as of the request at `offset`.
pub(crate) struct AllowanceRow {
    pub(crate) offset: Offset,
    pub(crate) used_units: u64,
}

impl Row for AllowanceRow {
    fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        bytes.put_u64(self.offset.get());
        bytes.put_u64(self.used_units);
        bytes.freeze()
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        let offset = Offset::new(bytes.try_get_u64().ok()?);
        let used_units = bytes.try_get_u64().ok()?;
        bytes.is_empty().then_some(Self { offset, used_units })
    }
}

pub(crate) fn derive(
    handle: &PartitionHandle,
    offsets: Range<Offset>,
    bytes_max: usize,
) -> Result<Derived> {
    let partition = handle.id();
    let mut derived = Derived::at(offsets.start);

    for (header, section) in read_batches(handle, offsets.start, bytes_max)? {
        if header.base_offset >= offsets.end {
            break;
        }

        derived.end = header.end_offset();
        derived.checksum = header.crc;
        // Skip compressed batches. The leader never compresses the events of a stream, so a
        // compressed batch has only redriven copies.
        if header.is_control() || header.codec() != Some(Codec::None) {
            continue;
        }
        for (offset, record) in RecordsIter::new(header, section).flatten() {
            let Some(Entry { stream, id, head }) = Entry::of(&record) else { break };
            let value = EventRow { offset, head, origin: None }.encode();
            let revision_value = match head.revision {
                1 => EventRow { offset, head, origin: Some(Origin::of(&record)) }.encode(),
                _ => value.clone(),
            };
            derived.rows.push((revision_key(partition, stream, head.revision), revision_value));

            if let Some(request) = request::Stored::of(&record) {
                let used = AllowanceRow { offset, used_units: request.used_units }.encode();
                derived.rows.push((allowance_key(partition, stream, &request.allowance), used));
                derived.rows.push((id_key(partition, stream, &request.id), value.clone()));
            } else {
                derived.rows.push((id_key(partition, stream, id), value.clone()));
            }

            // The events of a batch belong to one stream, so the last one is its head.
            let is_last = offset.plus(1) == derived.end;
            if is_last {
                derived.rows.push((head_key(partition, stream), value));
            }
            if is_last || head.revision == 1 {
                derived.events.push((offset, record));
            }
        }
    }
    Ok(derived)
}

/// The headers and the records of stored batches, from the one that contains `from`. Blocks.
pub fn read_batches(
    handle: &PartitionHandle,
    from: Offset,
    bytes_max: usize,
) -> Result<impl Iterator<Item = (BatchHeader, Bytes)>> {
    let stored = handle.read(from, bytes_max).map_err(|error| IndexError::of_log(from, &error))?;
    Ok(stored.into_iter().map(|batch| {
        let header = BatchHeader::decode(&batch).expect("the log has verified it");
        (header, batch.slice(HEADER_BYTES..))
    }))
}

/// The event of a stream at `offset`, unless it was trimmed or erased. Blocks.
pub fn read_event(handle: &PartitionHandle, offset: Offset) -> Result<Option<Record>> {
    if offset < handle.progress().log_start() {
        return Ok(None);
    }
    let Some((header, section)) = read_batches(handle, offset, 0)?.next() else { return Ok(None) };
    let mut records = RecordsIter::new(header, section).flatten();
    Ok(records.find(|(at, _)| *at == offset).map(|(_, record)| record))
}

/// The offset with which every value in the index of streams starts.
pub(crate) fn offset_of(mut value: &[u8]) -> Option<Offset> {
    value.try_get_u64().ok().map(Offset::new)
}

pub(crate) fn head_key(partition: PartitionId, stream: &[u8]) -> Vec<u8> {
    Keys::STREAMS.row(partition, &[&[HEAD], &hash(stream, &[])])
}

pub(crate) fn revision_key(partition: PartitionId, stream: &[u8], revision: u64) -> Vec<u8> {
    Keys::STREAMS.row(partition, &[&[REVISION], &hash(stream, &[]), &revision.to_be_bytes()])
}

pub(crate) fn id_key(partition: PartitionId, stream: &[u8], id: &[u8]) -> Vec<u8> {
    Keys::STREAMS.row(partition, &[&[ID], &hash(stream, id)])
}

pub(crate) fn allowance_key(partition: PartitionId, stream: &[u8], allowance: &[u8]) -> Vec<u8> {
    Keys::STREAMS.row(partition, &[&[ALLOWANCE], &hash(stream, allowance)])
}

/// The hash that stands for a stream's name and an event's id in a key. Keys must not contain the
/// names, because RocksDB keeps deleted keys in its files, including those of erased streams.
pub(crate) fn hash(stream: &[u8], id: &[u8]) -> [u8; HASH_BYTES] {
    let hash = Sha256::new_with_prefix((stream.len() as u64).to_be_bytes())
        .chain_update(stream)
        .chain_update(id)
        .finalize();
    std::array::from_fn(|at| hash[at])
}
