//! The active segment.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use quipu_types::record::BatchHeader;
use quipu_types::{Offset, TimestampMs};

use crate::batches::Batches;
use crate::error::{Corruption, Defect, FileFailure, ScanError};
use crate::index::{SparseIndex, StoredPlace};
use crate::open_files::SegmentFile;
use crate::scan;
use crate::window::{READ_AHEAD_BYTES, Window, to_usize, widen};

/// Maximum bytes per log that stay cached in memory after they have been written.
const KEPT_BYTES_MAX: usize = 8 << 20;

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
    pub(crate) interval: u64,
    state: RwLock<State>,
    /// Held by the thread that indexes the data that was already in the file at open. Other threads
    /// wait for that scan to finish.
    scanning: Mutex<()>,
}

#[derive(Debug)]
pub(crate) struct State {
    pub(crate) next: Offset,
    /// Bytes in the file plus bytes waiting to be written.
    pub(crate) bytes: u64,
    /// Bytes of the batches that are completely in the file.
    pub(crate) file_bytes: u64,
    /// Bytes in the file, which may end with a partial batch.
    pub(crate) written: u64,
    /// The index of everything except `unscanned`.
    pub(crate) index: SparseIndex,
    /// The data that was in the file at open and is not indexed yet. Indexing is lazy, so
    /// partitions that are never read add nothing to startup time.
    unscanned: Option<Unscanned>,
    /// The most recent batches, in order: first the written ones that are still cached, then the
    /// unwritten ones.
    tail: VecDeque<TailBatch>,
    /// The number of batches at the end of the tail that are not completely written.
    waiting: usize,
    /// Bytes of the tail that are already written but still cached.
    kept: usize,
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
    pub(crate) fn empty(base: Offset, file: SegmentFile, interval: u64) -> Self {
        Self::recovered(base, file, interval, 0, base)
    }

    /// A segment whose file is `bytes` long and whose next offset is `next`.
    pub(crate) fn recovered(
        base: Offset,
        file: SegmentFile,
        interval: u64,
        bytes: u64,
        next: Offset,
    ) -> Self {
        let state = State {
            next,
            bytes,
            file_bytes: bytes,
            written: bytes,
            index: SparseIndex::default(),
            unscanned: (bytes > 0).then_some(Unscanned { bytes, next }),
            tail: VecDeque::new(),
            waiting: 0,
            kept: 0,
        };
        let file = Arc::new(file);
        Self { base, file, interval, state: RwLock::new(state), scanning: Mutex::new(()) }
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, State> {
        self.state.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write()
    }

    /// Adds a stored batch to the tail.
    pub(crate) fn push(&self, place: StoredPlace, next: Offset, bytes: Bytes) {
        let mut state = self.write();
        assert_eq!(place.offset, state.next, "batches are appended without a gap");
        assert_eq!(place.position, state.bytes, "batches are stored contiguously");

        state.index.push(place, self.interval);
        state.next = next;
        state.bytes += widen(bytes.len());
        state.tail.push_back(TailBatch { base: place.offset, next, bytes });
        state.waiting += 1;
    }

    /// The unwritten bytes, in order, and the file position at which they belong.
    pub(crate) fn waiting(&self) -> (Vec<Bytes>, u64) {
        let state = self.read();
        let waiting = state.tail.range(state.tail.len() - state.waiting..);
        let mut waiting: Vec<Bytes> = waiting.map(|batch| batch.bytes.clone()).collect();
        if let Some(first) = waiting.first_mut() {
            let _ = first.split_to(to_usize(state.written - state.file_bytes));
        }
        (waiting, state.written)
    }

    /// Records that the file is written up to `end`. The most recent batches stay cached as far as
    /// the memory limits allow.
    pub(crate) fn is_written(&self, end: u64) {
        let mut state = self.write();
        let files = self.file.files();
        state.written = end;

        while state.waiting > 0 {
            let length = state.tail[state.tail.len() - state.waiting].bytes.len();
            if state.file_bytes + widen(length) > end {
                break;
            }
            state.file_bytes += widen(length);
            state.waiting -= 1;
            state.kept += length;
            files.take_kept(length);
        }

        while state.kept > KEPT_BYTES_MAX || (state.kept > 0 && files.is_cache_over_limit()) {
            let freed = state.tail.pop_front().map_or(0, |batch| batch.bytes.len());
            state.kept -= freed;
            files.give_kept(freed);
        }
    }

    /// Drops the cached batches that are already in the file.
    pub(crate) fn drop_cached_tail(&self) {
        let mut state = self.write();
        let kept = state.tail.len() - state.waiting;
        state.tail.drain(..kept);
        self.file.files().give_kept(std::mem::take(&mut state.kept));
    }

    /// Reads batches from the tail if the next batch is there, and otherwise returns the range of
    /// the file to read. The check and the read happen under one lock, because batches can move
    /// from the tail to the file at any time.
    pub(crate) fn take_tail_or_find(
        &self,
        out: &mut Batches,
    ) -> Result<Option<FileRun>, ScanError> {
        self.index_up_to(out.next)?;
        let state = self.read();
        if out.next < state.tail_start() {
            let entry = state.index.floor(out.next);
            return Ok(entry.map(|entry| state.run(entry.position, entry.offset)));
        }
        state.take_tail(out);
        Ok(None)
    }

    /// Reads batches from the tail, if the next batch is in it.
    pub(crate) fn take_tail(&self, out: &mut Batches) {
        let state = self.read();
        if out.next >= state.tail_start() {
            state.take_tail(out);
        }
    }

    /// Makes sure that the index covers an offset.
    pub(crate) fn index_up_to(&self, offset: Offset) -> Result<(), ScanError> {
        let is_covered = |state: &State| state.unscanned.is_none_or(|part| offset >= part.next);
        if is_covered(&self.read()) {
            return Ok(());
        }

        let _guard = self.scanning.lock();
        let Some(part) = self.read().unscanned else { return Ok(()) };
        let mut index = self.scan(part)?;

        let mut state = self.write();
        index.extend(&state.index);
        state.index = index;
        state.unscanned = None;
        Ok(())
    }

    fn scan(&self, part: Unscanned) -> Result<SparseIndex, ScanError> {
        let path = self.file.path();
        let open = self.file.open().map_err(|error| FileFailure::new("open", path, error))?;
        let mut window = Window::new(&*open.file, path, part.bytes, READ_AHEAD_BYTES);
        let (index, next) = scan::index_all(&mut window, self.base, self.interval)?;
        if next != part.next {
            let defect = Defect::Mismatch {
                field: "end offset",
                expected: part.next.get(),
                found: next.get(),
            };
            return Err(Corruption::at_byte(path, part.bytes, defect).into());
        }
        Ok(index)
    }
}

impl Drop for Active {
    fn drop(&mut self) {
        self.file.files().give_kept(self.read().kept);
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

    /// The batches of the tail, starting with the one that contains `from`.
    pub(crate) fn tail_from(&self, from: Offset) -> impl Iterator<Item = &TailBatch> {
        let start = self.tail.partition_point(|batch| batch.next <= from);
        self.tail.range(start..)
    }

    fn take_tail(&self, out: &mut Batches) {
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
