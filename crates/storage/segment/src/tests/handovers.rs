//! Handing files over from one log to another on the same disk.

use quipu_runtime::seeds;

use super::*;
use crate::{HandoverError, OpenError};

fn target_dir() -> PathBuf {
    PathBuf::from("/partitions/heir/p-0")
}

fn open_target(disk: &FaultyDisk, config: &Config, log_start: u64, end: LogEnd) -> SegmentLog {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    SegmentLog::open(disk, target_dir(), config.clone(), Offset::new(log_start), end).expect("open")
}

fn take_over(
    disk: &FaultyDisk,
    config: &Config,
    log_start: u64,
    until: u64,
) -> Result<SegmentLog, OpenError> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let (log_start, until) = (Offset::new(log_start), Offset::new(until));
    SegmentLog::take_over(disk, target_dir(), config.clone(), log_start, until)
}

/// A log with a segment boundary at its end, as of a durable checkpoint.
fn cut(disk: &FaultyDisk, count: u64) -> (SegmentLog, Model, Config) {
    let (mut log, model, config) = four_per_segment(disk, count);
    log.cut().unwrap();
    let end = log.flush().unwrap();
    log.mark_checkpoint_durable(end);
    (log, model, config)
}

fn handovers(disk: &FaultyDisk) -> usize {
    let names = disk.read_dir(&target_dir()).unwrap_or_default().into_iter();
    names.filter(|entry| entry.name.starts_with("handover")).count()
}

#[test]
fn a_log_continues_with_the_files_of_another_log() {
    let disk = faulty(1);
    let (mut log, mut model, config) = cut(&disk, 22);
    let waiting = open_target(&disk, &config, 0, LogEnd::default());
    for _ in 0..2 {
        log.reader().hand_over(&waiting.reader(), Offset::new(22)).unwrap();
    }
    let mut target = take_over(&disk, &config, 5, 22).unwrap();
    assert_holds(&target, &model, Offset::new(5));
    assert_eq!(target.size_bytes(), log.size_bytes() - log_bytes(&disk, 0), "below the log start");
    // A checkpoint that was already in progress does not cover the takeover.
    target.trim(Offset::new(5)).unwrap();
    assert_eq!(handovers(&disk), 1);
    // Both logs continue independently.
    append(&mut log, &model.clone().push(batch(&[5000], 99), 9).clone()).unwrap();
    append(&mut target, model.push(batch(&[7000], 30), 9)).unwrap();
    assert_holds(&target, &model, Offset::new(5));
    let end = target.flush().unwrap();
    assert_eq!(handovers(&disk), 1, "a restart may still need the handover directory");
    target.trim(Offset::new(5)).unwrap();
    assert_eq!(handovers(&disk), 0);
    drop(log);
    disk.remove_dir_all(&dir()).unwrap();
    disk.sync_dir(Path::new("/partitions")).unwrap();
    let target = open_target(&disk.power_cut(), &config, 5, end);
    assert_holds(&target, &model, Offset::new(5));
}

fn log_bytes(disk: &FaultyDisk, base: u64) -> u64 {
    let file = disk.open(&log_path(base), quipu_disk::OpenMode::Read).unwrap();
    file.len().unwrap()
}

#[test]
fn only_durably_sealed_segments_are_handed_over() {
    let disk = faulty(2);
    let (mut log, _, config) = four_per_segment(&disk, 10);
    let target = open_target(&disk, &config, 0, LogEnd::default()).reader();
    let refused = |log: &SegmentLog, until| {
        let refused = log.reader().hand_over(&target, Offset::new(until)).unwrap_err();
        assert!(matches!(refused, HandoverError::NotSealed { .. }), "{refused}");
    };
    refused(&log, 10);
    log.cut().unwrap();
    refused(&log, 10);
    let end = log.flush().unwrap();
    refused(&log, 10);
    log.mark_checkpoint_durable(end);
    refused(&log, 9);
    refused(&log, 0);
    assert_eq!(handovers(&disk), 0);
    log.reader().hand_over(&target, Offset::new(10)).unwrap();
}

/// If the data was copied instead, the handed-over files are removed.
#[test]
fn a_log_that_was_filled_otherwise_keeps_no_files_of_another() {
    let disk = faulty(3);
    let (log, model, config) = cut(&disk, 6);
    let mut target = open_target(&disk, &config, 0, LogEnd::default());
    log.reader().hand_over(&target.reader(), Offset::new(6)).unwrap();
    for _ in 0..2 {
        target.flush().unwrap();
        target.trim(Offset::ZERO).unwrap();
        assert_eq!(
            handovers(&disk),
            1,
            "the empty log keeps the handover directory, even after a restart"
        );
        target = open_target(&disk, &config, 0, LogEnd::default());
    }
    for batch in &model.batches {
        append(&mut target, batch).unwrap();
    }
    target.flush().unwrap();
    target.trim(Offset::ZERO).unwrap();
    assert_eq!(handovers(&disk), 0);
    assert_holds(&target, &model, Offset::ZERO);
}

#[test]
fn files_that_are_gone_are_damage() {
    let disk = faulty(4);
    let config = config(500, 0);
    let target = take_over(&disk, &config, 3, 9).unwrap();
    assert_eq!(target.end().next, Offset::new(9));
    let read = target.reader().read(Offset::new(3), Offset::new(9), 1);
    assert!(matches!(read, Err(ReadError::Corruption(_))), "{read:?}");
}

/// Cuts the power at every disk mutation. Afterwards the target log either has the files, or is
/// empty and can still take them over. The source log loses nothing.
#[test]
fn a_power_cut_leaves_the_files_with_one_or_both() {
    for seed in seeds(0..600) {
        let disk = faulty(seed);
        let (log, mut model, config) = cut(&disk, 9);
        let giver = (Offset::ZERO, log.end());
        let mut target = open_target(&disk, &config, 0, LogEnd::default());
        let whole = model.clone();
        let power_cut_at = Some(1 + seed % 40);
        disk.set_faults(Faults { power_cut_at, ..Faults::default() });
        // The durable checkpoint of the target's owner.
        let mut durable = LogEnd::default();
        let mut has_handed_over = false;
        let mut live = || -> Option<()> {
            log.reader().hand_over(&target.reader(), Offset::new(9)).ok()?;
            has_handed_over = true;
            target = take_over(&disk, &config, 0, 9).ok()?;
            append(&mut target, model.push(batch(&[900], 30), 4)).ok()?;
            durable = target.flush().ok()?;
            target.trim(Offset::ZERO).ok()?;
            append(&mut target, model.push(batch(&[990], 30), 4)).ok()?;
            Some(())
        };
        let _ = live();
        let disk = if seed % 3 == 0 { disk.restart() } else { disk.power_cut() };
        let log = open(&disk, &config, giver.0.get(), giver.1);
        assert_holds(&log, &whole, Offset::ZERO);
        let target = open_target(&disk, &config, 0, durable);
        let until = durable.next;
        if until > Offset::ZERO {
            let found = target.reader().checksum(Offset::ZERO, until).unwrap();
            assert_eq!(found, model.checksum(Offset::ZERO, until));
        } else if has_handed_over {
            let target = take_over(&disk, &config, 0, 9).unwrap();
            assert_holds(&target, &whole, Offset::ZERO);
        }
    }
}
