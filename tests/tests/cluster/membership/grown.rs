//! A cluster that started with one node.

use std::time::Duration;

use anyhow::{Context, Result};
use quipu_runtime::free_ports;
use quipu_testkit::{Cluster, ClusterOptions, NodeProcess};

pub(crate) const TOPIC: &str = "permits";
/// General timeout, long enough for a busy machine.
pub(crate) const WAIT: Duration = Duration::from_secs(120);

/// Checkpoints are frequent, because their contents determine the behaviour at the next start.
const SETTINGS: [&str; 4] = [
    "cluster.shards-per-node=1",
    "storage.checkpoint-interval=500ms",
    "raft.heartbeat=100ms",
    "log.format=text",
];

/// Starts one node and lets the others join.
pub(crate) async fn grown(nodes: u64) -> Result<Cluster> {
    let settings = SETTINGS.iter().map(|setting| (*setting).to_owned()).collect();
    let options = ClusterOptions { nodes: 1, settings, ..<_>::default() };
    let mut cluster = Cluster::start_with(options).await?;
    for _ in 1..nodes {
        cluster.add_node()?;
        cluster.wait_healthy().await?;
    }
    Ok(cluster)
}

/// The value of a node's setting.
pub(crate) fn setting(node: &NodeProcess, key: &str) -> Result<String> {
    Ok(node.flag(key).with_context(|| format!("{key} is not set"))?.to_owned())
}

/// Changes the peer address of every node, in its own settings and in the settings of the other
/// nodes. No node may be running.
pub(crate) fn move_peers(cluster: &mut Cluster) -> Result<()> {
    let ids: Vec<u64> = cluster.nodes().iter().map(NodeProcess::id).collect();
    let addresses = free_ports(ids.len())?;
    let entries = ids.iter().zip(&addresses).map(|(id, address)| format!("{id}@{address}"));
    let list = entries.collect::<Vec<_>>().join(",");
    for (id, address) in ids.iter().zip(&addresses) {
        cluster.node(*id).set_flag(&format!("listeners.peer={address}"));
        cluster.node(*id).set_flag(&format!("cluster.bootstrap={list}"));
    }
    Ok(())
}
