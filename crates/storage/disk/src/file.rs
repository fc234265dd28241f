//! One open file.

use std::fmt;
use std::io::{self, IoSlice};
use std::ops::Range;

/// Whether a read failed because the disk cannot return the stored data (`EIO`). Other parts of the
/// file may be intact, and a copy elsewhere is not affected.
#[must_use]
pub fn is_unreadable(error: &io::Error) -> bool {
    error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
}

/// An open file. All calls block; positions are explicit, so that handles can be shared.
pub trait DiskFile: Send + Sync + fmt::Debug {
    /// Its length in bytes.
    ///
    /// # Errors
    /// Any operating system error.
    fn len(&self) -> io::Result<u64>;

    /// Whether it has no bytes.
    ///
    /// # Errors
    /// As [`Self::len`].
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Reads at most `buf.len()` bytes; fewer only at the end of the file.
    ///
    /// # Errors
    /// Any operating system error.
    fn read_at(&self, buf: &mut [u8], at: u64) -> io::Result<usize>;

    /// Like [`Self::read_at`], but returns the bytes in a new buffer. The real disk does not zero
    /// that buffer first, which saves CPU time in large reads.
    ///
    /// # Errors
    /// As [`Self::read_at`].
    fn read_vec_at(&self, bytes_max: usize, at: u64) -> io::Result<Vec<u8>> {
        let mut buf = vec![0; bytes_max];
        let read_bytes = self.read_at(&mut buf, at)?;
        buf.truncate(read_bytes);
        Ok(buf)
    }

    /// Fills `buf`.
    ///
    /// # Errors
    /// `UnexpectedEof` if the file ends before `buf` is full.
    fn read_exact_at(&self, buf: &mut [u8], at: u64) -> io::Result<()> {
        let mut read_bytes = 0;
        while read_bytes < buf.len() {
            let position =
                at + u64::try_from(read_bytes).expect("a buffer's length fits in 64 bits");
            match self.read_at(&mut buf[read_bytes..], position)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => read_bytes += count,
            }
        }
        Ok(())
    }

    /// Writes all of `buf`, extending the file as needed.
    ///
    /// # Errors
    /// `StorageFull` or any other operating system error. An unknown part may have been written.
    fn write_all_at(&self, buf: &[u8], at: u64) -> io::Result<()>;

    /// Writes all buffers one after another.
    ///
    /// # Errors
    /// As [`Self::write_all_at`].
    fn write_all_vectored_at(&self, bufs: &[IoSlice<'_>], at: u64) -> io::Result<()> {
        let slices: Vec<&[u8]> = bufs.iter().map(|slice| &**slice).collect();
        self.write_all_at(&slices.concat(), at)
    }

    /// Writes whole pages at a page boundary, bypassing the page cache if the file system supports
    /// that. Each buffer must start and end on a page boundary. Intended for data that is rarely
    /// read again.
    ///
    /// # Errors
    /// As [`Self::write_all_at`].
    fn write_pages(&self, pages: &[IoSlice<'_>], at: u64) -> io::Result<()> {
        self.write_all_vectored_at(pages, at)
    }

    /// Extends an empty file to `bytes` and allocates its space. The file reads as zeros without
    /// them having to be written.
    ///
    /// # Errors
    /// As [`Self::write_all_at`].
    fn reserve(&self, bytes: u64) -> io::Result<()> {
        self.set_len(bytes)
    }

    /// Truncates the file or extends it with zeros.
    ///
    /// # Errors
    /// Any operating system error.
    fn set_len(&self, bytes: u64) -> io::Result<()>;

    /// Makes the bytes and the length durable (`fdatasync`).
    ///
    /// # Errors
    /// Any operating system error. A failed flush must not be retried: the kernel marks the lost
    /// pages as clean, so a retry would succeed without writing them.
    fn sync_data(&self) -> io::Result<()>;

    /// Makes the bytes and all attributes durable (`fsync`).
    ///
    /// # Errors
    /// As [`Self::sync_data`].
    fn sync_all(&self) -> io::Result<()>;

    /// Starts writeback of this range in the operating system, without waiting for it. The later
    /// flush then has little left to write, and the disk can serve other I/O in the meantime. This
    /// call guarantees nothing, and any errors are reported by that flush.
    fn begin_writeback(&self, range: Range<u64>) {
        let _ = range;
    }

    /// Writes zeros over `[from, to)`. Blocks that have been written once flush faster than blocks
    /// that are only allocated.
    ///
    /// # Errors
    /// As [`Self::write_all_at`].
    fn fill_zero(&self, from: u64, to: u64) -> io::Result<()> {
        let mut at = from;
        while at < to {
            let zeros = zeros(to - at);
            self.write_all_at(zeros, at)?;
            at += u64::try_from(zeros.len()).expect("a chunk's length fits in 64 bits");
        }
        Ok(())
    }
}

/// Page-aligned zeros, which a device can read without a copy.
#[repr(align(4096))]
struct Zeros([u8; 1 << 20]);

/// A page-aligned slice of `wanted` zeros, capped at 1 MiB.
pub(crate) fn zeros(wanted: u64) -> &'static [u8] {
    static ZEROS: Zeros = Zeros([0; 1 << 20]);
    let count = usize::try_from(wanted).unwrap_or(usize::MAX).min(ZEROS.0.len());
    &ZEROS.0[..count]
}
