//! Repair of a damaged segment. A repair accepts only an intact copy, and tolerates concurrent
//! changes and crashes.

use super::*;
use crate::RepairError;

/// Three sealed segments of four batches and an active one, all durable. The second segment is
/// damaged.
fn damaged(seed: u64) -> (FaultyDisk, SegmentLog, Model, Config, LogEnd) {
    let disk = faulty(seed);
    let (mut log, model, config) = four_per_segment(&disk, 14);
    let end = log.flush().unwrap();
    log.mark_checkpoint_durable(end);
    disk.flip_bit(&log_path(4), 100, 3);
    (disk, log, model, config, end)
}

/// Repairs the segment that contains `at` from the model.
fn repair(log: &SegmentLog, model: &Model, at: u64) -> Result<bool, RepairError> {
    let mut repair = log
        .reader()
        .repair(Offset::new(at))?
        .expect("a durable checkpoint covers the sealed segment");
    let missing = repair.missing_offsets().expect("nothing has been copied yet");
    for stored in model.range(missing.start, missing.end) {
        repair.put(&quipu_types::record::ValidatedBatch::parse(stored.stored.clone()).unwrap())?;
    }
    assert_eq!(repair.missing_offsets(), None);
    repair.finish()
}

#[test]
fn a_repair_restores_a_segment_durably() {
    let (disk, log, model, config, end) = damaged(50);
    let reader = log.reader();
    assert!(matches!(reader.checksum(Offset::ZERO, end.next), Err(ReadError::Corruption(_))));
    assert!(repair(&log, &model, 6).unwrap());
    assert_holds(&log, &model, Offset::ZERO);
    assert!(files(&disk).iter().all(|name| !name.ends_with(".rewritten")));
    drop(log);
    let log = open(&disk.power_cut(), &config, 0, end);
    assert_holds(&log, &model, Offset::ZERO);
}

#[test]
fn a_truncated_segment_without_an_index_is_repaired_too() {
    let (disk, log, model, config, end) = damaged(51);
    drop(log);
    for kind in ["index", "timeindex"] {
        disk.remove_file(&dir().join(format!("{:020}.{kind}", 4))).unwrap();
    }
    let file = disk.open(&log_path(4), quipu_disk::OpenMode::ReadWrite).unwrap();
    file.set_len(150).unwrap();
    let log = open(&disk, &config, 0, end);
    assert!(repair(&log, &model, 4).unwrap());
    assert_holds(&log, &model, Offset::ZERO);
    let extent = log.reader().extents()[1];
    assert_eq!(
        extent.max_timestamp,
        Some(TimestampMs::new(700)),
        "the largest timestamp is known again"
    );
}

#[test]
fn an_invalid_copy_changes_nothing() {
    let (disk, log, model, ..) = damaged(52);
    let reader = log.reader();
    let batch_at = |at: usize| model.batches[at].batch.clone();
    let stored = |at: usize| {
        let stored = model.batches[at].stored.clone();
        quipu_types::record::ValidatedBatch::parse(stored).unwrap()
    };
    let mut copy = reader.repair(Offset::new(5)).unwrap().unwrap();
    assert!(matches!(copy.put(&stored(5)), Err(RepairError::Gap { .. })), "a batch is skipped");
    assert!(
        matches!(copy.put(&batch_at(4)), Err(RepairError::Gap { .. })),
        "the batch has no offset assigned"
    );
    copy.put(&stored(4)).unwrap();
    assert!(matches!(copy.put(&stored(4)), Err(RepairError::Gap { .. })), "twice");
    assert!(matches!(copy.finish(), Err(RepairError::Gap { .. })), "the copy is incomplete");

    let mut copy = reader.repair(Offset::new(5)).unwrap().unwrap();
    for at in 4..8_u32 {
        let mut bytes = bytes::BytesMut::from(&batch(&[900], 31).bytes()[..]);
        bytes[..8].copy_from_slice(&u64::from(at).to_be_bytes());
        copy.put(&quipu_types::record::ValidatedBatch::parse(bytes.freeze()).unwrap()).unwrap();
    }
    assert!(matches!(copy.finish(), Err(RepairError::Size { .. })), "the copy is from another log");
    assert!(matches!(reader.checksum(Offset::ZERO, model.next()), Err(ReadError::Corruption(_))));
    assert_eq!(reader.read(Offset::ZERO, Offset::new(4), 1000).unwrap().len(), 4);

    assert!(reader.repair(Offset::new(12)).unwrap().is_none(), "the segment is active");
    assert!(reader.repair(Offset::new(99)).unwrap().is_none(), "no segment has this offset");
    // An abandoned repair does not block a new one.
    assert!(repair(&log, &model, 4).unwrap());
    assert_holds(&log, &model, Offset::ZERO);
    drop(disk);
}

