//! The bounded resources that all logs of a process share: open files and memory.

use std::collections::HashMap;
use std::fmt;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use metrics::Gauge;
use parking_lot::{Mutex, MutexGuard};
use quipu_disk::{Disk, DiskFile, OpenMode, PAGE_BYTES, PageBuffer, Writeback};

use crate::index::SparseIndex;
use crate::window::{to_u64, to_usize};

/// Maximum number of files kept open for readers. Each also keeps its index in memory (up to 192
/// KiB at the default sizes).
const READ_HANDLES_MAX: usize = 256;
/// Default number of files that writers may keep open. Together with [`READ_HANDLES_MAX`] it stays
/// below the usual limit of 1,024 descriptors.
const WRITERS_MAX_DEFAULT: usize = 512;
/// Maximum unwritten bytes in memory across all logs. Beyond it, appends are written immediately.
const TAIL_BYTES_MAX: usize = 64 << 20;
/// Maximum bytes, across all logs, that stay in memory after being written, to serve tail reads.
const CACHED_BYTES_MAX: usize = 64 << 20;
/// Maximum concurrent background writes across all logs. More would not make the disk faster.
const BACKGROUND_WRITES_MAX: usize = 16;
/// How much memory a pooled direct I/O buffer may retain.
const PAGE_BUFFER_BYTES: usize = 2 << 20;

/// The minimum size of a direct I/O write. Smaller writes go through the page cache, because
/// copying them into the cache is faster than waiting for the disk.
const DIRECT_BYTES_MIN: usize = 64 << 10;
/// The minimum size of a batch that is written without another copy. The padding for that takes up
/// to a page of memory, and the pages at both ends of the batch are still copied.
const IN_PLACE_BYTES_MIN: usize = 32 << 10;
const PAGE: u64 = PAGE_BYTES as u64;

/// The budget of open files and memory that the logs of a process share. Clones share the same
/// budget.
#[derive(Clone)]
pub struct OpenFiles {
    shared: Arc<Shared>,
}

struct Shared {
    reads: Mutex<ReadHandles>,
    writers: AtomicUsize,
    writers_max: usize,
    tail_bytes: AtomicUsize,
    tail_gauge: Gauge,
    cached_bytes: AtomicUsize,
    /// The number of background writes in flight.
    background_writes: AtomicUsize,
    /// The pool of direct I/O buffers. It is emptied when no file is open for writing.
    buffers: Mutex<Vec<PageBuffer>>,
    last_id: AtomicU64,
}

/// The files that are open for reading, by id. The least recently used file is closed first.
#[derive(Default)]
struct ReadHandles {
    open: HashMap<u64, Entry>,
    /// Counts lookups, and serves as the clock of [`Entry::last_use`].
    uses: u64,
}

struct Entry {
    file: Arc<OpenFile>,
    last_use: u64,
}

/// A file open for reading.
pub(crate) struct OpenFile {
    pub(crate) file: Box<dyn DiskFile>,
    /// The index of a sealed segment, loaded on first use and dropped when the file is closed.
    pub(crate) index: OnceLock<Arc<SparseIndex>>,
}

impl OpenFiles {
    /// Allows up to `writers_max` files to stay open for writing between two flushes. Beyond that,
    /// a file is flushed and closed after each write, which is slow.
    #[must_use]
    pub fn new(writers_max: usize) -> Self {
        Self {
            shared: Arc::new(Shared {
                reads: Mutex::default(),
                writers: AtomicUsize::new(0),
                writers_max,
                tail_bytes: AtomicUsize::new(0),
                tail_gauge: crate::metrics::tail_gauge(),
                cached_bytes: AtomicUsize::new(0),
                background_writes: AtomicUsize::new(0),
                buffers: Mutex::default(),
                last_id: AtomicU64::new(0),
            }),
        }
    }

    /// How many bytes a log buffers before it writes them. Large writes cost less per byte, and
    /// small ones let many logs share the memory.
    pub(crate) fn write_threshold_bytes(&self) -> u64 {
        if self.is_memory_full() {
            0
        } else if self.tail_bytes() > TAIL_BYTES_MAX / 2 {
            256 << 10
        } else {
            1 << 20
        }
    }

