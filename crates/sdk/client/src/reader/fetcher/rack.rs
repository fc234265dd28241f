//! Fetching from followers in the client's rack, and returning to the leaders when they fail.

use std::time::Duration;

use quipu_types::NodeId;

use super::{Fetcher, RequestedPartition};

/// How long leaders get no rack after a follower has failed. A leader that can still reach the
/// follower would otherwise redirect the reader again without returning any records.
const REDIRECT_PAUSE: Duration = Duration::from_secs(5);

impl Fetcher {
    /// The rack to name in a request to a node.
    pub(super) fn rack_for(&self, node: NodeId, now: Duration) -> String {
        let is_paused = now < self.omits_rack_until && !self.is_read_replica(node);
        if is_paused || self.config.node.is_some() {
            return String::new();
        }
        self.client.rack.clone()
    }

    /// Whether a leader has redirected any partition to this node.
    pub(super) fn is_read_replica(&self, node: NodeId) -> bool {
        self.partitions.values().any(|partition| partition.read_replica == Some(node))
    }

    /// Fetches a partition from its leader again. Returns whether it was fetched from a follower.
    pub(super) fn return_to_leader(&mut self, requested: RequestedPartition) -> bool {
        let follower = self.current_partition(requested).and_then(|it| it.read_replica.take());
        if follower.is_some() {
            self.omits_rack_until = self.started_at.elapsed() + REDIRECT_PAUSE;
        }
        follower.is_some()
    }

    /// Returns all partitions that were redirected to this node to their leaders.
    pub(super) fn leave_read_replica(&mut self, node: NodeId) {
        for partition in self.partitions.values_mut() {
            if partition.read_replica == Some(node) {
                partition.read_replica = None;
                self.omits_rack_until = self.started_at.elapsed() + REDIRECT_PAUSE;
            }
        }
    }
}
