//! The on-disk index of a sealed segment: two derived, checksummed files that are rebuilt if they
//! fail validation. Byte tables: `docs/formats/segment.md`.

use std::io;
use std::path::Path;

use bytes::{Buf, BufMut, BytesMut};
use quipu_disk::{Disk, DiskFile, OpenMode, is_unreadable};
use quipu_types::{LeaderEpoch, Offset, TimestampMs};

use crate::file_name::{Kind, sibling};
use crate::index::{EpochStart, IndexEntry, SparseIndex};
use crate::window::to_usize;

const INDEX_MAGIC: [u8; 4] = *b"QIDX";
const TIME_MAGIC: [u8; 4] = *b"QTIX";
/// The format version of both files; there is only one so far. It is stored on disk, so never reuse
/// a number.
const VERSION: u8 = 1;
/// Size of the magic, the version and three reserved bytes, with which both files start.
const PREAMBLE_BYTES: usize = 8;
/// Size of a segment's first offset and end offset.
const OFFSETS_BYTES: usize = 2 * size_of::<u64>();
/// Size of a [`Summary`]: the offsets, the size of the log file and the largest timestamp.
const SUMMARY_BYTES: usize = OFFSETS_BYTES + size_of::<u64>() + size_of::<i64>();
/// The position of the numbers of epochs and entries in the header of the offset index. A reserved
/// `u64` precedes them.
const COUNTS_AT: usize = PREAMBLE_BYTES + SUMMARY_BYTES + size_of::<u64>();
/// Size of the two counts in a header. In the time index, the second one is reserved.
const COUNTS_BYTES: usize = 2 * size_of::<u32>();
const CRC_BYTES: usize = 4;
const INDEX_HEADER_BYTES: usize = COUNTS_AT + COUNTS_BYTES + 2 * CRC_BYTES;
const TIME_HEADER_BYTES: usize = PREAMBLE_BYTES + OFFSETS_BYTES + COUNTS_BYTES + 2 * CRC_BYTES;
/// Size of an [`EpochStart`]: an offset and a leader epoch.
const EPOCH_BYTES: usize = size_of::<u64>() + size_of::<i32>();
/// Size of an entry of either index: an offset, and a file position or a timestamp.
const ENTRY_BYTES: usize = 2 * size_of::<u64>();
/// Maximum size of an index file, which bounds how much is read from a damaged one. It is larger
/// than the index of any 1 GiB segment.
const FILE_BYTES_MAX: u64 = 1 << 30;

/// What a sealed segment holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) base: Offset,
    pub(crate) next: Offset,
    /// Bytes of the log file.
    pub(crate) bytes: u64,
    pub(crate) max_timestamp: TimestampMs,
}

/// An entry of the offset index. The time index has the rest of its [`IndexEntry`].
struct OffsetEntry {
    offset: Offset,
    position: u64,
}

/// Encodes the offset index and the time index. Both headers contain the segment's offset range and
/// the number of entries, so that files that do not belong together are detected.
pub(crate) fn encode(summary: &Summary, index: &SparseIndex) -> (Vec<u8>, Vec<u8>) {
    (encode_index(summary, index), encode_times(summary, index))
}

fn encode_index(summary: &Summary, index: &SparseIndex) -> Vec<u8> {
    let mut body = BytesMut::new();
    for EpochStart { start, epoch } in &index.epochs {
        body.put_u64(start.get());
        body.put_i32(epoch.get());
    }
    for entry in &index.entries {
        body.put_u64(entry.offset.get());
        body.put_u64(entry.position);
    }

    let mut file = BytesMut::with_capacity(INDEX_HEADER_BYTES + body.len());
    file.extend_from_slice(&INDEX_MAGIC);
    file.put_u8(VERSION);
    file.put_bytes(0, 3);
    file.put_u64(summary.base.get());
    file.put_u64(summary.next.get());
    file.put_u64(summary.bytes);
    file.put_i64(summary.max_timestamp.get());
    file.put_bytes(0, 8);
    file.put_u32(stored_count(index.epochs.len()));
    file.put_u32(stored_count(index.entries.len()));
    finish_file(file, &body)
}

