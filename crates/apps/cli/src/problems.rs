//! The problems that the nodes report, as an explanation for another command's result.

use std::time::Duration;

use futures::future::join_all;
use quipu_client::Admin;
use quipu_client::health::Problem;
use quipu_types::NodeId;
use tokio::time::timeout;

/// An explanation must not delay its command for long.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);

/// One line for each relevant problem. It omits the nodes that deny the request or are slow.
pub(crate) async fn reported(admin: &Admin, is_relevant: impl Fn(&Problem) -> bool) -> Vec<String> {
    let Ok(Ok(cluster)) = timeout(NODE_TIMEOUT, Box::pin(admin.describe_cluster())).await else {
        return Vec::new();
    };
    let nodes = cluster.nodes.iter().filter(|it| it.is_alive).map(|it| NodeId::new(it.node_id));
    let requests = nodes.map(|node| timeout(NODE_TIMEOUT, admin.describe_cluster_at(node)));

    let mut lines = Vec::new();
    for response in join_all(requests).await {
        let Ok(Ok(view)) = response else { continue };
        for problem in &view.problems {
            if is_relevant(problem) {
                lines.push(format!("node {}: {}", view.answering_node, problem.what()));
            }
        }
    }
    lines
}
