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
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut, BytesMut};
use quipu_disk::{Disk, OpenMode, write_atomic};
use quipu_types::Offset;

use crate::error::{FileFailure, ScanError};
use crate::file_name::{self, Kind, sibling};
use crate::index_file::{self, remove_if_there};
use crate::reader::SegmentReader;
use crate::sealed::Sealed;
use crate::view::Swap;

/// The marker's file name. It belongs to no segment, so trimming never removes it.
const MARK: &str = "mending";
const MAGIC: [u8; 4] = *b"QMND";
/// The marker version for a replacement in which each copy replaces one segment. It is stored on
/// disk, so never reuse the number.
const VERSION_EACH: u8 = 1;
/// The marker version for a merge, in which one copy replaces all segments. It is stored on disk,
/// so never reuse the number.
const VERSION_JOINED: u8 = 2;
const BYTES: usize = 28;

/// The contents of the marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Mark {
    /// The first offset that is replaced.
    from: Offset,
    /// The end of the replaced range, exclusive.
    until: Offset,
    /// Whether one copy replaces all segments.
    is_joined: bool,
}

/// Replaces old segments with their copies, and returns how many were replaced.
pub(super) fn install(
    reader: &SegmentReader,
    pairs: Vec<(Arc<Sealed>, Arc<Sealed>)>,
) -> Result<u64, FileFailure> {
    let (Some((first, _)), Some((last, _))) = (pairs.first(), pairs.last()) else { return Ok(0) };
    let disk = first.file.disk();
    let dir = reader.shared().dir.as_path();

    sync(disk, dir)?;
    write_mark(disk, dir, Mark { from: first.base, until: last.next, is_joined: false })?;

    for (old, _) in &pairs {
        forget(disk, old.file.path())?;
    }
    sync(disk, dir)?;

    let replaced = reader.swap_all(&pairs);
    for (old, new) in &pairs {
        rename(reader, new, Some(old))?;
    }
    end(disk, dir)?;
    Ok(replaced)
}

/// Replaces several adjacent segments with their merged copy. Returns false if one of them was
/// removed in the meantime.
pub(crate) fn join(
    reader: &SegmentReader,
    old: &[Arc<Sealed>],
    copy: Sealed,
) -> Result<bool, FileFailure> {
    let disk = old[0].file.disk();
    let dir = reader.shared().dir.as_path();

    for sealed in old {
        pin(sealed)?;
    }
    pin(&copy)?;
    sync(disk, dir)?;
    write_mark(disk, dir, Mark { from: copy.base, until: copy.next, is_joined: true })?;

    let is_done = reader.swap_run(old, copy);
    finish_pending_replacement(reader)?;
    Ok(is_done)
}

/// Finishes a replacement that this process left incomplete, for example after a disk error.
/// Readers already see the copies.
pub(crate) fn finish_pending_replacement(reader: &SegmentReader) -> Result<(), FileFailure> {
    let view = reader.view();
    let Some(disk) = view.sealed.first().map(|first| first.file.disk()) else { return Ok(()) };
    let dir = reader.shared().dir.as_path();
    let Some(mark) = read_mark(disk, dir)? else { return Ok(()) };

    if mark.is_joined {
        let copy = file_name::path(dir, mark.from, Kind::Copied);
        if view.sealed.iter().any(|sealed| sealed.file.path() == copy) {
            forget_joined(disk, dir, mark)?;
        } else {
            // One of the segments to merge was removed before the swap, so discard the merged copy
            // and keep the other segments.
            remove_if_there(disk, &copy)
                .map_err(|error| FileFailure::new("remove", &copy, error))?;
        }
        sync(disk, dir)?;
    }

    for sealed in &view.sealed {
        if sealed.file.path() == sibling(sealed.file.path(), Kind::Copied) {
            rename(reader, sealed, None)?;
        }
    }
    end(disk, dir)
}

