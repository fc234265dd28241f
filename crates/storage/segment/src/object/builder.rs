//! Writes an object.

use bytes::Bytes;
use quipu_types::record::ValidatedBatch;
use quipu_types::{Offset, TimestampMs};

use super::index::{self, BlockEntry};
use super::{InvalidObject, ObjectSummary, check_offset, digest};
use crate::time_lookup;
use crate::window::to_u64;

/// Keeps the sizes of the batches and of the index within 32 bits.
const BATCH_BYTES_MAX: usize = 1 << 30;

/// Collects consecutive stored batches.
#[derive(Debug)]
pub struct ObjectBuilder {
    block_bytes: usize,
    bytes: Vec<u8>,
    blocks: Vec<BlockEntry>,
    /// The batches after the last complete block, and their size.
    pending: Vec<ValidatedBatch>,
    pending_bytes: usize,
    end: Option<Offset>,
    max_batch_timestamp: Option<TimestampMs>,
}

/// A complete object.
#[derive(Clone, Debug)]
pub struct BuiltObject {
    pub bytes: Bytes,
    pub summary: ObjectSummary,
    /// The largest timestamp of its batch headers, which is what retention uses for a segment.
    pub max_batch_timestamp: TimestampMs,
}

impl ObjectBuilder {
    /// Starts an object. Outside of tests, `block_bytes` is [`super::BLOCK_BYTES`].
    #[must_use]
    pub const fn new(block_bytes: usize) -> Self {
        Self {
            block_bytes,
            bytes: Vec::new(),
            blocks: Vec::new(),
            pending: Vec::new(),
            pending_bytes: 0,
            end: None,
            max_batch_timestamp: None,
        }
    }

    /// Adds one stored batch. It may hash and decompress a block, so it needs a blocking thread.
    ///
    /// # Errors
    /// [`InvalidObject`] if the batch is invalid, or does not follow the previous one. The builder
    /// is then unchanged.
    pub fn push(&mut self, stored: Bytes) -> Result<(), InvalidObject> {
        let batch = ValidatedBatch::parse(stored)?;
        let header = batch.header();
        if let Some(end) = self.end {
            check_offset(end, header.base_offset)?;
        }
        if self.batch_bytes() + batch.bytes().len() > BATCH_BYTES_MAX {
            return Err(InvalidObject::TooLarge { limit: BATCH_BYTES_MAX });
        }

        self.end = Some(header.end_offset());
        self.max_batch_timestamp = self.max_batch_timestamp.max(Some(header.max_timestamp));
        self.pending_bytes += batch.bytes().len();
        self.pending.push(batch);
        if self.pending_bytes >= self.block_bytes {
            self.end_block();
        }
        Ok(())
    }

    /// The size of the batches so far.
    #[must_use]
    pub fn batch_bytes(&self) -> usize {
        self.bytes.len() + self.pending_bytes
    }

    /// The offset after the last batch.
    #[must_use]
    pub const fn end(&self) -> Option<Offset> {
        self.end
    }

    /// Appends the index. Returns `None` if there is no batch.
    #[must_use]
    pub fn finish(mut self) -> Option<BuiltObject> {
        self.end_block();
        let max_batch_timestamp = self.max_batch_timestamp?;
        let max_timestamp = self.blocks.iter().filter_map(|block| block.max_timestamp).max();

        let index = index::encode(&self.blocks);
        let summary = ObjectSummary {
            start: self.blocks.first()?.offsets.start,
            end: self.end?,
            batch_bytes: u32::try_from(self.bytes.len()).expect("push limits the size"),
            index_bytes: u32::try_from(index.len()).expect("an entry is smaller than its block"),
            index_digest: digest(&index),
            max_timestamp: max_timestamp.unwrap_or(max_batch_timestamp),
        };

        self.bytes.reserve_exact(index.len());
        self.bytes.extend_from_slice(&index);
        Some(BuiltObject { bytes: self.bytes.into(), summary, max_batch_timestamp })
    }

    fn end_block(&mut self) {
        let batches = std::mem::take(&mut self.pending);
        self.pending_bytes = 0;
        let (Some(first), Some(end)) = (batches.first(), self.end) else { return };
        let offsets = first.header().base_offset..end;

        let position = self.bytes.len();
        for batch in &batches {
            self.bytes.extend_from_slice(batch.bytes());
        }
        self.blocks.push(BlockEntry {
            max_timestamp: time_lookup::max_timestamp(&batches, &offsets),
            offsets,
            bytes: to_u64(position)..to_u64(self.bytes.len()),
            digest: digest(&self.bytes[position..]),
        });
    }
}
