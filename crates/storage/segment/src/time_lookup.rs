//! Finds the first record that is not older than a timestamp.

use std::ops::Range;

use quipu_disk::DiskFile;
use quipu_types::record::ValidatedBatch;
use quipu_types::{Offset, TimestampMs};

use crate::active::{Active, TailBatch};
use crate::contents::plain;
use crate::error::{Corruption, Defect, FileFailure, ReadError};
use crate::index::{IndexEntry, SparseIndex};
use crate::scan;
use crate::sealed::Sealed;
use crate::window::{READ_AHEAD_BYTES, Window};

/// The offset and the timestamp of the matching record, if there is one.
type Hit = Option<(Offset, TimestampMs)>;

/// The search criteria.
#[derive(Clone, Copy)]
pub(crate) struct Query {
    pub(crate) timestamp_min: TimestampMs,
    pub(crate) from: Offset,
    pub(crate) until: Offset,
}

/// Searches a sealed segment.
pub(crate) fn in_sealed(
    sealed: &Sealed,
    timestamp_min: TimestampMs,
    from: Offset,
    until: Offset,
) -> Result<Hit, ReadError> {
    if sealed.max_timestamp.is_some_and(|max| max < timestamp_min) {
        return Ok(None);
    }

    let (open, index) = sealed.open()?;
    let Some(start) = start_entry(&index, timestamp_min, from) else { return Ok(None) };
    let mut window = Window::new(&*open.file, sealed.file.path(), sealed.bytes, READ_AHEAD_BYTES);
    in_file(&mut window, start, &index, Query { timestamp_min, from, until })
}

/// Searches the file of the active segment, then its tail.
pub(crate) fn in_active(
    active: &Active,
    timestamp_min: TimestampMs,
    from: Offset,
    until: Offset,
) -> Result<Hit, ReadError> {
    active.index_up_to(from)?;
    let query = Query { timestamp_min, from, until };

    // Get the range of the file and the tail under one lock, because batches can move from the tail
    // to the file at any time.
    let (run, tail) = {
        let state = active.read();
        if state.index.max_timestamp.is_none_or(|max| max < timestamp_min) {
            return Ok(None);
        }
        let start = start_entry(&state.index, timestamp_min, from)
            .filter(|start| start.position < state.file_bytes);
        let run = start.map(|start| (start, state.run(start.position, start.offset)));
        let tail: Vec<TailBatch> = state.tail_from(from).cloned().collect();
        (run, tail)
    };

    if let Some((start, run)) = run {
        let path = active.file.path();
        let open = active.file.open().map_err(|error| FileFailure::new("open", path, error))?;
        let file: &dyn DiskFile = &*open.file;
        let mut window = Window::new(file, path, run.end, READ_AHEAD_BYTES);
        let hit = in_file(&mut window, start, &run.epochs, query)?;
        if hit.is_some() {
            return Ok(hit);
        }
    }

    for TailBatch { base, bytes, .. } in tail {
        let batch = ValidatedBatch::parse(bytes).map_err(|error| {
            Corruption::at_offset(active.file.path(), base, Defect::Header(error))
        })?;
        let hit = in_batch(&batch, query);
        if hit.is_some() {
            return Ok(hit);
        }
    }
    Ok(None)
}

/// The index entry to start from. Everything before it is too old or below `from`.
fn start_entry(
    index: &SparseIndex,
    timestamp_min: TimestampMs,
    from: Offset,
) -> Option<IndexEntry> {
    let by_time = index.floor_of_time(timestamp_min);
    by_time.into_iter().chain(index.floor(from)).max_by_key(|entry| entry.position)
}

fn in_file(
    window: &mut Window<'_>,
    start: IndexEntry,
    epochs: &SparseIndex,
    query: Query,
) -> Result<Hit, ReadError> {
    let mut position = start.position;
    let mut offset = start.offset;
    while position < window.end() && offset < query.until {
        let found = scan::find(window, position, offset)?;
        if found.header.max_timestamp >= query.timestamp_min && found.next > query.from {
            let hit = in_batch(&scan::read_validated(window, &found, epochs)?, query);
            if hit.is_some() {
                return Ok(hit);
            }
        }
        position = found.end();
        offset = found.next;
    }
    Ok(None)
}

/// The first matching record of a batch.
pub(crate) fn in_batch(batch: &ValidatedBatch, query: Query) -> Hit {
    if batch.header().max_timestamp < query.timestamp_min {
        return None;
    }
    let times = record_times(batch, &(query.from..query.until));
    times.into_iter().find(|(_, time)| *time >= query.timestamp_min)
}

/// The largest timestamp that [`in_batch`] can find in these batches and offsets.
pub(crate) fn max_timestamp(
    batches: &[ValidatedBatch],
    offsets: &Range<Offset>,
) -> Option<TimestampMs> {
    // Timestamps usually rise, so only the last batch needs to be decoded.
    let mut max = None;
    for batch in batches.iter().rev() {
        let bound = batch.header().max_timestamp;
        if Some(bound) > max {
            let times = record_times(batch, offsets).into_iter().map(|(_, time)| time.min(bound));
            max = max.max(times.max());
        }
    }
    max
}

/// The offset and timestamp of each record from `offsets.start` on, if the batch overlaps
/// `offsets`. A batch whose records cannot be decoded counts as one record.
fn record_times(batch: &ValidatedBatch, offsets: &Range<Offset>) -> Vec<(Offset, TimestampMs)> {
    let header = batch.header();
    let is_outside = header.end_offset() <= offsets.start || header.base_offset >= offsets.end;
    // The time of a marker is the leader's, and says nothing about the records around it.
    if is_outside || header.is_control() {
        return Vec::new();
    }

    let Some(section) = plain(batch) else {
        return vec![(header.base_offset.max(offsets.start), header.max_timestamp)];
    };
    // A record that cannot be decoded has no timestamp.
    let records = batch.records_of(section).flatten();
    let times = records.map(|(offset, record)| (offset, record.timestamp));
    times.filter(|(offset, _)| *offset >= offsets.start).collect()
}