fn encode_times(summary: &Summary, index: &SparseIndex) -> Vec<u8> {
    let mut body = BytesMut::new();
    for entry in &index.entries {
        body.put_i64(entry.max_timestamp_before.get());
        body.put_u64(entry.offset.get());
    }

    let mut file = BytesMut::with_capacity(TIME_HEADER_BYTES + body.len());
    file.extend_from_slice(&TIME_MAGIC);
    file.put_u8(VERSION);
    file.put_bytes(0, 3);
    file.put_u64(summary.base.get());
    file.put_u64(summary.next.get());
    file.put_u32(stored_count(index.entries.len()));
    file.put_bytes(0, 4);
    finish_file(file, &body)
}

/// Completes a file: appends the body's checksum and the header's own checksum to the header, then
/// appends the body.
fn finish_file(mut file: BytesMut, body: &[u8]) -> Vec<u8> {
    file.put_u32(crc32c::crc32c(body));
    file.put_u32(crc32c::crc32c(&file));
    file.extend_from_slice(body);
    file.to_vec()
}

/// Decodes the summary in an index file's header. Returns `None` if it is damaged or has another
/// version.
pub(crate) fn decode_summary(header: &[u8]) -> Option<Summary> {
    let mut fields = header_fields(header.get(..INDEX_HEADER_BYTES)?, INDEX_MAGIC)?;
    Some(Summary {
        base: Offset::new(fields.get_u64()),
        next: Offset::new(fields.get_u64()),
        bytes: fields.get_u64(),
        max_timestamp: TimestampMs::new(fields.get_i64()),
    })
}

/// Decodes the index from both files. Returns `None` if either is damaged or they belong to another
/// segment.
pub(crate) fn decode(summary: &Summary, index: &[u8], times: &[u8]) -> Option<SparseIndex> {
    if decode_summary(index)? != *summary {
        return None;
    }

    let (header, mut body) = index.split_at_checked(INDEX_HEADER_BYTES)?;
    if !is_body_intact(header, body) {
        return None;
    }
    let mut counts = &header[COUNTS_AT..];
    let epoch_count = loaded_count(counts.get_u32());
    let entry_count = loaded_count(counts.get_u32());
    if body.len() != epoch_count.checked_mul(EPOCH_BYTES)? + entry_count.checked_mul(ENTRY_BYTES)? {
        return None;
    }

    let epochs = (0..epoch_count)
        .map(|_| EpochStart {
            start: Offset::new(body.get_u64()),
            epoch: LeaderEpoch::new(body.get_i32()),
        })
        .collect();
    let offset_entries: Vec<OffsetEntry> = (0..entry_count)
        .map(|_| OffsetEntry { offset: Offset::new(body.get_u64()), position: body.get_u64() })
        .collect();
    if !entries_are_valid(summary, &offset_entries) {
        return None;
    }

    let entries = join_times(summary, &offset_entries, times)?;
    Some(SparseIndex { entries, epochs, max_timestamp: Some(summary.max_timestamp) })
}

/// Whether the entries start at the beginning of the segment, ascend, and stay within the segment.
/// The checksum is not enough, because a buggy release may have written the file, and reads start
/// at the positions that the entries give.
fn entries_are_valid(summary: &Summary, offset_entries: &[OffsetEntry]) -> bool {
    let is_ascending =
        offset_entries.is_sorted_by(|a, b| a.offset < b.offset && a.position < b.position);
    let starts_at_base = offset_entries
        .first()
        .is_none_or(|first| first.offset == summary.base && first.position == 0);
    let ends_within_segment = offset_entries
        .last()
        .is_none_or(|last| last.offset < summary.next && last.position < summary.bytes);
    is_ascending && starts_at_base && ends_within_segment
}

/// Decodes the time index, and combines its entries with the entries of the offset index.
fn join_times(
    summary: &Summary,
    offset_entries: &[OffsetEntry],
    times: &[u8],
) -> Option<Vec<IndexEntry>> {
    let (header, mut body) = times.split_at_checked(TIME_HEADER_BYTES)?;
    let mut fields = header_fields(header, TIME_MAGIC)?;
    if !is_body_intact(header, body) {
        return None;
    }

    let base = Offset::new(fields.get_u64());
    let next = Offset::new(fields.get_u64());
    let matches_offset_index = base == summary.base
        && next == summary.next
        && loaded_count(fields.get_u32()) == offset_entries.len()
        && body.len() == offset_entries.len().checked_mul(ENTRY_BYTES)?;
    if !matches_offset_index {
        return None;
    }

    let mut entries = Vec::with_capacity(offset_entries.len());
    for &OffsetEntry { offset, position } in offset_entries {
        let max_timestamp_before = TimestampMs::new(body.get_i64());
        if body.get_u64() != offset.get() {
            return None;
        }
        entries.push(IndexEntry { offset, position, max_timestamp_before });
    }
    Some(entries)
}

