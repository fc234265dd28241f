//! Tests compaction against a simple model, with crashes at every disk mutation.

use std::collections::BTreeMap;

use bytes::Bytes;
use quipu_runtime::{Rng, seeds};
use quipu_types::record::{BatchBuilder, Codec, Record, ValidatedBatch};

use super::NONE_ABORTED;
use super::*;
use crate::file_name::Kind;
use crate::rewrite::Rewrite;
use crate::sealed::Sealed;
use crate::test_batch::compressed;
use crate::{CompactionReport, CompactionRule, contents, inspect, prefix};

const FOREVER: u64 = u64::MAX;
const CODECS: [Codec; 4] = [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];

/// Offset → record, for every batch that is not opaque.
type Records = BTreeMap<Offset, Record>;

fn record(rng: &mut Rng, time: i64) -> Record {
    let key = (rng.below(12) > 0).then(|| Bytes::from(vec![u8::try_from(rng.below(7)).unwrap()]));
    let length = usize::try_from(rng.below(60)).unwrap();
    let value = (rng.below(4) > 0).then(|| Bytes::from(vec![b'v'; length]));
    Record { timestamp: TimestampMs::new(time), key, value, headers: Vec::new() }
}

fn keyed_batch(rng: &mut Rng, time: i64) -> ValidatedBatch {
    if rng.below(30) == 0 {
        return compressed(&[time, time + 1], 20);
    }
    let mut builder = BatchBuilder::new(TimestampMs::new(time));
    for n in 0..1 + rng.below(4) {
        builder.push(&record(rng, time + i64::try_from(n).unwrap())).unwrap();
    }
    let at = usize::try_from(rng.below(7)).unwrap();
    quipu_compression::finish(builder, *CODECS.get(at).unwrap_or(&Codec::None)).unwrap()
}

/// The records of stored batches, which must follow each other without a gap in offsets.
fn records(batches: &[Bytes]) -> Records {
    let mut found = Records::new();
    let mut next = None;
    for bytes in batches {
        let batch = ValidatedBatch::parse(bytes.clone()).expect("a stored batch is valid");
        let base = batch.header().base_offset;
        assert_eq!(base, next.unwrap_or(base), "batches follow each other");
        next = Some(base.plus(batch.record_count().into()));
        let section = contents::plain(&batch);
        found.extend(section.into_iter().flat_map(|it| batch.records_of(it)).map(Result::unwrap));
    }
    found
}

