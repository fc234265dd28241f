//! Files with correct checksums but absurd contents.

use quipu_disk::{Disk, Faults, FaultyDisk, OpenMode};
use quipu_journal::{DumpLine, Journal, OpenError, dump};
use quipu_types::{LogIndex, ShardId};

use crate::rig::{dir, entry, ignore_result, open_stepped, small};

/// Byte offsets of two fields in a start frame that has one Raft group and no vote: the last live
/// index, and the length of the first file. See `docs/formats/journal.md`.
const LAST_LIVE: usize = 4 + 4 + 1 + 8;
const FIRST_END: usize = LAST_LIVE + 8 + 4 + 8;

/// Number of entries of the one Raft group.
const ENTRIES: u64 = 40;

/// Several files of entries, and a newest file that holds only a start frame.
fn filled() -> FaultyDisk {
    let disk = FaultyDisk::new(1, Faults::default());
    let (journal, _) = open_stepped(&disk, small()).expect("open");
    for index in 0..ENTRIES {
        journal.group(ShardId::new(0)).append(vec![entry(1, index, vec![1; 800])], ignore_result());
        while journal.step() {}
    }
    let disk = killed(&disk, journal);
    tear(&disk);
    let (journal, _) = open_stepped(&disk, small()).expect("open");
    killed(&disk, journal)
}

/// Writes a partial frame after the last one, so that the next start begins a new file.
fn tear(disk: &FaultyDisk) {
    let mut last = None;
    dump(disk, &dir(), &mut |line| {
        last = line.frame.map(|frame| (line.position.file, frame.end)).or(last);
    })
    .expect("dump");
    let (id, end) = last.expect("a frame");
    let path = dir().join(format!("{:020}.journal", id.get()));
    let file = disk.open(&path, OpenMode::ReadWrite).expect("open");
    let begun = [&b"QJF\xB1\x02\0\x01\0"[..], &id.get().to_le_bytes()].concat();
    file.write_all_at(&begun, end).expect("write");
}

fn killed(disk: &FaultyDisk, journal: Journal) -> FaultyDisk {
    let disk = disk.restart();
    drop(journal);
    disk
}

/// Writes `number` at byte `at` of the newest start frame's payload, and recomputes the checksums.
fn claim(disk: &FaultyDisk, at: usize, number: u64) {
    let mut lines: Vec<DumpLine> = Vec::new();
    dump(disk, &dir(), &mut |line| lines.push(line)).expect("dump");
    let is_start =
        |line: &&DumpLine| line.frame.as_ref().is_some_and(|frame| frame.kind == "start");
    let newest = lines.iter().rfind(is_start).expect("a start frame");
    let payload_bytes = newest.frame.as_ref().expect("a start frame").payload_bytes;
    let path = dir().join(format!("{:020}.journal", newest.position.file.get()));
    let file = disk.open(&path, OpenMode::ReadWrite).expect("open");
    let mut frame = vec![0; 64 + usize::try_from(payload_bytes).expect("small")];
    file.read_exact_at(&mut frame, 0).expect("read");
    frame[64 + at..][..8].copy_from_slice(&number.to_le_bytes());
    let crc = crc32c::crc32c(&frame[64..]);
    frame[56..60].copy_from_slice(&crc.to_le_bytes());
    let crc = crc32c::crc32c(&frame[..60]);
    frame[60..64].copy_from_slice(&crc.to_le_bytes());
    file.write_all_at(&frame, 0).expect("write");
}

fn missing(disk: &FaultyDisk) -> LogIndex {
    let refused = open_stepped(disk, small()).map(|_| ()).expect_err("refused");
    let OpenError::Missing { shard, index, .. } = refused else { panic!("{refused}") };
    assert_eq!(shard, ShardId::new(0));
    index
}

/// The start frame claims far more entries than would fit in memory, so recovery must not allocate
/// memory for missing entries.
#[test]
fn a_huge_range_of_missing_entries_is_reported() {
    let disk = filled();
    claim(&disk, LAST_LIVE, u64::MAX - 1);
    assert_eq!(missing(&disk), LogIndex::new(ENTRIES));
    // A missing file may have had any length.
    claim(&disk, FIRST_END, u64::MAX - 7);
    let first = disk.read_dir(&dir()).expect("list").swap_remove(0);
    disk.remove_file(&dir().join(first.name)).expect("remove");
    assert_eq!(missing(&disk), LogIndex::new(0));
}