/// Returns the fields of a header after the magic and the version, or `None` if the header is
/// invalid.
fn header_fields(header: &[u8], magic: [u8; 4]) -> Option<&[u8]> {
    let (fields, mut crc) = header.split_at_checked(header.len().checked_sub(CRC_BYTES)?)?;
    let is_valid = crc.get_u32() == crc32c::crc32c(fields)
        && fields.starts_with(&magic)
        && fields.get(magic.len()) == Some(&VERSION);
    if is_valid { fields.get(PREAMBLE_BYTES..) } else { None }
}

fn is_body_intact(header: &[u8], body: &[u8]) -> bool {
    // The header ends with the body's checksum and its own checksum.
    let mut crc = &header[header.len() - 2 * CRC_BYTES..];
    crc.get_u32() == crc32c::crc32c(body)
}

/// Writes both files, replacing older ones. Returns the open files. Flushing them is optional,
/// because a lost index is rebuilt.
pub(crate) fn write(
    disk: &dyn Disk,
    log: &Path,
    summary: &Summary,
    index: &SparseIndex,
) -> io::Result<Vec<Box<dyn DiskFile>>> {
    let (offsets, times) = encode(summary, index);
    let mut files = Vec::with_capacity(2);
    for (kind, bytes) in [(Kind::Index, offsets), (Kind::TimeIndex, times)] {
        let path = sibling(log, kind);
        remove_if_exists(disk, &path)?;
        let file = disk.open(&path, OpenMode::CreateNew)?;
        quipu_failpoint::hit("segment.index.write.before");
        file.write_all_at(&bytes, 0)?;
        quipu_failpoint::hit("segment.index.write.after");
        files.push(file);
    }
    Ok(files)
}

