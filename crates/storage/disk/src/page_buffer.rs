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
    /// Index of that boundary.
    start: usize,
    length: usize,
}

impl PageBuffer {
    /// Clears the buffer, and frees its memory if that exceeds `memory_kept`.
    pub fn clear(&mut self, memory_kept: usize) {
        self.length = 0;
        if self.memory.len() > memory_kept + PAGE_BYTES {
            *self = Self::default();
        }
    }

    /// Reserves capacity for `bytes` more bytes, so that appending them does not reallocate.
    pub fn reserve(&mut self, bytes: usize) {
        let needed = self.length + bytes;
        if self.start + needed <= self.memory.len() {
            return;
        }

        let mut memory = vec![0; needed.next_multiple_of(PAGE_BYTES) + PAGE_BYTES];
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

        let mut copied = 0_usize;
        let parts = Vec::from_iter(pieces.iter().map(|piece| {
            let to_boundary = copied.wrapping_neg() % PAGE_BYTES;
            let (head, rest) = piece.split_at(to_boundary.min(piece.len()));
            let is_aligned = rest.as_ptr().addr().is_multiple_of(PAGE_BYTES);
            let whole = if is_aligned { rest.len() - rest.len() % PAGE_BYTES } else { 0 };
            copied += piece.len() - whole;
            (head, rest.split_at(whole))
        }));
        assert!(copied.is_multiple_of(PAGE_BYTES), "the pieces add up to whole pages");

        self.reserve(copied);
        let mut in_place = Vec::new();
        for (head, (pages, tail)) in parts {
            self.extend_from_slice(head);
            if !pages.is_empty() {
                in_place.push((self.length, pages));
            }
            self.extend_from_slice(tail);
        }
        in_place.push((self.length, &[]));

        let buffer = self.as_slice();
        let mut from = 0;
        let slices = in_place
            .into_iter()
            .flat_map(|(to, pages)| [&buffer[std::mem::replace(&mut from, to)..to], pages]);
        slices.filter(|slice| !slice.is_empty()).map(IoSlice::new).collect()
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
