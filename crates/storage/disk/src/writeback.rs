//! Incremental writeback of growing files.

use crate::{DiskFile, PAGE_BYTES};

/// Writeback starts once this many new bytes have accumulated. The amount is small enough that
/// other flushes wait only briefly behind it, and large enough for the file system to allocate
/// whole extents.
const PIECE_BYTES: u64 = 1 << 20;

/// Starts writeback of a file while it grows. Otherwise the page cache accumulates data until the
/// next flush, or for half a minute. It then writes hundreds of megabytes in one burst, which
/// delays every journal flush.
#[derive(Debug, Default)]
pub struct Writeback {
    started_end: u64,
}

impl Writeback {
    /// Creates a tracker for a file whose first `bytes` bytes need no writeback.
    #[must_use]
    pub const fn starting_at(bytes: u64) -> Self {
        Self { started_end: bytes }
    }

    /// Records that the file has grown to `end`, and starts writeback if enough has accumulated.
    pub fn advance(&mut self, file: &dyn DiskFile, end: u64) {
        // Exclude the last, partial page, because it would otherwise be written twice.
        let pages_end = end - end % PAGE_BYTES as u64;
        if pages_end.saturating_sub(self.started_end) >= PIECE_BYTES {
            file.begin_writeback(self.started_end..pages_end);
            self.started_end = pages_end;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::ops::Range;

    use parking_lot::Mutex;

    use super::*;

    #[derive(Debug, Default)]
    struct Begun(Mutex<Vec<Range<u64>>>);

    impl DiskFile for Begun {
        fn len(&self) -> io::Result<u64> {
            unimplemented!()
        }

        fn read_at(&self, _: &mut [u8], _: u64) -> io::Result<usize> {
            unimplemented!()
        }

        fn write_all_at(&self, _: &[u8], _: u64) -> io::Result<()> {
            unimplemented!()
        }

        fn set_len(&self, _: u64) -> io::Result<()> {
            unimplemented!()
        }

        fn sync_data(&self) -> io::Result<()> {
            unimplemented!()
        }

        fn sync_all(&self) -> io::Result<()> {
            unimplemented!()
        }

        fn begin_writeback(&self, range: Range<u64>) {
            self.0.lock().push(range);
        }
    }

    #[test]
    fn whole_pages_are_begun_once_in_pieces() {
        let file = Begun::default();
        let page = PAGE_BYTES as u64;
        let mut writeback = Writeback::starting_at(10);
        for end in (0..=3 * PIECE_BYTES).step_by(100_000) {
            writeback.advance(&file, end);
        }
        let begun = file.0.into_inner();
        assert_eq!(begun.len(), 2, "{begun:?}");
        assert_eq!(begun[0].start, 10);
        assert_eq!(begun[0].end, begun[1].start);
        assert!(begun.iter().all(|it| it.end - it.start >= PIECE_BYTES && it.end % page == 0));
    }
}