    /// Whether appends must be written immediately.
    fn is_memory_full(&self) -> bool {
        self.tail_bytes() > TAIL_BYTES_MAX
    }

    pub(crate) fn tail_bytes(&self) -> usize {
        self.shared.tail_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn add_tail_bytes(&self, bytes: usize) {
        self.shared.tail_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.shared.tail_gauge.increment(bytes as f64);
    }

    pub(crate) fn release_tail_bytes(&self, bytes: usize) {
        self.shared.tail_bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.shared.tail_gauge.decrement(bytes as f64);
    }

    /// Whether cached data that is already written must be evicted.
    pub(crate) fn is_cache_over_limit(&self) -> bool {
        self.cached_bytes() > CACHED_BYTES_MAX
    }

    pub(crate) fn cached_bytes(&self) -> usize {
        self.shared.cached_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn add_cached_bytes(&self, bytes: usize) {
        self.shared.cached_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn release_cached_bytes(&self, bytes: usize) {
        self.shared.cached_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Returns a permit for one background write. Dropping the permit releases it. `None` means
    /// that the caller should write synchronously.
    pub(crate) fn try_write_permit(&self) -> Option<WritePermit> {
        let permit = WritePermit(self.clone());
        let writes_in_flight = self.shared.background_writes.fetch_add(1, Ordering::Relaxed);
        if writes_in_flight >= BACKGROUND_WRITES_MAX || self.is_memory_full() {
            // Dropping the permit undoes the increment.
            return None;
        }
        Some(permit)
    }

    /// Runs `act` with an empty pooled buffer.
    pub(crate) fn with_buffer<T>(&self, act: impl FnOnce(&mut PageBuffer) -> T) -> T {
        let mut buffer = self.shared.buffers.lock().pop().unwrap_or_default();
        let result = act(&mut buffer);

        buffer.clear(PAGE_BUFFER_BYTES);
        let mut pool = self.shared.buffers.lock();
        if pool.len() < BACKGROUND_WRITES_MAX {
            pool.push(buffer);
        }
        result
    }

    /// Number of files open for writing.
    pub(crate) fn writers(&self) -> usize {
        self.shared.writers.load(Ordering::Relaxed)
    }

    fn reads(&self) -> MutexGuard<'_, ReadHandles> {
        self.shared.reads.lock()
    }
}

/// The permit for one background write.
pub(crate) struct WritePermit(OpenFiles);

impl Drop for WritePermit {
    fn drop(&mut self) {
        self.0.shared.background_writes.fetch_sub(1, Ordering::Relaxed);
    }
}

impl ReadHandles {
    fn find(&mut self, id: u64) -> Option<Arc<OpenFile>> {
        self.uses += 1;
        let entry = self.open.get_mut(&id)?;
        entry.last_use = self.uses;
        Some(Arc::clone(&entry.file))
    }

    fn insert(&mut self, id: u64, file: Arc<OpenFile>) {
        if self.open.len() >= READ_HANDLES_MAX
            && let Some((&oldest, _)) = self.open.iter().min_by_key(|(_, entry)| entry.last_use)
        {
            self.open.remove(&oldest);
        }
        self.open.insert(id, Entry { file, last_use: self.uses });
    }
}

impl Default for OpenFiles {
    fn default() -> Self {
        Self::new(WRITERS_MAX_DEFAULT)
    }
}

impl fmt::Debug for OpenFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenFiles")
            .field("reads", &self.reads().open.len())
            .field("writers", &self.writers())
            .field("tail_bytes", &self.tail_bytes())
            .field("cached_bytes", &self.cached_bytes())
            .finish()
    }
}

/// One segment's log file, opened on demand.
pub(crate) struct SegmentFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    files: OpenFiles,
    id: u64,
    /// A handle that is never evicted. It is set before another file replaces this file at `path`,
    /// because the original cannot be reopened afterwards.
    pinned: OnceLock<Arc<OpenFile>>,
}

