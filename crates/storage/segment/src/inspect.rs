//! Read-only inspection of a log's files.

use std::collections::BTreeMap;
use std::path::Path;

use quipu_disk::{Disk, OpenMode};
use quipu_types::Offset;

use crate::error::{Corruption, Defect, FileFailure, ScanError};
use crate::file_name::{self, Kind};
use crate::index::SparseIndex;
use crate::prefix::pending_merge;
use crate::scan::{self, LocatedBatch};
use crate::window::{READ_AHEAD_BYTES, Window};

/// How much of each batch an inspection verifies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InspectDepth {
    Headers,
    /// The headers and the checksums, for which every byte is read.
    Checksums,
}

/// The contents of a log's files, according to the batch headers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogReport {
    /// Number of segments.
    pub segments: usize,
    /// The total size of the segments in bytes.
    pub bytes: u64,
    /// The first stored offset.
    pub start: Offset,
    /// The offset after the last whole batch.
    pub end: Offset,
    /// The segments that are damaged or do not end where the next one starts, in order.
    pub damaged: Vec<Corruption>,
    /// The start of a torn tail, as a crash or a power cut leaves it. The next start truncates the
    /// tail, or fails if a checkpoint covers data after the tear.
    pub torn: Option<Corruption>,
}

/// Scans all batches in `dir`. It changes nothing, and may see a partially written batch if the log
/// is in use.
///
/// `flushed_end` is the end of the log in its last checkpoint, if that is known. A power cut can
/// leave holes anywhere in the data after it, so a defect there is a torn tail.
///
/// # Errors
/// Fails if a file or the directory cannot be read. Damage is included in the report instead.
pub fn inspect(
    disk: &dyn Disk,
    dir: &Path,
    depth: InspectDepth,
    flushed_end: Option<Offset>,
) -> Result<LogReport, FileFailure> {
    let entries = disk.read_dir(dir).map_err(|error| FileFailure::new("list", dir, error))?;

    // A merge copies adjacent segments into one file, which then replaces them. If a crash
    // interrupted the replacement, inspect that copy instead of the originals.
    let merged_range = pending_merge(disk, dir)?;
    let kind_of = |base: Offset| {
        let is_merged = merged_range.as_ref().is_some_and(|range| range.contains(&base));
        if is_merged { Kind::Copied } else { Kind::Log }
    };

    let mut bytes_by_base: BTreeMap<Offset, u64> = BTreeMap::new();
    for entry in entries {
        if let Some((base, kind)) = file_name::parse(&entry.name)
            && kind == kind_of(base)
        {
            bytes_by_base.insert(base, entry.bytes);
        }
    }

    let start = bytes_by_base.keys().next().copied().unwrap_or_default();
    let mut report = LogReport {
        segments: bytes_by_base.len(),
        bytes: bytes_by_base.values().sum(),
        start,
        end: start,
        ..LogReport::default()
    };
    let mut segments = bytes_by_base.into_iter().peekable();
    while let Some((base, bytes)) = segments.next() {
        let path = file_name::path(dir, base, kind_of(base));
        let file = disk
            .open(&path, OpenMode::Read)
            .map_err(|error| FileFailure::new("open", &path, error))?;
        let mut window = Window::new(&*file, &path, bytes, READ_AHEAD_BYTES);
        let next_base = segments.peek().map(|(base, _)| *base);

        let condition = scan_segment(&mut window, base, depth)?;
        // Only the last segment is written to, so only its last batch can be interrupted.
        let is_interrupted_write =
            matches!(condition, Condition::Torn { .. }) && next_base.is_none();
        let (valid_end, corruption) = match condition {
            Condition::Intact { end } => {
                let Some(next) = next_base.filter(|next| *next != end) else {
                    report.end = end;
                    continue;
                };
                let defect =
                    Defect::Mismatch { field: "end", expected: next.get(), found: end.get() };
                (end.min(next), Corruption::at_byte(&path, bytes, defect))
            }
            Condition::Torn { end, corruption } | Condition::Damaged { end, corruption } => {
                (end, corruption)
            }
        };

        let is_unflushed = flushed_end.is_some_and(|flushed_end| valid_end >= flushed_end);
        if is_interrupted_write || is_unflushed {
            report.end = valid_end;
            report.torn = Some(corruption);
            break;
        }
        report.damaged.push(corruption);
    }
    Ok(report)
}

/// The result of scanning one segment. The batches before the offset `end` are valid.
enum Condition {
    Intact {
        end: Offset,
    },
    /// The last batch that can be found is invalid, as after an interrupted write.
    Torn {
        end: Offset,
        corruption: Corruption,
    },
    /// An invalid batch is followed by another batch.
    Damaged {
        end: Offset,
        corruption: Corruption,
    },
}

/// Scans a segment up to its first invalid batch.
fn scan_segment(
    window: &mut Window<'_>,
    base: Offset,
    depth: InspectDepth,
) -> Result<Condition, FileFailure> {
    // The index files are not read, so leader epochs are not verified.
    let no_epochs = SparseIndex::default();
    let mut position = 0;
    let mut end = base;
    while position < window.end() {
        let batch = match scan::find(window, position, end) {
            Ok(batch) => batch,
            Err(ScanError::Corruption(corruption)) => {
                return Ok(Condition::Torn { end, corruption });
            }
            Err(ScanError::Io(failure)) => return Err(failure),
        };
        if depth == InspectDepth::Checksums {
            match scan::read_verified(window, &batch, &no_epochs) {
                Ok(_) => {}
                Err(ScanError::Corruption(corruption)) => {
                    return classify(window, &batch, corruption);
                }
                Err(ScanError::Io(failure)) => return Err(failure),
            }
        }

        position = batch.end();
        end = batch.next;
    }
    Ok(Condition::Intact { end })
}

/// Classifies a batch with a valid header and corrupt records, by whether another batch follows it.
fn classify(
    window: &mut Window<'_>,
    batch: &LocatedBatch,
    corruption: Corruption,
) -> Result<Condition, FileFailure> {
    let end = batch.header.base_offset;
    match scan::find(window, batch.end(), batch.next) {
        Ok(_) => Ok(Condition::Damaged { end, corruption }),
        Err(ScanError::Corruption(_)) => Ok(Condition::Torn { end, corruption }),
        Err(ScanError::Io(failure)) => Err(failure),
    }
}