pub(super) struct World {
    pub(super) rng: Rng,
    pub(super) disk: FaultyDisk,
    pub(super) log: SegmentLog,
    pub(super) model: Model,
    pub(super) applied: usize,
    pub(super) durable: LogEnd,
    pub(super) now: i64,
    pub(super) report: CompactionReport,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = Rng::seeded(seed);
        let disk = faulty(seed);
        let config = config(300 + rng.below(900), u32::try_from(rng.below(400)).unwrap());
        let log = open(&disk, &config, 0, LogEnd::default());
        let (model, durable) = (Model::default(), LogEnd::default());
        let report = CompactionReport::default();
        Self { rng, disk, log, model, applied: 0, durable, now: 0, report }
    }

    pub(super) fn append(&mut self) -> Result<(), crate::WriteError> {
        if self.applied == self.model.batches.len() {
            self.now += 100;
            let batch = keyed_batch(&mut self.rng, self.now);
            self.model.push(batch, i32::try_from(self.applied / 9).unwrap());
        }
        append(&mut self.log, &self.model.batches[self.applied])?;
        self.applied += 1;
        Ok(())
    }

    pub(super) fn checkpoint(&mut self) -> Result<(), crate::WriteError> {
        self.durable = self.log.flush()?;
        self.log.mark_checkpoint_durable(self.durable);
        Ok(())
    }

    pub(super) fn rule(&mut self, tombstone_ms: u64) -> CompactionRule {
        CompactionRule {
            until: self.log.end().next,
            // The newest record of a batch is slightly newer than the batch's time.
            now: TimestampMs::new(self.now + 10),
            lag_min_ms: 0,
            lag_max_ms: if self.rng.below(3) == 0 { FOREVER } else { 0 },
            tombstone_ms,
            keys_max: usize::try_from(1 + self.rng.below(30)).unwrap(),
            joins: self.rng.below(2) == 0,
        }
    }

    pub(super) fn compact(&mut self) -> Result<(), ReadError> {
        let tombstone_ms = [0, 500, FOREVER][usize::try_from(self.rng.below(3)).unwrap()];
        let rule = self.rule(tombstone_ms);
        let done = self.log.reader().compact(&rule, NONE_ABORTED)?;
        self.report.records += done.records;
        self.report.segments += done.segments;
        Ok(())
    }

    pub(super) fn crash(&mut self) {
        let is_power_cut = self.disk.is_dead() || self.rng.below(2) == 0;
        self.disk = if is_power_cut { self.disk.power_cut() } else { self.disk.restart() };
        let config = config(300 + self.rng.below(900), 100);
        self.log = open(&self.disk, &config, 0, self.durable);
        let end = self.durable.next;
        self.applied = self.model.batches.partition_point(|batch| batch.next <= end);
        assert!(files(&self.disk).iter().all(|name| !name.ends_with(".rewritten")));
        self.check();
    }

    /// Checks that every remaining record is unchanged, and that each key either still has its
    /// newest record, or ended in a tombstone and has no older record left.
    pub(super) fn check(&self) {
        let end = self.log.end().next;
        let found = records(&read_all(&self.log, Offset::ZERO, end, 900).unwrap());
        let stored: Vec<Bytes> =
            self.model.range(Offset::ZERO, end).iter().map(|batch| batch.stored.clone()).collect();
        let written = records(&stored);
        let mut newest: BTreeMap<&Bytes, Offset> = BTreeMap::new();
        for (offset, record) in &written {
            match (&record.key, found.get(offset)) {
                (Some(key), _) => drop(newest.insert(key, *offset)),
                (None, kept) => assert_eq!(kept, Some(record), "without key, at {offset}"),
            }
        }
        for (offset, record) in &found {
            assert_eq!(Some(record), written.get(offset), "at {offset}");
        }
        for (key, at) in newest {
            if !found.contains_key(&at) {
                assert_eq!(written[&at].value, None, "the newest of {key:?}, at {at}");
                let older = found.iter().find(|(_, record)| record.key.as_ref() == Some(key));
                assert_eq!(older, None, "a deleted key reappeared: {key:?}");
            }
        }
    }

    /// A replica that never compacted has the same newest records.
    pub(super) fn compare_with_a_twin(&mut self) {
        let disk = faulty(1);
        let mut twin = open(&disk, &config(1 << 20, 0), 0, LogEnd::default());
        for batch in &self.model.batches[..self.applied] {
            append(&mut twin, batch).unwrap();
        }
        let end = self.log.end().next;
        let start = Offset::new(self.rng.below(end.get() + 1));
        for from in [Offset::ZERO, start] {
            let sum = |log: &SegmentLog, keys_max| {
                log.reader().key_checksum(from, end, keys_max, NONE_ABORTED).unwrap()
            };
            assert_eq!(sum(&self.log, 3), sum(&twin, 1000), "from {from} to {end}");
        }
    }
}

fn run(seed: u64) {
    let mut world = World::new(seed);
    for _ in 0..3 {
        let power_cut_at = (world.rng.below(3) > 0).then(|| 1 + world.rng.below(40));
        world.disk.set_faults(Faults { power_cut_at, ..Faults::default() });
        for _ in 0..10 + world.rng.below(30) {
            let is_fine = match world.rng.below(10) {
                0..=6 => world.append().is_ok(),
                7 => world.checkpoint().is_ok(),
                _ => world.compact().is_ok(),
            };
            if !is_fine {
                assert!(world.disk.is_dead(), "only a power cut causes a failure");
                break;
            }
        }
        world.crash();
    }
    while world.applied < world.model.batches.len() {
        world.append().unwrap();
    }
    world.checkpoint().unwrap();
    // Compact until nothing changes. Each key then occurs once in the sealed segments.
    loop {
        let done = world.report;
        let rule = CompactionRule { lag_max_ms: 0, ..world.rule(FOREVER) };
        let round = world.log.reader().compact(&rule, NONE_ABORTED).unwrap();
        world.report.records += round.records;
        let view = world.log.reader().view();
        let is_clean = view.sealed.iter().all(|sealed| {
            let path = sealed.file.path().with_extension("cleaned");
            world.disk.exists(&path).unwrap()
        });
        if done == world.report && is_clean {
            break;
        }
    }
    world.check();
    let sealed = world.log.reader().view().active.base;
    let found = records(&read_all(&world.log, Offset::ZERO, world.log.end().next, 900).unwrap());
    let mut keys: Vec<&Bytes> =
        found.range(..sealed).filter_map(|(_, record)| record.key.as_ref()).collect();
    keys.sort();
    assert!(keys.windows(2).all(|pair| pair[0] != pair[1]), "a key occurs twice: {keys:?}");
    world.compare_with_a_twin();
}

