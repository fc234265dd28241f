//! Calls between nodes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quipu_consensus::Config;
use quipu_runtime::{Clock, Deadline};
use quipu_types::NodeId;

use crate::cluster::Cluster;

const KIND: u32 = 9_999;

/// The port limits the size of an unknown caller's first request. This limit does not apply to a
/// cluster member, whose first request may have the maximum size.
#[tokio::test(flavor = "multi_thread")]
async fn the_first_call_to_a_node_may_be_a_large_one() {
    let cluster = Cluster::start(Config::default()).await;
    let length = |_: NodeId, payload: Bytes| async move {
        Ok::<_, String>(Bytes::from(payload.len().to_string()))
    };
    cluster.node(2).consensus.on_call(KIND, Arc::new(length));
    let large = Bytes::from(vec![7; 8 << 20]);
    let deadline = Deadline::after(&Clock::system(), Duration::from_secs(20));
    let answer = cluster.node(1).consensus.call(NodeId::new(2), KIND, large, deadline).await;
    assert_eq!(answer.unwrap(), (8 << 20).to_string());
}