/// Removes a file that need not exist.
pub(crate) fn remove_if_exists(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match disk.remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Reads the summary from a log file's index. Returns `None` if it is missing or invalid.
pub(crate) fn read_summary(disk: &dyn Disk, log: &Path) -> io::Result<Option<Summary>> {
    let Some(file) = open_if_exists(disk, &sibling(log, Kind::Index))? else { return Ok(None) };
    let mut header = [0; INDEX_HEADER_BYTES];
    let read_bytes = read_start(&*file, &mut header)?;
    Ok(decode_summary(&header[..read_bytes]))
}

/// Reads the index of a log file. Returns `None` if it is missing or invalid.
pub(crate) fn read(
    disk: &dyn Disk,
    log: &Path,
    summary: &Summary,
) -> io::Result<Option<SparseIndex>> {
    let index = read_whole(disk, &sibling(log, Kind::Index))?;
    let times = read_whole(disk, &sibling(log, Kind::TimeIndex))?;
    Ok(index.zip(times).and_then(|(index, times)| decode(summary, &index, &times)))
}

fn read_whole(disk: &dyn Disk, path: &Path) -> io::Result<Option<Vec<u8>>> {
    let Some(file) = open_if_exists(disk, path)? else { return Ok(None) };
    let length = file.len()?;
    if length > FILE_BYTES_MAX {
        return Ok(None);
    }

    let mut bytes = vec![0; to_usize(length)];
    let read_bytes = read_start(&*file, &mut bytes)?;
    bytes.truncate(read_bytes);
    Ok(Some(bytes))
}

/// Reads the start of a file. A bad sector counts as an empty file, because an index can be
/// rebuilt.
fn read_start(file: &dyn DiskFile, buffer: &mut [u8]) -> io::Result<usize> {
    match file.read_at(buffer, 0) {
        Err(error) if is_unreadable(&error) => Ok(0),
        read => read,
    }
}

fn open_if_exists(disk: &dyn Disk, path: &Path) -> io::Result<Option<Box<dyn DiskFile>>> {
    match disk.open(path, OpenMode::Read) {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn stored_count(length: usize) -> u32 {
    u32::try_from(length).expect("a segment of 1 GiB has fewer than 2^32 batches")
}

fn loaded_count(count: u32) -> usize {
    to_usize(count.into())
}

const _: () = assert!(FILE_BYTES_MAX < u32::MAX as u64);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn sample() -> (Summary, SparseIndex) {
        let summary = Summary {
            base: Offset::new(7),
            next: Offset::new(40),
            bytes: 5000,
            max_timestamp: TimestampMs::new(1_700_000_000_000),
        };
        let entry = |offset, position, max_timestamp_before| IndexEntry {
            offset: Offset::new(offset),
            position,
            max_timestamp_before: TimestampMs::new(max_timestamp_before),
        };
        let epoch =
            |start, epoch| EpochStart { start: Offset::new(start), epoch: LeaderEpoch::new(epoch) };
        let index = SparseIndex {
            entries: vec![entry(7, 0, i64::MIN), entry(20, 3000, 1_699_999_999_999)],
            epochs: vec![epoch(7, 3), epoch(20, 5)],
            max_timestamp: Some(summary.max_timestamp),
        };
        (summary, index)
    }

    #[test]
    fn an_index_round_trips() {
        let (summary, index) = sample();
        let (offsets, times) = encode(&summary, &index);
        assert_eq!(decode_summary(&offsets), Some(summary));
        assert_eq!(decode(&summary, &offsets, &times), Some(index));
        let other = Summary { bytes: 5001, ..summary };
        assert_eq!(decode(&other, &offsets, &times), None);
    }

    #[test]
    fn an_index_with_invalid_entries_is_rejected_despite_a_valid_checksum() {
        let (summary, sound) = sample();
        let with = |change: fn(&mut Vec<IndexEntry>)| {
            let mut index = sound.clone();
            change(&mut index.entries);
            let (offsets, times) = encode(&summary, &index);
            decode(&summary, &offsets, &times)
        };
        assert_eq!(with(|_| ()), Some(sound.clone()));
        assert_eq!(
            with(|entries| entries[1].position = 5000),
            None,
            "the position is beyond the end"
        );
        assert_eq!(
            with(|entries| entries[1].offset = Offset::new(40)),
            None,
            "the offset is beyond the end"
        );
        assert_eq!(with(|entries| entries[1].position = 0), None, "the positions do not ascend");
        assert_eq!(
            with(|entries| entries[0].position = 1),
            None,
            "the first entry is not at position 0"
        );
        assert_eq!(with(|entries| entries.swap(0, 1)), None, "backwards");
    }

    #[test]
    fn damage_is_noticed_wherever_it_is() {
        let (summary, index) = sample();
        let (offsets, times) = encode(&summary, &index);
        for at in 0..offsets.len() {
            let mut damaged = offsets.clone();
            damaged[at] ^= 4;
            assert_eq!(decode(&summary, &damaged, &times), None, "byte {at}");
            assert_eq!(decode(&summary, &offsets[..at], &times), None, "cut to {at}");
        }
        for at in 0..times.len() {
            let mut damaged = times.clone();
            damaged[at] ^= 4;
            assert_eq!(decode(&summary, &offsets, &damaged), None, "byte {at}");
            assert_eq!(decode(&summary, &offsets, &times[..at]), None, "cut to {at}");
        }
    }

    #[test]
    fn the_files_are_those_of_the_documentation() {
        let page = include_str!("../../../../docs/formats/segment.md");
        let (summary, index) = sample();
        let (offsets, times) = encode(&summary, &index);
        assert_eq!(example(page, "## Example: index"), offsets);
        assert_eq!(example(page, "## Example: time index"), times);
    }

    /// The hexadecimal bytes of the first code block after a heading. `#` starts a comment.
    fn example(page: &str, heading: &str) -> Vec<u8> {
        let (_, rest) = page.split_once(heading).expect("the heading");
        let block = rest.split("```").nth(1).expect("a code block");
        let digits =
            block.lines().flat_map(|line| line.split('#').next().unwrap_or("").split_whitespace());
        digits.map(|byte| u8::from_str_radix(byte, 16).expect("a byte")).collect()
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_are_refused_without_panic(index: Vec<u8>, times: Vec<u8>) {
            let (summary, _) = sample();
            prop_assert_eq!(decode(&summary, &index, &times), None);
        }
    }
}
