//! A cluster deletes no object that another cluster, or a history that it has lost, may need.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use quipu_client::NewTopic;
use quipu_testkit::{Cluster, ClusterOptions, until};

use super::history::{TOPIC, wait_deleted, wait_for_problem};
use super::rig::{Rig, WAIT, archived};
use crate::backup::expect;
use crate::cli::operator::Operator;
use crate::cluster::recover::{data, recover, said};

const OTHER: &str = "permits";
const CONFLICT: &str = "has another cluster's token";

/// Returns the objects of the new topic.
async fn archive_other_topic(rig: &Rig) -> Result<Vec<PathBuf>> {
    rig.client.admin().create_topic(archived(NewTopic::new(OTHER).partitions(1))).await?;
    rig.fill(OTHER, 0..2).await?;
    rig.wait_released(OTHER).await?;
    rig.objects(OTHER).await
}

/// Starts a copy of the only node, on other ports.
async fn start_copy(rig: &mut Rig) -> Result<Cluster> {
    let mut copy = Cluster::prepare(ClusterOptions { nodes: 1, ..rig.bucket.cluster_options() })?;
    fs::create_dir_all(copy.node(1).dir())?;

    rig.cluster.node(1).terminate(WAIT).await?;
    let dirs = [data(&mut rig.cluster, 1), data(&mut copy, 1)];
    ensure!(Command::new("cp").arg("-a").args(dirs).status()?.success());

    // A copy that reaches the running original refuses to start.
    copy.start_all()?;

    // Until then, the copy would direct its clients to the original.
    let address = copy.node(1).client_address().to_string();
    until("the copy to register its address", WAIT, async || {
        let nodes = copy.client().await?.admin().describe_cluster().await?.nodes;
        ensure!(nodes.iter().any(|node| node.address == address), "{nodes:?}");
        Ok(())
    })
    .await?;

    rig.cluster.start_all()?;
    Ok(copy)
}

/// Starts to erase record 0. Unlike a periodic sweep, an erasure shows that it tried to delete.
async fn check_refuses_to_delete(operator: &Operator, objects: &[PathBuf]) -> Result<()> {
    expect(operator, &format!("erase start --key key-0 --topic {TOPIC} --yes"), 0, "").await?;
    let show = || expect(operator, "erase show 1", 0, "run quipu archive claim");
    until("a refused deletion", WAIT, show).await?;

    for object in objects {
        ensure!(object.exists(), "{} was deleted", object.display());
    }
    Ok(())
}

/// Forms a cluster from the only node that is left, which must be stopped.
pub(super) async fn recover_from(rig: &mut Rig, survivor: u64) -> Result<()> {
    let done = recover(&[&data(&mut rig.cluster, survivor)], &["--yes"], None)?;
    ensure!(done.status.success(), "{}", said(&done));

    rig.cluster.start_all()?;
    rig.client = until("the recovered node", WAIT, || rig.cluster.client()).await?;
    rig.wait_reported(survivor, CONFLICT).await
}

pub(super) async fn claim(rig: &Rig) -> Result<()> {
    until("the claim", WAIT, || rig.operate("archive claim --yes")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for tokens to expire, which the copy must renew in time"]
async fn a_started_copy_of_the_disks_deletes_nothing_and_a_claim_ends_the_conflict() -> Result<()> {
    let mut rig = Rig::with_topic(1, &["archive.check-interval=2s"]).await?;
    rig.extend(0..4).await?;
    let copy = Box::pin(start_copy(&mut rig)).await?;
    rig.wait_reported(1, CONFLICT).await?;
    wait_for_problem(&copy.client().await?, 1, CONFLICT).await?;

    // Uploads continue. To the copy, this topic appears to be deleted.
    let unknown = archive_other_topic(&rig).await?;
    let mut objects = rig.objects(TOPIC).await?;
    objects.extend_from_slice(&unknown);
    check_refuses_to_delete(&Operator::of(&copy)?, &objects).await?;

    let refused = rig.client.admin().claim_archive(false).await.expect_err("the copy is running");
    ensure!(refused.to_string().contains("stop any copy of this cluster"), "{refused}");
    copy.end();

    claim(&rig).await?;
    rig.operate("archive verify").await?;
    rig.client.admin().delete_topic(OTHER).await?;
    wait_deleted(&unknown).await?;
    rig.check_history(0..4).await?;
    rig.cluster.wait_healthy().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a recovery"]
async fn a_recovered_cluster_reads_its_archive_and_keeps_the_rest_until_a_claim() -> Result<()> {
    let mut rig = Rig::with_topic(3, &[]).await?;
    rig.extend(0..4).await?;
    let unknown = Box::pin(lose_the_newer_nodes(&mut rig)).await?;

    recover_from(&mut rig, 3).await?;
    rig.check_history(0..4).await?;

    let plan = rig.operate("archive claim --dry-run -o json").await?.json()?;
    ensure!(plan["unknown_topics"][0]["objects"] == unknown.len(), "{plan}");
    ensure!(plan["partitions"][0]["objects"] == 1, "{plan}");

    // The lost history also has an object at offset 4.
    rig.extend(4..8).await?;
    let mut objects = rig.objects(TOPIC).await?;
    objects.extend_from_slice(&unknown);
    check_refuses_to_delete(&Operator::of(&rig.cluster)?, &objects).await?;

    claim(&rig).await?;
    rig.operate("erase show 1 --wait").await?;
    wait_deleted(&unknown).await?;
    rig.wait_swept(0..8).await?;
    rig.check_history(1..8).await?;
    rig.cluster.wait_healthy().await
}

/// Leaves only node 3, which has missed a record and a topic. Returns that topic's objects.
async fn lose_the_newer_nodes(rig: &mut Rig) -> Result<Vec<PathBuf>> {
    rig.cluster.node(3).terminate(WAIT).await?;
    rig.extend(100..101).await?;
    let unknown = archive_other_topic(rig).await?;

    rig.cluster.retire(1)?;
    rig.cluster.retire(2)?;
    Ok(unknown)
}
