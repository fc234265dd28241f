//! Read-only inspection of a log's files, without a checkpoint.

use std::collections::BTreeMap;
use std::path::Path;

use quipu_disk::{Disk, OpenMode};
use quipu_types::Offset;

use crate::config::Config;
use crate::error::{Corruption, FileFailure, ReadError};
use crate::file_name::{self, Kind};
use crate::prefix::pending_merge;
use crate::scan;
use crate::window::{READ_AHEAD_BYTES, Window};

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
    /// The sealed segments that are damaged or do not end where the next one starts, in order.
    pub damaged: Vec<Corruption>,
    /// The torn tail of the last segment, as a crash leaves it. The next start truncates the tail,
    /// or fails if a checkpoint covers data after the tear.
    pub torn: Option<Corruption>,
}

/// Scans the headers of all batches in `dir`. With `reads_all`, it also verifies the batch
/// checksums, which reads every byte. It changes nothing, and may see a partially written batch if
/// the log is in use.
///
/// # Errors
/// Fails if a file or the directory cannot be read. Damage is included in the report instead.
pub fn inspect(disk: &dyn Disk, dir: &Path, reads_all: bool) -> Result<LogReport, FileFailure> {
    let entries = disk.read_dir(dir).map_err(|error| FileFailure::new("list", dir, error))?;
    let joined = pending_merge(disk, dir)?;

    // A merge copies adjacent segments into one file, which then replaces them. If a crash
    // interrupted the replacement, inspect the merged file instead of the originals.
    let kind_of = |base: Offset| match joined {
        Some((from, until)) if from <= base && base < until => Kind::Copied,
        Some(_) | None => Kind::Log,
    };
    let logs: BTreeMap<Offset, u64> = entries
        .iter()
        .filter_map(|entry| {
            let (base, kind) = file_name::parse(&entry.name)?;
            (kind == kind_of(base)).then_some((base, entry.bytes))
        })
        .collect();

    let start = logs.keys().next().copied().unwrap_or_default();
    let mut report = LogReport { segments: logs.len(), start, end: start, ..LogReport::default() };
    let nexts = logs.keys().skip(1).copied().map(Some).chain([None]);
    for ((base, bytes), next) in logs.iter().zip(nexts) {
        report.bytes += bytes;
        let path = file_name::path(dir, *base, kind_of(*base));
        let reads = reads_all.then_some(Verify { is_active: next.is_none() });
        match (walk(disk, &path, *base, *bytes, reads)?, next) {
            (Ok(end), Some(next)) if end != next => {
                let values = (next.get(), end.get());
                report.damaged.push(Corruption::new(&path, *bytes, "end", values));
            }
            (Ok(end), _) => report.end = end,
            (Err(damage), Some(_)) => report.damaged.push(damage),
            (Err(damage), None) if damage.field == scan::CHECKSUM => report.damaged.push(damage),
            (Err(torn), None) => {
                report.end = walk(disk, &path, *base, torn.position, None)?.unwrap_or(*base);
                report.torn = Some(torn);
            }
        }
    }
    Ok(report)
}

/// Requests checksum verification of a segment.
struct Verify {
    is_active: bool,
}

fn walk(
    disk: &dyn Disk,
    path: &Path,
    base: Offset,
    bytes: u64,
    reads: Option<Verify>,
) -> Result<Result<Offset, Corruption>, FileFailure> {
    let file =
        disk.open(path, OpenMode::Read).map_err(|error| FileFailure::new("open", path, error))?;
    let mut window = Window::new(&*file, path, bytes, READ_AHEAD_BYTES);
    let interval = Config::default().index_interval_bytes.into();
    let walked = scan::index_all(&mut window, base, interval);
    let walked = walked.and_then(|(index, end)| {
        if let Some(Verify { is_active }) = reads {
            scan::verify_all(&mut window, base, &index, is_active)?;
        }
        Ok(end)
    });

    match walked {
        Ok(end) => Ok(Ok(end)),
        Err(ReadError::Corruption(damage)) => Ok(Err(damage)),
        Err(ReadError::Io(failure)) => Err(failure),
        Err(ReadError::OutOfRange { .. }) => Ok(Err(Corruption::new(path, 0, "range", (0, bytes)))),
    }
}
