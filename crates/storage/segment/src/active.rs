//! The active segment.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use quipu_types::record::BatchHeader;
use quipu_types::{Offset, TimestampMs};

use crate::batches::Batches;
use crate::error::{Corruption, Defect, FileFailure, ScanError};
use crate::index::{BatchPlacement, SparseIndex};
use crate::open_files::SegmentFile;
use crate::scan;
use crate::window::{READ_AHEAD_BYTES, Window, to_u64, to_usize};

/// Maximum bytes per log that stay cached in memory after they have been written.
const CACHED_BYTES_MAX: usize = 8 << 20;

/// The active segment: a file and an in-memory tail. The tail holds the most recently written
/// batches, followed by the batches that are not written yet. Reads near the end of the log
/// therefore need no disk access.
///
/// The single writer holds the lock only for the duration of a push. Readers hold it during
/// lookups, never while reading the file.
#[derive(Debug)]
pub(crate) struct Active {
    pub(crate) base: Offset,
    pub(crate) file: Arc<SegmentFile>,
    /// The distance between two index entries, in bytes.
    pub(crate) index_interval: u64,
    state: RwLock<State>,
    /// Held by the thread that indexes the data that was already in the file at open. Other threads
    /// wait for that scan to finish.
    scanning: Mutex<()>,
}

#[derive(Debug)]
pub(crate) struct State {
    /// The next offset to append.
    pub(crate) next: Offset,
    /// Bytes in the file plus bytes waiting to be written.
    pub(crate) bytes: u64,
    /// Bytes of the batches that are completely in the file.
    pub(crate) file_bytes: u64,
    /// Bytes in the file, which may end with a partial batch.
    pub(crate) written_bytes: u64,
    /// The index of everything except `unscanned`.
    pub(crate) index: SparseIndex,
    /// The data that was in the file at open and is not indexed yet. Indexing is lazy, so
    /// partitions that are never read add nothing to startup time.
    unscanned: Option<Unscanned>,
    /// The most recent batches, in order: first the written ones that are still cached, then the
    /// unwritten ones.
    tail: VecDeque<TailBatch>,
    /// The number of batches at the end of the tail that are not completely written.
    unwritten_batches: usize,
    /// Bytes of the tail that are already written but still cached.
    cached_bytes: usize,
}

/// The part of the file that already existed when the log was opened.
#[derive(Clone, Copy, Debug)]
struct Unscanned {
    bytes: u64,
    next: Offset,
}

/// A stored batch in memory.
#[derive(Clone, Debug)]
pub(crate) struct TailBatch {
    pub(crate) base: Offset,
    pub(crate) next: Offset,
    pub(crate) bytes: Bytes,
}

/// The bytes of the tail that are not in the file yet.
pub(crate) struct Unwritten {
    pub(crate) pieces: Vec<Bytes>,
    /// The file position of the first piece.
    pub(crate) position: u64,
}

/// Where to read in the file, and how far.
pub(crate) struct FileRun {
    pub(crate) position: u64,
    /// The offset of the batch at `position`.
    pub(crate) offset: Offset,
    pub(crate) end: u64,
    /// The index without its entries, that is, only the offset range of each leader epoch.
    pub(crate) epochs: SparseIndex,
}

impl Active {
    /// An empty segment.
    pub(crate) fn empty(base: Offset, file: SegmentFile, index_interval: u64) -> Self {
        Self::recovered(base, file, index_interval, 0, base)
    }

