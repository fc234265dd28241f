//! Inspection of a log's files.

use super::*;
use crate::{Corruption, LogReport, inspect};

fn look(disk: &FaultyDisk) -> LogReport {
    inspect(disk, &dir(), InspectDepth::Checksums, None).expect("the files can be read")
}

fn mismatched_field(damage: &Corruption) -> &'static str {
    let Defect::Mismatch { field, .. } = damage.defect else { panic!("{damage}") };
    field
}

#[test]
fn inspection_finds_what_was_written_and_changes_nothing() {
    let disk = faulty(40);
    let (mut log, model, _) = four_per_segment(&disk, 9);
    log.flush().unwrap();
    drop(log);
    let before = disk.read_dir(&dir()).unwrap();
    let report = look(&disk);
    assert_eq!((report.start, report.end), (Offset::ZERO, model.next()));
    let stored: usize = model.batches.iter().map(|batch| batch.stored.len()).sum();
    assert_eq!((report.segments, report.bytes), (3, u64::try_from(stored).unwrap()));
    assert_eq!((report.damaged, report.torn), (Vec::new(), None));
    assert_eq!(disk.read_dir(&dir()).unwrap(), before);
}

#[test]
fn damage_is_distinguished_from_a_torn_tail() {
    let clean = faulty(41);
    let (mut log, model, _) = four_per_segment(&clean, 9);
    log.flush().unwrap();
    drop(log);
    let disk = clean.restart();
    disk.flip_bit(&log_path(4), 3, 0);
    let report = look(&disk);
    let found: Vec<_> =
        report.damaged.iter().map(|it| (it.file.clone(), mismatched_field(it))).collect();
    assert_eq!(found, [(log_path(4), "base offset")]);
    assert_eq!(report.torn, None, "the last segment is intact");

    let disk = clean.restart();
    disk.flip_bit(&log_path(0), 70, 0);
    let damaged = |depth| inspect(&disk, &dir(), depth, None).unwrap().damaged.len();
    assert_eq!(
        (damaged(InspectDepth::Headers), damaged(InspectDepth::Checksums)),
        (0, 1),
        "damage inside a record is found only by a full read"
    );

    let disk = clean.restart();
    disk.remove_file(&log_path(4)).unwrap();
    let report = look(&disk);
    let found: Vec<_> = report.damaged.iter().map(|it| it.defect.clone()).collect();
    assert_eq!(
        found,
        [Defect::Mismatch { field: "end", expected: 8, found: 4 }],
        "offsets 4 to 8 are in no file"
    );

    let disk = clean.restart();
    let file = disk.open(&log_path(8), quipu_disk::OpenMode::ReadWrite).unwrap();
    file.set_len(file.len().unwrap() - 1).unwrap();
    let report = look(&disk);
    assert_eq!(report.damaged, []);
    assert_eq!(report.torn.map(|torn| torn.location), Some(Location::Byte(0)));
    assert_eq!(report.end, Offset::new(8));
    assert_eq!(model.next(), Offset::new(9));
}

#[test]
fn checksums_are_verified_before_a_torn_tail() {
    let disk = faulty(42);
    let (mut log, _, _) = four_per_segment(&disk, 4);
    let end = log.flush().unwrap();
    drop(log);

    let byte_in_first_record = 70;
    disk.flip_bit(&log_path(0), byte_in_first_record, 0);
    let file = disk.open(&log_path(0), quipu_disk::OpenMode::ReadWrite).unwrap();
    file.set_len(end.bytes - 1).unwrap();

    let report = look(&disk);
    assert_eq!(report.segments, 1);
    let found: Vec<_> =
        report.damaged.iter().map(|it| (it.file.clone(), mismatched_field(it))).collect();
    assert_eq!(found, [(log_path(0), "checksum")]);
}

#[test]
fn a_last_batch_with_a_wrong_checksum_is_a_torn_tail() {
    let disk = faulty(43);
    let (mut log, _, _) = four_per_segment(&disk, 4);
    let end = log.flush().unwrap();
    drop(log);
    disk.flip_bit(&log_path(0), end.bytes - 1, 0);

    let report = look(&disk);
    assert_eq!(report.damaged, []);
    assert!(report.torn.is_some());
    assert_eq!(report.end, Offset::new(3));
}

#[test]
fn a_hole_is_damage_only_in_data_that_a_checkpoint_covers() {
    // The hole is in the batch at offset 4: in the last segment, and in a sealed one.
    for batch_count in [8, 9] {
        let disk = faulty(44);
        let (mut log, _, _) = four_per_segment(&disk, batch_count);
        log.flush().unwrap();
        drop(log);
        let byte_in_first_record = 70;
        disk.flip_bit(&log_path(4), byte_in_first_record, 0);
        let inspect_flushed_to =
            |end| inspect(&disk, &dir(), InspectDepth::Checksums, Some(Offset::new(end))).unwrap();

        let report = inspect_flushed_to(4);
        assert_eq!(report.damaged, []);
        assert!(report.torn.is_some());
        assert_eq!(report.end, Offset::new(4));

        let report = inspect_flushed_to(5);
        assert_eq!(report.damaged.len(), 1);
        assert_eq!(report.torn, None);
    }
}
