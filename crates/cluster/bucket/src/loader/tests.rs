//! Compares an archived partition with its local twin, and checks how pieces are loaded.

mod retention;
mod twins;

use bytes::Bytes;
use quipu_partition::PartitionHandle;
use quipu_types::{Offset, TimestampMs};
use tokio::time::{Instant, sleep};

use super::*;
use crate::BucketErrorKind;
use twins::Twins;

const LARGE_CACHE: u64 = 256 << 20;
const LATENCY: Duration = Duration::from_secs(2);
/// The start of the bucket's URLs, which readers must not learn.
const LOCATION: &str = "memory://";

type Read = fn(&PartitionHandle, Offset, usize) -> Result<Vec<Bytes>, ReadError>;

const READS: [Read; 5] = [
    PartitionHandle::read,
    PartitionHandle::read_within,
    PartitionHandle::read_committed,
    PartitionHandle::read_committed_within,
    |log, from, bytes_max| log.copy_range(from, from.plus(5), bytes_max),
];

/// Twins with 120 offsets in batches of two, of which about 100 are released.
fn plain_twins(cache_bytes: u64) -> Twins {
    let mut twins = Twins::new(cache_bytes);
    for number in 0..60 {
        let time = number * 37 % 50;
        twins.append(&[time, time + 3]);
    }
    twins.archive(&[20, 40, 80, 110], 200);
    twins
}

fn miss_at(twins: &Twins, offset: u64) -> Miss {
    let result = twins.cold().read(Offset::new(offset), 1);
    let Err(ReadError::Cold(miss)) = result else { panic!("not cold: {result:?}") };
    miss
}

async fn read_at(twins: &Twins, reader: &Reader, offset: u64) -> Result<Vec<Bytes>, ReadError> {
    let log = twins.cold();
    twins.loader.read(reader, None, move || log.read(Offset::new(offset), 1)).await
}

