//! Notices when this node is cut off, so that no client keeps waiting here while the other nodes
//! have new leaders.

use std::time::Duration;

use crate::Broker;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Broker {
    /// Whether this node lacks a connection to or from a majority of the nodes. It then does not
    /// know which nodes are down, and the others may have elected new leaders.
    ///
    /// Nodes that are joining may outnumber the others before they connect, so a majority of the
    /// metadata group's voters is enough too.
    #[must_use]
    pub fn is_isolated(&self) -> bool {
        let image = self.image();
        let nodes = &image.nodes;
        let connected_nodes =
            nodes.keys().filter(|node| self.node.consensus.is_mutual(**node)).count();
        2 * connected_nodes <= nodes.len() && self.check_isolation(&image).is_err()
    }

    /// Resolves the next time that this node becomes isolated. Cancel-safe.
    pub async fn next_isolation(&self) {
        self.inner.isolated.notified().await;
    }
}

/// Wakes the callers of `next_isolation` whenever this node becomes isolated. Runs until cancelled.
pub(crate) async fn run(broker: Broker) {
    let mut was_isolated = true;
    loop {
        let is_isolated = broker.is_isolated();
        if is_isolated && !was_isolated {
            broker.inner.isolated.notify_waiters();
        }
        was_isolated = is_isolated;
        quipu_runtime::grid::sleep(POLL_INTERVAL).await;
    }
}
