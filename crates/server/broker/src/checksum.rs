//! The checksum of this node's replica of a partition, for tests and diagnostics.

use quipu_hosting::KEYS_MAX;
use quipu_node::Route;
use quipu_partition::ReadError;
use quipu_runtime::{Deadline, run_blocking};
use quipu_types::{Effect, ErrorCode, NodeId, PartitionIndex, Progress, Retry};

use crate::Broker;
use crate::error::{OperationError, RETRY_LATER, RouteError};
use crate::topics::LookupError;

/// The reason why a checksum could not be computed. Reads have no side effects.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChecksumError {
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
    NoReplica {
        /// The nodes that have a replica.
        nodes: Vec<NodeId>,
    },
    /// Stored bytes failed their checksum.
    #[error("stored bytes are damaged: {words}")]
    Corrupt {
        /// The file, the position, and the expected and actual values.
        words: String,
    },
    /// The disk failed.
    #[error("reading failed: {words}")]
    Io {
        /// The operating system's error message.
        words: String,
    },
}

impl OperationError for ChecksumError {
    fn classify(&self) -> (ErrorCode, Effect, Retry) {
        match self {
            Self::Lookup(error) => error.classify(),
            Self::Route(error) => error.classify(),
            Self::NoReplica { nodes } => {
                let retry = nodes.first().map_or(Retry::Never, |node| Retry::At(*node));
                (ErrorCode::WrongNode, Effect::None, retry)
            }
            Self::Corrupt { .. } => (ErrorCode::DataCorrupt, Effect::None, Retry::Never),
            Self::Io { .. } => (ErrorCode::Internal, Effect::None, Retry::After(RETRY_LATER)),
        }
    }

    fn fields(&self) -> Vec<(&'static str, String)> {
        match self {
            Self::Lookup(error) => error.fields(),
            Self::Route(error) => error.fields(),
            Self::NoReplica { nodes } => {
                let nodes: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
                vec![("nodes", nodes.join(","))]
            }
            Self::Corrupt { .. } | Self::Io { .. } => Vec::new(),
        }
    }
}

impl Broker {
    /// Returns the bounds of this node's replica and the CRC32C of the stored bytes between them.
    /// For a topic that is or was compacted, the checksum covers only the newest record of each
    /// key.
    ///
    /// # Errors
    /// [`ChecksumError`]. `NoReplica` lists the nodes that can serve the request.
    pub(crate) async fn partition_checksum(
        &self,
        topic: &str,
        index: PartitionIndex,
        deadline: Deadline,
    ) -> Result<(Progress, u32), ChecksumError> {
        let place = self.partition_named::<ChecksumError>(topic, index, deadline).await?;
        let Route { partition, shard: id, .. } = place;
        let Some(shard) = self.node.shards.get(id) else {
            return Err(ChecksumError::NoReplica { nodes: self.node.nodes_to_ask(id)? });
        };
        let handle = shard.partition(partition);
        let handle = handle.ok_or(RouteError::NotReady)?;
        let image = self.image();
        let topic = image.topic_by_id(&partition.topic);
        let is_compacted = topic.is_some_and(|topic| topic.was_compacted);
        let read = move || {
            if is_compacted { handle.key_checksum(KEYS_MAX) } else { handle.checksum() }
        };
        let read = run_blocking(read).await.expect("the blocking read does not panic");
        read.map_err(|error| {
            let words = error.to_string();
            match error {
                // The log was trimmed, or the partition was closed, during the read.
                ReadError::OffsetOutOfRange { .. } | ReadError::Closed => {
                    RouteError::NotReady.into()
                }
                ReadError::Corrupt(_) => ChecksumError::Corrupt { words },
                ReadError::Io(_) => ChecksumError::Io { words },
            }
        })
    }
}
