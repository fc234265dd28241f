//! Finds advertised Kafka addresses to which this machine cannot connect.

use quipu_client::framework::leaders::NODE_WAIT;
use tokio::net::TcpStream;

use super::finding::{Finding, Place, Severity};
use super::views::Views;

/// The findings are notes, because each listener serves one network, which need not be this
/// machine's. An address that does not work for its own node is a problem that the node reports.
pub async fn findings(views: &Views) -> Vec<Finding> {
    let mut checks = Vec::new();
    for (node, view) in &views.responses {
        for (listener, address) in &view.cluster.kafka_addresses {
            checks.push(check(*node, listener, address));
        }
    }
    futures::future::join_all(checks).await.into_iter().flatten().collect()
}

async fn check(node: u64, listener: &str, address: &str) -> Option<Finding> {
    let why = match tokio::time::timeout(NODE_WAIT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => return None,
        Ok(Err(error)) => error,
        Err(elapsed) => elapsed.into(),
    };
    Some(Finding::new(
        Severity::Note,
        "kafka-unreachable",
        Place::Node(node),
        format!("Kafka clients on this machine cannot connect to {address}: {why}"),
        format!(
            "unless the address is for another network, correct listeners.{listener}-advertise"
        ),
    ))
}
