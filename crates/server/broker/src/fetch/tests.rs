//! Rounds of a fetch over partitions in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use quipu_partition::ArchiveError;
use quipu_runtime::Clock;
use quipu_types::record::{BatchBuilder, HEADER_BYTES, Record};
use quipu_types::{LeaderEpoch, TimestampMs};

use super::round::Outcome;
use super::*;

const CHECKSUM: u32 = 7;

/// A partition whose batches have one record each.
#[derive(Clone)]
struct Fake {
    batches: BTreeMap<u64, Bytes>,
    /// The number of bytes read and the number of reads.
    read: Arc<AtomicUsize>,
    looks: Arc<AtomicUsize>,
    /// The offsets that must be loaded from the archive.
    cold: Arc<Mutex<BTreeSet<u64>>>,
    published: watch::Receiver<Progress>,
}

impl Fake {
    fn empty_first_batch(&mut self) {
        let mut header = self.batches[&0][..HEADER_BYTES].to_vec();
        // The length, which excludes the first 12 bytes.
        header[8..12].copy_from_slice(&49_i32.to_be_bytes());
        self.batches.insert(0, header.into());
    }
}

impl Readable for Fake {
    type Miss = u64;

    fn watch(&self) -> watch::Receiver<Progress> {
        self.published.clone()
    }

    fn read(
        &self,
        from: Offset,
        bytes_max: usize,
        must_return_batch: bool,
    ) -> Result<Outcome<Vec<Bytes>, u64>, FetchError> {
        self.looks.fetch_add(1, Ordering::Relaxed);
        let first_cold = self.cold.lock().range(from.get()..).next().copied();
        if first_cold == Some(from.get()) {
            return Ok(Outcome::Cold(from.get()));
        }

        let end = first_cold.unwrap_or_else(|| self.published.borrow().high_watermark().get());
        let mut left = bytes_max;
        let mut read: Vec<Bytes> = Vec::new();
        for batch in self.batches.range(from.get()..end).map(|(_, batch)| batch) {
            if batch.len() > left && !(must_return_batch && read.is_empty()) {
                break;
            }
            self.read.fetch_add(batch.len(), Ordering::Relaxed);
            left = left.saturating_sub(batch.len());
            read.push(batch.clone());
        }
        Ok(Outcome::Ready(read))
    }

    fn checksum_before(&self, from: Offset) -> Outcome<Option<u32>, u64> {
        let previous = from.get() - 1;
        if self.cold.lock().contains(&previous) {
            return Outcome::Cold(previous);
        }
        Outcome::Ready(Some(CHECKSUM))
    }
}

fn batch(offset: u64, value_bytes: usize) -> Bytes {
    let mut builder = BatchBuilder::new(TimestampMs::new(1));
    let value = Some(Bytes::from(vec![b'x'; value_bytes]));
    let record = Record { timestamp: TimestampMs::new(1), key: None, value, headers: Vec::new() };
    builder.push(&record).expect("the record is small");
    let batch = builder.finish_plain();
    let prefix = batch.stamped_prefix(Offset::new(offset), LeaderEpoch::new(1));
    Bytes::from([&prefix[..], &batch.bytes()[16..]].concat())
}

/// A partition of `count` batches with values of `value_bytes`, and the sender that publishes new
/// bounds for it.
fn partition(count: u64, value_bytes: usize) -> (Fake, watch::Sender<Progress>) {
    let batches = (0..count).map(|offset| (offset, batch(offset, value_bytes))).collect();
    let (sender, published) = watch::channel(bounds(0, count));
    let fake = Fake {
        batches,
        read: Arc::default(),
        looks: Arc::default(),
        cold: Arc::default(),
        published,
    };
    (fake, sender)
}

fn bounds(log_start: u64, high_watermark: u64) -> Progress {
    Progress::new(Offset::new(log_start), Offset::new(high_watermark))
}

fn fetch(bytes: (usize, usize), first: usize, positions: Vec<(Fake, u64)>) -> Fetch<Fake> {
    let clock = Clock::system();
    let command = FetchCommand {
        positions: Vec::new(),
        bytes_min: bytes.0,
        bytes_max: bytes.1,
        deadline: Deadline::after(&clock, Duration::ZERO),
        first,
        quota: FetchQuota::default(),
        lists_all: false,
        waits_for_records: false,
        isolation: Isolation::Committed,
        rack_nodes: Vec::new(),
    };
    let positions = (0..).zip(positions).map(|(index, (fake, from))| Position {
        topic: TopicId::from_bytes([1; 16]),
        partition: PartitionIndex::new(index),
        gaps: OffsetGaps::NONE,
        state: Ok(Reader::new(ShardId::new(1), fake, Offset::new(from), usize::MAX)),
    });
    Fetch::new(&command, positions.collect())
}

