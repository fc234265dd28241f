//! Replaces the prefix of a damaged, compacted log with the copy from a replica that was compacted
//! differently. No deleted key reappears and no key is lost, despite concurrent changes and
//! crashes.

use std::collections::BTreeMap;

use bytes::Bytes;
use quipu_runtime::{Rng, Seeds, seeds};
use quipu_types::record::{BatchBuilder, BatchHeader, Record, ValidatedBatch};

use super::NONE_ABORTED;
use super::compaction::{World, kept, rule};
use super::*;
use crate::{Prefix, PrefixCopy, RepairError};

fn replica(seed: u64, model: Option<&Model>) -> World {
    let mut world = World::new(seed);
    if let Some(model) = model {
        world.model = model.clone();
    }
    let mut rng = Rng::seeded(seed ^ 0x5EED);
    let count = model.map_or_else(|| 24 + rng.below(40), |model| model.batches.len() as u64);
    for _ in 0..count {
        world.append().unwrap();
        world.now = world
            .now
            .max(world.model.batches[world.applied - 1].batch.header().max_timestamp.get());
        if rng.below(4) == 0 {
            world.checkpoint().unwrap();
        }
        if rng.below(5) == 0 {
            world.now += 300;
            world.compact().unwrap();
        }
    }
    world.checkpoint().unwrap();
    world
}

/// Picks a segment that can be replaced, if there is one. Returns its base offset and size.
fn victim(world: &mut World) -> Option<(u64, u64)> {
    let view = world.log.reader().view();
    let settled = view.sealed.iter().filter(|it| it.next <= world.durable.segment);
    let settled: Vec<(u64, u64)> = settled.map(|it| (it.base.get(), it.bytes)).collect();
    let at = usize::try_from(world.rng.below(settled.len().max(1) as u64)).unwrap();
    settled.get(at).copied()
}

/// A byte of a header that only the checksum covers.
const TIMESTAMP_AT: u64 = 30;

/// Flips a bit in the first batch, after its header if it has a body.
fn damage(world: &mut World) -> Option<Offset> {
    let (base, bytes) = victim(world)?;
    let behind = bytes.min(70) - 61;
    let place = if behind > 0 { 61 + world.rng.below(behind) } else { TIMESTAMP_AT };
    world.disk.flip_bit(&log_path(base), place, 2);
    Some(Offset::new(base))
}

fn fill(copy: &mut PrefixCopy, from: &SegmentLog) -> Result<(), RepairError> {
    while let Some(missing) = copy.missing_offsets() {
        for bytes in from.reader().read(missing.start, missing.end, 700)? {
            copy.put(&ValidatedBatch::parse(bytes).unwrap())?;
        }
    }
    Ok(())
}

fn begin(log: &SegmentLog, at: Offset) -> Result<Box<PrefixCopy>, RepairError> {
    match log.reader().copy_prefix(at)? {
        Prefix::Copy(copy) => Ok(copy),
        Prefix::Growing(at) => panic!("compaction removed nothing after the checkpoint: {at}"),
    }
}

/// Replaces the prefix and returns the end offset of the copy.
fn replace(log: &SegmentLog, from: &SegmentLog, at: Offset) -> Result<Offset, RepairError> {
    let mut copy = begin(log, at)?;
    fill(&mut copy, from)?;
    let end = copy.end();
    copy.finish()?;
    Ok(end)
}

/// Every log file below an offset.
fn contents(disk: &FaultyDisk, until: Offset) -> BTreeMap<String, Vec<u8>> {
    let logs = files(disk).into_iter().filter(|name| name.ends_with(".log"));
    let below = logs.filter(|name| name[..20].parse::<u64>().unwrap() < until.get());
    let read = |name: String| {
        let file = disk.open(&dir().join(&name), quipu_disk::OpenMode::Read).unwrap();
        let mut bytes = vec![0; usize::try_from(file.len().unwrap()).unwrap()];
        file.read_exact_at(&mut bytes, 0).unwrap();
        (name, bytes)
    };
    below.map(read).collect()
}

fn no_trace_is_left(disk: &FaultyDisk) {
    let left: Vec<String> = files(disk)
        .into_iter()
        .filter(|name| name.ends_with(".copied") || name == "mending")
        .collect();
    assert!(left.is_empty(), "{left:?}");
}

/// Checks that compaction continues to work on the copied segments.
fn goes_on(world: &mut World) {
    world.check();
    world.compare_with_a_twin();
    for _ in 0..4 {
        world.now += 1_000;
        world.compact().unwrap();
        world.check();
    }
    world.compare_with_a_twin();
}

fn run(seed: u64) {
    let mut mine = replica(seed * 2, None);
    let theirs = replica(seed * 2 + 1, Some(&mine.model));
    let Some(at) = damage(&mut mine) else { return };
    let end = replace(&mine.log, &theirs.log, at).unwrap();
    assert!(end > at);
    no_trace_is_left(&mine.disk);
    mine.check();
    mine.disk = mine.disk.power_cut();
    mine.log = open(&mine.disk, &config(500, 100), 0, mine.durable);
    mine.log.mark_checkpoint_durable(mine.durable);
    goes_on(&mut mine);
}

