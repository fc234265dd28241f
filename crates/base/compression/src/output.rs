//! A bounded buffer for decompressed bytes. The gzip, LZ4 and Snappy decoders allocate their output
//! through it.

use bytes::Bytes;

/// Minimum size of the first allocation.
const CAPACITY_MIN: usize = 4 << 10;
/// The compression ratio from which a decoder estimates the size of its output.
pub(super) const TYPICAL_RATIO: usize = 3;

/// The output would exceed the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Full;

/// Grows like a vector, but never beyond its limit.
#[derive(Debug)]
pub(super) struct Output {
    /// The output, followed by bytes that are initialized but not used.
    bytes: Vec<u8>,
    length: usize,
    limit: usize,
}

impl Output {
    /// Creates an empty buffer with capacity for `expected_bytes` bytes, capped at the limit.
    pub(super) fn new(expected_bytes: usize, limit: usize) -> Self {
        Self::reusing(Vec::with_capacity(expected_bytes.max(CAPACITY_MIN).min(limit)), limit)
    }

    /// An empty output that overwrites `bytes`, and so need not allocate or zero them.
    pub(super) const fn reusing(bytes: Vec<u8>, limit: usize) -> Self {
        Self { bytes, length: 0, limit }
    }

    /// The buffer, and the length of the output at its start.
    pub(super) fn into_buffer(self) -> (Vec<u8>, usize) {
        (self.bytes, self.length)
    }

    pub(super) const fn len(&self) -> usize {
        self.length
    }

    /// Number of bytes that can still be added.
    pub(super) const fn remaining_bytes(&self) -> usize {
        self.limit - self.length
    }

    pub(super) fn extend(&mut self, bytes: &[u8]) -> Result<(), Full> {
        self.reserve(bytes.len())?;
        self.bytes.truncate(self.length);
        self.bytes.extend_from_slice(bytes);
        self.length = self.bytes.len();
        Ok(())
    }

    /// Returns the output so far and `length` new bytes to write into. Call [`Self::truncate`] to
    /// drop the unused part.
    pub(super) fn grow(&mut self, length: usize) -> Result<(&[u8], &mut [u8]), Full> {
        self.reserve(length)?;
        let start = self.length;
        self.length += length;
        if self.bytes.len() < self.length {
            self.bytes.resize(self.length, 0);
        }
        let (earlier_output, added) = self.bytes[..self.length].split_at_mut(start);
        Ok((earlier_output, added))
    }

    pub(super) fn truncate(&mut self, length: usize) {
        self.length = self.length.min(length);
    }

    /// Doubles the capacity, up to the limit. A vector's default growth could reach twice the
    /// limit.
    fn reserve(&mut self, additional_bytes: usize) -> Result<(), Full> {
        if additional_bytes > self.remaining_bytes() {
            return Err(Full);
        }
        let needed_bytes = self.length + additional_bytes;
        let capacity = self.bytes.capacity();
        if needed_bytes > capacity {
            let target = needed_bytes.max(capacity.saturating_mul(2)).min(self.limit);
            self.bytes.reserve_exact(target - self.bytes.len());
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> Bytes {
        self.bytes.truncate(self.length);
        shrink_into_bytes(self.bytes)
    }
}

/// Converts a vector to `Bytes`. Excess capacity is released first, because a reader that keeps one
/// record for a long time keeps the whole allocation alive.
pub(super) fn shrink_into_bytes(mut bytes: Vec<u8>) -> Bytes {
    if bytes.capacity() > bytes.len() + bytes.len() / 4 + 64 {
        bytes.shrink_to_fit();
    }
    Bytes::from(bytes)
}