/// The number of batches of each partition in the response.
fn counts(fetch: Fetch<Fake>) -> Vec<(u32, usize)> {
    let counted = fetch.finish().into_iter().map(|partition| {
        let batches = partition.result.expect("no error").batches.len();
        (partition.partition.get(), batches)
    });
    counted.collect()
}

#[tokio::test]
async fn a_read_stays_within_its_bytes() {
    let (fake, _sender) = partition(10, 1_000);
    let size = fake.batches[&0].len();
    let mut fetch = fetch((1, 3 * size + 1), 0, vec![(fake, 2)]);
    fetch.refresh_bounds();
    assert!(fetch.has_work());
    fetch.read();
    assert_eq!(fetch.bytes(), 3 * size);
    assert!(fetch.is_done());
    assert_eq!(counts(fetch), [(0, 3)]);
}

#[tokio::test]
async fn only_the_first_batch_may_exceed_the_size_limit() {
    let (large, _first) = partition(3, 5_000);
    let (other, _second) = partition(3, 5_000);
    let mut fetch = fetch((1, 100), 0, vec![(large, 0), (other, 0)]);
    fetch.refresh_bounds();
    fetch.read();
    assert_eq!(counts(fetch), [(0, 1)]);
}

#[tokio::test]
async fn a_redirected_partition_is_reported_immediately_and_without_batches() {
    let (fake, _sender) = partition(3, 10);
    let mut fetch = fetch((1, 1 << 20), 0, vec![(fake, 0)]);
    fetch.positions[0].state.as_mut().unwrap().read_replica = Some(NodeId::new(2));

    fetch.refresh_bounds();
    fetch.read();
    assert!(fetch.is_done());
    assert_eq!(counts(fetch), [(0, 0)]);
}

#[tokio::test]
async fn a_fetch_reads_only_the_bytes_it_returns_even_if_many_partitions_have_more() {
    let (fake, _sender) = partition(3, 100_000);
    let size = fake.batches[&0].len();
    let positions = (0..10_000).map(|_| (fake.clone(), 0)).collect();
    let mut fetch = fetch((1, 4 * size - 1), 0, positions);
    fetch.refresh_bounds();
    fetch.read();
    assert!(fetch.is_done());
    let answered = fetch.bytes();
    assert_eq!(answered, 3 * size);
    assert_eq!(
        fake.read.load(Ordering::Relaxed),
        answered,
        "only the bytes of the response are read"
    );
    let looks = fake.looks.load(Ordering::Relaxed);
    assert!(looks <= 1 + MISSES_MAX, "{looks} partitions were read");
}

#[tokio::test]
async fn small_batches_are_returned_after_a_large_one_is_skipped() {
    let ((first, _a), (large, _b), (small, _c)) =
        (partition(1, 1_000), partition(1, 9_000), partition(1, 10));
    let mut fetch = fetch((1, 5_000), 0, vec![(first, 0), (large, 0), (small, 0)]);
    fetch.refresh_bounds();
    fetch.read();
    assert_eq!(counts(fetch), [(0, 1), (2, 1)]);
}

#[tokio::test]
async fn the_first_position_rotates_so_that_no_partition_starves() {
    let (busy, _first) = partition(100, 1_000);
    let (quiet, _second) = partition(1, 1_000);
    let size = busy.batches[&0].len();
    let positions = vec![(busy, 0), (quiet, 0)];
    for (first, expected) in [(0, vec![(0, 2)]), (1, vec![(0, 1), (1, 1)]), (2, vec![(0, 2)])] {
        let mut fetch = fetch((1, 2 * size), first, positions.clone());
        fetch.refresh_bounds();
        fetch.read();
        assert_eq!(counts(fetch), expected, "first position: {first}");
    }
}

#[tokio::test]
async fn rounds_add_up_until_there_is_enough() {
    let (fake, sender) = partition(4, 1_000);
    let size = fake.batches[&0].len();
    sender.send_replace(bounds(0, 1));
    let mut fetch = fetch((3 * size, 10 * size), 0, vec![(fake, 0)]);
    for (high_watermark, is_done) in [(1, false), (2, false), (4, true)] {
        sender.send_replace(bounds(0, high_watermark));
        fetch.refresh_bounds();
        assert!(fetch.has_work());
        fetch.read();
        assert_eq!(fetch.is_done(), is_done, "up to {high_watermark}");
    }
    let fetched = fetch.finish().remove(0).result.expect("no error");
    let expected: Vec<Bytes> = (0..4).map(|offset| batch(offset, 1_000)).collect();
    assert_eq!(fetched.batches, expected, "each batch is returned once, in order");
}