#[test]
fn of_each_key_the_newest_record_stays_whatever_happens() {
    for seed in seeds(0..100) {
        run(seed);
    }
}

#[test]
#[ignore = "long: a wide range of seeds"]
fn the_newest_records_stay_in_a_wide_range_of_seeds() {
    for seed in seeds(100..2_000) {
        run(seed);
    }
}

/// A log of sealed segments, everything durable.
fn settled(keys: &[(&str, Option<&str>)]) -> (FaultyDisk, SegmentLog) {
    let disk = faulty(7);
    let mut log = open(&disk, &config(1, 0), 0, LogEnd::default());
    let mut model = Model::default();
    for (n, (key, value)) in (0..).zip(keys) {
        let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        let timestamp = TimestampMs::new(n * 100);
        let mut builder = BatchBuilder::new(timestamp);
        let (key, value) = (Some(bytes(key)), value.map(bytes));
        builder.push(&Record { timestamp, key, value, ..Record::default() }).unwrap();
        append(&mut log, model.push(builder.finish_plain(), 1)).unwrap();
    }
    let end = log.flush().unwrap();
    log.mark_checkpoint_durable(end);
    (disk, log)
}

pub(super) fn rule(now: i64) -> CompactionRule {
    CompactionRule {
        until: Offset::new(u64::MAX),
        now: TimestampMs::new(now),
        lag_min_ms: 0,
        lag_max_ms: 0,
        tombstone_ms: 1_000,
        keys_max: 100,
        joins: true,
    }
}

/// Offsets that have a record.
pub(super) fn kept(log: &SegmentLog) -> Vec<u64> {
    let all = read_all(log, Offset::ZERO, log.end().next, 1000).unwrap();
    records(&all).keys().map(|offset| offset.get()).collect()
}

#[test]
fn a_tombstone_is_removed_only_after_its_retention() {
    let (_disk, log) =
        settled(&[("a", Some("1")), ("b", Some("1")), ("a", None), ("c", Some("1"))]);
    let reader = log.reader();
    reader.compact(&rule(10_000), NONE_ABORTED).unwrap();
    assert_eq!(kept(&log), [1, 2, 3]);
    assert_eq!(reader.compact(&rule(10_999), NONE_ABORTED).unwrap(), CompactionReport::default());
    assert_eq!(reader.compact(&rule(11_000), NONE_ABORTED).unwrap().records, 1);
    assert_eq!(kept(&log), [1, 3]);
    assert_eq!(reader.compact(&rule(99_000), NONE_ABORTED).unwrap(), CompactionReport::default());
}

#[test]
fn young_active_and_uncommitted_segments_are_not_compacted() {
    let keys = [("a", Some("1")), ("a", Some("2")), ("a", Some("3")), ("a", Some("4"))];
    let (_disk, log) = settled(&keys);
    let young = CompactionRule { lag_min_ms: 1_000, ..rule(1_150) };
    log.reader().compact(&young, NONE_ABORTED).unwrap();
    assert_eq!(kept(&log), [1, 2, 3], "the third record was written at time 200");
    let uncommitted = CompactionRule { until: Offset::new(2), ..rule(9_000) };
    log.reader().compact(&uncommitted, NONE_ABORTED).unwrap();
    assert_eq!(kept(&log), [1, 2, 3]);
    log.reader().compact(&rule(9_000), NONE_ABORTED).unwrap();
    assert_eq!(kept(&log), [2, 3], "the last segment is active");
}

#[test]
fn a_future_timestamp_does_not_block_compaction_of_later_segments() {
    let (_disk, log) = settled(&[("a", Some("1")); 6]);
    log.reader().compact(&rule(250), NONE_ABORTED).unwrap();
    assert_eq!(kept(&log), [4, 5], "from the fourth record on, timestamps are in the future");
}

