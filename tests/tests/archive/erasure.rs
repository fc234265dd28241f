//! When an erasure is complete, no object has the key, even if an upload was in flight.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use quipu_client::{ErasureReceipt, NewRecord, NewTopic};
use quipu_testkit::until;

use super::history::{BEFORE_PUT, CATALOG_OBJECTS, TOPIC};
use super::owners::{claim, recover_from};
use super::rig::{Rig, WAIT, an_hour_ago, archived};
use crate::backup::erase::{MARKER, marked};

async fn publish_marker(rig: &Rig) -> Result<()> {
    let record = NewRecord::new(TOPIC, MARKER).key(MARKER).timestamp(an_hour_ago());
    rig.client.publish(record).await?;
    Ok(())
}

/// Archives the marker at offset 0, and holds its upload at offset 4. Returns the leader.
async fn hold_marked_upload(rig: &Rig) -> Result<u64> {
    publish_marker(rig).await?;
    rig.extend(1..4).await?;
    ensure!(marked(&rig.bucket.path())?.len() == 1, "the search misses the marker in an object");

    let leader = rig.steady_leader().await?;
    rig.hold_upload(leader, Box::pin(publish_marker(rig))).await?;
    Ok(leader)
}

async fn start_erasure(rig: &Rig, key: &str) -> Result<()> {
    rig.operate(&format!("erase start --key {key} --topic {TOPIC} --yes")).await.map(drop)
}

/// Waits until the erasure is blocked in the expected way. It must not complete instead.
async fn wait_blocked(rig: &Rig, is_blocked: impl Fn(&ErasureReceipt) -> bool) -> Result<()> {
    let receipt = until("the erasure to wait", WAIT, async || {
        let receipt = rig.client.admin().erasure(1).await?;
        ensure!(is_blocked(&receipt) || receipt.completed_ms.is_some(), "{receipt:?}");
        Ok(receipt)
    })
    .await?;
    ensure!(receipt.completed_ms.is_none(), "the erasure did not wait: {receipt:?}");
    Ok(())
}

fn has_status(receipt: &ErasureReceipt, node: u64, text: &str) -> bool {
    receipt.waiting_for.iter().any(|it| it.node == node && it.status.contains(text))
}

/// Returns the number of erased records.
async fn wait_complete(rig: &Rig) -> Result<u64> {
    until("the erasure to complete", WAIT, async || {
        let receipt = rig.client.admin().erasure(1).await?;
        ensure!(receipt.completed_ms.is_some(), "{receipt:?}");
        Ok(receipt.records)
    })
    .await
}

