//! The loss of the newest file is damage, although no frame refers to that file.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use quipu_disk::{Disk, Faults, FaultyDisk, OpenMode};
use quipu_journal::{Journal, OpenError, dump, inspect};
use quipu_types::ShardId;

use crate::model::{id, observe};
use crate::rig::{dir, entry, ignore_result, open_stepped, small};

const SHARD: ShardId = ShardId::new(1);

fn witness() -> PathBuf {
    dir().join("NEWEST")
}

/// Returns a disk that lost power immediately after its journal had acknowledged `entries` entries.
fn filled(entries: u64) -> FaultyDisk {
    let disk = FaultyDisk::new(entries, Faults::default());
    let (journal, _) = open_stepped(&disk, small()).expect("open");
    for index in 0..entries {
        journal.group(SHARD).append(vec![entry(1, index, vec![1; 1_500])], ignore_result());
        journal.step();
    }
    disk.power_cut()
}

/// The number and the path of the last file with a frame.
fn newest(disk: &FaultyDisk) -> (u64, PathBuf) {
    let mut last = 0;
    dump(disk, &dir(), &mut |line| {
        last = line.frame.map_or(last, |_| line.position.file.get());
    })
    .expect("dump");
    (last, dir().join(format!("{last:020}.journal")))
}

fn truncate(disk: &FaultyDisk, path: &std::path::Path, bytes: u64) {
    disk.open(path, OpenMode::ReadWrite).expect("open").set_len(bytes).expect("truncate");
}

fn assert_lost(disk: &FaultyDisk) {
    let opened = open_stepped(disk, small()).map(|_| ());
    for result in [opened, inspect(disk, &dir()).map(|_| ())] {
        let error = result.expect_err("acknowledged entries are lost");
        assert!(matches!(error, OpenError::NewestLost { .. }) && error.is_loss(), "{error}");
    }
}

#[test]
fn a_newest_file_that_is_removed_truncated_or_zeroed_is_damage_and_can_be_salvaged() {
    for (entries, how) in (1..20).flat_map(|entries| (0..5).map(move |how| (entries, how))) {
        let disk = filled(entries);
        let (_, path) = newest(&disk);
        match how {
            0 => disk.remove_file(&path).expect("remove"),
            1 => truncate(&disk, &path, 0),
            2 => truncate(&disk, &path, 1_000),
            3 => [0, small().file_bytes].into_iter().for_each(|to| truncate(&disk, &path, to)),
            _ => {
                let mut files = disk.read_dir(&dir()).expect("list");
                files.retain(|file| file.name != "NEWEST");
                for file in files {
                    disk.remove_file(&dir().join(file.name)).expect("remove");
                }
            }
        }
        assert_lost(&disk);

        let checkpoints = BTreeMap::from([(SHARD, id(1, 0))]);
        let opened = Journal::open_damaged(Arc::new(disk.clone()), dir(), &checkpoints);
        let (damaged, salvaged) = opened.expect("open_damaged tolerates damage");
        let last = damaged.group(SHARD).state().last.expect("the checkpoint");
        assert_eq!(salvaged.lost(SHARD).expect("the loss is reported").first, last.index.next());
        let expected = observe(&damaged);
        salvaged.replace(&damaged, &dir().join("quarantine/damaged")).expect("replace");
        let (journal, _) = open_stepped(&disk.power_cut(), small()).expect("intact again");
        assert_eq!(observe(&journal), expected);
    }
}

/// The witness may be missing, or invalid because a crash interrupted its write.
#[test]
fn a_journal_without_a_valid_witness_starts_and_gets_one() {
    for how in 0..22 {
        let disk = filled(12);
        match how {
            20 => disk.remove_file(&witness()).expect("remove"),
            21 => truncate(&disk, &witness(), 0),
            byte => disk.flip_bit(&witness(), byte, 6),
        }
        let (_journal, report) = open_stepped(&disk, small()).expect("open");
        assert_eq!(report.entries, 12);
        let disk = disk.power_cut();
        disk.remove_file(&newest(&disk).1).expect("remove");
        assert_lost(&disk);
    }
}

#[test]
fn a_journal_whose_files_are_all_empty_is_not_a_new_journal() {
    let disk = filled(12);
    for file in disk.read_dir(&dir()).expect("list") {
        truncate(&disk, &dir().join(file.name), 0);
    }
    assert_lost(&disk);
}

/// See `docs/formats/journal.md`.
#[test]
fn the_witness_has_the_documented_layout() {
    let disk = filled(12);
    let mut expected = [newest(&disk).0, small().file_bytes].map(u64::to_le_bytes).concat();
    expected.extend(crc32c::crc32c(&expected).to_le_bytes());
    let (file, mut stored) = (disk.open(&witness(), OpenMode::Read).expect("open"), [0; 20]);
    file.read_exact_at(&mut stored, 0).expect("read");
    assert_eq!(stored[..], expected);
}

#[test]
fn a_witness_that_cannot_be_looked_up_does_not_count_as_absent() {
    let dir = tempfile::tempdir().expect("create a directory");
    // Every lookup of a link to itself fails, with an error other than `NotFound`.
    std::os::unix::fs::symlink("NEWEST", dir.path().join("NEWEST")).expect("create the link");

    let result = inspect(&*quipu_disk::real(), dir.path()).map(|_| ());

    assert!(matches!(result, Err(OpenError::Io { action: "look up", .. })), "{result:?}");
}