/// Finishes a replacement that a crash interrupted. Must run before the directory is read.
pub(crate) fn resume(disk: &dyn Disk, dir: &Path) -> Result<(), FileFailure> {
    let Some(mark) = read_mark(disk, dir)? else { return Ok(()) };
    tracing::info!(dir = %dir.display(), "resuming the replacement of segments by their copies");

    let copies = copies(disk, dir, mark)?;
    for copy in &copies {
        forget(disk, copy)?;
        if mark.is_joined {
            forget_joined(disk, dir, mark)?;
        }
    }
    sync(disk, dir)?;

    for copy in &copies {
        before_rename();
        disk.rename(copy, &sibling(copy, Kind::Log))
            .map_err(|error| FileFailure::new("rename", copy, error))?;
    }
    end(disk, dir)
}

/// The offset range of a merged copy that was not renamed because of a crash. The next start
/// installs that copy.
pub(crate) fn pending_merge(
    disk: &dyn Disk,
    dir: &Path,
) -> Result<Option<(Offset, Offset)>, FileFailure> {
    let mark = read_mark(disk, dir)?.filter(|mark| mark.is_joined);
    let is_there = |mark: &Mark| disk.exists(&file_name::path(dir, mark.from, Kind::Copied));
    Ok(mark.filter(is_there).map(|mark| (mark.from, mark.until)))
}

fn copies(disk: &dyn Disk, dir: &Path, mark: Mark) -> Result<Vec<PathBuf>, FileFailure> {
    let Mark { from, until, is_joined } = mark;
    let until = if is_joined { from.plus(1) } else { until };
    let entries = disk.read_dir(dir).map_err(|error| FileFailure::new("list", dir, error))?;
    let copies = entries.iter().filter_map(|entry| match file_name::parse(&entry.name)? {
        (base, Kind::Copied) if from <= base && base < until => Some(dir.join(&entry.name)),
        (
            _,
            Kind::Log
            | Kind::Index
            | Kind::TimeIndex
            | Kind::Cleaned
            | Kind::Rewritten
            | Kind::Copied,
        ) => None,
    });
    let mut copies: Vec<PathBuf> = copies.collect();
    copies.sort();
    Ok(copies)
}

/// Removes the indexes and the compaction marker of the replaced segment.
fn forget(disk: &dyn Disk, log: &Path) -> Result<(), FileFailure> {
    for kind in [Kind::Index, Kind::TimeIndex, Kind::Cleaned] {
        let path = sibling(log, kind);
        remove_if_there(disk, &path).map_err(|error| FileFailure::new("remove", &path, error))?;
    }
    Ok(())
}

/// Removes the files that a merged copy replaces, except the log file whose name it takes over.
fn forget_joined(disk: &dyn Disk, dir: &Path, mark: Mark) -> Result<(), FileFailure> {
    forget(disk, &file_name::path(dir, mark.from, Kind::Log))?;
    let entries = disk.read_dir(dir).map_err(|error| FileFailure::new("list", dir, error))?;
    for entry in entries {
        let base = file_name::parse(&entry.name).map(|(base, _)| base);
        if base.is_some_and(|base| mark.from < base && base < mark.until) {
            let path = dir.join(&entry.name);
            remove_if_there(disk, &path)
                .map_err(|error| FileFailure::new("remove", &path, error))?;
        }
    }
    Ok(())
}

/// Pins a segment's file, so that its readers keep reading it after another file takes over its
/// name.
fn pin(sealed: &Sealed) -> Result<(), FileFailure> {
    match sealed.file.pin() {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(FileFailure::new("open", sealed.file.path(), error))
        }
        Err(_) | Ok(()) => Ok(()),
    }
}

fn before_rename() {
    quipu_failpoint::hit("segment.replace.rename.before");
}

