//! A node whose journal is damaged in the middle rejoins with new replicas, which the other nodes
//! fill. This requires a majority without the damaged node. If there is none, the node is left
//! unchanged.

mod damage;
mod damaged_node;
mod own_disk;
mod steps;

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use quipu_client::NewTopic;
use quipu_testkit::metrics;

use crate::cluster::elasticity::rig::{MOVE_WAIT, Rig};
use damage::{Damage, files};
use damaged_node::{busiest, gives_up, is_rebuilt, leads_least};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_and_the_node_that_leads_most_come_back_with_other_replicas() -> Result<()> {
    let mut rig = Rig::start(3).await?;
    let follower = leads_least(&rig).await?;
    let mut ids = BTreeSet::new();
    for node in [follower, busiest(&rig, follower).await?, follower] {
        let damage = Damage::to(&mut rig, node).await?;
        rig.cluster.node(node).start()?;
        let replica = is_rebuilt(&mut rig, &damage).await?;
        ensure!(ids.insert(replica), "the replica id {replica} was used before: {ids:?}");
        let moved = metrics::sum(&rig.cluster, "quipu_node_quarantines_total", &[]).await?;
        ensure!(moved >= 1.0, "the quarantine was not counted: {moved}");
        metrics::wait_for(&rig.cluster, "quipu_node_rebuilding", &[], MOVE_WAIT, |left| {
            left == 0.0
        })
        .await?;
    }
    // The rebuilt replicas count towards the quorum again, so the third node is not needed.
    let leader = busiest(&rig, follower).await?;
    let third = (1..=3)
        .find(|id| *id != follower && *id != leader)
        .context("the cluster has no third node")?;
    rig.cluster.node(third).kill()?;
    rig.goes_on().await?;
    rig.cluster.node(third).start()?;
    rig.cluster.wait_healthy().await?;
    rig.end().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 15 s"]
async fn the_journal_and_the_partitions_may_have_disks_of_their_own_needs_root() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let mut rig = Rig::start(3).await?;
    let node = leads_least(&rig).await?;
    rig.cluster.node(node).kill()?;
    let disk = own_disk::move_dir(&mut rig, node, "journal", scratch.path())?;
    rig.cluster.node(node).start()?;
    rig.cluster.wait_healthy().await?;
    rig.goes_on().await?;

    rig.cluster.node(node).kill()?;
    disk.unmount()?;
    rig.cluster.node(node).start()?;
    gives_up(&mut rig, node, &["its journal/ is empty", "mount"]).await?;
    disk.mount()?;
    rig.cluster.node(node).start()?;
    rig.cluster.wait_healthy().await?;

    let damage = Damage::to(&mut rig, node).await?;
    let _partitions = own_disk::move_dir(&mut rig, node, "partitions", scratch.path())?;
    rig.cluster.node(node).start()?;
    is_rebuilt(&mut rig, &damage).await?;
    rig.end().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a minute or two"]
async fn a_rebuild_survives_a_crash_at_every_step() -> Result<()> {
    let mut rig = Rig::start(3).await?;
    for case in steps::CASES {
        steps::crash_at_step(&mut rig, case).await?;
    }
    rig.end().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuild_survives_the_death_of_the_controller() -> Result<()> {
    let mut rig = Rig::start(3).await?;
    let controller = rig
        .admin()
        .describe_cluster()
        .await?
        .controller
        .context("the cluster has no controller")?;
    let node = controller % 3 + 1;
    let damage = Damage::to(&mut rig, node).await?;
    // Slow the rebuild down, so that the node can be observed alive but not yet caught up.
    rig.cluster.node(node).arm("metadata.rebuild.aside=sleep(700)");
    rig.cluster.node(node).start()?;
    steps::says(&mut rig, node, "this node restarts with new replicas").await?;
    let address = rig.cluster.node(controller).metrics_address();
    quipu_testkit::failpoints::arm(address, "broker.replicas.step.after=crash").await?;
    // The controller reaches the failpoint only if it leads a shard whose members change. If it
    // does not crash there, kill it.
    if rig.cluster.node(controller).wait_exit(MOVE_WAIT / 12).await.is_err() {
        rig.cluster.node(controller).kill()?;
    }
    rig.cluster.node(controller).start()?;
    is_rebuilt(&mut rig, &damage).await?;
    rig.end().await
}

/// Uses five nodes, so that the metadata group keeps its majority throughout.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_damaged_node_is_refused_while_the_first_is_not_whole() -> Result<()> {
    two_at_once(5, "no majority of shard").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 40 s; a quick test also has a second damaged node"]
async fn two_damaged_nodes_of_three_are_left_as_they_are() -> Result<()> {
    two_at_once(3, "no majority of the metadata group").await
}

/// Damages two of the three replicas of a shard. No matter which damaged replica is discarded
/// first, the remaining replicas could not guarantee that they hold all acknowledged records.
async fn two_at_once(nodes: u64, missing: &str) -> Result<()> {
    let mut rig = Rig::start(nodes).await?;
    let shard = rig.shard().await?;
    let nodes = rig.nodes_of(shard).await?;
    let (first, second) = (nodes[0].get(), nodes[1].get());
    let one = Damage::to(&mut rig, first).await?;
    let other = Damage::to(&mut rig, second).await?;
    let before = [files(&mut rig, first)?, files(&mut rig, second)?];
    for node in [first, second] {
        rig.cluster.node(node).start()?;
    }
    for node in [first, second] {
        let phrases = ["is damaged at byte", missing, "nothing was moved"];
        gives_up(&mut rig, node, &phrases).await?;
    }
    ensure!(before == [files(&mut rig, first)?, files(&mut rig, second)?], "files changed");
    // Suppose that the second node's damage was a transient read error. With that node intact, a
    // majority holds all acknowledged records.
    other.undo()?;
    rig.cluster.node(second).start()?;
    rig.cluster.node(first).start()?;
    is_rebuilt(&mut rig, &one).await?;
    rig.end().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_the_only_copy_of_some_data_is_not_rebuilt() -> Result<()> {
    let mut rig = Rig::start(3).await?;
    let node = leads_least(&rig).await?;
    let damage = Damage::to(&mut rig, node).await?;
    let before = files(&mut rig, node)?;
    rig.cluster.node(node).set_flag("storage.quarantine=refuse");
    rig.cluster.node(node).start()?;
    gives_up(&mut rig, node, &["storage.quarantine is refuse", "nothing was moved"]).await?;
    ensure!(before == files(&mut rig, node)?, "files changed");
    rig.cluster.node(node).set_flag("storage.quarantine=auto");

    // Real damage would not disappear on its own, but the test undoes it.
    damage.undo()?;
    rig.cluster.node(node).start()?;
    rig.cluster.wait_healthy().await?;
    rig.admin().create_topic(NewTopic::new("scratch").partitions(6).replication(1)).await?;
    rig.cluster.wait_healthy().await?;
    let damage = Damage::to(&mut rig, node).await?;
    let before = files(&mut rig, node)?;
    rig.cluster.node(node).start()?;
    let phrases = ["has 1 replica(s)", "it cannot be rebuilt from them", "nothing was moved"];
    gives_up(&mut rig, node, &phrases).await?;
    ensure!(before == files(&mut rig, node)?, "files changed");
    damage.undo()?;
    rig.cluster.node(node).start()?;
    rig.cluster.wait_healthy().await?;
    rig.end().await
}
