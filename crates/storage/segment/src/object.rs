//! An object of the archive: stored batches, followed by an index of their *blocks*. A block is the
//! unit that is loaded and verified. Bytes: `docs/formats/archive-object.md`.
//!
//! The cluster keeps the hash of the index, and the index has that of each block. Write access
//! to the bucket is therefore not enough to forge a record.

mod block;
mod builder;
mod index;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use quipu_types::record::{InvalidBatch, ValidatedBatch};
use quipu_types::{Offset, TimestampMs};

use crate::window::{to_u64, to_usize};
pub use block::{Block, BlockRead};
pub use builder::{BuiltObject, ObjectBuilder};
pub use index::{BlockEntry, ObjectIndex};

/// A block ends with the batch that brings it to this size. A request for less is hardly faster.
pub const BLOCK_BYTES: usize = 128 << 10;

/// A BLAKE3 hash.
pub type Digest = [u8; 32];

/// What a reader must know about an object in order to verify it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObjectSummary {
    /// The base offset of its first batch.
    pub start: Offset,
    /// The offset after its last batch.
    pub end: Offset,
    pub batch_bytes: u32,
    pub index_bytes: u32,
    pub index_digest: Digest,
    /// The largest timestamp of its records or, if it has none, of its batches.
    pub max_timestamp: TimestampMs,
}

/// Why bytes are not the expected object, or cannot become part of one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidObject {
    #[error("it has {found} bytes, expected {expected}")]
    Size { expected: u64, found: u64 },
    #[error("its index does not have the hash that the cluster has recorded")]
    IndexDigest,
    #[error("its index has an unknown version, or does not describe its batches")]
    Index,
    #[error("the block at byte {position} does not have the hash that the index has recorded")]
    BlockDigest { position: u64 },
    #[error(transparent)]
    Batch(#[from] InvalidBatch),
    #[error("its batches continue at offset {found}, expected {expected}")]
    Offsets { expected: Offset, found: Offset },
    #[error("its batches exceed the limit of {limit} bytes")]
    TooLarge { limit: usize },
}

/// The hash of `bytes`. SHA-256 would limit reads on processors without instructions for it.
#[must_use]
pub fn digest(bytes: &[u8]) -> Digest {
    blake3::hash(bytes).into()
}

/// Verifies a whole object, and returns its batches. They share the memory of `object`.
///
/// # Errors
/// [`InvalidObject`] if any byte differs from the object that `summary` describes.
pub fn verify_object(
    summary: &ObjectSummary,
    object: &Bytes,
) -> Result<Vec<ValidatedBatch>, InvalidObject> {
    let index_at = u64::from(summary.batch_bytes);
    let expected = index_at + u64::from(summary.index_bytes);
    let found = to_u64(object.len());
    if found != expected {
        return Err(InvalidObject::Size { expected, found });
    }

    let index = ObjectIndex::decode(summary, &object[to_usize(index_at)..])?;
    let mut batches = Vec::new();
    for entry in index.blocks() {
        let stored = object.slice(to_usize(entry.bytes.start)..to_usize(entry.bytes.end));
        batches.extend(block::verify(entry, stored)?);
    }
    Ok(batches)
}

fn check_offset(expected: Offset, found: Offset) -> Result<(), InvalidObject> {
    if found == expected { Ok(()) } else { Err(InvalidObject::Offsets { expected, found }) }
}
