//! `quipu node log-level`: changes the log filter of running nodes for a limited time.

use futures::future::join_all;
use quipu_client::NodeId;
use serde::Serialize;

use crate::args::{Global, LogLevelArgs};
use crate::exit::{Failure, NOT_FOUND, UNAVAILABLE};
use crate::{connect, output, start_point};
use quipu_insight::doctor::views::CLUSTER_TIMEOUT;

/// A node whose filter was changed.
#[derive(Serialize)]
struct Changed {
    node_id: u64,
    /// The whole filter in effect.
    filter: String,
}

/// Changes the filter of every selected node that responds, and fails if any does not.
pub(super) async fn run(global: &Global, args: LogLevelArgs) -> anyhow::Result<()> {
    let duration = start_point::duration(&args.span)
        .map_err(|error| Failure::usage(format!("--for: {error}")))?;
    let admin = connect::client(global).await?.admin();
    let cluster = admin.describe_cluster().await?;

    let mut nodes: Vec<u64> = cluster.nodes.iter().map(|node| node.node_id).collect();
    if let Some(unknown) = args.nodes.iter().find(|node| !nodes.contains(node)) {
        return Err(Failure::with_code(NOT_FOUND, format!("there is no node {unknown}")));
    }
    nodes.retain(|node| args.nodes.is_empty() || args.nodes.contains(node));

    // With `--reset` the filter is empty, which restores the configured one.
    let filter = args.filter.as_deref().unwrap_or_default();
    let requests = nodes.iter().map(|node| {
        tokio::time::timeout(
            CLUSTER_TIMEOUT,
            admin.set_log_filter(NodeId::new(*node), filter, duration),
        )
    });
    let results = join_all(requests).await;

    let mut changed = Vec::new();
    let mut failure = None;
    for (node_id, result) in nodes.into_iter().zip(results) {
        match result {
            Ok(Ok(filter)) => changed.push(Changed { node_id, filter }),
            Ok(Err(error)) => failure = Some(anyhow::Error::from(error)),
            Err(_) => {
                output::note(&format!("node {node_id}: no response within {CLUSTER_TIMEOUT:?}"));
                failure = Some(Failure::with_code(UNAVAILABLE, "not all nodes responded"));
            }
        }
    }

    if !changed.is_empty() {
        output::list(global, &changed, &["node", "filter"], |it| {
            vec![it.node_id.to_string(), it.filter.clone()]
        })?;
        if !args.reset {
            output::note(&format!("the configured filter applies again after {}", args.span));
        }
    }
    failure.map_or(Ok(()), Err)
}
