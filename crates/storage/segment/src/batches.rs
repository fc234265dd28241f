//! Collects the result of one read: whole batches up to a size limit.

use bytes::Bytes;
use quipu_types::Offset;
use quipu_types::record::{BatchHeader, HEADER_BYTES, ValidatedBatch};
use quipu_types::slices::copy_if_sparse;

use crate::window::to_u64;

/// Whole stored batches, in order, without a gap.
#[derive(Debug)]
pub(crate) struct Batches {
    pub(crate) batches: Vec<Bytes>,
    bytes: usize,
    bytes_max: usize,
    /// Whether the first batch is returned regardless of its size.
    is_first_exempt: bool,
    /// The next offset to read.
    pub(crate) next: Offset,
    /// Where to stop, exclusive.
    pub(crate) until: Offset,
    /// The header of the batch that did not fit, which ends the read.
    pub(crate) too_large: Option<BatchHeader>,
}

impl Batches {
    pub(crate) fn new(from: Offset, until: Offset, bytes_max: usize) -> Self {
        Self {
            batches: Vec::new(),
            bytes: 0,
            bytes_max,
            is_first_exempt: true,
            next: from,
            until,
            too_large: None,
        }
    }

    /// Like [`Self::new`], but the first batch must also fit.
    pub(crate) fn within(from: Offset, until: Offset, bytes_max: usize) -> Self {
        Self { is_first_exempt: false, ..Self::new(from, until, bytes_max) }
    }

    /// Whether the read may still return nothing. That is the case while no batch has been added,
    /// if the size limit also applies to the first batch.
    pub(crate) fn may_return_nothing(&self) -> bool {
        self.batches.is_empty() && !self.is_first_exempt
    }

    /// Whether another batch of this size fits.
    pub(crate) fn fits(&self, length: usize) -> bool {
        let is_exempt = self.batches.is_empty() && self.is_first_exempt;
        is_exempt || self.bytes + length <= self.bytes_max
    }

    pub(crate) fn push(&mut self, batch: Bytes, next: Offset) {
        let batch = cut_if_empty(batch, self.next, self.until);
        self.bytes += batch.len();
        self.batches.push(batch);
        self.next = next;
    }

    /// Copies the batches from the index `first` on, unless they fill nearly all of the buffer that
    /// they are slices of.
    pub(crate) fn release_sparse_buffer(&mut self, first: usize, buffer_bytes: usize) {
        let slices = &mut self.batches[first..];
        let used_bytes: usize = slices.iter().map(Bytes::len).sum();
        copy_if_sparse(slices, used_bytes, buffer_bytes);
    }

    /// Drops the last batch but treats it as read. Tests use this to inject a bug.
    pub(crate) fn forget_last(&mut self) {
        self.batches.pop();
    }

    /// The remaining capacity in bytes.
    pub(crate) fn remaining_bytes(&self) -> u64 {
        to_u64(self.bytes_max.saturating_sub(self.bytes))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Whether the read ended because a batch did not fit.
    pub(crate) fn is_full(&self) -> bool {
        self.too_large.is_some()
    }

    pub(crate) fn is_done(&self) -> bool {
        self.is_full() || self.next >= self.until
    }

    pub(crate) fn finish(self) -> Vec<Bytes> {
        self.batches
    }
}

/// Trims a batch without records to the requested range. Compaction produces such batches, and one
/// of them may cover far more offsets than were requested. Other replicas may store the same
/// offsets in several batches and segments. Trimming hides that difference from callers that copy a
/// range.
fn cut_if_empty(stored: Bytes, from: Offset, until: Offset) -> Bytes {
    if stored.len() != HEADER_BYTES {
        return stored;
    }

    // An invalid batch is passed on unchanged, and fails when the caller parses it.
    if let Ok(batch) = ValidatedBatch::parse(stored.clone())
        && let Some(part) = batch.cut_to(from, until)
    {
        return part.bytes().clone();
    }
    stored
}
