//! A backup has its own copy of the archived records, and a restored topic names no old object.

use anyhow::{Result, ensure};
use quipu_testkit::{Cluster, ClusterOptions};

use super::history::TOPIC;
use super::rig::{Bucket, Rig};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_needs_neither_the_old_archive_nor_a_new_one() -> Result<()> {
    let backups = tempfile::tempdir()?;
    let location = backups.path().display();
    let old = Rig::with_topic(1, &[]).await?;
    old.extend(0..8).await?;
    old.operate(&format!("backup create {location}")).await?;
    let old_id = old.client.admin().describe_topic(TOPIC).await?.topic_id;
    drop(old);

    let cluster = Cluster::start_with(ClusterOptions { nodes: 1, ..<_>::default() }).await?;
    let mut new = Rig::of(cluster, Bucket::new()?).await?;
    let restore = format!("backup restore {location} --yes --offset-gap 0");
    let ended = new.expect_exit(&restore, 0, "archive.url").await?;
    let advice = format!("delete the folder that has the subfolder {old_id}");
    ensure!(ended.stderr.contains(&advice), "{ended:?}");

    let archive = new.wait_for_replica(1, |_| true).await?;
    ensure!(archive.end == 0 && archive.local_start == 0, "{archive:?}");
    new.check_history(0..8).await?;

    // With a location, the topic is archived from its start.
    new.cluster.kill_all()?;
    for setting in new.bucket.cluster_options().settings {
        new.cluster.node(1).set_flag(&setting);
    }
    new.cluster.start_all()?;
    new.cluster.wait_healthy().await?;
    new.wait_released(TOPIC).await?;
    new.check_history(0..8).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_warns_of_the_old_archive_even_if_the_uploads_were_stopped() -> Result<()> {
    let backups = tempfile::tempdir()?;
    let location = backups.path().display();
    let old = Rig::with_topic(1, &[]).await?;
    old.extend(0..2).await?;
    old.configure("archive", "off").await?;
    old.operate(&format!("backup create {location}")).await?;
    let old_id = old.client.admin().describe_topic(TOPIC).await?.topic_id;
    drop(old);

    let cluster = Cluster::start_with(ClusterOptions { nodes: 1, ..<_>::default() }).await?;
    let new = Rig::of(cluster, Bucket::new()?).await?;
    let advice = format!("delete the folder that has the subfolder {old_id}");
    new.expect_exit(&format!("backup restore {location} --yes"), 0, &advice).await?;
    Ok(())
}
