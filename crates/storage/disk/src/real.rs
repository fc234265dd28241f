//! The machine's own file system.
//!
//! A flush may take seconds, so it never blocks the other tasks of a runtime thread. They include
//! the heartbeats.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use quipu_runtime::run_in_place;
use rustix::buffer::spare_capacity;
use rustix::fs::{FallocateFlags, OFlags};

use crate::file::zeros;
use crate::{DirEntry, Disk, DiskFile, LockGuard, OpenMode, PAGE_BYTES, Space};

/// Maximum number of buffers in one `pwritev` (`IOV_MAX` on Linux).
const BUFFERS_PER_WRITE: usize = 1024;

/// The machine's own file system.
#[must_use]
pub fn real() -> Arc<dyn Disk> {
    Arc::new(RealDisk)
}

#[derive(Debug)]
struct RealDisk;

#[derive(Debug)]
struct RealFile {
    file: File,
    /// A second handle to the file, for direct I/O. It is opened on first use, and is `None` if the
    /// file system does not support direct I/O.
    direct: OnceLock<Option<File>>,
}

#[derive(Debug)]
struct RealLock {
    /// The lock lives as long as this handle.
    _file: File,
}

impl LockGuard for RealLock {}

impl Disk for RealDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true);
        match mode {
            OpenMode::Read => {}
            OpenMode::ReadWrite => {
                options.write(true);
            }
            OpenMode::CreateNew => {
                options.write(true).create_new(true);
            }
        }
        Ok(Box::new(RealFile { file: options.open(path)?, direct: OnceLock::new() }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        if path.is_dir() {
            return Ok(());
        }

        let parent = path
            .parent()
            .filter(|parent| !parent.as_os_str().is_empty())
            .unwrap_or_else(|| Path::new("."));
        self.create_dir_all(parent)?;

        match fs::create_dir(path) {
            Ok(()) => {}
            // Another thread or process has created the directory in the meantime.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
        }
        self.sync_dir(parent)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        fs::create_dir(path)
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            let attributes = match entry.metadata() {
                Ok(attributes) => attributes,
                // The entry was removed after the directory was read.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(error),
            };
            let is_dir = attributes.is_dir();
            entries.push(DirEntry {
                name: entry.file_name().to_string_lossy().into_owned(),
                is_dir,
                bytes: if is_dir { 0 } else { attributes.len() },
            });
        }

        entries.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(entries)
    }

    fn rename(&self, source: &Path, target: &Path) -> io::Result<()> {
        fs::rename(source, target)
    }

    fn link(&self, file: &Path, name: &Path) -> io::Result<()> {
        fs::hard_link(file, name)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
        run_in_place(|| File::open(path)?.sync_all())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        match path.try_exists() {
            // Nothing exists below a file.
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => Ok(false),
            result => result,
        }
    }

    fn modified(&self, path: &Path) -> Option<SystemTime> {
        fs::metadata(path).ok()?.modified().ok()
    }

    fn free_space(&self, path: &Path) -> io::Result<Space> {
        let stats = rustix::fs::statvfs(path)?;
        Ok(Space {
            free: stats.f_bavail.saturating_mul(stats.f_frsize),
            total: stats.f_blocks.saturating_mul(stats.f_frsize),
        })
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn LockGuard>> {
        let file = OpenOptions::new().create(true).truncate(false).write(true).open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(RealLock { _file: file })),
            Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

impl RealFile {
    /// A handle to the same file that bypasses the page cache.
    fn direct(&self) -> Option<&File> {
        self.direct.get_or_init(|| self.open_direct()).as_ref()
    }

    /// Returns `None` after any error, because writes can also go through the page cache.
    fn open_direct(&self) -> Option<File> {
        let path = format!("/proc/self/fd/{}", self.file.as_raw_fd());
        let flags = i32::try_from(OFlags::DIRECT.bits()).ok()?;
        OpenOptions::new().write(true).custom_flags(flags).open(path).ok()
    }
}

fn write_vectored(file: &File, bufs: &[IoSlice<'_>], mut at: u64) -> io::Result<()> {
    let mut owned = bufs.to_vec();
    let mut rest = &mut owned[..];
    // Leading empty buffers would look like a write that made no progress.
    IoSlice::advance_slices(&mut rest, 0);

    while !rest.is_empty() {
        let count = rest.len().min(BUFFERS_PER_WRITE);
        match rustix::io::pwritev(file, &rest[..count], at) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                at += to_u64(written);
                IoSlice::advance_slices(&mut rest, written);
            }
            Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn write_zeros(file: &File, range: Range<u64>) -> io::Result<()> {
    let mut at = range.start;
    while at < range.end {
        let zeros = zeros(range.end - at);
        file.write_all_at(zeros, at)?;
        at += to_u64(zeros.len());
    }
    Ok(())
}

impl DiskFile for RealFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, buf: &mut [u8], at: u64) -> io::Result<usize> {
        let mut read_bytes = 0;
        while read_bytes < buf.len() {
            match self.file.read_at(&mut buf[read_bytes..], at + to_u64(read_bytes)) {
                Ok(0) => break,
                Ok(count) => read_bytes += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(read_bytes)
    }

    fn read_vec_at(&self, bytes_max: usize, at: u64) -> io::Result<Vec<u8>> {
        let mut buf = Vec::<u8>::with_capacity(bytes_max);
        while buf.len() < bytes_max {
            let position = at + to_u64(buf.len());
            match rustix::io::pread(&self.file, spare_capacity(&mut buf), position) {
                Ok(0) => break,
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        // A vector may have more capacity than was requested.
        buf.truncate(bytes_max);
        Ok(buf)
    }

    fn write_all_at(&self, buf: &[u8], at: u64) -> io::Result<()> {
        self.file.write_all_at(buf, at)
    }

    fn write_all_vectored_at(&self, bufs: &[IoSlice<'_>], at: u64) -> io::Result<()> {
        write_vectored(&self.file, bufs, at)
    }

    fn write_pages(&self, pages: &[IoSlice<'_>], at: u64) -> io::Result<()> {
        let Some(direct) = self.direct() else { return self.write_all_vectored_at(pages, at) };

        // A direct write blocks until the disk is done. That takes about a hundred times as
        // long as a copy into the page cache, and longer during concurrent flushes.
        match run_in_place(|| write_vectored(direct, pages, at)) {
            // The file system requires a larger alignment.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                self.write_all_vectored_at(pages, at)
            }
            result => result,
        }
    }

    /// Uses direct I/O, because these pages will not be read and would waste page cache.
    fn fill_zero(&self, from: u64, to: u64) -> io::Result<()> {
        let page_bytes = to_u64(PAGE_BYTES);
        let whole_pages = from.next_multiple_of(page_bytes)..to - to % page_bytes;
        let Some(direct) = self.direct() else { return write_zeros(&self.file, from..to) };
        if whole_pages.is_empty() {
            return write_zeros(&self.file, from..to);
        }

        write_zeros(&self.file, from..whole_pages.start)?;
        match write_zeros(direct, whole_pages.clone()) {
            // The file system requires a larger alignment.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                write_zeros(&self.file, whole_pages.clone())?;
            }
            result => result?,
        }
        write_zeros(&self.file, whole_pages.end..to)
    }

    fn reserve(&self, bytes: u64) -> io::Result<()> {
        let reserve = || rustix::fs::fallocate(&self.file, FallocateFlags::empty(), 0, bytes);
        match rustix::io::retry_on_intr(reserve) {
            Err(rustix::io::Errno::OPNOTSUPP) => self.fill_zero(0, bytes),
            result => Ok(result?),
        }
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.file.set_len(bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        run_in_place(|| self.file.sync_data())
    }

    fn sync_all(&self) -> io::Result<()> {
        run_in_place(|| self.file.sync_all())
    }

    fn begin_writeback(&self, range: Range<u64>) {
        begin_writeback(&self.file, &range);
    }
}

/// Errors are ignored here, because the kernel reports them at the next flush.
#[cfg(target_os = "linux")]
fn begin_writeback(file: &File, range: &Range<u64>) {
    let Ok(from) = i64::try_from(range.start) else { return };
    let Ok(bytes) = i64::try_from(range.end.saturating_sub(range.start)) else { return };

    #[expect(unsafe_code, reason = "no crate in use offers this call")]
    // SAFETY: the call takes an open descriptor and integers, and accesses no memory of this
    // process.
    let _ = unsafe {
        libc::sync_file_range(file.as_raw_fd(), from, bytes, libc::SYNC_FILE_RANGE_WRITE)
    };
}

#[cfg(not(target_os = "linux"))]
const fn begin_writeback(_file: &File, _range: &Range<u64>) {}

fn to_u64(count: usize) -> u64 {
    u64::try_from(count).expect("a buffer's length fits in 64 bits")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scratch() -> tempfile::TempDir {
        tempfile::tempdir().expect("scratch folder")
    }

    #[test]
    fn vectored_writes_of_many_buffers_arrive_in_order() {
        let dir = scratch();
        let disk = real();
        let file = disk.open(&dir.path().join("f"), OpenMode::CreateNew).expect("create");
        let pieces: Vec<Vec<u8>> = (0..3000_u32)
            .map(|n| vec![u8::try_from(n % 251).expect("small"); (n % 7) as usize])
            .collect();
        let slices: Vec<IoSlice<'_>> = pieces.iter().map(|piece| IoSlice::new(piece)).collect();
        file.write_all_vectored_at(&slices, 100).expect("write");
        let expected = pieces.concat();
        let mut found = vec![0; expected.len()];
        file.read_exact_at(&mut found, 100).expect("read");
        assert_eq!(found, expected);
        assert_eq!(file.len().expect("length"), 100 + to_u64(expected.len()));
    }

    #[test]
    fn a_read_into_a_new_buffer_stops_at_its_limit_or_at_the_end_of_the_file() {
        let dir = scratch();
        let file = real().open(&dir.path().join("f"), OpenMode::CreateNew).expect("create");
        file.write_all_at(b"0123456789", 0).expect("write");
        assert_eq!(file.read_vec_at(3, 2).expect("read"), b"234");
        assert_eq!(file.read_vec_at(100, 7).expect("read"), b"789");
        assert_eq!(file.read_vec_at(100, 10).expect("read"), b"");
        assert_eq!(file.read_vec_at(0, 2).expect("read"), b"");
    }

    #[test]
    fn zeros_reach_every_byte_of_a_range_and_none_beside_it() {
        let dir = scratch();
        let file = real().open(&dir.path().join("f"), OpenMode::CreateNew).expect("create");
        let length = 3 << 20;
        for (from, to) in [(0, 0), (5, 5), (7, 9), (0, length), (4096, 8192), (100, (2 << 20) + 9)]
        {
            file.write_all_at(&vec![0xAB; length], 0).expect("fill");
            file.fill_zero(to_u64(from), to_u64(to)).expect("zeros");
            let mut found = vec![1; length];
            file.read_exact_at(&mut found, 0).expect("read");
            let is_right = |(at, byte): (usize, &u8)| *byte == 0 || !(from..to).contains(&at);
            assert!(found.iter().enumerate().all(is_right), "{from}..{to}");
            let kept = found.iter().filter(|byte| **byte == 0xAB).count();
            assert_eq!(kept, length - (to - from), "{from}..{to}");
        }
        assert_eq!(file.len().expect("length"), to_u64(length));
    }

    #[test]
    fn a_lock_is_exclusive_until_its_guard_is_dropped() {
        let dir = scratch();
        let disk = real();
        let path = dir.path().join("LOCK");
        let guard = disk.lock(&path).expect("first lock");
        let refused = disk.lock(&path).expect_err("second lock");
        assert_eq!(refused.kind(), io::ErrorKind::WouldBlock);
        drop(guard);
        disk.lock(&path).expect("lock after drop");
    }

    #[test]
    fn folders_are_made_listed_and_removed() {
        let dir = scratch();
        let disk = real();
        let deep = dir.path().join("a/b/c");
        disk.create_dir_all(&deep).expect("make");
        disk.create_dir_all(&deep).expect("creating an existing directory succeeds");
        disk.open(&deep.join("z"), OpenMode::CreateNew)
            .expect("create")
            .fill_zero(0, 5)
            .expect("zeros");
        let listed = disk.read_dir(&deep).expect("list");
        assert_eq!(listed, [DirEntry { name: "z".to_owned(), is_dir: false, bytes: 5 }]);
        assert!(disk.free_space(&deep).expect("space").free > 0);
        disk.remove_dir_all(&dir.path().join("a")).expect("remove");
        assert!(!disk.exists(&deep).unwrap());
    }

    #[test]
    fn a_failed_lookup_does_not_count_as_absence() {
        let dir = scratch();
        let disk = real();
        let file = dir.path().join("file");
        fs::write(&file, "").unwrap();
        assert!(disk.exists(&file).unwrap());
        assert!(!disk.exists(&file.join("below")).unwrap());

        let cycle = dir.path().join("cycle");
        std::os::unix::fs::symlink(&cycle, &cycle).unwrap();
        assert!(disk.exists(&cycle).is_err());
    }

    #[test]
    fn creating_over_a_file_is_refused() {
        let dir = scratch();
        let disk = real();
        let path = dir.path().join("f");
        assert_eq!(
            disk.open(&path, OpenMode::ReadWrite).expect_err("missing").kind(),
            io::ErrorKind::NotFound
        );
        disk.open(&path, OpenMode::CreateNew).expect("create");
        assert_eq!(
            disk.open(&path, OpenMode::CreateNew).expect_err("exists").kind(),
            io::ErrorKind::AlreadyExists
        );
    }
}