fn check_unmarked(rig: &Rig) -> Result<()> {
    let mut found = marked(&rig.bucket.path())?;
    for node in rig.cluster.nodes() {
        found.extend(marked(node.dir())?);
    }
    ensure!(found.is_empty(), "these files have the marker: {found:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_erasure_waits_for_the_upload_of_a_deposed_leader() -> Result<()> {
    let rig = Rig::with_topic(3, &[]).await?;
    let deposed = hold_marked_upload(&rig).await?;
    rig.make_leader(deposed % 3 + 1).await?;
    rig.wait_released(TOPIC).await?;

    // The other nodes have finished this round, so the object arrives after the round's sweep.
    start_erasure(&rig, MARKER).await?;
    wait_blocked(&rig, |receipt| {
        receipt.waiting_for.len() == 1 && has_status(receipt, deposed, "waiting for its uploads")
    })
    .await?;
    rig.arm_node(deposed, &format!("{BEFORE_PUT}=off")).await?;

    let erased = wait_complete(&rig).await?;
    check_unmarked(&rig)?;
    ensure!(erased == 2, "the receipt has {erased} records");
    rig.check_history(1..4).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a crash and two elections"]
async fn an_erasure_deletes_the_object_that_a_killed_leader_never_named() -> Result<()> {
    let mut rig = Rig::with_topic(3, &[]).await?;
    let leader = hold_marked_upload(&rig).await?;
    start_erasure(&rig, MARKER).await?;
    wait_blocked(&rig, |receipt| has_status(receipt, leader, "waiting for its uploads")).await?;

    rig.arm_node(leader, &format!("archive.commit.before=crash;{BEFORE_PUT}=off")).await?;
    rig.restart_crashed(leader).await?;

    let erased = wait_complete(&rig).await?;
    check_unmarked(&rig)?;
    ensure!(erased == 2, "the receipt has {erased} records");
    rig.check_history(1..4).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: uploads objects until there is a catalog"]
async fn an_erasure_reaches_the_catalog_after_an_outage_and_a_crash_with_archive_off() -> Result<()>
{
    let mut rig = Rig::with_topic(1, &["archive.check-interval=100ms"]).await?;
    rig.fill_catalog().await?;
    rig.configure("archive", "off").await?;

    rig.bucket.start_outage()?;
    start_erasure(&rig, "key-20").await?;
    wait_blocked(&rig, |receipt| has_status(receipt, 1, "cannot clean the archive")).await?;

    // The search commits after each object.
    rig.arm_node(1, "archive.commit.before=20*off->crash").await?;
    rig.bucket.end_outage()?;
    rig.restart_crashed(1).await?;

    let erased = wait_complete(&rig).await?;
    ensure!(erased == 1, "the receipt has {erased} records");
    rig.check_not_stored(20).await?;
    rig.check_history((0..CATALOG_OBJECTS).filter(|number| *number != 20)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for uploads and for two rounds"]
async fn an_erasure_deletes_the_late_upload_of_a_deleted_topic() -> Result<()> {
    let rig = Rig::with_topic(1, &[]).await?;
    hold_marked_upload(&rig).await?;
    start_erasure(&rig, MARKER).await?;
    wait_blocked(&rig, |receipt| has_status(receipt, 1, "waiting for its uploads")).await?;

    rig.client.admin().delete_topic(TOPIC).await?;
    rig.arm_node(1, &format!("{BEFORE_PUT}=off")).await?;

    wait_complete(&rig).await?;
    check_unmarked(&rig)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: many uploads and a recovery"]
async fn an_erasure_deletes_the_objects_of_a_partition_that_a_recovery_has_emptied() -> Result<()> {
    let mut rig = Rig::start(&["archive.check-interval=200ms"]).await?;
    let topic = NewTopic::new(TOPIC).partitions(1).replication(1);
    rig.client.admin().create_topic(archived(topic)).await?;

    // The marker's object gets a version that the emptied partition does not reach.
    rig.fill_catalog().await?;
    publish_marker(&rig).await?;
    rig.wait_released(TOPIC).await?;

    let survivor = rig.steady_leader().await? % 3 + 1;
    rig.cluster.node(survivor).terminate(WAIT).await?;
    for node in (1..=3).filter(|node| *node != survivor) {
        rig.cluster.retire(node)?;
    }
    recover_from(&mut rig, survivor).await?;
    rig.check_history(0..0).await?;

    start_erasure(&rig, MARKER).await?;
    wait_blocked(&rig, |receipt| has_status(receipt, survivor, "run quipu archive claim")).await?;
    ensure!(marked(&rig.bucket.path())?.len() == 1, "the object was deleted before the claim");

    claim(&rig).await?;
    wait_complete(&rig).await?;
    check_unmarked(&rig)
}

/// The same object with another random part, as another upload of its batches would be named.
fn other_upload_of(object: &Path) -> Result<PathBuf> {
    let path = object.with_extension("").display().to_string();
    let (start, random) = path.rsplit_once('-').context("the name has no random part")?;
    Ok(format!("{start}-{}.log", "1".repeat(random.len())).into())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a restart and two sweeps"]
async fn a_sweep_reports_a_missing_object_and_keeps_its_copy_while_an_erasure_waits() -> Result<()>
{
    let mut rig = Rig::with_topic(1, &["archive.check-interval=200ms"]).await?;
    publish_marker(&rig).await?;
    rig.extend(1..4).await?;
    let object = rig.objects(TOPIC).await?.remove(0);
    let url = object.display().to_string();
    let copy = other_upload_of(&object)?;

    // A node sweeps soon after its start.
    rig.cluster.node(1).terminate(WAIT).await?;
    fs::rename(&object, &copy)?;
    rig.cluster.start_all()?;
    rig.wait_reported(1, &url).await?;

    start_erasure(&rig, MARKER).await?;
    let name = object.file_name().unwrap_or_default().to_string_lossy();
    wait_blocked(&rig, |receipt| has_status(receipt, 1, &name)).await?;
    fs::rename(&copy, &object).context("the only copy was deleted")?;

    wait_complete(&rig).await?;
    check_unmarked(&rig)?;
    rig.cluster.wait_healthy().await?;
    rig.check_history(1..4).await
}
