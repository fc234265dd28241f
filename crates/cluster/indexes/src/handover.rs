//! Moves a shard's leadership away from a node that builds one of its indexes from the archive. A new
//! replica can be elected hours before that ends, and serves no streams or delays meanwhile.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quipu_metadata::CONFIRM_INDEXED;
use quipu_node::{Node, Payload};
use quipu_runtime::Deadline;
use quipu_types::{NodeId, PartitionId, ShardId};

use crate::indexes::Indexes;

/// A leadership moves if two consecutive checks find an unusable index.
const INTERVAL: Duration = Duration::from_secs(2);
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) async fn run(indexes: Arc<Indexes>) {
    let mut earlier = BTreeSet::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let current = unindexed_shards(&indexes);
        for shard in &earlier & &current {
            Box::pin(hand_over(&indexes.node, shard)).await;
        }
        earlier = current;
    }
}

/// The shards in which this node leads a partition that has released records and an unusable index.
fn unindexed_shards(indexes: &Indexes) -> BTreeSet<ShardId> {
    let mut unindexed = Vec::new();
    for (&(_, partition), health) in &*indexes.health.lock() {
        if health.is_err() {
            unindexed.push(partition);
        }
    }
    unindexed.into_iter().filter_map(|id| led_shard_if_released(&indexes.node, id)).collect()
}

fn led_shard_if_released(node: &Node, partition: PartitionId) -> Option<ShardId> {
    let shard = node.image().shard_of(partition)?;
    let handle = node.led_shard(shard).ok()?.partition(partition)?;
    (handle.released_end() > handle.progress().log_start()).then_some(shard)
}

/// The controller moves the leadership back only when this node passes [`CONFIRM_INDEXED`].
async fn hand_over(node: &Node, id: ShardId) {
    let Ok(shard) = node.led_shard(id) else { return };
    let image = node.image();
    let Some(record) = image.shards.get(&id) else { return };

    for &(replica, successor) in &record.replicas {
        if successor == node.id || !can_lead(node, successor, id).await {
            continue;
        }
        match shard.group().transfer_leadership(replica).await {
            Ok(()) => {
                tracing::info!(shard = %id, %successor, "leadership moved to a replica whose indexes are ready");
                return;
            }
            Err(error) => tracing::debug!(shard = %id, %error, "no successor yet"),
        }
    }
}

async fn can_lead(node: &Node, peer: NodeId, shard: ShardId) -> bool {
    let consensus = &node.consensus;
    let may_lead = node.image().nodes.get(&peer).is_some_and(|record| record.state.may_lead());
    if !may_lead || !consensus.is_alive(peer) || consensus.is_unfit_to_lead(peer) {
        return false;
    }

    let deadline = Deadline::after(&node.clock, CONFIRM_TIMEOUT);
    consensus.call(peer, CONFIRM_INDEXED, shard.encode(), deadline).await.is_ok()
}
