//! Tests that acknowledged events survive a real power loss. The data directories are on an ext4
//! image, which is copied right after the processes are killed. The copy lacks everything that the
//! kernel had not flushed.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use quipu_client::NewTopic;
use quipu_testkit::{Cluster, ClusterOptions, Image, Ledger, dataset, replicas, until};

use crate::load;

const TOPIC: &str = "healthtech.patient.events";
const PARTITIONS: u32 = 3;
const RECORDS: usize = 60_000;
const DISK_BYTES: u64 = 4 << 30;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn power_loss_of_all_nodes_loses_nothing_acknowledged_needs_root() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let image = Image::create(dir.path().join("image"), dir.path().join("mounted"), DISK_BYTES)?;
    let root = image.mounted().to_owned();
    let options = ClusterOptions { dir: Some(root), ..ClusterOptions::default() };
    let mut cluster = Cluster::start_with(options).await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(PARTITIONS)).await?;
    let ledger = Arc::new(Ledger::new(TOPIC, dataset::lines(RECORDS)?));
    let publishing = load::burst(client.clone(), Arc::clone(&ledger), RECORDS);
    until("half of the records", Duration::from_secs(60), async || {
        ensure!(ledger.acked() >= RECORDS / 2, "{} are acknowledged", ledger.acked());
        Ok(())
    })
    .await?;
    cluster.kill_all()?;
    let copy = image.after_power_loss(dir.path().join("copy"), dir.path().join("mounted-copy"))?;
    for id in 1..=3 {
        cluster.node(id).set_dir(copy.mounted().join(format!("node-{id}")));
    }
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    publishing.await??;
    ensure!(ledger.failed().is_empty(), "failed: {:?}", ledger.failed().first());
    ensure!(ledger.acked() == RECORDS, "{} acknowledged", ledger.acked());
    ledger.verify(&client).await?;
    replicas::are_identical(&cluster, TOPIC, PARTITIONS).await?;
    // The nodes run on the copied file system, so they must stop before it is unmounted.
    drop(cluster);
    drop(copy);
    Ok(())
}
