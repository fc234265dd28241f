//! The replicas of a partition release their segments independently.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use quipu_client::{NodeId, ShardId};
use quipu_testkit::{metrics, replicas, until};

use super::history::TOPIC;
use super::rig::{Bucket, Rig, VALUE_BYTES, WAIT, force_location};
use crate::storage::damage::{are_whole, rot, segments};

async fn restart_with_location(rig: &mut Rig, node: u64, directory: &Path) -> Result<()> {
    let process = rig.cluster.node(node);
    process.terminate(WAIT).await?;
    force_location(process, &directory.display().to_string())?;
    process.start()
}

/// Archives offsets 0 to 7, the last one while a follower uses `unshared`. Returns that node.
async fn archive_without_a_follower(rig: &mut Rig, unshared: &Bucket) -> Result<u64> {
    rig.extend(0..7).await?;
    let follower = rig.steady_leader().await? % 3 + 1;
    restart_with_location(rig, follower, &unshared.path()).await?;
    rig.wait_reported(follower, "check that a directory is shared and mounted").await?;

    rig.fill(TOPIC, 7..8).await?;
    for node in (1..=3).filter(|node| *node != follower) {
        rig.wait_for_replica(node, |archive| archive.local_start == 8).await?;
    }
    Ok(follower)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: two restarts, and the pause after a failed release"]
async fn a_node_that_does_not_share_the_directory_reports_it_and_keeps_its_data() -> Result<()> {
    let mut rig = Rig::with_topic(3, &[]).await?;
    let unshared = Bucket::new()?;
    let follower = archive_without_a_follower(&mut rig, &unshared).await?;

    // A second check of the object shows that the first attempt to release has ended.
    until("two attempts to release", WAIT, async || {
        let node = rig.process(follower);
        let checks = metrics::of(node, "quipu_archive_requests_total", &["kind=\"head\""]).await?;
        ensure!(checks >= 2.0, "{checks} objects were checked");
        Ok(())
    })
    .await?;
    let archive = rig.wait_for_replica(follower, |archive| archive.end == 8).await?;
    ensure!(archive.local_start == 7, "{archive:?}");

    let shared = rig.bucket.path();
    restart_with_location(&mut rig, follower, &shared).await?;
    rig.wait_released(TOPIC).await?;
    rig.check_history(0..8).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a restart and three changes of leader"]
async fn a_leader_and_controller_writes_nothing_to_an_unshared_directory() -> Result<()> {
    let mut rig = Rig::with_topic(3, &[]).await?;
    let unshared = Bucket::new()?;
    let node = archive_without_a_follower(&mut rig, &unshared).await?;
    rig.make_leader(node).await?;
    rig.client.admin().transfer_leader(ShardId::METADATA, NodeId::new(node)).await?;

    rig.fill(TOPIC, 8..12).await?;
    rig.expect_exit("archive verify", 7, "set the same archive.url on every node").await?;

    // An erasure shows that the leader has attempted to use its location.
    rig.operate(&format!("erase start --key key-11 --topic {TOPIC} --yes")).await?;
    let show = || rig.expect_exit("erase show 1", 0, "archive.url");
    until("the erasure to report the location", WAIT, show).await?;

    rig.make_leader(node % 3 + 1).await?;
    rig.operate("erase show 1 --wait").await?;
    ensure!(unshared.files()?.is_empty(), "{:?}", unshared.files()?);
    rig.check_history(0..11).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a restart and a scrub"]
async fn a_damaged_segment_is_repaired_by_peers_that_have_released_it() -> Result<()> {
    let mut rig = Rig::with_topic(3, &["storage.scrub-interval=1s"]).await?;
    let unshared = Bucket::new()?;
    let follower = archive_without_a_follower(&mut rig, &unshared).await?;

    let archive = rig.wait_for_replica(follower, |archive| archive.end == 8).await?;
    ensure!(archive.local_start == 7, "{archive:?}");

    // Until the next checkpoint, the record may be only in the journal.
    let segment = until("the follower's segment", WAIT, async || {
        let segment = segments(&rig.cluster, follower)?.pop().context("it has no file")?;
        ensure!(segment.metadata()?.len() > VALUE_BYTES as u64, "it lacks the record");
        Ok(segment)
    })
    .await?;

    let intact = rot(&segment, 0)?;
    are_whole(&BTreeMap::from([(segment, intact)])).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: replaces a node"]
async fn a_node_that_replaces_another_copies_only_the_tail_and_serves_everything() -> Result<()> {
    let settings = ["cluster.shards-per-node=1", "storage.journal-entries-kept=0"];
    let mut rig = Rig::with_topic(3, &settings).await?;
    rig.extend(0..400).await?;

    // The new node then keeps all that it copies.
    rig.configure("archive", "off").await?;
    rig.configure("local-retention-bytes", "unlimited").await?;
    rig.fill(TOPIC, 400..410).await?;

    let new = rig.cluster.add_node()?;
    rig.cluster.wait_healthy().await?;
    rig.cluster.retire(3)?;
    until("the replacement", WAIT, || rig.operate("node replace 3 --yes")).await?;
    rig.cluster.wait_healthy().await?;
    replicas::are_identical(&rig.cluster, TOPIC, 1).await?;

    // The old client learns of the new node only at its next refresh.
    rig.client = rig.cluster.client().await?;
    let replica = rig.client.admin().describe_replica(NodeId::new(new), TOPIC, 0).await?;
    ensure!(replica.size_bytes / VALUE_BYTES as u64 == 10, "{replica:?}");

    rig.make_leader(new).await?;
    rig.check_history(0..410).await
}