#[tokio::test]
async fn a_fetch_whose_next_batch_does_not_fit_waits_no_longer() {
    let (fake, _sender) = partition(4, 1_000);
    let size = fake.batches[&0].len();
    let bytes_max = 2 * size + 10;
    let mut fetch = fetch((bytes_max, bytes_max), 0, vec![(fake, 0)]);
    fetch.refresh_bounds();
    fetch.read();
    assert!(fetch.is_done(), "more data is available, but it does not fit");
    assert_eq!(counts(fetch), [(0, 2)]);
}

#[tokio::test]
async fn a_position_at_the_end_waits_and_one_beyond_is_an_error() {
    let (fake, sender) = partition(4, 10);
    let mut waiting = fetch((1, 1 << 20), 0, vec![(fake.clone(), 4)]);
    waiting.refresh_bounds();
    assert!(!waiting.has_work() && !waiting.is_done());
    assert_eq!(counts(waiting), [], "nothing to report");

    let mut beyond = fetch((1, 1 << 20), 0, vec![(fake.clone(), 5)]);
    beyond.refresh_bounds();
    assert!(beyond.is_done());
    let error = beyond.finish().remove(0).result.expect_err("beyond the end");
    let (log_start, high_watermark) = (Offset::ZERO, Offset::new(4));
    let asked = Offset::new(5);
    assert_eq!(error, FetchError::OffsetOutOfRange { asked, log_start, high_watermark });

    sender.send_replace(bounds(3, 4));
    let mut below = fetch((1, 1 << 20), 0, vec![(fake, 2)]);
    below.refresh_bounds();
    assert!(below.finish().remove(0).result.is_err(), "below the log start");
}

#[tokio::test]
async fn changed_bounds_are_reported_without_records() {
    let (fake, sender) = partition(4, 10);
    let mut fetch = fetch((1, 1 << 20), 0, vec![(fake, 4)]);
    fetch.refresh_bounds();
    sender.send_replace(bounds(2, 4));
    fetch.refresh_bounds();
    let fetched = fetch.finish().remove(0).result.expect("no error");
    assert_eq!((fetched.progress, fetched.batches.len()), (bounds(2, 4), 0));
}

#[test]
fn the_high_watermark_of_a_response_covers_its_batches() {
    let (fake, sender) = partition(4, 10);
    sender.send_replace(bounds(0, 2));
    let mut reader = Reader::new(ShardId::new(1), fake, Offset::ZERO, 1_000);
    reader.refresh_bounds().expect("the offset is the log start");
    sender.send_replace(bounds(0, 4));
    reader.read(1_000, true).expect("the read succeeds");
    let fetched = reader.finish();
    assert_eq!((fetched.batches.len(), fetched.progress), (4, bounds(0, 4)));
}

#[tokio::test]
async fn a_full_response_lists_partitions_without_news_in_request_order() {
    let ((idle, _a), (busy, _b)) = (partition(2, 10), partition(1, 10));
    let mut fetch = fetch((1, 1 << 20), 1, vec![(idle.clone(), 2), (busy, 0), (idle, 2)]);
    fetch.lists_all = true;
    fetch.refresh_bounds();
    fetch.read();
    assert_eq!(counts(fetch), [(0, 0), (1, 1), (2, 0)]);
}

#[tokio::test]
async fn memory_is_reserved_only_for_partitions_with_unread_data() {
    let (fake, _sender) = partition(2, 10);
    let mut fetch = fetch((1, 3_000), 0, vec![(fake.clone(), 0); 5]);
    for (unread, expected) in [(1, 1_000), (2, 2_000), (5, 3_000)] {
        for (index, position) in fetch.positions.iter_mut().enumerate() {
            let from = Offset::new(if index < unread { 0 } else { 2 });
            position.state = Ok(Reader::new(ShardId::new(1), fake.clone(), from, 1_000));
        }
        fetch.refresh_bounds();
        assert_eq!(fetch.bytes_wanted(), expected, "{unread} partitions have data");
    }
}

#[tokio::test]
async fn batches_that_compaction_has_emptied_do_not_keep_a_large_batch_out_of_the_response() {
    let [(mut emptied, _first), (mut large, _second)] = [1, 3].map(|count| partition(count, 1_000));
    emptied.empty_first_batch();
    large.empty_first_batch();
    let mut fetch = fetch((1, 500), 0, vec![(emptied, 0), (large, 0)]);
    fetch.refresh_bounds();
    fetch.read();
    assert_eq!(counts(fetch), [(0, 1), (1, 2)]);
}