#[test]
fn no_key_reappears_or_is_lost_however_both_replicas_were_compacted() {
    for seed in seeds(0..12) {
        run(seed);
    }
}

#[test]
#[ignore = "long: a wide range of seeds"]
fn no_key_reappears_or_is_lost_in_a_wide_range_of_seeds() {
    for seed in seeds(12..250) {
        run(seed);
    }
}

/// A crash at any disk mutation leaves either the whole old log or the whole copy. Tries every
/// `stride`th mutation, and the seed chooses which.
fn crash_at_steps(seed: u64, stride: u64) -> [u64; 2] {
    assert_eq!(stride % 2, 1, "power cuts and restarts must alternate");
    let mut outcomes = [0, 0];
    for step in (1 + seed % stride..).step_by(usize::try_from(stride).unwrap()) {
        let mut mine = replica(seed * 2, None);
        let theirs = replica(seed * 2 + 1, Some(&mine.model));
        let Some(at) = damage(&mut mine) else { return outcomes };
        let copy = begin(&mine.log, at).unwrap();
        let until = copy.end();
        drop(copy);
        let before = contents(&mine.disk, until);
        mine.disk.set_faults(Faults { power_cut_at: Some(step), ..Faults::default() });
        let done = replace(&mine.log, &theirs.log, at);
        let is_over = !mine.disk.is_dead();
        mine.disk = if step % 2 == 0 { mine.disk.power_cut() } else { mine.disk.restart() };
        let opened = open(&mine.disk, &config(500, 100), 0, mine.durable);
        mine.log = opened;
        no_trace_is_left(&mine.disk);
        mine.log.mark_checkpoint_durable(mine.durable);
        if contents(&mine.disk, until) == before {
            assert!(!is_over, "done: {done:?}");
            outcomes[0] += 1;
            replace(&mine.log, &theirs.log, at).unwrap();
        } else {
            outcomes[1] += 1;
        }
        let now = contents(&mine.disk, until);
        for (name, bytes) in now {
            let base = Offset::new(name[..20].parse().unwrap());
            let first = BatchHeader::decode(&bytes).unwrap();
            let until = base.plus(u64::try_from(first.record_count).unwrap());
            let stored = theirs.log.reader().read(base, until, 1).unwrap();
            assert_eq!(
                bytes[..stored[0].len()],
                stored[0][..],
                "step {step}: {name} is the other replica's copy"
            );
        }
        goes_on(&mut mine);
        if is_over {
            done.unwrap();
            break;
        }
    }
    outcomes
}

#[test]
fn a_crash_leaves_the_old_log_or_the_copy() {
    check_crashes(9);
}

#[test]
#[ignore = "long: a minute or two"]
fn a_crash_at_any_step_leaves_the_old_log_or_the_copy_and_never_some_of_each() {
    check_crashes(1);
}

fn check_crashes(stride: u64) {
    let is_covered =
        |all: [u64; 2], seeds: &Seeds| all.iter().all(|count| *count > seeds.scaled(9) / stride);
    let mut all = [0, 0];
    let mut seeds = seeds(0..4);
    while let Some(seed) = seeds.next_until(is_covered(all, &seeds)) {
        let outcomes = crash_at_steps(seed, stride);
        all = [all[0] + outcomes[0], all[1] + outcomes[1]];
    }
    assert!(is_covered(all, &seeds), "{all:?}");
}

/// Each batch is its own segment. The last one is never sealed.
fn log_of(records: &[(&str, Option<&str>)]) -> (FaultyDisk, SegmentLog, LogEnd) {
    let disk = faulty(7);
    let mut log = open(&disk, &config(1, 0), 0, LogEnd::default());
    let mut model = Model::default();
    for (key, value) in records {
        let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        let mut builder = BatchBuilder::new(TimestampMs::new(0));
        let (key, value) = (Some(bytes(key)), value.map(bytes));
        builder.push(&Record { key, value, ..Record::default() }).unwrap();
        append(&mut log, model.push(builder.finish_plain(), 1)).unwrap();
    }
    let end = log.flush().unwrap();
    log.mark_checkpoint_durable(end);
    (disk, log, end)
}

/// The other replica still has a record whose tombstone this replica has already removed.
#[test]
fn exactly_the_segments_that_compaction_may_have_changed_are_replaced() {
    let records = [
        ("a", Some("1")),
        ("b", Some("1")),
        ("a", None),
        ("c", Some("1")),
        ("d", Some("1")),
        ("e", Some("1")),
    ];
    let (disk, log, _) = log_of(&records);
    let (_, theirs, _) = log_of(&records);
    let early = crate::CompactionRule { until: Offset::new(4), ..rule(10_000) };
    log.reader().compact(&early, NONE_ABORTED).unwrap();
    log.reader()
        .compact(&crate::CompactionRule { now: TimestampMs::new(99_000), ..early }, NONE_ABORTED)
        .unwrap();
    assert_eq!(kept(&log), [1, 3, 4, 5], "the tombstone was removed");
    disk.flip_bit(&log_path(0), TIMESTAMP_AT, 1);
    let end = replace(&log, &theirs, Offset::ZERO).unwrap();
    assert_eq!(end, Offset::new(4), "the later segments were never compacted");
    assert_eq!(kept(&log), [0, 1, 2, 3, 4, 5], "with the tombstone");
    // The old segments' compaction markers no longer apply, so the tombstone is needed again.
    log.reader().compact(&rule(199_000), NONE_ABORTED).unwrap();
    assert_eq!(kept(&log), [1, 2, 3, 4, 5]);
}