impl SegmentFile {
    pub(crate) fn new(disk: Arc<dyn Disk>, path: PathBuf, files: OpenFiles) -> Self {
        let id = files.shared.last_id.fetch_add(1, Ordering::Relaxed);
        Self { disk, path, files, id, pinned: OnceLock::new() }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn disk(&self) -> &dyn Disk {
        &*self.disk
    }

    pub(crate) fn files(&self) -> &OpenFiles {
        &self.files
    }

    /// The file, open for reading.
    pub(crate) fn open(&self) -> io::Result<Arc<OpenFile>> {
        if let Some(pinned) = self.pinned.get() {
            return Ok(Arc::clone(pinned));
        }
        if let Some(open) = self.files.reads().find(self.id) {
            return Ok(open);
        }

        // Open the file without holding the lock. If two readers race, the second reader's handle
        // is cached.
        let file = self.disk.open(&self.path, OpenMode::Read)?;
        // The file may have been replaced meanwhile. The call above then opened the replacement, so
        // return the pinned handle of the original instead.
        if let Some(pinned) = self.pinned.get() {
            return Ok(Arc::clone(pinned));
        }

        let open = Arc::new(OpenFile { file, index: OnceLock::new() });
        self.files.reads().insert(self.id, Arc::clone(&open));
        Ok(open)
    }

    /// Keeps the file open for as long as it is referenced. Call this before another file takes
    /// over its name.
    pub(crate) fn pin(&self) -> io::Result<()> {
        let open = self.open()?;
        self.pinned.get_or_init(|| open);
        Ok(())
    }

    /// A handle for the file that will take over this name.
    pub(crate) fn successor(&self) -> Self {
        self.for_path(self.path.clone())
    }

    /// A handle for another file that shares this one's disk and budget.
    pub(crate) fn for_path(&self, path: PathBuf) -> Self {
        Self::new(Arc::clone(&self.disk), path, self.files.clone())
    }

    /// Opens the file for writing until the next flush. `bytes` is its current size.
    pub(crate) fn open_for_writing(&self, mode: OpenMode, bytes: u64) -> io::Result<WriteFile> {
        let file = self.disk.open(&self.path, mode)?;
        let files = self.files.clone();
        files.shared.writers.fetch_add(1, Ordering::Relaxed);
        let writeback = Writeback::starting_at(bytes);
        Ok(WriteFile { file, path: self.path.clone(), writeback, files })
    }
}

impl Drop for SegmentFile {
    fn drop(&mut self) {
        self.files.reads().open.remove(&self.id);
    }
}

impl fmt::Debug for SegmentFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SegmentFile").field(&self.path).finish()
    }
}

/// How much of the buffered data to write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteScope {
    /// All of it.
    All,
    /// As much as can be written efficiently. A partial last page may stay buffered.
    Pages,
}

/// Allocates memory for `length` bytes that will be written at `position`. A large buffer has the
/// same offset within a page as the position, so that direct I/O can use its pages in place.
pub(crate) fn buffer_for(position: u64, length: usize) -> BytesMut {
    if length < IN_PLACE_BYTES_MIN {
        return BytesMut::with_capacity(length);
    }
    let mut buffer = BytesMut::with_capacity(length + PAGE_BYTES);
    let padding = to_usize(position).wrapping_sub(buffer.as_ptr().addr()) % PAGE_BYTES;
    buffer.put_bytes(0, padding);
    buffer.advance(padding);
    buffer
}

/// Returns the byte range `part` of the concatenation of `pieces`.
fn slices(pieces: &[Bytes], part: Range<usize>) -> Vec<IoSlice<'_>> {
    let mut piece_start = 0;
    let mut slices = Vec::with_capacity(pieces.len());
    for piece in pieces {
        let index_in_piece =
            |position: usize| position.clamp(piece_start, piece_start + piece.len()) - piece_start;
        slices.push(IoSlice::new(&piece[index_in_piece(part.start)..index_in_piece(part.end)]));
        piece_start += piece.len();
    }
    slices.retain(|slice| !slice.is_empty());
    slices
}

/// A file with bytes that may not be on disk yet.
#[derive(Debug)]
pub(crate) struct WriteFile {
    pub(crate) file: Box<dyn DiskFile>,
    pub(crate) path: PathBuf,
    pub(crate) writeback: Writeback,
    files: OpenFiles,
}