#[test]
fn a_round_is_limited_by_distinct_keys_and_not_by_records() {
    let rule = CompactionRule { keys_max: 2, ..rule(99_000) };
    let (_disk, log) = settled(&[("a", Some("1")), ("b", Some("1"))].repeat(50));
    assert!(!log.reader().compact(&rule, NONE_ABORTED).unwrap().has_more);
    assert_eq!(kept(&log), [97, 98, 99], "the last segment is active");

    let keys = ["a", "b", "c", "d", "e"].map(|key| (key, Some("1")));
    let (_disk, log) = settled(&keys.repeat(4));
    let mut rounds = 1;
    while log.reader().compact(&rule, NONE_ABORTED).unwrap().has_more {
        rounds += 1;
    }
    assert_eq!(kept(&log), [14, 15, 16, 17, 18, 19]);
    assert!(rounds > 5, "{rounds} rounds");
}

#[test]
fn a_reader_keeps_reading_a_segment_that_was_replaced() {
    let (_disk, log) = settled(&[("a", Some("1")), ("a", Some("2")), ("b", Some("3"))]);
    let old = log.reader().view().sealed[0].clone();
    let report = log.reader().compact(&rule(9_000), NONE_ABORTED).unwrap();
    assert_eq!((report.segments, report.records), (1, 1));
    let (open, _) = old.open().unwrap();
    assert_eq!(open.file.len().unwrap(), old.bytes);
    assert!(log.reader().view().sealed[0].bytes < old.bytes);
    assert_eq!(kept(&log), [1, 2]);
}

#[test]
fn what_no_checkpoint_covers_is_not_touched() {
    let disk = faulty(3);
    let mut log = open(&disk, &config(1, 0), 0, LogEnd::default());
    let mut model = Model::default();
    for n in 0..4 {
        append(&mut log, model.push(batch(&[n * 100], 30), 1)).unwrap();
    }
    log.flush().unwrap();
    log.reader().compact(&rule(9_000), NONE_ABORTED).unwrap();
    assert!(
        files(&disk).iter().all(|name| !name.ends_with(".cleaned")),
        "no durable checkpoint covers the segments yet"
    );
    let end = log.end();
    log.mark_checkpoint_durable(end);
    log.reader().compact(&rule(9_000), NONE_ABORTED).unwrap();
    assert_eq!(files(&disk).iter().filter(|name| name.ends_with(".cleaned")).count(), 3);
}

/// A plain batch of one record.
fn keyed(key: &str, time: i64) -> ValidatedBatch {
    let timestamp = TimestampMs::new(time);
    let mut builder = BatchBuilder::new(timestamp);
    let (key, value) = (Bytes::copy_from_slice(key.as_bytes()), Bytes::from_static(b"value"));
    let (key, value) = (Some(key), Some(value));
    builder.push(&Record { timestamp, key, value, ..Record::default() }).unwrap();
    builder.finish_plain()
}

#[test]
fn the_size_of_a_log_depends_on_its_keys_and_not_on_their_updates() {
    let disk = faulty(9);
    let mut log = open(&disk, &config(1 << 10, 0), 0, LogEnd::default());
    let mut model = Model::default();
    let rule = CompactionRule { keys_max: 1 << 20, ..rule(1_000_000) };
    let mut sizes = Vec::new();
    for _ in 0..3 {
        for n in 0..5_000 {
            append(&mut log, model.push(keyed(&format!("car-{}", n % 5), n), 1)).unwrap();
        }
        log.cut().unwrap();
        let end = log.flush().unwrap();
        log.mark_checkpoint_durable(end);
        assert_eq!(
            log.reader().compact(&rule, NONE_ABORTED).unwrap().records,
            5_000 - u64::from(sizes.is_empty()) * 5
        );
        let next = model.next().get();
        assert_eq!(kept(&log), (next - 5..next).collect::<Vec<_>>());
        assert!(files(&disk).len() < 16 * 4, "{:?}", files(&disk));
        sizes.push(log.size_bytes());
    }
    assert!(sizes.iter().all(|size| *size < 3_000), "{sizes:?}");
}

#[test]
fn an_empty_batch_is_trimmed_to_the_requested_range() {
    let disk = faulty(10);
    let mut log = open(&disk, &config(1 << 20, 0), 0, LogEnd::default());
    let mut model = Model::default();
    for n in 0..100 {
        append(&mut log, model.push(keyed("a", n), 1)).unwrap();
    }
    log.cut().unwrap();
    let end = log.flush().unwrap();
    log.mark_checkpoint_durable(end);
    log.reader().compact(&rule(9_000), NONE_ABORTED).unwrap();
    let covers = |from, until| {
        let read = log.reader().read(Offset::new(from), Offset::new(until), 1_000).unwrap();
        let header = |bytes: &Bytes| *ValidatedBatch::parse(bytes.clone()).unwrap().header();
        let bounds = read.iter().map(header).map(|it| (it.base_offset.get(), it.record_count));
        bounds.collect::<Vec<_>>()
    };
    assert_eq!(covers(0, 100), [(0, 99), (99, 1)]);
    assert_eq!(covers(40, 60), [(40, 20)]);
    assert_eq!(covers(98, 100), [(98, 1), (99, 1)]);
}

