//! Finds the replicas of a partition as a broker does, by the image of each node.

use std::sync::Arc;
use std::time::Duration;

use quipu_node::{Known, Node};
use quipu_partition::PartitionHandle;
use quipu_runtime::{Deadline, Rng};
use quipu_shard::Shard;
use quipu_types::PartitionId;

use crate::l1::host::Host;
use crate::l1::witness::Replica;

/// How long a client waits for a response.
const TIMEOUT: Duration = Duration::from_millis(1_500);

/// A replica that would serve a partition. It may lag, and its node's image may be stale.
pub(super) struct Target {
    pub(super) node: Arc<Node>,
    pub(super) replica: Arc<Replica>,
    pub(super) shard: Shard,
    pub(super) handle: PartitionHandle,
}

impl Target {
    fn on(host: &Host, partition: PartitionId) -> Option<Self> {
        let node = host.process()?.archiving()?.node;
        let known = Known { image: node.image(), is_confirmed: false };
        let route = known.locate(partition.topic, partition.index).ok()?;

        let running = host.hosted(route.shard)?;
        let shard = running.shard?;
        let hosted = shard.hosted_partition(partition)?;
        if !hosted.ownership.is_open() || hosted.ownership.arrived_by != route.arrived_by {
            return None;
        }
        Some(Self { node, replica: running.replica, shard, handle: hosted.handle })
    }

    pub(super) fn all(hosts: &[Host], partition: PartitionId) -> Vec<Self> {
        hosts.iter().filter_map(|host| Self::on(host, partition)).collect()
    }

    /// A replica that considers itself the leader.
    pub(super) fn leader(hosts: &[Host], partition: PartitionId, rng: &mut Rng) -> Option<Self> {
        let mut leaders = Self::all(hosts, partition);
        leaders.retain(|target| target.shard.is_ready_leader());
        take_any(rng, leaders)
    }

    /// Returns `None` if the replica has ended, because its responses then reach no client.
    pub(super) async fn response<T>(&self, request: impl Future<Output = T>) -> Option<T> {
        let response = self.replica.life.unless_over(request).await;
        response.filter(|_| !self.replica.is_over())
    }

    pub(super) fn describe(&self, what: &str) -> String {
        format!("partition {} on node {}: {what}", self.handle.id(), self.node.id)
    }
}

pub(super) fn deadline(node: &Node) -> Deadline {
    Deadline::after(&node.clock, TIMEOUT)
}

pub(super) fn take_any<T>(rng: &mut Rng, from: Vec<T>) -> Option<T> {
    let index = rng.below(from.len().max(1) as u64);
    from.into_iter().nth(usize::try_from(index).expect("the list is short"))
}