    /// A segment whose file is `bytes` long and whose next offset is `next`.
    pub(crate) fn recovered(
        base: Offset,
        file: SegmentFile,
        index_interval: u64,
        bytes: u64,
        next: Offset,
    ) -> Self {
        let state = State {
            next,
            bytes,
            file_bytes: bytes,
            written_bytes: bytes,
            index: SparseIndex::default(),
            unscanned: (bytes > 0).then_some(Unscanned { bytes, next }),
            tail: VecDeque::new(),
            unwritten_batches: 0,
            cached_bytes: 0,
        };
        let file = Arc::new(file);
        Self { base, file, index_interval, state: RwLock::new(state), scanning: Mutex::new(()) }
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, State> {
        self.state.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write()
    }

    /// Adds a stored batch to the tail.
    pub(crate) fn push(&self, placement: BatchPlacement, next: Offset, bytes: Bytes) {
        let mut state = self.write();
        assert_eq!(placement.offset, state.next, "batches are appended without a gap");
        assert_eq!(placement.position, state.bytes, "batches are stored contiguously");

        state.index.push(placement, self.index_interval);
        state.next = next;
        state.bytes += to_u64(bytes.len());
        state.tail.push_back(TailBatch { base: placement.offset, next, bytes });
        state.unwritten_batches += 1;
    }

    pub(crate) fn unwritten(&self) -> Unwritten {
        let state = self.read();
        let mut pieces: Vec<Bytes> =
            state.tail.range(state.cached_batches()..).map(|batch| batch.bytes.clone()).collect();
        if let Some(first) = pieces.first_mut() {
            // The previous write may have ended within this batch.
            first.advance(to_usize(state.written_bytes - state.file_bytes));
        }
        Unwritten { pieces, position: state.written_bytes }
    }

    /// Records that the file is written up to `end`. The most recent batches stay cached as far as
    /// the memory limits allow.
    pub(crate) fn mark_written(&self, end: u64) {
        let mut state = self.write();
        let files = self.file.files();
        state.written_bytes = end;

        while state.unwritten_batches > 0 {
            let length = state.tail[state.cached_batches()].bytes.len();
            if state.file_bytes + to_u64(length) > end {
                break;
            }
            state.file_bytes += to_u64(length);
            state.unwritten_batches -= 1;
            state.cached_bytes += length;
            files.add_cached_bytes(length);
        }

        while state.cached_bytes > CACHED_BYTES_MAX
            || (state.cached_bytes > 0 && files.is_cache_over_limit())
        {
            let freed_bytes = state.tail.pop_front().map_or(0, |batch| batch.bytes.len());
            state.cached_bytes -= freed_bytes;
            files.release_cached_bytes(freed_bytes);
        }
    }

    /// Drops the cached batches that are already in the file.
    pub(crate) fn drop_cached_tail(&self) {
        let mut state = self.write();
        let cached_batches = state.cached_batches();
        state.tail.drain(..cached_batches);
        self.file.files().release_cached_bytes(state.cached_bytes);
        state.cached_bytes = 0;
    }

    /// Reads batches from the tail if the next batch is there, and otherwise returns the range of
    /// the file to read. The check and the read happen under one lock, because batches can move
    /// from the tail to the file at any time.
    pub(crate) fn read_tail_or_locate(
        &self,
        out: &mut Batches,
    ) -> Result<Option<FileRun>, ScanError> {
        self.index_up_to(out.next)?;
        let state = self.read();
        if out.next < state.tail_start() {
            let entry = state.index.floor(out.next);
            return Ok(entry.map(|entry| state.run(entry.position, entry.offset)));
        }
        state.read_tail(out);
        Ok(None)
    }

    /// Reads batches from the tail, if the next batch is in it.
    pub(crate) fn read_tail(&self, out: &mut Batches) {
        let state = self.read();
        if out.next >= state.tail_start() {
            state.read_tail(out);
        }
    }

    /// Makes sure that the index covers an offset.
    pub(crate) fn index_up_to(&self, offset: Offset) -> Result<(), ScanError> {
        let is_indexed = self.read().unscanned.is_none_or(|unscanned| offset >= unscanned.next);
        if is_indexed {
            return Ok(());
        }

        let _guard = self.scanning.lock();
        // Another thread may have finished the scan while this one waited.
        let Some(unscanned) = self.read().unscanned else { return Ok(()) };
        let mut index = self.scan(unscanned)?;

        let mut state = self.write();
        index.extend(&state.index);
        state.index = index;
        state.unscanned = None;
        Ok(())
    }

    fn scan(&self, unscanned: Unscanned) -> Result<SparseIndex, ScanError> {
        let path = self.file.path();
        let open = self.file.open().map_err(|error| FileFailure::new("open", path, error))?;
        let mut window = Window::new(&*open.file, path, unscanned.bytes, READ_AHEAD_BYTES);
        let (index, next) = scan::index_all(&mut window, self.base, self.index_interval)?;
        if next != unscanned.next {
            let defect = Defect::Mismatch {
                field: "end offset",
                expected: unscanned.next.get(),
                found: next.get(),
            };
            return Err(Corruption::at_byte(path, unscanned.bytes, defect).into());
        }
        Ok(index)
    }
}

impl Drop for Active {
    fn drop(&mut self) {
        self.file.files().release_cached_bytes(self.read().cached_bytes);
    }
}

impl State {
    /// The largest timestamp; `None` while the data found in the file at open has not been scanned.
    pub(crate) fn max_timestamp(&self) -> Option<TimestampMs> {
        if self.unscanned.is_some() { None } else { self.index.max_timestamp }
    }

    /// The first offset that is in memory.
    pub(crate) fn tail_start(&self) -> Offset {
        self.tail.front().map_or(self.next, |batch| batch.base)
    }

    /// The number of batches at the start of the tail that are completely written.
    fn cached_batches(&self) -> usize {
        self.tail.len() - self.unwritten_batches
    }

    /// The batches of the tail, starting with the one that contains `from`.
    pub(crate) fn tail_from(&self, from: Offset) -> impl Iterator<Item = &TailBatch> {
        let start = self.tail.partition_point(|batch| batch.next <= from);
        self.tail.range(start..)
    }

    fn read_tail(&self, out: &mut Batches) {
        for batch in self.tail_from(out.next) {
            if batch.base >= out.until {
                break;
            }
            if !out.fits(batch.bytes.len()) {
                out.too_large = BatchHeader::decode(&batch.bytes);
                break;
            }
            out.push(batch.bytes.clone(), batch.next);
        }
    }

    /// The range of the file that starts at an index entry.
    pub(crate) fn run(&self, position: u64, offset: Offset) -> FileRun {
        let epochs = SparseIndex { epochs: self.index.epochs.clone(), ..SparseIndex::default() };
        FileRun { position, offset, end: self.file_bytes, epochs }
    }
}
