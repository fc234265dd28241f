//! Renames staged copies into place. Either each copy replaces one segment, or one merged copy
//! replaces several adjacent segments and takes the name of the first.
//!
//! The steps, in order:
//! 1. The copies are completed and flushed.
//! 2. The replacement marker is made durable. This is the commit point: any process that finds the
//!    marker finishes the replacement.
//! 3. The old segments' indexes and compaction markers are durably removed. A merge also removes
//!    all old segments except the first.
//! 4. Each copy is renamed.
//! 5. The replacement marker is durably removed.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut, BytesMut};
use quipu_disk::{Disk, OpenMode, write_atomic};
use quipu_types::Offset;

use crate::error::{FileFailure, ScanError};
use crate::file_name::{self, Kind, exists, sibling};
use crate::index_file::{self, remove_if_exists};
use crate::reader::SegmentReader;
use crate::sealed::Sealed;
use crate::view::{Replacement, Swap};

/// The marker's file name. It belongs to no segment, so trimming never removes it.
const MARKER_NAME: &str = "mending";
const MAGIC: [u8; 4] = *b"QMND";
/// The marker version for a replacement in which each copy replaces one segment. It is stored on
/// disk, so never reuse the number.
const VERSION_ONE_FOR_ONE: u8 = 1;
/// The marker version for a merge, in which one copy replaces all segments. It is stored on disk,
/// so never reuse the number.
const VERSION_MERGE: u8 = 2;
const BYTES: usize = 28;

/// The contents of the marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Marker {
    /// The first offset that is replaced.
    from: Offset,
    /// The end of the replaced range, exclusive.
    until: Offset,
    mode: Mode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// Each copy replaces one segment.
    OneForOne,
    /// One copy replaces all segments.
    Merge,
}

/// Replaces old segments with their copies, and returns how many were replaced.
pub(super) fn install(
    reader: &SegmentReader,
    pairs: Vec<(Arc<Sealed>, Arc<Sealed>)>,
) -> Result<u64, FileFailure> {
    let (Some((first, _)), Some((last, _))) = (pairs.first(), pairs.last()) else { return Ok(0) };
    let disk = first.file.disk();
    let dir = reader.shared().dir.as_path();

    flush_dir(disk, dir)?;
    write_marker(disk, dir, Marker { from: first.base, until: last.next, mode: Mode::OneForOne })?;

    for (old, _) in &pairs {
        remove_derived_files(disk, old.file.path())?;
    }
    flush_dir(disk, dir)?;

    let replaced = reader.swap_all(&pairs);
    for (old, new) in &pairs {
        pin(old)?;
        rename(reader, new)?;
    }
    finish(disk, dir)?;
    Ok(replaced)
}

/// Replaces several adjacent segments with their merged copy.
pub(crate) fn install_merged(
    reader: &SegmentReader,
    old: &[Arc<Sealed>],
    copy: Sealed,
) -> Result<Replacement, FileFailure> {
    let disk = old[0].file.disk();
    let dir = reader.shared().dir.as_path();

    for sealed in old {
        pin(sealed)?;
    }
    pin(&copy)?;
    flush_dir(disk, dir)?;
    write_marker(disk, dir, Marker { from: copy.base, until: copy.next, mode: Mode::Merge })?;

    let replacement = reader.swap_run(old, copy);
    finish_pending_replacement(reader)?;
    Ok(replacement)
}

/// Finishes a replacement that this process left incomplete, for example after a disk error.
/// Readers already see the copies.
pub(crate) fn finish_pending_replacement(reader: &SegmentReader) -> Result<(), FileFailure> {
    let view = reader.view();
    let Some(disk) = view.sealed.first().map(|first| first.file.disk()) else { return Ok(()) };
    let dir = reader.shared().dir.as_path();
    let Some(marker) = read_marker(disk, dir)? else { return Ok(()) };

    if marker.mode == Mode::Merge {
        let copy = file_name::path(dir, marker.from, Kind::Copied);
        if view.sealed.iter().any(|sealed| sealed.file.path() == copy) {
            remove_merged_segments(disk, dir, marker)?;
        } else {
            // One of the segments to merge was removed before the swap, so discard the merged copy
            // and keep the other segments.
            remove_if_exists(disk, &copy)
                .map_err(|error| FileFailure::new("remove", &copy, error))?;
        }
        flush_dir(disk, dir)?;
    }

    for sealed in &view.sealed {
        let has_staging_name = sealed.file.path() == sibling(sealed.file.path(), Kind::Copied);
        if has_staging_name {
            rename(reader, sealed)?;
        }
    }
    finish(disk, dir)
}

