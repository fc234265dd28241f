//! Reading committed batches. Never waits for the writer.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quipu_disk::DiskFile;
use quipu_types::record::{BatchHeader, HEADER_BYTES};
use quipu_types::{Offset, TimestampMs, limits};

use crate::active::Active;
use crate::batches::Batches;
use crate::comparison::without_trimmed;
use crate::error::{Corruption, Defect, FileFailure, ReadError};
use crate::index::SparseIndex;
use crate::scan;
use crate::sealed::Sealed;
use crate::time_lookup;
use crate::view::{Segment, Shared, View};
use crate::window::{Window, to_usize};

/// Size of each read when computing a checksum.
const CHECKSUM_BYTES: usize = 1 << 20;

/// Reads a log. Clones share the view; calls block on the disk, never on the writer.
///
/// A segment may be removed while it is being read. Batches that were already read remain valid,
/// and further reads of that segment fail with [`ReadError::OutOfRange`].
#[derive(Clone, Debug)]
pub struct SegmentReader {
    shared: Arc<Shared>,
}

impl SegmentReader {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    /// Reads whole stored batches with offsets in `[from, until)`; the first one contains `from`.
    ///
    /// - Returns at least one batch if `from < until`, even if it exceeds `bytes_max`, and none
    ///   otherwise.
    /// - The caller may request only appended data: `until` must not exceed the end of the log.
    /// - Every batch is verified against its checksum, its offset and its leader epoch.
    ///
    /// # Errors
    /// [`ReadError`]. If a batch after the first is damaged, the batches before it are returned,
    /// and the error is reported by the read that starts at the damaged batch.
    pub fn read(
        &self,
        from: Offset,
        until: Offset,
        bytes_max: usize,
    ) -> Result<Vec<Bytes>, ReadError> {
        self.gather(Batches::new(from, until, bytes_max.min(limits::FETCH_RESPONSE_BYTES_MAX)))
    }

