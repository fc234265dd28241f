//! The nodes of a local cluster that were decommissioned or replaced.
//!
//! Only running nodes can report a removal. It is recorded in the removed node's directory, so that
//! it is also known while the cluster is stopped.

use std::time::Duration;

use anyhow::Context;
use quipu_cli::connect;
use quipu_client::NodeId;

use super::layout::Layout;
use super::process;

/// How long the nodes may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Records the removals that the running nodes report. Nodes that do not respond are ignored,
/// because commands such as `local down` must also work on a broken cluster.
pub(super) async fn record(layout: &Layout) -> anyhow::Result<()> {
    let mut removed = Vec::new();
    // After a timeout, `removed` has the responses that arrived in time.
    let _ = tokio::time::timeout(RESPONSE_TIMEOUT, collect(layout, &mut removed)).await;
    for node in layout.members().filter(|node| removed.contains(&node.id)) {
        let path = node.removed_file();
        std::fs::write(&path, "").with_context(|| format!("write {}", path.display()))?;
    }
    Ok(())
}

/// Queries every running node, because a removed node may not know of its own removal.
async fn collect(layout: &Layout, removed: &mut Vec<u64>) {
    let running: Vec<_> = layout.members().filter(|node| process::is_running(node)).collect();
    if running.is_empty() {
        return;
    }
    let Ok(client) = connect::to(&layout.context().target()).await else { return };
    for node in running {
        if let Ok(cluster) = client.admin().describe_cluster_at(NodeId::new(node.id)).await {
            removed.extend(cluster.removed_nodes);
        }
    }
}