#[test]
fn an_active_segment_with_removed_records_must_be_sealed_first() {
    let records = [("a", Some("1")), ("b", Some("1")), ("a", Some("2")), ("c", Some("1"))];
    let (disk, mut log, _) = log_of(&records);
    disk.flip_bit(&log_path(0), 66, 1);
    // Append a batch whose record was compacted away, as a snapshot could contain.
    let mut builder = BatchBuilder::new(TimestampMs::new(0));
    builder.push(&Record::default()).unwrap();
    let plain = builder.finish_plain();
    let gone = plain.with_gaps(&plain.section(), |_, _| false).unwrap().unwrap();
    let at = log.end().next;
    let prefix = gone.stamped_prefix(at, LeaderEpoch::new(1));
    let stored = Bytes::from([&prefix[..], &gone.bytes()[16..]].concat());
    log.append_stored(&ValidatedBatch::parse(stored).unwrap()).unwrap();
    let waits = |log: &SegmentLog, at: Offset, expected: Offset| {
        let begun = log.reader().copy_prefix(at).unwrap();
        assert!(matches!(begun, Prefix::Growing(found) if found == expected), "{at}");
    };
    waits(&log, Offset::ZERO, at);
    waits(&log, at, at);
    let end = log.flush().unwrap();
    log.mark_checkpoint_durable(end);
    waits(&log, Offset::ZERO, at);
}

#[test]
fn an_invalid_copy_changes_nothing_and_leaves_no_files() {
    let records = [("a", Some("1")), ("a", Some("2")), ("b", Some("3")), ("c", Some("4"))];
    let (disk, log, _) = log_of(&records);
    let (_, theirs, _) = log_of(&records);
    disk.flip_bit(&log_path(1), 66, 1);
    let batch = |at: u64| {
        let at = Offset::new(at);
        let read = theirs.reader().read(at, at.plus(1), 1).unwrap();
        ValidatedBatch::parse(read[0].clone()).unwrap()
    };
    let before = contents(&disk, Offset::new(9));
    let mut copy = begin(&log, Offset::new(1)).unwrap();
    assert!(matches!(copy.put(&batch(1)), Err(RepairError::Gap { .. })), "a batch is skipped");
    copy.put(&batch(0)).unwrap();
    assert!(matches!(copy.put(&batch(0)), Err(RepairError::Gap { .. })), "twice");
    let old = batch(1);
    let prefix = old.stamped_prefix(Offset::new(1), LeaderEpoch::new(0));
    let stored = Bytes::from([&prefix[..], &old.bytes()[16..]].concat());
    let fallen = ValidatedBatch::parse(stored).unwrap();
    assert!(matches!(copy.put(&fallen), Err(RepairError::Epoch { .. })));
    assert!(copy.put_own(Offset::new(2)).is_err(), "the local batch is the damaged one");
    assert!(matches!(copy.finish(), Err(RepairError::Gap { .. })), "the copy is incomplete");
    assert_eq!(contents(&disk, Offset::new(9)), before);
    no_trace_is_left(&disk);
    // The part that the other replica no longer has is filled from the local log.
    let mut copy = begin(&log, Offset::new(1)).unwrap();
    copy.put_own(Offset::new(1)).unwrap();
    fill(&mut copy, &theirs).unwrap();
    copy.finish().unwrap();
    assert_eq!(kept(&log), [0, 1, 2, 3]);
}

#[test]
fn segments_trimmed_during_the_copy_are_not_restored() {
    let records = [("a", Some("1")), ("b", Some("2")), ("c", Some("3")), ("d", Some("4"))];
    let (disk, mut log, end) = log_of(&records);
    let (_, theirs, _) = log_of(&records);
    log.reader().compact(&rule(10_000), NONE_ABORTED).unwrap();
    disk.flip_bit(&log_path(2), 66, 1);
    let mut copy = begin(&log, Offset::new(2)).unwrap();
    fill(&mut copy, &theirs).unwrap();
    log.trim(Offset::new(2)).unwrap();
    copy.finish().unwrap();
    no_trace_is_left(&disk);
    assert_eq!(log.reader().read(Offset::new(2), end.next, 1000).unwrap().len(), 2);
    drop(log);
    let log = open(&disk.power_cut(), &config(1, 0), 2, end);
    assert_eq!(log.reader().extents()[0].base, Offset::new(2));
    assert_eq!(log.reader().read(Offset::new(2), end.next, 1000).unwrap().len(), 2);
}
