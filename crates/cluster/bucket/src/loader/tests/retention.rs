//! Retention, holds and checksums of a partition whose segments are released.

use quipu_partition::retention::CatalogUse::{Entries, Summary};
use quipu_partition::retention::Limits;
use quipu_partition::{Floor, ReadError, Wait};
use quipu_types::{Offset, QueueId, TimestampMs};

use super::twins::Twins;
use crate::Reader;

/// Has 60 batches of two records. The timestamp of each is its number. Nothing is cached.
fn twins(object_ends: &[u64]) -> Twins {
    let mut twins = Twins::new(0);
    for number in 0..60 {
        twins.append(&[number, number]);
    }
    twins.archive(object_ends, 200);
    twins
}

#[tokio::test(start_paused = true)]
async fn retention_deletes_whole_objects_and_loads_the_catalog_only_if_one_may_be_due() {
    let batch_bytes = twins(&[40]).local().size_bytes() / 60;
    let age = Limits { age_ms: Some(100), bytes: None, ahead_ms: 10_000 };
    let size = |batches: u64| Limits { age_ms: None, bytes: Some(batches * batch_bytes), ..age };
    let floor = Floor { offset: Offset::new(25), holder: QueueId::new(1) };
    let waits = Some(Wait { floor, extra_ms: 500 });

    for (case, limits, wait, now, catalog_use, expected, requests) in [
        ("nothing is old", age, None, 108, Entries, None, 0),
        ("the first object is old", age, None, 109, Entries, Some(20), 1),
        ("an object after the catalog is old", age, None, 139, Entries, Some(80), 1),
        ("a part of the summary is old", age, None, 118, Summary, None, 0),
        ("everything is old", age, None, 159, Summary, Some(120), 0),
        ("no batch counts twice", size(60), None, 0, Entries, None, 0),
        ("objects count towards the size", size(41), None, 0, Entries, Some(20), 1),
        ("a wait counts from the upload", age, waits, 1_599, Entries, Some(20), 1),
        ("the wait has ended", age, waits, 1_600, Entries, Some(110), 1),
        ("the summary ends no wait", age, waits, 9_000, Summary, None, 0),
    ] {
        let twins = twins(&[20, 40, 80, 110]);
        let log = twins.cold();
        let now = TimestampMs::new(now);
        let find = move || log.retention_cut(limits, wait, now, None, 4, catalog_use);

        let cut = twins.loader.read(&Reader::random("a"), None, find).await.unwrap();
        assert_eq!(cut.map(|cut| cut.to.get()), expected, "{case}");
        assert_eq!(twins.bucket.requests(), requests, "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_size_includes_the_archive_and_the_checksum_starts_at_its_end() {
    let mut twins = twins(&[20, 30, 50]);
    assert_eq!(twins.cold().retained_bytes(), twins.local().size_bytes());

    let checksum = twins.cold().checksum().unwrap();
    twins.trim(50);
    assert_eq!(checksum, twins.local().checksum().unwrap());
}

#[tokio::test(start_paused = true)]
async fn trimmed_objects_are_readable_while_they_are_held() {
    let mut twins = twins(&[20, 30, 50]);
    let hold = twins.cold().hold_archive(Offset::ZERO);
    twins.trim(40);

    let end = Offset::new(2);
    let [local, cold] = twins.both(move |log| log.copy_range(Offset::ZERO, end, 1)).await;
    assert_eq!(cold, local);

    drop(hold);
    let result = twins.cold().copy_range(Offset::ZERO, end, 1);
    assert!(matches!(result, Err(ReadError::OffsetOutOfRange { .. })), "{result:?}");
}