#[tokio::test]
async fn a_kafka_fetch_waits_at_a_tail_that_compaction_has_emptied() {
    for waits_for_records in [false, true] {
        let (mut fake, published) = partition(2, 10);
        fake.empty_first_batch();
        let mut fetch = Fetch { waits_for_records, ..fetch((1, 500), 0, vec![(fake, 0)]) };
        let is_done = [1, 2].map(|end| {
            published.send_replace(bounds(0, end));
            fetch.refresh_bounds();
            fetch.read();
            fetch.is_done()
        });
        assert_eq!(is_done, [!waits_for_records, true]);
    }
}

/// Loads what the first position has missed.
fn load(fetch: &mut Fetch<Fake>, fake: &Fake) {
    let reader = fetch.positions[0].state.as_mut().unwrap();
    let offset = reader.take_miss().unwrap();
    fake.cold.lock().remove(&offset);
    reader.end_load(None).unwrap();
}

fn fail_load(fetch: &mut Fetch<Fake>) {
    let failure = ArchiveError::Unavailable { cause: "no response".to_owned() };
    fetch.positions[0].update(|reader| reader.end_load(Some(failure)));
}

#[tokio::test]
async fn cold_partitions_are_reported_as_loading_and_do_not_delay_a_local_one() {
    let [(cold, _first), (local, _second)] = [1, 1].map(|count| partition(count, 10));
    cold.cold.lock().insert(0);
    let mut positions = vec![(cold, 0); MISSES_MAX];
    positions.push((local, 0));
    let mut fetch = fetch((1, 1 << 20), 0, positions);

    fetch.read();
    assert!(fetch.is_done());

    let mut results = Vec::from_iter(fetch.finish().into_iter().map(|it| it.result.unwrap()));
    assert_eq!(results.pop().unwrap().batches.len(), 1);
    assert_eq!(results.iter().filter(|it| it.is_loading).count(), MISSES_MAX);
}

#[tokio::test]
async fn a_fetch_waits_for_its_cold_previous_checksum_and_then_for_its_cold_batches() {
    let (fake, _sender) = partition(2, 10);
    fake.cold.lock().extend([0, 1]);
    let mut fetch = fetch((1, 1 << 20), 0, vec![(fake.clone(), 1)]);
    fetch.positions[0].update(Reader::read_previous_checksum);

    for awaited in ["checksum", "batches"] {
        assert!(!fetch.has_work() && !fetch.is_done(), "{awaited}");
        load(&mut fetch, &fake);
        fetch.read();
    }

    let fetched = fetch.finish().remove(0).result.unwrap();
    assert_eq!(fetched.previous_checksum, Some(CHECKSUM));
    assert_eq!(fetched.batches, [batch(1, 10)]);
    assert!(!fetched.is_loading);
}

#[tokio::test]
async fn a_load_prolongs_a_short_wait_and_its_failure_is_reported_after_a_pause() {
    let clock = Clock::system();
    let [short, pause, long] =
        [0, 1, 60].map(|times| Deadline::after(&clock, ARCHIVE_WAIT * times));
    let (fake, _sender) = partition(1, 10);
    fake.cold.lock().insert(0);
    let mut fetch = fetch((1, 1 << 20), 0, vec![(fake, 0)]);
    let deadlines = |fetch: &Fetch<Fake>| [short, long].map(|it| fetch.deadline(it, pause));
    assert_eq!(deadlines(&fetch), [short, long]);

    fetch.read();
    assert_eq!(deadlines(&fetch), [pause, long]);

    fail_load(&mut fetch);
    assert!(!fetch.is_done());
    assert_eq!(deadlines(&fetch), [pause, pause]);
    assert!(matches!(fetch.finish()[0].result, Err(FetchError::Archive(_))));
}

#[tokio::test]
async fn empty_batches_before_a_cold_one_are_served_even_if_its_load_fails() {
    let (mut fake, _sender) = partition(2, 10);
    fake.empty_first_batch();
    fake.cold.lock().insert(1);
    let mut fetch = Fetch { waits_for_records: true, ..fetch((1, 500), 0, vec![(fake, 0)]) };

    fetch.read();
    assert!(fetch.is_done());
    assert_eq!(fetch.bytes(), HEADER_BYTES);

    fail_load(&mut fetch);
    assert_eq!(counts(fetch), [(0, 1)]);
}
