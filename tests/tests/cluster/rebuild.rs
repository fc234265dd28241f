//! A node whose journal is damaged in the middle rejoins with new replicas, which the other nodes
//! fill. This requires a majority without the damaged node. If there is none, the node is left
//! unchanged.

mod damage;
mod own_disk;
mod patient;
mod steps;

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use quipu_client::NewTopic;
use quipu_testkit::{metrics, until};

use crate::cluster::elasticity::field::{Field, MOVE_WAIT};
use damage::{Damage, files};
use patient::{busiest, gives_up, is_rebuilt, leads_least};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_and_the_node_that_leads_most_come_back_with_other_replicas() -> Result<()> {
    let mut field = Field::start(3).await?;
    let follower = leads_least(&field).await?;
    let mut ids = BTreeSet::new();
    for node in [follower, busiest(&field, follower).await?, follower] {
        let damage = Damage::to(&mut field, node).await?;
        field.cluster.node(node).start()?;
        let replica = is_rebuilt(&mut field, &damage).await?;
        ensure!(ids.insert(replica), "the replica id {replica} was used before: {ids:?}");
        let moved = metrics::sum(&field.cluster, "quipu_node_quarantines_total", &[]).await?;
        ensure!(moved >= 1.0, "the quarantine was not counted: {moved}");
        until("all replicas to be rebuilt", MOVE_WAIT, async || {
            let left = metrics::sum(&field.cluster, "quipu_node_rebuilding", &[]).await?;
            ensure!(left == 0.0, "{left} replicas are left");
            Ok(())
        })
        .await?;
    }
    // The rebuilt replicas count towards the quorum again, so the third node is not needed.
    let leader = busiest(&field, follower).await?;
    let third = (1..=3)
        .find(|id| *id != follower && *id != leader)
        .context("the cluster has no third node")?;
    field.cluster.node(third).kill()?;
    field.goes_on().await?;
    field.cluster.node(third).start()?;
    field.cluster.wait_healthy().await?;
    field.end().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 15 s"]
async fn the_journal_and_the_partitions_may_have_disks_of_their_own_needs_root() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let mut field = Field::start(3).await?;
    let node = leads_least(&field).await?;
    field.cluster.node(node).kill()?;
    let disk = own_disk::move_dir(&mut field, node, "journal", scratch.path())?;
    field.cluster.node(node).start()?;
    field.cluster.wait_healthy().await?;
    field.goes_on().await?;

    field.cluster.node(node).kill()?;
    disk.unmount()?;
    field.cluster.node(node).start()?;
    gives_up(&mut field, node, &["its journal/ is empty", "mount"]).await?;
    disk.mount()?;
    field.cluster.node(node).start()?;
    field.cluster.wait_healthy().await?;

    let damage = Damage::to(&mut field, node).await?;
    let _partitions = own_disk::move_dir(&mut field, node, "partitions", scratch.path())?;
    field.cluster.node(node).start()?;
    is_rebuilt(&mut field, &damage).await?;
    field.end().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a minute or two"]
async fn a_rebuild_survives_a_crash_at_every_step() -> Result<()> {
    let mut field = Field::start(3).await?;
    for case in steps::CASES {
        steps::dies_on_the_way(&mut field, case).await?;
    }
    field.end().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuild_survives_the_death_of_the_controller() -> Result<()> {
    let mut field = Field::start(3).await?;
    let controller = field
        .admin()
        .describe_cluster()
        .await?
        .controller
        .context("the cluster has no controller")?;
    let node = controller % 3 + 1;
    let damage = Damage::to(&mut field, node).await?;
    // Slow the rebuild down, so that the node can be observed alive but not yet caught up.
    field.cluster.node(node).arm("metadata.rebuild.aside=sleep(700)");
    field.cluster.node(node).start()?;
    steps::says(&mut field, node, "this node restarts with new replicas").await?;
    let address = field.cluster.node(controller).metrics_address();
    quipu_testkit::failpoints::arm(address, "broker.replicas.step.after=crash").await?;
    // The controller reaches the failpoint only if it leads a shard whose members change. If it
    // does not crash there, kill it.
    if field.cluster.node(controller).wait_exit(MOVE_WAIT / 12).await.is_err() {
        field.cluster.node(controller).kill()?;
    }
    field.cluster.node(controller).start()?;
    is_rebuilt(&mut field, &damage).await?;
    field.end().await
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
    let mut field = Field::start(nodes).await?;
    let shard = field.shard().await?;
    let nodes = field.nodes_of(shard).await?;
    let (first, second) = (nodes[0].get(), nodes[1].get());
    let one = Damage::to(&mut field, first).await?;
    let other = Damage::to(&mut field, second).await?;
    let before = [files(&mut field, first)?, files(&mut field, second)?];
    for node in [first, second] {
        field.cluster.node(node).start()?;
    }
    for node in [first, second] {
        let words = ["is damaged at byte", missing, "nothing was moved"];
        gives_up(&mut field, node, &words).await?;
    }
    ensure!(before == [files(&mut field, first)?, files(&mut field, second)?], "files changed");
    // Suppose that the second node's damage was a transient read error. With that node intact, a
    // majority holds all acknowledged records.
    other.undo()?;
    field.cluster.node(second).start()?;
    field.cluster.node(first).start()?;
    is_rebuilt(&mut field, &one).await?;
    field.end().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_the_only_copy_of_some_data_is_not_rebuilt() -> Result<()> {
    let mut field = Field::start(3).await?;
    let node = leads_least(&field).await?;
    let damage = Damage::to(&mut field, node).await?;
    let before = files(&mut field, node)?;
    field.cluster.node(node).set_flag("storage.quarantine=refuse");
    field.cluster.node(node).start()?;
    gives_up(&mut field, node, &["storage.quarantine is refuse", "nothing was moved"]).await?;
    ensure!(before == files(&mut field, node)?, "files changed");
    field.cluster.node(node).set_flag("storage.quarantine=auto");

    // Real damage would not disappear on its own, but the test undoes it.
    damage.undo()?;
    field.cluster.node(node).start()?;
    field.cluster.wait_healthy().await?;
    field.admin().create_topic(NewTopic::new("scratch").partitions(6).replication(1)).await?;
    field.cluster.wait_healthy().await?;
    let damage = Damage::to(&mut field, node).await?;
    let before = files(&mut field, node)?;
    field.cluster.node(node).start()?;
    let words = ["has 1 replica(s)", "it cannot be rebuilt from them", "nothing was moved"];
    gives_up(&mut field, node, &words).await?;
    ensure!(before == files(&mut field, node)?, "files changed");
    damage.undo()?;
    field.cluster.node(node).start()?;
    field.cluster.wait_healthy().await?;
    field.end().await
}
