//! Short and missing files are damage: never served, never skipped, and repaired from a copy.

use quipu_disk::OpenMode;
use quipu_types::record::ValidatedBatch;

use super::*;
use crate::Prefix;

/// A way to lose data from a log of 14 batches, and the offsets that it makes unreadable.
type Loss = (fn(&FaultyDisk), std::ops::Range<u64>);

const LOSSES: [Loss; 11] = [
    (|disk| cut(disk, 12, |bytes| bytes - 1), 12..14),
    (|disk| cut(disk, 12, |bytes| bytes / 2), 13..14),
    (|disk| cut(disk, 12, |_| 0), 12..14),
    (|disk| cut(disk, 4, |bytes| bytes - 1), 7..8),
    (|disk| cut(disk, 4, |bytes| bytes + 1), 4..8),
    (|disk| remove(disk, "00.log"), 0..4),
    (|disk| remove(disk, "04.log"), 4..8),
    (|disk| remove(disk, "08."), 8..12),
    (|disk| remove(disk, "12.log"), 12..14),
    (|disk| remove(disk, ".log"), 0..14),
    (|disk| disk.remove_dir_all(&dir()).unwrap(), 0..14),
];

fn cut(disk: &FaultyDisk, base: u64, to: fn(u64) -> u64) {
    let file = disk.open(&log_path(base), OpenMode::ReadWrite).unwrap();
    file.set_len(to(file.len().unwrap())).unwrap();
    file.sync_all().unwrap();
}

fn remove(disk: &FaultyDisk, part: &str) {
    for name in files(disk).iter().filter(|name| name.contains(part)) {
        disk.remove_file(&dir().join(name)).unwrap();
    }
}

fn after(lose: fn(&FaultyDisk)) -> (FaultyDisk, Model, Config, LogEnd) {
    let disk = faulty(60);
    let (mut log, model, config) = four_per_segment(&disk, 14);
    let end = log.flush().unwrap();
    drop(log);
    lose(&disk);
    disk.sync_dir(dir().parent().unwrap()).unwrap();
    (disk, model, config, end)
}

fn unreadable(log: &SegmentLog, model: &Model) -> Vec<u64> {
    let is_refused = |it: &&ModelBatch| match log.reader().read(it.base, model.next(), 1) {
        Ok(read) => {
            assert_eq!(read, std::slice::from_ref(&it.stored));
            false
        }
        Err(ReadError::Corruption(_)) => true,
        Err(other) => panic!("{other}"),
    };
    model.batches.iter().filter(is_refused).map(|it| it.base.get()).collect()
}

/// The batches of another replica, starting with the one that contains `from`.
fn copy(model: &Model, from: Offset) -> impl Iterator<Item = ValidatedBatch> {
    let all = model.batches.iter().map(|it| ValidatedBatch::parse(it.stored.clone()).unwrap());
    all.filter(move |it| it.header().end_offset() > from)
}

fn repair_all(log: &SegmentLog, model: &Model) -> Result<(), crate::RepairError> {
    for at in log.reader().damaged_at_open() {
        let mut repair =
            log.reader().repair(*at)?.expect("a durable checkpoint covers the sealed segment");
        let from = repair.missing_offsets().unwrap().start;
        copy(model, from).try_for_each(|batch| repair.put(&batch))?;
        assert!(repair.finish()?);
    }
    Ok(())
}

#[test]
fn a_short_or_missing_file_is_damage_that_a_copy_repairs() {
    for (case, (lose, lost)) in LOSSES.into_iter().enumerate() {
        let (disk, mut model, config, end) = after(lose);
        drop(open(&disk, &config, 0, end));
        let mut log = open(&disk, &config, 0, end);
        assert_eq!(unreadable(&log, &model), Vec::from_iter(lost), "case {case}");
        assert!(
            log.reader().repair(Offset::new(13)).unwrap().is_none(),
            "no checkpoint covers the segment yet"
        );
        append(&mut log, model.push(batch(&[1400], 30), 9)).unwrap();
        let end = log.flush().unwrap();
        log.mark_checkpoint_durable(end);
        repair_all(&log, &model).unwrap();
        assert_holds(&log, &model, Offset::ZERO);
        drop(log);
        let log = open(&disk.power_cut(), &config, 0, end);
        assert_eq!(log.reader().damaged_at_open(), [], "case {case}");
        assert_holds(&log, &model, Offset::ZERO);
    }
}

#[test]
fn a_compacted_log_that_lost_a_file_is_replaced_from_its_start() {
    for (lose, _) in LOSSES {
        let (disk, model, config, end) = after(lose);
        let mut log = open(&disk, &config, 0, end);
        let end = log.flush().unwrap();
        log.mark_checkpoint_durable(end);
        let at = log.reader().damaged_at_open()[0];
        let Prefix::Copy(mut prefix) = log.reader().copy_prefix(at).unwrap() else { panic!() };
        assert_eq!(prefix.missing_offsets().unwrap().start, Offset::ZERO);
        copy(&model, Offset::ZERO).for_each(|batch| prefix.put(&batch).unwrap());
        prefix.finish().unwrap();
        assert_holds(&log, &model, Offset::ZERO);
    }
}

/// The log start is inside a batch. The power is cut at every step of opening and repairing.
#[test]
fn a_lost_first_segment_is_repaired_from_the_log_start() {
    for lost in ["00.log", "00."] {
        for step in 1.. {
            let (disk, config) = (faulty(step), config(4 * 110, 0));
            let (mut log, mut model) =
                (open(&disk, &config, 0, LogEnd::default()), Model::default());
            for _ in 0..8 {
                append(&mut log, model.push(batch(&[1, 2], 10), 1)).unwrap();
            }
            let end = log.flush().unwrap();
            drop(log);
            remove(&disk, lost);
            disk.sync_dir(&dir()).unwrap();
            disk.set_faults(Faults { power_cut_at: Some(step), ..Faults::default() });
            let done = try_open(&disk, &config, 3, end).map(|log| repair_all(&log, &model));
            let is_over = !disk.is_dead();
            let log = open(&disk.power_cut(), &config, 3, end);
            repair_all(&log, &model).unwrap();
            assert_eq!(log.reader().extents()[0].base, Offset::new(2), "step {step}");
            assert_holds(&log, &model, Offset::new(2));
            if is_over {
                done.unwrap().unwrap();
                break;
            }
        }
    }
}

#[test]
fn an_inspection_shows_every_loss() {
    for (case, (lose, _)) in LOSSES.into_iter().enumerate() {
        let (disk, _, _, end) = after(lose);
        let report = crate::inspect(&disk, &dir(), InspectDepth::Headers, None).unwrap_or_default();
        let is_whole = report.start == Offset::ZERO && report.end == end.next;
        assert!(!is_whole || !report.damaged.is_empty(), "case {case}");
    }
}
