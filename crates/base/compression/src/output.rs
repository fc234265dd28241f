//! A bounded buffer for decompressed bytes. The gzip, LZ4 and Snappy decoders allocate their output
//! through it.

use bytes::Bytes;

/// Minimum size of the first allocation.
const CAPACITY_MIN: usize = 4 << 10;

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
    /// Creates an empty buffer with capacity for `expected` bytes, capped at the limit.
    pub(super) fn new(expected: usize, limit: usize) -> Self {
        Self::reusing(Vec::with_capacity(expected.max(CAPACITY_MIN).min(limit)), limit)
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
    pub(super) const fn room(&self) -> usize {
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
        let (before, fresh) = self.bytes[..self.length].split_at_mut(start);
        Ok((before, fresh))
    }

    pub(super) fn truncate(&mut self, length: usize) {
        self.length = self.length.min(length);
    }

    /// Doubles the capacity, up to the limit. A vector's default growth could reach twice the
    /// limit.
    fn reserve(&mut self, more: usize) -> Result<(), Full> {
        if more > self.room() {
            return Err(Full);
        }
        let needed = self.length + more;
        let capacity = self.bytes.capacity();
        if needed > capacity {
            let target = needed.max(capacity.saturating_mul(2)).min(self.limit);
            self.bytes.reserve_exact(target - self.bytes.len());
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> Bytes {
        self.bytes.truncate(self.length);
        shrunk(self.bytes)
    }
}

/// Converts a vector to `Bytes`. Excess capacity is released first, because a reader that keeps one
/// record for a long time keeps the whole allocation alive.
pub(super) fn shrunk(mut bytes: Vec<u8>) -> Bytes {
    if bytes.capacity() > bytes.len() + bytes.len() / 4 + 64 {
        bytes.shrink_to_fit();
    }
    Bytes::from(bytes)
}