    /// Like [`Self::read`], but returns nothing if the first batch exceeds `bytes_max`. Little more
    /// than its header is read in that case.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn read_within(
        &self,
        from: Offset,
        until: Offset,
        bytes_max: usize,
    ) -> Result<Vec<Bytes>, ReadError> {
        self.gather(Batches::within(from, until, bytes_max.min(limits::FETCH_RESPONSE_BYTES_MAX)))
    }

    /// Reads only the header of the batch that contains `offset`. Its checksum is not verified.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn header_at(&self, offset: Offset) -> Result<BatchHeader, ReadError> {
        // No batch fits in 0 bytes, so the read stops at the first header and keeps that header.
        let mut out = Batches::within(offset, offset.plus(1), 0);
        self.read_segment(&mut out)?;
        out.too_large.ok_or_else(|| self.out_of_range(offset))
    }

    fn gather(&self, mut out: Batches) -> Result<Vec<Bytes>, ReadError> {
        let from = out.next;
        while !out.is_done() {
            let next_before = out.next;
            match self.read_segment(&mut out) {
                Ok(()) if out.next > next_before => {}
                Ok(()) => break,
                // The next read starts at the failed batch, and reports the error.
                Err(_) if !out.is_empty() => break,
                Err(error) => return Err(error),
            }
        }

        if out.is_empty() && from < out.until && !out.is_full() {
            return Err(self.out_of_range(from));
        }
        Ok(out.finish())
    }

    /// Like [`Self::read`], but only from memory. Returns `None` if a disk read would be needed.
    /// Never blocks.
    #[must_use]
    pub fn read_in_memory(
        &self,
        from: Offset,
        until: Offset,
        bytes_max: usize,
    ) -> Option<Vec<Bytes>> {
        let bytes_max = bytes_max.min(limits::FETCH_RESPONSE_BYTES_MAX);
        let mut out = Batches::new(from, until, bytes_max);
        self.shared.view.load().active.read_tail(&mut out);
        if out.is_empty() { None } else { Some(out.finish()) }
    }

    /// Reads from the segment that contains the next offset.
    fn read_segment(&self, out: &mut Batches) -> Result<(), ReadError> {
        let segment = self.shared.view.load().locate(out.next);
        match segment {
            None => Err(self.out_of_range(out.next)),
            Some(Segment::Active(active)) => read_active(&active, out),
            Some(Segment::Sealed(sealed)) => {
                let result = read_sealed(&sealed, out);
                if out.next == sealed.next
                    && quipu_failpoint::is_planted("plant.fetch.skips-at-boundary")
                {
                    out.forget_last();
                }
                result.map_err(|error| self.map_read_error(error, out.next))
            }
        }
    }

    /// Reports a missing file as an out-of-range offset if its segment was removed concurrently,
    /// because that is not a disk failure.
    fn map_read_error(&self, error: ReadError, from: Offset) -> ReadError {
        if let ReadError::Io(failure) = &error
            && failure.source.kind() == std::io::ErrorKind::NotFound
            && from < self.shared.view.load().start()
        {
            return self.out_of_range(from);
        }
        error
    }

    fn out_of_range(&self, from: Offset) -> ReadError {
        let view = self.shared.view.load();
        ReadError::OutOfRange { from, start: view.start(), end: view.active.read().next }
    }

    /// The error for a defect that the caller has found in the batch at `offset`. It is
    /// [`ReadError::OutOfRange`] if the batch's segment was removed in the meantime.
    #[must_use]
    pub fn corruption_at(&self, offset: Offset, defect: Defect) -> ReadError {
        let file = match self.view().locate(offset) {
            Some(Segment::Sealed(sealed)) => Arc::clone(&sealed.file),
            Some(Segment::Active(active)) => Arc::clone(&active.file),
            None => return self.out_of_range(offset),
        };
        Corruption::at_offset(file.path(), offset, defect).into()
    }

    /// Returns the offset and the timestamp of the first record in `[from, until)` whose timestamp
    /// is at least `timestamp`, or `None` if there is no such record.
    ///
    /// For a compressed batch that is too large to decompress, returns its first offset and its
    /// largest timestamp.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn offset_for_timestamp(
        &self,
        timestamp: TimestampMs,
        from: Offset,
        until: Offset,
    ) -> Result<Option<(Offset, TimestampMs)>, ReadError> {
        let mut from = from;
        while from < until {
            let segment = self.shared.view.load().locate(from);
            match segment {
                None => return Err(self.out_of_range(from)),
                Some(Segment::Active(active)) => {
                    return time_lookup::in_active(&active, timestamp, from, until);
                }
                Some(Segment::Sealed(sealed)) => {
                    let hit = time_lookup::in_sealed(&sealed, timestamp, from, until)
                        .map_err(|error| self.map_read_error(error, from))?;
                    if hit.is_some() {
                        return Ok(hit);
                    }
                    from = sealed.next;
                }
            }
        }
        Ok(None)
    }

    /// Like [`Self::offset_for_timestamp`], for the largest timestamp in `[from, until)`.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn offset_of_max_timestamp(
        &self,
        from: Offset,
        until: Offset,
    ) -> Result<Option<(Offset, TimestampMs)>, ReadError> {
        let mut best: Option<(Offset, TimestampMs)> = None;
        for extent in self.extents().into_iter().rev() {
            let mut from = from.max(extent.base);
            let until = until.min(extent.next);

            // The segment's largest timestamp may belong to a marker, or to a record that is
            // removed or out of range. A binary search finds the largest timestamp that counts. It
            // probes its two bounds first, because they usually decide the search.
            let mut low = best.map_or(0, |(_, time)| time.get());
            let mut high = extent.max_timestamp.map_or(i64::MAX, TimestampMs::get);
            let mut first_probes = [high, low].into_iter();
            while low <= high {
                let probe = first_probes.next().unwrap_or_else(|| low.midpoint(high));
                let found = self.offset_for_timestamp(TimestampMs::new(probe), from, until)?;
                best = found.or(best);
                match found {
                    Some((_, time)) if time.get() >= high => break,
                    Some((offset, time)) => {
                        from = offset;
                        low = time.get() + 1;
                    }
                    None => high = probe - 1,
                }
            }
        }
        Ok(best)
    }

    /// CRC32C over the stored bytes of the batches in `[from, until)`. Every replica computes the
    /// same value, whether or not it has erased the records before `from` yet.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn checksum(&self, from: Offset, until: Offset) -> Result<u32, ReadError> {
        let mut crc = 0;
        let mut offset = from;
        while offset < until {
            let batches = self.read(offset, until, CHECKSUM_BYTES)?;
            offset = batches.last().map_or(until, |last| end_of(last));
            for batch in batches {
                crc = crc32c::crc32c_append(crc, &without_trimmed(batch, from));
            }
        }
        Ok(crc)
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.shared
    }

    /// A snapshot of the current segments.
    pub(crate) fn view(&self) -> Arc<View> {
        self.shared.view.load_full()
    }

    /// Bytes of all segments.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.shared.size_bytes()
    }
}

