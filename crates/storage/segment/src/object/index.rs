//! The index at the end of an object.

use std::ops::Range;

use bytes::{Buf, BufMut};
use quipu_types::{Offset, TimestampMs};

use super::{Digest, InvalidObject, ObjectSummary, digest};

/// The magic and the format version. Persisted; never reuse.
const HEADER: &[u8] = b"QARC\x01";
/// The stored timestamp of a block without records.
const NO_TIMESTAMP: i64 = i64::MIN;

/// What the index says about one block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockEntry {
    pub offsets: Range<Offset>,
    /// Its place in the object.
    pub bytes: Range<u64>,
    /// The largest timestamp of its records. It is exact, whereas a batch header has only an upper
    /// bound, so a time lookup loads no block in vain.
    pub max_timestamp: Option<TimestampMs>,
    pub(super) digest: Digest,
}

/// The verified index of an object. Its blocks cover the object's offsets and batches without a gap.
#[derive(Debug)]
pub struct ObjectIndex {
    blocks: Vec<BlockEntry>,
}

impl BlockEntry {
    /// The size of the block.
    #[must_use]
    pub const fn size_bytes(&self) -> u64 {
        self.bytes.end - self.bytes.start
    }

    /// Decodes the entry of the block that begins at `offset` and `position`.
    fn take(rest: &mut &[u8], offset: Offset, position: u64) -> Option<Self> {
        let offsets = offset..Offset::new(rest.try_get_u64().ok()?);
        let bytes = position..rest.try_get_u64().ok()?;
        let time = rest.try_get_i64().ok()?;
        let mut digest = Digest::default();
        rest.try_copy_to_slice(&mut digest).ok()?;
        if offsets.is_empty() || bytes.is_empty() {
            return None;
        }

        let max_timestamp = (time != NO_TIMESTAMP).then_some(TimestampMs::new(time));
        Some(Self { offsets, bytes, max_timestamp, digest })
    }
}

impl ObjectIndex {
    /// Verifies and decodes the bytes that follow an object's batches.
    ///
    /// # Errors
    /// [`InvalidObject`] unless they are the index that `summary` describes.
    pub fn decode(summary: &ObjectSummary, bytes: &[u8]) -> Result<Self, InvalidObject> {
        if digest(bytes) != summary.index_digest {
            return Err(InvalidObject::IndexDigest);
        }

        let mut rest = bytes.strip_prefix(HEADER).ok_or(InvalidObject::Index)?;
        let mut blocks = Vec::new();
        let mut offset = summary.start;
        let mut position = 0;
        while !rest.is_empty() {
            let block =
                BlockEntry::take(&mut rest, offset, position).ok_or(InvalidObject::Index)?;
            offset = block.offsets.end;
            position = block.bytes.end;
            blocks.push(block);
        }

        let is_complete = offset == summary.end && position == u64::from(summary.batch_bytes);
        if is_complete { Ok(Self { blocks }) } else { Err(InvalidObject::Index) }
    }

    /// All blocks, in order.
    #[must_use]
    pub fn blocks(&self) -> &[BlockEntry] {
        &self.blocks
    }

    /// The blocks that have any of these offsets.
    #[must_use]
    pub fn blocks_in(&self, offsets: &Range<Offset>) -> &[BlockEntry] {
        let first = self.blocks.partition_point(|block| block.offsets.end <= offsets.start);
        let later = &self.blocks[first..];
        let count = later.partition_point(|block| block.offsets.start < offsets.end);
        &later[..count]
    }
}

pub(super) fn encode(blocks: &[BlockEntry]) -> Vec<u8> {
    let mut bytes = HEADER.to_vec();
    for block in blocks {
        bytes.put_u64(block.offsets.end.get());
        bytes.put_u64(block.bytes.end);
        bytes.put_i64(block.max_timestamp.map_or(NO_TIMESTAMP, TimestampMs::get));
        bytes.put_slice(&block.digest);
    }
    bytes
}
