//! This node's replica of a partition: its progress, including any incoming snapshot, and its
//! checksum.

use quipu_consensus::Positions;
pub use quipu_consensus::Role;
use quipu_hosting::KEYS_MAX;
use quipu_node::{ColdReader, Route};
use quipu_partition::ReadError;
use quipu_partition::archive::ArchiveError;
use quipu_runtime::Deadline;
use quipu_shard::SnapshotProgress;
use quipu_types::{
    NodeId, OperationError, PartitionIndex, Progress, Retry, ShardId, comma_separated,
};

use crate::Broker;
use crate::error::{RETRY_LATER, RouteError};
use crate::topics::LookupError;

/// The reason why this node's replica could not be read. Reads have no side effects.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
#[op(no_effect)]
pub enum ReplicaError {
    /// There is no such topic.
    #[error(transparent)]
    Lookup(#[from] LookupError),
    /// There is no such partition, or it is being opened.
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
    /// Stored bytes failed their checksum.
    #[error("stored bytes are damaged: {cause}")]
    #[op(DataCorrupt)]
    Corrupt {
        /// The file, the position, and the expected and actual values.
        cause: String,
    },
    /// Released offsets cannot be read.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The disk failed.
    #[error("reading failed: {cause}")]
    #[op(Internal, retry = RETRY_LATER)]
    Io {
        /// The operating system's error message.
        cause: String,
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
    /// [`ReplicaError`]. `NoReplica` lists the nodes that can serve the request.
    pub(crate) async fn describe_replica(
        &self,
        topic: &str,
        index: PartitionIndex,
        deadline: Deadline,
    ) -> Result<ReplicaView, ReplicaError> {
        let route = self.partition_named::<ReplicaError>(topic, index, deadline).await?;
        let Route { partition, shard: id, .. } = route;
        let shard = self.node.shards.get(id);
        let group = self.node.consensus.group(id);
        let (Some(shard), Some(group)) = (shard, group) else {
            return Err(ReplicaError::NoReplica { nodes: self.node.nodes_to_ask(id)? });
        };

        let role = group.status().borrow().role;
        Ok(ReplicaView {
            shard: id,
            role,
            stored: self.local_bounds_and_size(partition, id),
            positions: group.positions(),
            receiving: shard.receiving(),
        })
    }

    /// Returns the bounds of this node's replica and the CRC32C of the stored bytes between them.
    /// For a topic that is or was compacted, the checksum covers only the newest record of each
    /// key. The bounds omit archived records.
    ///
    /// # Errors
    /// [`ReplicaError`]. `NoReplica` lists the nodes that can serve the request.
    pub(crate) async fn partition_checksum(
        &self,
        topic: &str,
        index: PartitionIndex,
        deadline: Deadline,
    ) -> Result<(Progress, u32), ReplicaError> {
        let route = self.partition_named::<ReplicaError>(topic, index, deadline).await?;
        let Route { partition, shard: id, .. } = route;
        let Some(shard) = self.node.shards.get(id) else {
            return Err(ReplicaError::NoReplica { nodes: self.node.nodes_to_ask(id)? });
        };
        let handle = shard.partition(partition).ok_or(RouteError::NotReady)?;

        let image = self.image();
        let topic = image.topic_by_id(&partition.topic);
        let is_compacted = topic.is_some_and(|topic| topic.was_compacted);
        let reader = ColdReader::sequential("checksums");
        let read =
            move || if is_compacted { handle.key_checksum(KEYS_MAX) } else { handle.checksum() };
        let result = self.node.read(&reader, Some(deadline), read).await;

        result.map_err(|error| {
            let cause = error.to_string();
            match error {
                // The log was trimmed, or the partition was closed, during the read.
                ReadError::OffsetOutOfRange { .. } | ReadError::Closed => {
                    RouteError::NotReady.into()
                }
                ReadError::Corrupt(_) => ReplicaError::Corrupt { cause },
                ReadError::Archive(error) => error.into(),
                ReadError::Io(_) | ReadError::Cold(_) => ReplicaError::Io { cause },
            }
        })
    }
}