impl WriteFile {
    /// Writes `pieces` at position `at` and returns the position after the last byte written. With
    /// [`WriteScope::Pages`], a partial last page may be left unwritten.
    ///
    /// The whole pages of a large write bypass the page cache. Going through the cache would copy
    /// them into cold memory and evict data that readers need.
    pub(crate) fn write(
        &mut self,
        pieces: &[Bytes],
        at: u64,
        scope: WriteScope,
    ) -> io::Result<u64> {
        let length: usize = pieces.iter().map(Bytes::len).sum();
        // The head extends to the first page boundary, and whole pages follow it.
        let head_bytes = to_usize(at.next_multiple_of(PAGE) - at).min(length);
        let whole_page_bytes = (length - head_bytes) - (length - head_bytes) % PAGE_BYTES;
        if whole_page_bytes < DIRECT_BYTES_MIN {
            self.file.write_all_vectored_at(&slices(pieces, 0..length), at)?;
            self.writeback.advance(&*self.file, at + to_u64(length));
            return Ok(at + to_u64(length));
        }

        self.file.write_all_vectored_at(&slices(pieces, 0..head_bytes), at)?;
        let pages_start = at + to_u64(head_bytes);
        let pages_end = at + to_u64(head_bytes + whole_page_bytes);
        self.files.with_buffer(|buffer| {
            let middle = slices(pieces, head_bytes..head_bytes + whole_page_bytes);
            self.file.write_pages(&buffer.gather(&middle), pages_start)
        })?;
        self.writeback = Writeback::starting_at(pages_end);

        if scope == WriteScope::Pages {
            return Ok(pages_end);
        }
        self.file.write_all_vectored_at(
            &slices(pieces, head_bytes + whole_page_bytes..length),
            pages_end,
        )?;
        Ok(at + to_u64(length))
    }

    /// Whether the limit of open writers is exceeded, so that this file must be closed.
    pub(crate) fn exceeds_writer_limit(&self) -> bool {
        self.files.writers() > self.files.shared.writers_max
    }
}

impl Drop for WriteFile {
    fn drop(&mut self) {
        let writers_before = self.files.shared.writers.fetch_sub(1, Ordering::Relaxed);
        if writers_before == 1 {
            self.files.shared.buffers.lock().clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use quipu_disk::{Faults, FaultyDisk};

    use super::*;

    /// A slice that is not aligned would silently fall back to the page cache.
    #[test]
    fn large_batches_are_written_in_place_and_every_slice_is_aligned() {
        let mut batches = Vec::new();
        let mut expected = Vec::new();
        for length in [100, 40_000, 70_001, 5, 9_000, 32_768, 44_734] {
            let mut batch = buffer_for(to_u64(expected.len()), length);
            batch.extend((0..251).cycle().skip(expected.len()).take(length));
            expected.extend_from_slice(&batch);
            batches.push(batch.freeze());
        }
        for part in [0..expected.len(), PAGE_BYTES..20 * PAGE_BYTES] {
            let pieces = slices(&batches, part.clone());
            let mut buffer = PageBuffer::default();
            let mut written = Vec::new();
            for slice in buffer.gather(&pieces) {
                assert_eq!((slice.as_ptr().addr() % PAGE_BYTES, slice.len() % PAGE_BYTES), (0, 0));
                written.extend_from_slice(&slice);
            }
            assert_eq!(written, expected[part]);
            assert!(buffer.as_slice().len() < written.len() / 5, "only the ends are copied");
        }
    }

    #[test]
    fn files_stay_open_up_to_the_bound_and_close_when_dropped() {
        let disk: Arc<dyn Disk> = Arc::new(FaultyDisk::new(1, Faults::default()));
        disk.create_dir_all(Path::new("/d")).unwrap();
        let files = OpenFiles::default();
        let mut made: Vec<SegmentFile> = (0..READ_HANDLES_MAX + 50)
            .map(|n| {
                let path = PathBuf::from(format!("/d/{n}"));
                disk.open(&path, OpenMode::CreateNew).unwrap();
                SegmentFile::new(Arc::clone(&disk), path, files.clone())
            })
            .collect();
        for file in &made {
            file.open().unwrap();
            made[0].open().unwrap();
        }
        assert_eq!(files.reads().open.len(), READ_HANDLES_MAX);
        assert!(files.reads().find(made[0].id).is_some(), "the most recently used file stays open");
        assert!(
            files.reads().find(made[1].id).is_none(),
            "the least recently used file is closed first"
        );
        made.clear();
        assert_eq!(files.reads().open.len(), 0);
    }
}
