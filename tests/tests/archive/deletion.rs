//! Trims, retention and the deletion of a topic delete its objects, and only the due ones.

use anyhow::{Context, Result, ensure};
use quipu_testkit::until;

use super::history::{CATALOG_OBJECTS, TOPIC, offsets_of, wait_deleted};
use super::rig::{Rig, VALUE_BYTES, WAIT};

const FREQUENT_SWEEPS: &str = "archive.check-interval=100ms";
const RECORDS_PER_MIB: u64 = (1 << 20) / VALUE_BYTES as u64;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retention_by_size_counts_the_archive_and_a_trim_rewrites_its_first_object() -> Result<()> {
    let rig = Rig::with_topic(1, &[FREQUENT_SWEEPS]).await?;
    let end = 2 * RECORDS_PER_MIB;
    rig.extend(0..RECORDS_PER_MIB).await?;
    rig.extend(RECORDS_PER_MIB..end).await?;

    rig.configure("retention-bytes", "1MiB").await?;
    rig.wait_swept(RECORDS_PER_MIB..end).await?;
    rig.check_history(RECORDS_PER_MIB..end).await?;

    let objects = rig.objects(TOPIC).await?;
    let mut ranges = objects.iter().filter_map(|object| offsets_of(object).ok());
    let first = ranges.find(|it| it.end > it.start + 1).context("no object has two records")?.start;
    ensure!(rig.check_not_stored(first).await.is_err(), "the search misses a stored record");

    rig.client.admin().delete_records(TOPIC, 0, Some(first + 1)).await?;
    until("the object to be replaced", WAIT, || rig.check_not_stored(first)).await?;
    rig.check_history(first + 1..end).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: uploads objects until there is a catalog"]
async fn a_trim_retention_by_age_and_a_deletion_empty_a_bucket_with_a_catalog() -> Result<()> {
    let rig = Rig::with_topic(3, &[FREQUENT_SWEEPS]).await?;
    let end = CATALOG_OBJECTS;
    rig.fill_catalog().await?;

    rig.client.admin().delete_records(TOPIC, 0, Some(10)).await?;
    rig.wait_swept(10..end).await?;
    rig.check_history(10..end).await?;

    rig.configure("retention-time", "30m").await?;
    rig.wait_swept(end..end).await?;

    // An emptied archive continues at the same offset.
    rig.configure("retention-time", "2h").await?;
    rig.extend(end..end + 4).await?;
    rig.check_history(end..end + 4).await?;

    let mut files = rig.bucket.files()?;
    files.retain(|file| file.parent().is_some_and(|folder| !folder.ends_with("owner")));
    rig.client.admin().delete_topic(TOPIC).await?;
    wait_deleted(&files).await
}