/// Finishes a replacement that a crash interrupted. Must run before the directory is read.
pub(crate) fn resume(disk: &dyn Disk, dir: &Path) -> Result<(), FileFailure> {
    let Some(marker) = read_marker(disk, dir)? else { return Ok(()) };
    tracing::info!(dir = %dir.display(), "resuming the replacement of segments by their copies");

    let copies = staged_copies(disk, dir, marker)?;
    for copy in &copies {
        remove_derived_files(disk, copy)?;
        if marker.mode == Mode::Merge {
            remove_merged_segments(disk, dir, marker)?;
        }
    }
    flush_dir(disk, dir)?;

    for copy in &copies {
        before_rename();
        disk.rename(copy, &sibling(copy, Kind::Log))
            .map_err(|error| FileFailure::new("rename", copy, error))?;
    }
    finish(disk, dir)
}

/// The offset range of a merged copy that was not renamed because of a crash. The next start
/// installs that copy.
pub(crate) fn pending_merge(
    disk: &dyn Disk,
    dir: &Path,
) -> Result<Option<Range<Offset>>, FileFailure> {
    let Some(marker) = read_marker(disk, dir)? else { return Ok(None) };
    if marker.mode == Mode::Merge && exists(disk, &file_name::path(dir, marker.from, Kind::Copied))?
    {
        return Ok(Some(marker.from..marker.until));
    }
    Ok(None)
}

/// The paths of the copies that the marker covers and that are not renamed yet, in order.
fn staged_copies(disk: &dyn Disk, dir: &Path, marker: Marker) -> Result<Vec<PathBuf>, FileFailure> {
    let bases = match marker.mode {
        Mode::OneForOne => marker.from..marker.until,
        Mode::Merge => marker.from..marker.from.plus(1),
    };

    let mut copies = Vec::new();
    for entry in disk.read_dir(dir).map_err(|error| FileFailure::new("list", dir, error))? {
        if let Some((base, Kind::Copied)) = file_name::parse(&entry.name)
            && bases.contains(&base)
        {
            copies.push(dir.join(&entry.name));
        }
    }
    copies.sort();
    Ok(copies)
}

/// Removes the indexes and the compaction marker of the replaced segment.
fn remove_derived_files(disk: &dyn Disk, log: &Path) -> Result<(), FileFailure> {
    for kind in [Kind::Index, Kind::TimeIndex, Kind::CompactionMarker] {
        let path = sibling(log, kind);
        remove_if_exists(disk, &path).map_err(|error| FileFailure::new("remove", &path, error))?;
    }
    Ok(())
}

/// Removes the files that a merged copy replaces, except the log file whose name it takes over.
fn remove_merged_segments(disk: &dyn Disk, dir: &Path, marker: Marker) -> Result<(), FileFailure> {
    remove_derived_files(disk, &file_name::path(dir, marker.from, Kind::Log))?;
    let entries = disk.read_dir(dir).map_err(|error| FileFailure::new("list", dir, error))?;
    for entry in entries {
        let Some((base, _)) = file_name::parse(&entry.name) else { continue };
        if marker.from < base && base < marker.until {
            let path = dir.join(&entry.name);
            remove_if_exists(disk, &path)
                .map_err(|error| FileFailure::new("remove", &path, error))?;
        }
    }
    Ok(())
}

/// Pins a segment's file, so that its readers keep reading it after another file takes over its
/// name.
fn pin(sealed: &Sealed) -> Result<(), FileFailure> {
    match sealed.file.pin() {
        Ok(()) => Ok(()),
        // The segment was trimmed, so there is no file to keep open.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(FileFailure::new("open", sealed.file.path(), error)),
    }
}

fn before_rename() {
    quipu_failpoint::hit("segment.replace.rename.before");
}

/// Gives a copy the file name of the segment that it replaced. Readers already use the copy at this
/// point. Does nothing if the copy was trimmed in the meantime.
fn rename(reader: &SegmentReader, copy: &Arc<Sealed>) -> Result<(), FileFailure> {
    let path = copy.file.path();
    let log = sibling(copy.file.path(), Kind::Log);
    pin(copy)?;
    let renamed = Sealed { file: Arc::new(copy.file.for_path(log.clone())), ..copy.copy() };

    before_rename();
    let swapped = reader.swap(copy, renamed, || copy.file.disk().rename(path, &log));
    match swapped.map_err(|error| FileFailure::new("rename", path, error))? {
        Swap::Done(renamed) => write_index(&renamed),
        Swap::Gone => Ok(()),
    }
}

