//! Lets this node stand in for nodes that are down, for Kafka's Java admin client.
//!
//! Since version 4.0, that client caches the leaders of partitions, and drops an entry only after a
//! request to the cached leader was sent and has failed. If it cannot connect to that node, a call
//! waits for its timeout, which is a minute (KAFKA-20673). So it gets this node's address for the
//! absent node's id. This node rejects the request, and the client looks up the leader. Version 4.4
//! has a fix of its own.
//!
//! A client keeps such a connection under the absent node's id, so it is closed when that node
//! returns. See `docs/adr/2026-12-28-kafka-failover.md`.

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_types::NodeId;
use tokio::sync::watch;

use crate::Broker;

/// Interval between the checks whether an absent node has returned.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a client may take to refresh its metadata after its connection was closed. Until then,
/// it can open another connection to this node under the returned node's id.
const REFRESH_TIME: Duration = Duration::from_secs(2);

/// The nodes for which this node stands in.
#[derive(Debug, Default)]
pub(crate) struct StandIns {
    /// The nodes that are down and are watched for their return. Removed nodes are not among them.
    absent: watch::Sender<BTreeSet<NodeId>>,
    ended: watch::Sender<()>,
}

impl Broker {
    /// Starts to stand in for the nodes that are down or removed, and returns them.
    #[must_use]
    pub fn stand_in(&self) -> BTreeSet<NodeId> {
        let image = self.image();
        let mut absent: BTreeSet<_> =
            image.nodes.keys().copied().filter(|node| !self.node.consensus.is_up(*node)).collect();
        self.inner.stand_ins.absent.send_modify(|watched| watched.extend(&absent));
        // Removed nodes never return, so they are not watched.
        absent.extend(image.removed.keys());
        absent
    }

    /// A watch that changes after an absent node has returned. The Kafka port then closes the
    /// connections of the clients that may have this node's address under that node's id.
    #[must_use]
    pub fn stand_ins_ended(&self) -> watch::Receiver<()> {
        self.inner.stand_ins.ended.subscribe()
    }
}

/// Reports the return of absent nodes, until cancelled.
pub(crate) async fn run(broker: Broker) {
    let StandIns { absent, ended } = &broker.inner.stand_ins;
    let mut changes = absent.subscribe();
    while changes.wait_for(|absent| !absent.is_empty()).await.is_ok() {
        tokio::time::sleep(POLL_INTERVAL).await;
        let has_returned = absent.send_if_modified(|absent| {
            let count_before = absent.len();
            absent.retain(|node| !broker.node.consensus.is_up(*node));
            absent.len() < count_before
        });
        if has_returned {
            ended.send_replace(());
            tokio::time::sleep(REFRESH_TIME).await;
            ended.send_replace(());
        }
    }
}