/// Nineteen sealed segments of which at most the last has a record.
fn nearly_empty() -> (FaultyDisk, SegmentLog, LogEnd) {
    let (disk, log) = settled(&[("a", Some("1")); 20]);
    let apart = CompactionRule { joins: false, ..rule(9_000) };
    log.reader().compact(&apart, NONE_ABORTED).unwrap();
    assert_eq!(log.reader().view().sealed.len(), 19);
    let end = log.end();
    (disk, log, end)
}

fn no_trace_is_left(disk: &FaultyDisk) {
    let is_trace = |name: &String| name.ends_with(".copied") || name == "mending";
    let left: Vec<String> = files(disk).into_iter().filter(is_trace).collect();
    assert!(left.is_empty(), "{left:?}");
}

#[test]
fn a_crash_during_a_merge_leaves_the_originals_or_the_merged_segment() {
    let mut outcomes = [0, 0];
    for step in 1.. {
        let (disk, log, end) = nearly_empty();
        let old = log.reader().view().sealed[18].clone();
        disk.set_faults(Faults { power_cut_at: Some(step), ..Faults::default() });
        let done = log.reader().compact(&rule(9_000), NONE_ABORTED);
        let is_over = !disk.is_dead();
        if is_over {
            let (open, _) = old.open().unwrap();
            assert_eq!(
                open.file.len().unwrap(),
                old.bytes,
                "a reader of the old segment keeps reading the old file"
            );
        }
        drop(log);
        let disk = if step % 2 == 0 { disk.power_cut() } else { disk.restart() };
        let report = inspect(&disk, &dir(), InspectDepth::Checksums, None).unwrap();
        assert_eq!((report.damaged, report.end), (Vec::new(), end.next), "step {step}");
        let log = open(&disk, &config(1, 0), 0, end);
        no_trace_is_left(&disk);
        assert_eq!(kept(&log), [18, 19], "step {step}");
        match log.reader().view().sealed.len() {
            19 => outcomes[0] += 1,
            1 => outcomes[1] += 1,
            count => panic!("step {step}: {count} segments"),
        }
        log.mark_checkpoint_durable(end);
        log.reader().compact(&rule(9_000), NONE_ABORTED).unwrap();
        assert_eq!((log.reader().view().sealed.len(), kept(&log)), (1, vec![18, 19]));
        if is_over {
            done.unwrap();
            break;
        }
    }
    assert!(outcomes.iter().all(|count| *count > 3), "{outcomes:?}");
}

#[test]
fn a_merge_is_abandoned_if_one_of_its_segments_is_removed() {
    let (disk, mut log, _) = nearly_empty();
    let old = log.reader().view().sealed[..9].to_vec();
    let whole = Sealed { next: old[8].next, ..old[0].copy() };
    let mut copy = Rewrite::begin_as(Arc::new(whole), Kind::Copied).unwrap();
    for bytes in log.reader().read(Offset::ZERO, old[8].next, 10_000).unwrap() {
        copy.put(&ValidatedBatch::parse(bytes).unwrap()).unwrap();
    }
    let copy = copy.stage().unwrap();
    log.trim(Offset::new(1)).unwrap();
    let replacement = prefix::install_merged(&log.reader(), &old, copy).unwrap();
    assert_eq!(replacement, crate::view::Replacement::SegmentRemoved);
    no_trace_is_left(&disk);
    assert_eq!(log.reader().view().sealed.len(), 18);
    assert_eq!(log.reader().read(Offset::new(1), Offset::new(20), 10_000).unwrap().len(), 19);
}

#[test]
fn tombstones_wait_for_their_time_in_a_segment_of_their_own() {
    let mut records = [("a", Some("1")); 41];
    records[20] = ("b", None);
    let (_disk, log) = settled(&records);
    log.reader().compact(&rule(9_000), NONE_ABORTED).unwrap();
    let segments = || log.reader().view().sealed.len();
    assert_eq!((segments(), kept(&log)), (3, vec![20, 39, 40]));
    log.reader().compact(&rule(10_000), NONE_ABORTED).unwrap();
    assert_eq!(kept(&log), [39, 40]);
}