/// Writes the index files, which saves a later scan of the segment. If they are missing, readers
/// build the index themselves.
fn write_index(sealed: &Sealed) -> Result<(), FileFailure> {
    let log = sealed.file.path();
    let fail = |operation, error| FileFailure::new(operation, log, error);
    let open = sealed.file.open().map_err(|error| fail("open", error))?;
    let index = match sealed.rebuild_index(&open) {
        Ok(index) => index,
        Err(ScanError::Io(failure)) => return Err(failure),
        Err(ScanError::Corruption(error)) => {
            tracing::error!(%error, "a repaired segment is damaged again");
            return Ok(());
        }
    };

    let Some(summary) = sealed.summary() else { return Ok(()) };
    index_file::write(sealed.file.disk(), log, &summary, &index)
        .map(drop)
        .map_err(|error| fail("write the index of", error))
}

/// Makes the renames durable and removes the marker.
fn finish(disk: &dyn Disk, dir: &Path) -> Result<(), FileFailure> {
    flush_dir(disk, dir)?;
    quipu_failpoint::hit("segment.replace.renamed");
    let marker = dir.join(MARKER_NAME);
    remove_if_exists(disk, &marker).map_err(|error| FileFailure::new("remove", &marker, error))?;
    flush_dir(disk, dir)
}

fn flush_dir(disk: &dyn Disk, dir: &Path) -> Result<(), FileFailure> {
    disk.sync_dir(dir).map_err(|error| FileFailure::new("flush", dir, error))
}

fn write_marker(disk: &dyn Disk, dir: &Path, marker: Marker) -> Result<(), FileFailure> {
    write_atomic(disk, &dir.join(MARKER_NAME), &encode(marker))
        .map_err(|error| FileFailure::new("mark", dir, error))?;
    quipu_failpoint::hit("segment.replace.marked");
    Ok(())
}

fn encode(marker: Marker) -> BytesMut {
    let mut bytes = BytesMut::with_capacity(BYTES);
    bytes.extend_from_slice(&MAGIC);
    bytes.put_u8(match marker.mode {
        Mode::OneForOne => VERSION_ONE_FOR_ONE,
        Mode::Merge => VERSION_MERGE,
    });
    bytes.put_bytes(0, 3);
    bytes.put_u64(marker.from.get());
    bytes.put_u64(marker.until.get());
    bytes.put_u32(crc32c::crc32c(&bytes));
    bytes
}

fn decode(bytes: &[u8]) -> Option<Marker> {
    let (fields, mut crc) = bytes.split_at_checked(BYTES - 4)?;
    if crc.len() != 4 || crc.get_u32() != crc32c::crc32c(fields) {
        return None;
    }

    let mut fields = fields.strip_prefix(&MAGIC)?;
    let mode = match fields.get_u8() {
        VERSION_ONE_FOR_ONE => Mode::OneForOne,
        VERSION_MERGE => Mode::Merge,
        _ => return None,
    };
    fields.advance(3); // Reserved.

    let from = Offset::new(fields.get_u64());
    let until = Offset::new(fields.get_u64());
    Some(Marker { from, until, mode })
}

/// Reads the marker, if there is one. The marker is written atomically, so an unreadable marker
/// means corruption.
fn read_marker(disk: &dyn Disk, dir: &Path) -> Result<Option<Marker>, FileFailure> {
    let path = dir.join(MARKER_NAME);
    let fail = |error| FileFailure::new("read", &path, error);
    let file = match disk.open(&path, OpenMode::Read) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(fail(error)),
    };

    // The extra byte reveals a file that is too long.
    let mut bytes = [0; BYTES + 1];
    let read_bytes = file.read_at(&mut bytes, 0).map_err(fail)?;
    let Some(marker) = decode(&bytes[..read_bytes]) else {
        let reason = "it is not a valid replacement marker";
        return Err(fail(io::Error::new(io::ErrorKind::InvalidData, reason)));
    };
    Ok(Some(marker))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marker_round_trips_and_damage_is_rejected() {
        for mode in [Mode::OneForOne, Mode::Merge] {
            let marker = Marker { from: Offset::new(7), until: Offset::new(900), mode };
            let bytes = encode(marker);
            assert_eq!((bytes.len(), decode(&bytes)), (BYTES, Some(marker)));
            for at in 0..BYTES {
                let mut bad = bytes.to_vec();
                bad[at] ^= 4;
                assert_eq!(decode(&bad), None, "byte {at}");
            }
            assert_eq!(decode(&bytes[1..]), None);
            assert_eq!(decode(&[&bytes[..], &[0]].concat()), None);
        }
    }
}
