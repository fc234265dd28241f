//! Reclaiming disk space while the rest of a segment is retained.

use quipu_runtime::seeds;

use super::*;

/// One large segment, sealed, with everything below `start` trimmed, all of it durable.
fn trimmed(disk: &FaultyDisk, start: u64) -> (SegmentLog, Model, Config, LogEnd) {
    let config = config(1 << 20, 500);
    let mut log = open(disk, &config, 0, LogEnd::default());
    let mut model = Model::default();
    for n in 0..100 {
        append(&mut log, model.push(batch(&[n, n + 1], 30), 0)).unwrap();
    }
    log.cut().unwrap();
    append(&mut log, model.push(batch(&[500], 30), 1)).unwrap();
    let end = log.flush().unwrap();
    log.mark_checkpoint_durable(end);
    log.trim(Offset::new(start)).unwrap();
    (log, model, config, end)
}

#[test]
fn disk_space_is_reclaimed_when_most_of_a_segment_was_trimmed() {
    let disk = faulty(1);
    let (log, model, config, end) = trimmed(&disk, 151);
    let before = log.size_bytes();
    assert_eq!(log.reader().shorten(before).unwrap(), 0, "too little to gain");
    let freed = log.reader().shorten(100).unwrap();
    assert!(freed > before / 2, "{freed} of {before}");
    assert_eq!(log.size_bytes(), before - freed);
    assert_holds(&log, &model, Offset::new(150));
    assert_eq!(log.reader().shorten(100).unwrap(), 0, "once");
    assert!(!files(&disk).iter().any(|name| name.starts_with("00000000000000000000.")));
    drop(log);
    let log = open(&disk.power_cut(), &config, 151, end);
    assert_holds(&log, &model, Offset::new(150));
}

#[test]
fn what_a_reader_held_or_no_checkpoint_covers_stays_whole() {
    let disk = faulty(1);
    let (log, ..) = trimmed(&disk, 50);
    assert_eq!(log.reader().shorten(100).unwrap(), 0, "most of the segment is retained");
    let (log, ..) = trimmed(&faulty(1), 151);
    let hold = log.reader().hold();
    assert_eq!(log.reader().shorten(100).unwrap(), 0);
    drop(hold);
    assert!(log.reader().shorten(100).unwrap() > 0);
}

#[test]
fn a_crash_while_shortening_loses_no_retained_data() {
    let disk = faulty(0);
    let (log, ..) = trimmed(&disk, 151);
    disk.set_faults(Faults::default());
    log.reader().shorten(100).unwrap();
    let steps = disk.mutations();
    let mut done = 0;
    for seed in seeds(0..600) {
        let disk = faulty(seed);
        let (log, model, config, end) = trimmed(&disk, 151);
        disk.set_faults(Faults { power_cut_at: Some(1 + seed % (steps * 2)), ..Faults::default() });
        done += u64::from(log.reader().shorten(100).is_ok());
        drop(log);
        let disk = if seed % 3 == 0 && !disk.is_dead() { disk.restart() } else { disk.power_cut() };
        let log = open(&disk, &config, 151, end);
        assert_holds(&log, &model, Offset::new(150));
    }
    assert!((50..550).contains(&done), "{done} of 600 runs were not interrupted");
}

#[test]
fn erasing_the_trimmed_records_keeps_the_checksum_of_the_log() {
    // An odd offset is inside a batch.
    for start in [1, 50, 199] {
        let (log, _, _, end) = trimmed(&faulty(1), start);
        let eraser = crate::Eraser::new(log.reader());
        let start = eraser.trimmed_end();
        let checksum = log.reader().checksum(start, end.next).unwrap();
        assert!(eraser.has_record_in(Offset::ZERO, start).unwrap());

        eraser.erase(Offset::ZERO, |offset, _| offset < start).unwrap();

        assert!(!eraser.has_record_in(Offset::ZERO, start).unwrap());
        assert!(eraser.has_record_in(Offset::ZERO, start.plus(1)).unwrap());
        assert_eq!(log.reader().checksum(start, end.next).unwrap(), checksum);
    }
}
