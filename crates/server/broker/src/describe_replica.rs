//! Describes the progress of this node's replica of a partition, including any incoming snapshot.

use quipu_consensus::Positions;
pub use quipu_consensus::Role;
use quipu_node::Route;
use quipu_runtime::Deadline;
use quipu_shard::SnapshotProgress;
use quipu_types::{
    NodeId, OperationError, PartitionIndex, Progress, Retry, ShardId, comma_separated,
};

use crate::Broker;
use crate::error::RouteError;
use crate::topics::LookupError;

/// The reason why a replica cannot be described. The request has no side effects.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
#[op(no_effect)]
pub enum DescribeReplicaError {
    /// There is no such topic.
    #[error(transparent)]
    Lookup(#[from] LookupError),
    /// There is no such partition.
    #[error(transparent)]
    Route(#[from] RouteError),
    /// This node has no replica of the partition.
    #[error(
        "this node has no replica of the partition; send the request to one of the nodes {nodes:?}"
    )]
    #[op(
        WrongNode,
        retry = nodes.first().map_or(Retry::Never, |node| Retry::At(*node)),
        nodes = comma_separated(nodes)
    )]
    NoReplica {
        /// The nodes that have a replica.
        nodes: Vec<NodeId>,
    },
}

/// A replica of a partition.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaView {
    /// The shard it is part of.
    pub shard: ShardId,
    /// The Raft role of the shard's replica.
    pub role: Role,
    /// The partition's bounds and size in bytes. `None` while it is not open on this node.
    pub stored: Option<(Progress, u64)>,
    /// The Raft log positions of the shard's replica.
    pub positions: Positions,
    /// The shard's incoming snapshot, if any.
    pub receiving: Option<SnapshotProgress>,
}

impl Broker {
    /// Describes the progress of this node's replica of a partition.
    ///
    /// # Errors
    /// [`DescribeReplicaError`]. `NoReplica` lists the nodes that can serve the request.
    pub(crate) async fn describe_replica(
        &self,
        topic: &str,
        index: PartitionIndex,
        deadline: Deadline,
    ) -> Result<ReplicaView, DescribeReplicaError> {
        let place = self.partition_named::<DescribeReplicaError>(topic, index, deadline).await?;
        let Route { partition, shard: id, .. } = place;
        let (shard, group) = (self.node.shards.get(id), self.node.consensus.group(id));
        let (Some(shard), Some(group)) = (shard, group) else {
            return Err(DescribeReplicaError::NoReplica { nodes: self.node.nodes_to_ask(id)? });
        };
        let role = group.status().borrow().role;
        Ok(ReplicaView {
            shard: id,
            role,
            stored: self.own_view(partition, id),
            positions: group.positions(),
            receiving: shard.receiving(),
        })
    }
}
