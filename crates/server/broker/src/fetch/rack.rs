//! The steps of a fetch that apply only to a reader with a rack.

use std::time::Duration;

use quipu_hosting::Tier;
use quipu_node::Known;
use quipu_partition::PartitionHandle;
use quipu_runtime::Deadline;
use quipu_shard::Shard;
use quipu_types::{NodeId, Offset, PartitionId, ShardId};

use super::round::Source;
use super::{FetchCommand, FetchError, FetchedPartition, Position};
use crate::Broker;
use crate::error::RouteError;

/// How long a fetch waits on a follower. Nothing wakes the fetch if the follower starts to lag, so
/// the reader's next request must detect that.
const FOLLOWER_WAIT_MAX: Duration = Duration::from_secs(1);

impl Broker {
    /// The nodes of a rack. The empty name is no rack.
    #[must_use]
    pub fn nodes_in_rack(&self, rack: &str) -> Vec<NodeId> {
        if rack.is_empty() {
            return Vec::new();
        }
        let image = self.image();
        image.nodes.iter().filter(|(_, node)| node.rack == rack).map(|(id, _)| *id).collect()
    }

    /// Returns the shard if this node leads it, or is a follower that may serve this reader.
    pub(super) fn readable_shard(
        &self,
        id: ShardId,
        rack_nodes: &[NodeId],
    ) -> Result<Shard, RouteError> {
        if rack_nodes.contains(&self.node.id)
            && let Some(shard) = self.node.shards.get(id)
            && self.inner.follower_reads.may_serve(&self.node, shard.group())
        {
            return Ok(shard);
        }
        self.node.led_shard(id)
    }

    /// The follower that should serve the reader instead of this node.
    pub(super) fn read_replica(
        &self,
        shard: ShardId,
        handle: &PartitionHandle,
        from: Offset,
        rack_nodes: &[NodeId],
    ) -> Option<NodeId> {
        if rack_nodes.is_empty() || rack_nodes.contains(&self.node.id) {
            return None;
        }

        let tier = if from < handle.archive().end() { Tier::Archived } else { Tier::Local };
        self.inner.follower_reads.select(&self.node, shard, tier, rack_nodes)
    }

    /// Shortens the deadline of a fetch if this node only follows one of its partitions.
    pub(super) fn limit_follower_wait(
        &self,
        command: &mut FetchCommand,
        positions: &[Position<Source>],
    ) {
        let mut readers = positions.iter().filter_map(|position| position.state.as_ref().ok());
        if readers.any(|reader| self.node.led_shard(reader.shard).is_err()) {
            let limit = Deadline::after(self.clock(), FOLLOWER_WAIT_MAX);
            command.deadline = command.deadline.earlier(limit);
        }
    }

    /// Waits for the requested offsets in the partitions that this node follows, because a reader
    /// that comes from the leader may be slightly ahead.
    pub(super) async fn wait_as_follower(
        &self,
        command: &FetchCommand,
        positions: &[Position<Source>],
    ) {
        for (position, requested) in positions.iter().zip(&command.positions) {
            let Ok(reader) = &position.state else { continue };
            if self.node.led_shard(reader.shard).is_ok() {
                continue;
            }

            let mut watch = reader.watch.clone();
            let offset = requested.offset;
            let arriving = async move {
                watch.wait_for(|bounds| bounds.high_watermark() >= offset).await.is_ok()
            };
            // The fetch rejects an offset that has not arrived.
            let _ = command.deadline.timeout(self.clock(), arriving).await;
        }
    }

    /// Replaces the errors of a follower by a redirect to the leader. A client would discard its
    /// position or stop, although the leader may have the records.
    pub(super) fn refer_errors_to_leader(&self, known: &Known, fetched: &mut [FetchedPartition]) {
        for partition in fetched {
            let failed_tier = match &partition.result {
                Ok(_) | Err(FetchError::Route(_)) => continue,
                Err(FetchError::OffsetOutOfRange { .. }) => None,
                Err(FetchError::Corrupt { .. } | FetchError::Io { .. }) => Some(Tier::Local),
                Err(FetchError::Archive(_)) => Some(Tier::Archived),
            };
            let id = PartitionId::new(partition.topic, partition.partition);
            let Some(shard) = known.image.shard_of(id) else { continue };
            let Err(not_leader) = self.node.led_shard(shard) else { continue };

            if let Some(tier) = failed_tier {
                self.inner.follower_reads.withdraw(&self.node, shard, tier);
            }
            partition.result = Err(not_leader.into());
        }
    }
}
