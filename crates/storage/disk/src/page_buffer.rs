//! Page-aligned memory for direct I/O.

use std::io::IoSlice;

/// The alignment of direct writes. No device in use has a larger block size, and the page cache
/// uses the same unit.
pub const PAGE_BYTES: usize = 4096;

/// A reusable buffer whose bytes start on a page boundary.
#[derive(Debug, Default)]
pub struct PageBuffer {
    /// One page larger than needed, so that it contains a page boundary.
    memory: Vec<u8>,
    /// The index in `memory` of the page boundary at which the bytes start.
    start: usize,
    length: usize,
}

impl PageBuffer {
    /// Clears the buffer, and frees its memory if that exceeds `kept_bytes_max`.
    pub fn clear(&mut self, kept_bytes_max: usize) {
        self.length = 0;
        if self.memory.len() > kept_bytes_max + PAGE_BYTES {
            *self = Self::default();
        }
    }

    /// Reserves capacity for `bytes` more bytes, so that appending them does not reallocate.
    pub fn reserve(&mut self, bytes: usize) {
        let needed_bytes = self.length + bytes;
        if self.start + needed_bytes <= self.memory.len() {
            return;
        }

        let mut memory = vec![0; needed_bytes.next_multiple_of(PAGE_BYTES) + PAGE_BYTES];
        let start = memory.as_ptr().align_offset(PAGE_BYTES);
        memory[start..start + self.length].copy_from_slice(self.as_slice());
        self.memory = memory;
        self.start = start;
    }

    /// Adds bytes.
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        self.reserve(bytes.len());
        let at = self.start + self.length;
        self.memory[at..at + bytes.len()].copy_from_slice(bytes);
        self.length += bytes.len();
    }

    /// Returns the same bytes as `pieces`, in slices that start and end on page boundaries. Whole
    /// pages that are already aligned stay in place, and the rest is copied into this buffer.
    ///
    /// # Panics
    /// Unless the buffer is empty and the pieces add up to whole pages.
    pub fn gather<'a>(&'a mut self, pieces: &'a [IoSlice<'_>]) -> Vec<IoSlice<'a>> {
        assert_eq!(self.length, 0, "the buffer is empty");

        let mut copied_bytes = 0;
        let mut splits = Vec::with_capacity(pieces.len());
        for piece in pieces {
            let split = SplitPiece::new(piece, copied_bytes);
            copied_bytes += split.head.len() + split.tail.len();
            splits.push(split);
        }
        assert!(copied_bytes.is_multiple_of(PAGE_BYTES), "the pieces add up to whole pages");

        self.reserve(copied_bytes);
        let mut in_place = Vec::new();
        for SplitPiece { head, pages, tail } in splits {
            self.extend_from_slice(head);
            if !pages.is_empty() {
                in_place.push((self.length, pages));
            }
            self.extend_from_slice(tail);
        }

        // Alternate between copied bytes and pages that have stayed in place.
        let buffer = self.as_slice();
        let mut slices = Vec::with_capacity(2 * in_place.len() + 1);
        let mut copied_start = 0;
        for (copied_end, pages) in in_place {
            slices.push(IoSlice::new(&buffer[copied_start..copied_end]));
            slices.push(IoSlice::new(pages));
            copied_start = copied_end;
        }
        slices.push(IoSlice::new(&buffer[copied_start..]));
        slices.retain(|slice| !slice.is_empty());
        slices
    }

    /// Adds zeros up to the next page boundary.
    pub fn fill_page(&mut self) {
        let padding = self.length.next_multiple_of(PAGE_BYTES) - self.length;
        self.extend_from_slice(&[0; PAGE_BYTES][..padding]);
    }

    /// The bytes.
    #[must_use]
    pub fn as_slice(&self) -> &[u8] {
        &self.memory[self.start..self.start + self.length]
    }
}

/// A piece of a write. Its head and its tail must be copied.
struct SplitPiece<'a> {
    /// The bytes that complete the buffer's last page.
    head: &'a [u8],
    /// Whole pages that are aligned in memory.
    pages: &'a [u8],
    tail: &'a [u8],
}

impl<'a> SplitPiece<'a> {
    /// Splits a piece for a buffer that already has `copied_bytes`.
    fn new(piece: &'a [u8], copied_bytes: usize) -> Self {
        let bytes_to_boundary = copied_bytes.next_multiple_of(PAGE_BYTES) - copied_bytes;
        let (head, rest) = piece.split_at(bytes_to_boundary.min(piece.len()));

        let is_aligned = rest.as_ptr().addr().is_multiple_of(PAGE_BYTES);
        let in_place_bytes = if is_aligned { rest.len() - rest.len() % PAGE_BYTES } else { 0 };
        let (pages, tail) = rest.split_at(in_place_bytes);
        Self { head, pages, tail }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_stay_in_order_on_a_page_boundary_however_it_grows() {
        let mut buffer = PageBuffer::default();
        for round in 0..3 {
            let mut expected = Vec::new();
            for length in [0, 1, 4095, 4096, 70_000, 3] {
                let piece = vec![u8::try_from(length % 251).unwrap(); length];
                buffer.extend_from_slice(&piece);
                expected.extend(piece);
                assert_eq!(buffer.as_slice(), expected, "round {round}");
                let is_aligned = buffer.as_slice().as_ptr().align_offset(PAGE_BYTES) == 0;
                assert!(is_aligned || expected.is_empty(), "round {round}");
            }
            buffer.fill_page();
            assert_eq!(buffer.as_slice().len(), expected.len().next_multiple_of(PAGE_BYTES));
            assert!(buffer.as_slice()[expected.len()..].iter().all(|byte| *byte == 0));
            buffer.clear(if round == 1 { 0 } else { 1 << 20 });
            assert!(buffer.as_slice().is_empty());
        }
    }
}