/// The offset after the last record of a stored batch.
fn end_of(batch: &[u8]) -> Offset {
    BatchHeader::decode(batch).expect("a stored batch has a header").end_offset()
}

/// Where a run of batches begins in a file, and where the file ends.
struct Run<'a> {
    path: &'a Path,
    position: u64,
    offset: Offset,
    end: u64,
    index_interval: u64,
    epochs: &'a SparseIndex,
}

fn read_sealed(sealed: &Sealed, out: &mut Batches) -> Result<(), ReadError> {
    let (open, index) = sealed.open()?;
    let Some(entry) = index.floor(out.next) else { return Ok(()) };
    let run = Run {
        path: sealed.file.path(),
        position: entry.position,
        offset: entry.offset,
        end: sealed.bytes,
        index_interval: sealed.index_interval,
        epochs: &index,
    };
    read_run(&*open.file, &run, out)
}

fn read_active(active: &Active, out: &mut Batches) -> Result<(), ReadError> {
    let Some(file_run) = active.read_tail_or_locate(out)? else { return Ok(()) };
    let path = active.file.path();
    let open = active.file.open().map_err(|error| FileFailure::new("open", path, error))?;
    let run = Run {
        path,
        position: file_run.position,
        offset: file_run.offset,
        end: file_run.end,
        index_interval: active.index_interval,
        epochs: &file_run.epochs,
    };
    read_run(&*open.file, &run, out)
}

/// Reads batches from a file. One large read is enough, unless a batch extends beyond it.
fn read_run(file: &dyn DiskFile, run: &Run<'_>, out: &mut Batches) -> Result<(), ReadError> {
    let read_ahead_bytes = to_usize(
        out.remaining_bytes().saturating_add(run.index_interval).min(run.end - run.position),
    );

    // The batches before an error are returned to the caller too.
    let earlier_count = out.batches.len();
    let result = scan_run(file, run, read_ahead_bytes, out);
    out.release_sparse_buffer(earlier_count, read_ahead_bytes);
    result
}

/// Adds the batches of a run to `out`, as slices of the buffers that were read.
fn scan_run(
    file: &dyn DiskFile,
    run: &Run<'_>,
    read_ahead_bytes: usize,
    out: &mut Batches,
) -> Result<(), ReadError> {
    // If the first batch may exceed the size limit, initially read only as far as its header.
    let probe_bytes =
        to_usize(run.index_interval).saturating_add(HEADER_BYTES).min(read_ahead_bytes);
    let mut is_probing = out.may_return_nothing();
    let first_bytes = if is_probing { probe_bytes } else { read_ahead_bytes };
    let mut window = Window::new(file, run.path, run.end, first_bytes);

    let mut position = run.position;
    let mut offset = run.offset;
    while position < run.end && offset < out.until {
        let found = scan::find(&mut window, position, offset)?;
        if found.next > out.next {
            if !out.fits(found.length) {
                out.too_large = Some(found.header);
                break;
            }
            if is_probing {
                is_probing = false;
                window = Window::new(file, run.path, run.end, read_ahead_bytes);
            }
            let batch = scan::read_verified(&mut window, &found, run.epochs)?;
            out.push(batch, found.next);
        }
        position = found.end();
        offset = found.next;
    }
    Ok(())
}
