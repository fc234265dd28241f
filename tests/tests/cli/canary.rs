//! The canary of every node reads its own events back, even while a node is killed.

use std::time::Duration;

use anyhow::{Result, ensure};
use quipu_testkit::{Cluster, ClusterOptions, metrics, until};

const WAIT: Duration = Duration::from_secs(60);
/// Number of events per node between two checks.
const EVENTS: f64 = 30.0;

async fn counted(cluster: &Cluster, node: usize, name: &str) -> Result<f64> {
    metrics::of(&cluster.nodes()[node], name, &[]).await
}

/// Waits until the canaries of these nodes have read more of their events back, and checks that
/// none was lost.
async fn come_back(cluster: &Cluster, nodes: &[usize]) -> Result<()> {
    for &node in nodes {
        let begun = counted(cluster, node, "quipu_canary_roundtrip_seconds_count").await?;
        until("the canary to read its events back", WAIT, async || {
            let count = counted(cluster, node, "quipu_canary_roundtrip_seconds_count").await?;
            ensure!(count >= begun + EVENTS, "node {}: {count}, {begun} before", node + 1);
            Ok(())
        })
        .await?;
        for name in ["quipu_canary_lost_total", "quipu_canary_duplicates_total"] {
            let count = counted(cluster, node, name).await?;
            ensure!(count == 0.0, "node {}: {name} {count}\n{}", node + 1, cluster.tails());
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: half a minute"]
async fn every_event_of_a_canary_comes_back() -> Result<()> {
    let mut options = ClusterOptions::default();
    options.settings.push("canary.interval=50ms".to_owned());
    let mut cluster = Cluster::start_with(options).await?;
    come_back(&cluster, &[0, 1, 2]).await?;
    cluster.node(2).kill()?;
    come_back(&cluster, &[0, 2]).await?;
    // The restarted node's canary starts afresh and ignores the events that it published before.
    cluster.node(2).start()?;
    cluster.wait_healthy().await?;
    come_back(&cluster, &[0, 1, 2]).await
}
