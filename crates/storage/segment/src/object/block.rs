//! A block in memory, which is read by the same rules as a segment.

use std::ops::Range;

use bytes::Bytes;
use quipu_types::record::{BatchHeader, ValidatedBatch};
use quipu_types::{Offset, TimestampMs, limits};

use super::index::BlockEntry;
use super::{InvalidObject, check_offset, digest};
use crate::batches::Batches;
use crate::time_lookup::{self, Query};
use crate::window::{to_u64, to_usize};

/// The verified batches of one block.
#[derive(Debug)]
pub struct Block {
    batches: Vec<ValidatedBatch>,
    stored_bytes: usize,
}

/// A read that collects batches from consecutive blocks.
#[derive(Debug)]
pub struct BlockRead(Batches);

impl Block {
    /// Verifies the block that `bytes` begin with. It is copied, so that it does not keep the
    /// memory of the following blocks allocated.
    ///
    /// # Errors
    /// [`InvalidObject`] unless it is the block that `entry` describes.
    pub fn take(entry: &BlockEntry, bytes: &mut &[u8]) -> Result<Self, InvalidObject> {
        let length = to_usize(entry.size_bytes()).min(bytes.len());
        let (stored, rest) = bytes.split_at(length);
        *bytes = rest;

        let mut batches = verify(entry, Bytes::copy_from_slice(stored))?;
        batches.shrink_to_fit();
        Ok(Self { batches, stored_bytes: length })
    }

    /// The memory that the block occupies.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        to_u64(self.stored_bytes + size_of_val(self.batches.as_slice()))
    }

    /// The header of the first batch that ends after `offset`.
    #[must_use]
    pub fn header_at(&self, offset: Offset) -> Option<BatchHeader> {
        self.batches_from(offset).first().map(|batch| *batch.header())
    }

    /// See [`crate::SegmentReader::offset_for_timestamp`].
    #[must_use]
    pub fn offset_for_timestamp(
        &self,
        timestamp_min: TimestampMs,
        offsets: &Range<Offset>,
    ) -> Option<(Offset, TimestampMs)> {
        let query = Query { timestamp_min, from: offsets.start, until: offsets.end };
        self.batches.iter().find_map(|batch| time_lookup::in_batch(batch, query))
    }

    /// The largest timestamp that [`Self::offset_for_timestamp`] can find in `offsets`.
    #[must_use]
    pub fn max_timestamp(&self, offsets: &Range<Offset>) -> Option<TimestampMs> {
        time_lookup::max_timestamp(&self.batches, offsets)
    }

    fn batches_from(&self, offset: Offset) -> &[ValidatedBatch] {
        let first = self.batches.partition_point(|batch| batch.header().end_offset() <= offset);
        &self.batches[first..]
    }
}

impl BlockRead {
    /// A read with the limits of [`crate::SegmentReader::read`].
    #[must_use]
    pub fn new(from: Offset, until: Offset, bytes_max: usize) -> Self {
        Self(Batches::new(from, until, bytes_max.min(limits::FETCH_RESPONSE_BYTES_MAX)))
    }

    /// A read with the limits of [`crate::SegmentReader::read_within`].
    #[must_use]
    pub fn within(from: Offset, until: Offset, bytes_max: usize) -> Self {
        Self(Batches::within(from, until, bytes_max.min(limits::FETCH_RESPONSE_BYTES_MAX)))
    }

    /// The offset whose block is needed next, or `None` if the read is complete.
    #[must_use]
    pub fn next_offset(&self) -> Option<Offset> {
        let can_continue = !self.0.is_done() && self.0.fits(1);
        can_continue.then_some(self.0.next)
    }

    /// Adds the batches that fit. `block` must have [`Self::next_offset`].
    pub fn extend(&mut self, block: &Block) {
        let out = &mut self.0;
        let earlier_count = out.batches.len();
        for batch in block.batches_from(out.next) {
            let header = batch.header();
            assert!(header.base_offset <= out.next, "a read skips no offset");

            if out.fits(batch.bytes().len()) {
                out.push(batch.bytes().clone(), header.end_offset());
            } else {
                out.too_large = Some(*header);
            }
            if out.is_done() {
                break;
            }
        }

        out.release_sparse_buffer(earlier_count, block.stored_bytes);
    }

    /// The batches that were read.
    #[must_use]
    pub fn finish(self) -> Vec<Bytes> {
        self.0.finish()
    }
}

/// Splits a block into its batches, and checks it against its entry.
pub(super) fn verify(
    entry: &BlockEntry,
    mut stored: Bytes,
) -> Result<Vec<ValidatedBatch>, InvalidObject> {
    if digest(&stored) != entry.digest {
        return Err(InvalidObject::BlockDigest { position: entry.bytes.start });
    }

    let mut batches = Vec::new();
    let mut next = entry.offsets.start;
    while !stored.is_empty() {
        let batch = ValidatedBatch::split_first(&mut stored)?;
        check_offset(next, batch.header().base_offset)?;
        next = batch.header().end_offset();
        batches.push(batch);
    }
    check_offset(entry.offsets.end, next)?;
    Ok(batches)
}