#[tokio::test(start_paused = true)]
async fn every_read_equals_that_of_the_local_twin() {
    for cache_bytes in [0, LARGE_CACHE] {
        let mut twins = plain_twins(cache_bytes);
        twins.trim(9);
        for from in (9..=120).map(Offset::new) {
            for read in READS {
                for bytes_max in [1, 500] {
                    let [local, cold] = twins.both(move |log| read(log, from, bytes_max)).await;
                    assert!(local.starts_with(&cold), "from {from}");
                    assert_eq!(local.is_empty(), cold.is_empty(), "from {from}");
                }
            }

            let [local, cold] = twins.both(move |log| log.checksum_before(from)).await;
            assert_eq!(cold, local, "from {from}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn every_time_lookup_equals_that_of_the_local_twin() {
    let mut twins = plain_twins(0);
    for log_start in [0, 9, 56, 115] {
        twins.trim(log_start);
        for at in (0..55).map(TimestampMs::new) {
            let [local, cold] = twins.both(move |log| log.offset_for_timestamp(at)).await;
            assert_eq!(cold, local, "{at:?} from {log_start}");
        }
        for until in (0..=120).step_by(2).map(Offset::new) {
            let [local, cold] = twins.both(move |log| log.offset_of_max_timestamp(until)).await;
            assert_eq!(cold, local, "from {log_start} until {until}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_that_never_waits_skips_aborted_batches_without_any_cache() {
    let mut twins = Twins::new(0);
    twins.append_transactions(3_400);
    // Two pages of aborted ranges are archived, and the third is local.
    twins.archive(&[1_000, 3_000, 4_000, 5_000], 4_000);

    let started = Instant::now();
    for from in [0, 2, 2_220, 2_226, 4_600, 4_602].map(Offset::new) {
        let mut result = twins.cold().read_committed(from, 1);
        while let Err(ReadError::Cold(miss)) = result {
            twins.loader.load(miss, &Reader::sequential("a"));
            sleep(Duration::from_millis(10)).await;
            assert!(started.elapsed() < READER_GRACE, "no progress from {from}");
            result = twins.cold().read_committed(from, 1);
        }
        assert_eq!(result.unwrap(), twins.local().read_committed(from, 1).unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn a_load_outlives_its_reader_and_is_joined() {
    let twins = plain_twins(LARGE_CACHE);
    twins.bucket.set_latency(LATENCY);
    let reader = Reader::random("a");

    let log = twins.cold();
    let deadline = Deadline::after(&twins.loader.0.clock, LATENCY / 2);
    let late = twins.loader.read(&reader, Some(deadline), move || log.archive_entries()).await;
    assert!(matches!(late, Err(ReadError::Archive(ArchiveError::Unavailable { .. }))));

    twins.loader.load(miss_at(&twins, 0), &reader).wait().await.unwrap();
    assert_eq!(twins.bucket.requests(), 1);
    assert_eq!(twins.cold().archive_entries().unwrap().len(), 4);
}

#[tokio::test(start_paused = true)]
async fn a_sequential_reader_loads_runs_and_reads_ahead() {
    let twins = plain_twins(LARGE_CACHE);
    let reader = Reader::sequential("a");
    for offset in 40..80 {
        read_at(&twins, &reader, offset).await.unwrap();
    }

    sleep(LATENCY).await;
    assert_eq!(twins.bucket.requests(), 3, "an index, a run, and the next index");
}

#[tokio::test(start_paused = true)]
async fn the_backlog_of_one_reader_does_not_delay_another() {
    let mut twins = Twins::new(LARGE_CACHE);
    for _ in 0..120 {
        twins.append(&[0]);
    }
    twins.archive(&[120], 0);
    read_at(&twins, &Reader::random("a"), 0).await.unwrap();

    twins.bucket.set_latency(LATENCY);
    for offset in 1..90 {
        twins.loader.load(miss_at(&twins, offset), &Reader::random("a"));
    }

    // The first of these is at the end of the backlog.
    for offset in [89, 90] {
        let started = Instant::now();
        read_at(&twins, &Reader::random("b"), offset).await.unwrap();
        assert!(started.elapsed() < 2 * LATENCY, "at {offset}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_that_never_waits_learns_of_an_outage_and_of_its_end() {
    let twins = plain_twins(LARGE_CACHE);
    let load = || twins.loader.load(miss_at(&twins, 0), &Reader::random("a"));
    twins.bucket.set_failure(Some(BucketErrorKind::Unavailable));
    assert_eq!(load().failure(), None);

    sleep(LATENCY).await;
    let Some(ArchiveError::Unavailable { cause }) = load().failure() else { panic!("no outage") };
    assert!(!cause.contains(LOCATION), "{cause}");

    twins.bucket.set_failure(None);
    assert_eq!(load().wait().await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_damaged_object_is_reported_with_its_url_until_it_is_restored() {
    let twins = plain_twins(0);
    let reader = Reader::random("a");
    let objects = twins.bucket.objects();
    let name = twins.object_at(40);
    let intact = &objects[&name];

    let short = intact.slice(..intact.len() - 1);
    let swapped = objects[&twins.object_at(80)].clone();
    let mut flipped = intact.to_vec();
    flipped[70] ^= 1;

    for content in [None, Some(short), Some(swapped), Some(flipped.into())] {
        match content {
            Some(content) => twins.bucket.insert(&name, content),
            None => twins.bucket.remove(&name),
        }
        let error = read_at(&twins, &reader, 40).await.unwrap_err();
        assert!(!error.to_string().contains(LOCATION), "{error}");
        let ReadError::Archive(ArchiveError::Damaged { url, .. }) = error else {
            panic!("{error}")
        };
        assert!(url.ends_with(&name));
        assert_eq!(twins.loader.damaged(|_| Some(twins.cold())), [(twins.cold().id(), url)]);
        assert!(twins.loader.damaged(|_| Some(twins.local())).is_empty(), "another copy owns it");

        twins.bucket.insert(&name, intact.clone());
        read_at(&twins, &reader, 40).await.unwrap();
        assert!(twins.loader.damaged(|_| Some(twins.cold())).is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_report_of_damage_outlasts_an_outage_and_ends_without_a_reader() {
    let twins = plain_twins(0);
    let objects = twins.bucket.objects();
    let name = twins.object_at(40);
    twins.bucket.remove(&name);
    read_at(&twins, &Reader::random("a"), 40).await.unwrap_err();

    twins.bucket.set_failure(Some(BucketErrorKind::Unavailable));
    twins.loader.recheck_damage().await;
    assert_eq!(twins.loader.damaged(|_| Some(twins.cold())).len(), 1);

    twins.bucket.set_failure(None);
    twins.bucket.insert(&name, objects[&name].clone());
    twins.loader.recheck_damage().await;
    assert!(twins.loader.damaged(|_| Some(twins.cold())).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_may_lag_reports_a_missing_object_as_an_outage() {
    let mut twins = Twins::with_confirmation(0, false);
    for _ in 0..120 {
        twins.append(&[0]);
    }
    twins.archive(&[20, 40, 80, 110], 200);
    twins.bucket.remove(&twins.object_at(40));

    let error = read_at(&twins, &Reader::random("a"), 40).await.unwrap_err();

    assert!(matches!(error, ReadError::Archive(ArchiveError::Unavailable { .. })), "{error}");
    assert!(twins.loader.damaged(|_| Some(twins.cold())).is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_object_that_is_swept_during_its_load_is_not_damaged() {
    let mut twins = plain_twins(LARGE_CACHE);
    let load = twins.loader.load(miss_at(&twins, 40), &Reader::random("a"));
    twins.bucket.remove(&twins.object_at(40));
    twins.trim(80);

    assert_eq!(load.wait().await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_block_stays_readable_until_it_is_evicted_or_forgotten() {
    let twins = plain_twins(8 << 10);
    let is_readable = |offset| twins.cold().read(Offset::new(offset), 1).is_ok();
    for offset in 40..80 {
        read_at(&twins, &Reader::random("a"), offset).await.unwrap();
    }
    assert!(!is_readable(40));
    assert!(is_readable(79));

    twins.loader.forget(twins.cold().id().topic);
    assert!(!is_readable(79));
}

#[tokio::test(start_paused = true)]
async fn a_load_pins_only_the_missed_block_of_its_run() {
    for is_waiting in [false, true] {
        let twins = plain_twins(LARGE_CACHE);
        let is_readable = |offset| twins.cold().read(Offset::new(offset), 1).is_ok();
        let load = || twins.loader.load(miss_at(&twins, 40), &Reader::sequential("a"));
        load().wait().await.unwrap();

        let _run = is_waiting.then_some(load());
        sleep(LATENCY).await;
        assert!(is_readable(79));

        twins.loader.forget(twins.cold().id().topic);
        assert!(!is_readable(79));
        assert!(is_readable(40));
    }
}

#[tokio::test(start_paused = true)]
async fn runs_that_are_never_read_leave_memory_for_further_loads() {
    let mut shares = Shares::new(LARGE_CACHE);
    let mut reservations = Vec::new();
    // Together, these readers keep more than the node has.
    for name in ["a", "b", "c", "d", "e", "f"] {
        for _ in 0..400 {
            let admission = shares.admit(&Reader::sequential(name), 4 << 20).unwrap();
            let grant = tokio::time::timeout(LATENCY, admission.grant()).await.unwrap();
            reservations.push(shares.reserve(grant.memory, 128 << 10, ()));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_without_a_turn_pins_nothing_and_delays_no_other_reader() {
    let twins = plain_twins(0);
    let reader = Reader::random("a");
    let index = miss_at(&twins, 40);
    let mut turns = Vec::new();
    for _ in 0..shares::READER_TURNS_MAX {
        turns.push(twins.loader.turn(&reader).await);
    }

    let mut read = Box::pin(read_at(&twins, &reader, 40));
    tokio::time::timeout(LATENCY, &mut read).await.unwrap_err();
    assert_eq!(twins.bucket.requests(), 1);
    assert!(index.piece().is_none());
    read_at(&twins, &Reader::random("b"), 80).await.unwrap();

    drop(turns);
    read.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_read_pins_a_limited_size_unless_it_needs_more_to_make_progress() {
    const BLOCKS: u64 = 4;
    for (block_bytes, keeps_progress, pinned_count) in
        [(400 << 10, true, 2), (1 << 20, true, 1), (400 << 10, false, 4), (1 << 20, false, 4)]
    {
        let mut twins = Twins::new(0);
        for _ in 0..BLOCKS {
            twins.append_value(block_bytes);
        }
        twins.append(&[0]);
        twins.archive(&[BLOCKS], 0);

        let log = twins.cold();
        let mut next = 0;
        let mut miss_count = 0;
        let read = move || -> Result<usize, ReadError> {
            assert!(miss_count <= 2 * (BLOCKS + 1), "a piece is loaded more than twice");
            miss_count += 1;

            let first = if keeps_progress { next } else { 0 };
            for offset in first..BLOCKS {
                log.read(Offset::new(offset), 1)?;
                next = offset + 1;
            }
            Ok((0..BLOCKS).filter(|offset| log.read(Offset::new(*offset), 1).is_ok()).count())
        };

        let readable_count = twins.loader.read(&Reader::random("a"), None, read).await.unwrap();
        assert_eq!(readable_count, pinned_count, "blocks of {block_bytes} bytes");
    }
}