#[test]
fn a_segment_removed_during_its_repair_is_not_restored() {
    let (disk, mut log, model, ..) = damaged(53);
    let mut repair = log.reader().repair(Offset::new(4)).unwrap().unwrap();
    for stored in model.range(Offset::new(4), Offset::new(8)) {
        let batch = quipu_types::record::ValidatedBatch::parse(stored.stored.clone());
        repair.put(&batch.unwrap()).unwrap();
    }
    log.trim(Offset::new(8)).unwrap();
    assert!(!repair.finish().unwrap());
    assert!(files(&disk).iter().all(|name| !name.starts_with("00000000000000000004")));
}

/// Cuts the power at every step. The segment is either still damaged or repaired, and the next
/// attempt repairs it.
#[test]
fn a_power_cut_at_any_step_leaves_the_segment_damaged_or_repaired() {
    let mut outcomes = [0, 0];
    for step in 1.. {
        let (disk, log, model, config, end) = damaged(54 + step);
        disk.set_faults(Faults { power_cut_at: Some(step), ..Faults::default() });
        let done = repair(&log, &model, 4);
        drop(log);
        let is_over = !disk.is_dead();
        let disk = disk.power_cut();
        let log = open(&disk, &config, 0, end);
        match log.reader().checksum(Offset::ZERO, model.next()) {
            Ok(sum) => {
                assert_eq!(sum, model.checksum(Offset::ZERO, model.next()));
                outcomes[1] += 1;
            }
            Err(ReadError::Corruption(_)) => outcomes[0] += 1,
            Err(other) => panic!("{other}"),
        }
        if is_over {
            assert!(done.unwrap());
            break;
        }
        log.mark_checkpoint_durable(end);
        assert!(repair(&log, &model, 4).unwrap(), "step {step}");
        assert_holds(&log, &model, Offset::ZERO);
    }
    assert!(outcomes.iter().all(|count| *count > 1), "{outcomes:?}");
}

/// Otherwise an erasure would wait forever for the damaged replica.
#[test]
fn a_segment_is_repaired_from_a_replica_that_has_erased_a_record() {
    let (mut source, ..) = four_per_segment(&faulty(57), 14);
    let end = source.flush().unwrap();
    source.mark_checkpoint_durable(end);
    let (at, eraser) = (Offset::new(5), crate::Eraser::new(source.reader()));
    let found = || eraser.find(Offset::new(4), end.next, |it, _| it == at).unwrap().offsets;
    assert_eq!(found(), [at]);
    eraser.erase(at, |it, _| it == at).unwrap();
    assert!(found().is_empty());

    let (_disk, log, ..) = damaged(58);
    let mut repair = log.reader().repair(at).unwrap().unwrap();
    for stored in read_all(&source, Offset::new(4), end.next, 700).unwrap() {
        repair.put(&quipu_types::record::ValidatedBatch::parse(stored).unwrap()).unwrap();
    }
    assert!(repair.finish().unwrap());
    let [own, other] =
        [log, source].map(|it| it.reader().checksum(Offset::ZERO, end.next).unwrap());
    assert_eq!(own, other);
}