/// Gives a copy the file name of the segment that it replaced. Readers already use the copy at this
/// point. Does nothing if the copy was trimmed in the meantime.
fn rename(
    reader: &SegmentReader,
    copy: &Arc<Sealed>,
    old: Option<&Arc<Sealed>>,
) -> Result<(), FileFailure> {
    let path = copy.file.path();
    let log = sibling(copy.file.path(), Kind::Log);
    if let Some(old) = old {
        pin(old)?;
    }
    pin(copy)?;
    let named = Sealed { file: Arc::new(copy.file.at(log.clone())), ..copy.copy() };

    before_rename();
    let swapped = reader.swap(copy, named, || copy.file.disk().rename(path, &log));
    match swapped.map_err(|error| FileFailure::new("rename", path, error))? {
        Swap::Done(named) => write_index(&named),
        Swap::Gone => Ok(()),
    }
}

/// Writes the index files, which saves a later scan of the segment. If they are missing, readers
/// build the index themselves.
fn write_index(sealed: &Sealed) -> Result<(), FileFailure> {
    let log = sealed.file.path();
    let fail = |doing, error| FileFailure::new(doing, log, error);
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
fn end(disk: &dyn Disk, dir: &Path) -> Result<(), FileFailure> {
    sync(disk, dir)?;
    quipu_failpoint::hit("segment.replace.renamed");
    let mark = dir.join(MARK);
    remove_if_there(disk, &mark).map_err(|error| FileFailure::new("remove", &mark, error))?;
    sync(disk, dir)
}

fn sync(disk: &dyn Disk, dir: &Path) -> Result<(), FileFailure> {
    disk.sync_dir(dir).map_err(|error| FileFailure::new("flush", dir, error))
}

fn write_mark(disk: &dyn Disk, dir: &Path, mark: Mark) -> Result<(), FileFailure> {
    write_atomic(disk, &dir.join(MARK), &encode(mark))
        .map_err(|error| FileFailure::new("mark", dir, error))?;
    quipu_failpoint::hit("segment.replace.marked");
    Ok(())
}

fn encode(mark: Mark) -> BytesMut {
    let mut bytes = BytesMut::with_capacity(BYTES);
    bytes.extend_from_slice(&MAGIC);
    bytes.put_u8(if mark.is_joined { VERSION_JOINED } else { VERSION_EACH });
    bytes.put_bytes(0, 3);
    bytes.put_u64(mark.from.get());
    bytes.put_u64(mark.until.get());
    bytes.put_u32(crc32c::crc32c(&bytes));
    bytes
}

fn decode(bytes: &[u8]) -> Option<Mark> {
    let (fields, mut crc) = bytes.split_at_checked(BYTES - 4)?;
    if crc.len() != 4 || crc.get_u32() != crc32c::crc32c(fields) {
        return None;
    }

    let mut fields = fields.strip_prefix(&MAGIC)?;
    let is_joined = match fields[0] {
        VERSION_EACH => false,
        VERSION_JOINED => true,
        _ => return None,
    };

    fields.advance(4);
    let from = Offset::new(fields.get_u64());
    let until = Offset::new(fields.get_u64());
    Some(Mark { from, until, is_joined })
}

/// Reads the marker, if there is one. The marker is written atomically, so an unreadable marker
/// means corruption.
fn read_mark(disk: &dyn Disk, dir: &Path) -> Result<Option<Mark>, FileFailure> {
    let path = dir.join(MARK);
    let fail = |error| FileFailure::new("read", &path, error);
    let file = match disk.open(&path, OpenMode::Read) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(fail(error)),
    };

    let mut bytes = [0; BYTES + 1];
    let count = file.read_at(&mut bytes, 0).map_err(fail)?;
    let damage =
        || fail(io::Error::new(io::ErrorKind::InvalidData, "it is not a valid replacement marker"));
    decode(&bytes[..count]).map(Some).ok_or_else(damage)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marker_round_trips_and_damage_is_rejected() {
        for is_joined in [false, true] {
            let mark = Mark { from: Offset::new(7), until: Offset::new(900), is_joined };
            let bytes = encode(mark);
            assert_eq!((bytes.len(), decode(&bytes)), (BYTES, Some(mark)));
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
