//! Finds the first record that is not older than a timestamp.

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

type Hit = Option<(Offset, TimestampMs)>;

/// The search criteria.
#[derive(Clone, Copy)]
struct Wanted {
    at: TimestampMs,
    from: Offset,
    until: Offset,
}

/// Searches a sealed segment.
pub(crate) fn in_sealed(
    sealed: &Sealed,
    at: TimestampMs,
    from: Offset,
    until: Offset,
) -> Result<Hit, ReadError> {
    if sealed.max_timestamp.is_some_and(|max| max < at) {
        return Ok(None);
    }

    let (open, index) = sealed.open()?;
    let Some(start) = start(&index, at, from) else { return Ok(None) };
    let mut window = Window::new(&*open.file, sealed.file.path(), sealed.bytes, READ_AHEAD_BYTES);
    in_file(&mut window, start, &index, Wanted { at, from, until })
}

/// Searches the file of the active segment, then its tail.
pub(crate) fn in_active(
    active: &Active,
    at: TimestampMs,
    from: Offset,
    until: Offset,
) -> Result<Hit, ReadError> {
    active.index_up_to(from)?;
    let wanted = Wanted { at, from, until };
    let (run, tail) = {
        let state = active.read();
        if state.index.max_timestamp.is_none_or(|max| max < at) {
            return Ok(None);
        }
        let start = start(&state.index, at, from).filter(|start| start.position < state.file_bytes);
        let run = start.map(|start| (start, state.run(start.position, start.offset)));
        let tail: Vec<TailBatch> = state.tail_from(from).cloned().collect();
        (run, tail)
    };

    if let Some((start, run)) = run {
        let path = active.file.path();
        let open = active.file.open().map_err(|error| FileFailure::new("open", path, error))?;
        let file: &dyn DiskFile = &*open.file;
        let mut window = Window::new(file, path, run.end, READ_AHEAD_BYTES);
        let found = in_file(&mut window, start, &run.epochs, wanted)?;
        if found.is_some() {
            return Ok(found);
        }
    }

    for TailBatch { base, bytes, .. } in tail {
        let batch = ValidatedBatch::parse(bytes).map_err(|error| {
            Corruption::at_offset(active.file.path(), base, Defect::Header(error))
        })?;
        let found = in_batch(batch, wanted);
        if found.is_some() {
            return Ok(found);
        }
    }
    Ok(None)
}

/// The index entry to start from. Everything before it is too old or below `from`.
fn start(index: &SparseIndex, at: TimestampMs, from: Offset) -> Option<IndexEntry> {
    let by_time = index.floor_of_time(at);
    by_time.into_iter().chain(index.floor(from)).max_by_key(|entry| entry.position)
}

fn in_file(
    window: &mut Window<'_>,
    start: IndexEntry,
    epochs: &SparseIndex,
    wanted: Wanted,
) -> Result<Hit, ReadError> {
    let mut position = start.position;
    let mut offset = start.offset;
    while position < window.end() && offset < wanted.until {
        let found = scan::find(window, position, offset)?;
        if found.header.max_timestamp >= wanted.at && found.next > wanted.from {
            let hit = in_batch(scan::read_validated(window, &found, epochs)?, wanted);
            if hit.is_some() {
                return Ok(hit);
            }
        }
        position = found.end();
        offset = found.next;
    }
    Ok(None)
}

/// The first matching record of a batch. A batch whose records cannot be decoded counts as one
/// record.
fn in_batch(batch: ValidatedBatch, wanted: Wanted) -> Hit {
    let header = *batch.header();
    let end = header.end_offset();
    if header.max_timestamp < wanted.at || end <= wanted.from || header.base_offset >= wanted.until
    {
        return None;
    }

    match plain(&batch) {
        // The time of a marker is the leader's, and says nothing about the records around it.
        _ if header.is_control() => None,
        None => Some((header.base_offset.max(wanted.from), header.max_timestamp)),
        Some(section) => {
            batch.records_of(section).filter_map(Result::ok).find_map(|(offset, record)| {
                let is_wanted = offset >= wanted.from && record.timestamp >= wanted.at;
                is_wanted.then_some((offset, record.timestamp))
            })
        }
    }
}
