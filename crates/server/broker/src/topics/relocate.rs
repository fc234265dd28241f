//! Moves partitions of a topic to other shards, including shards with a different number of
//! replicas.

use std::collections::BTreeMap;
use std::sync::Arc;

use quipu_runtime::Deadline;
use quipu_types::{PartitionIndex, ShardId};

use super::TopicDescription;
use crate::{AdminError, Broker};

/// A request to move partitions of a topic.
#[derive(Clone, Debug)]
pub struct MovePartitions {
    /// The topic's name.
    pub name: String,
    /// The partitions to move and their destination.
    pub to: Destination,
    /// Validates the request without changing anything.
    pub is_validate_only: bool,
}

/// The destination of a partition move.
#[derive(Clone, Debug)]
pub enum Destination {
    /// Moves each partition to the given shard. Giving a partition's current shard cancels its
    /// move.
    Shards(BTreeMap<PartitionIndex, ShardId>),
    /// Moves all partitions to shards with this many replicas.
    Replication(u8),
}

impl Broker {
    /// Starts moving partitions. Returns once the decision is committed. The topic's description
    /// shows which partitions are still moving.
    ///
    /// The moves may still start if the future is dropped.
    ///
    /// # Errors
    /// [`AdminError`]. The call is always safe to retry.
    pub(crate) async fn move_partitions(
        &self,
        request: &MovePartitions,
        deadline: Deadline,
    ) -> Result<TopicDescription, AdminError> {
        if matches!(request.to, Destination::Replication(_)) {
            super::lookup::check_changeable(&request.name)?;
        }
        // Use the id, so that a topic that is recreated under the same name in the meantime is not
        // affected.
        let id = self.topic_named(&request.name, deadline).await?.id;
        let metadata = &self.node.metadata;
        let record = match (request.to.clone(), request.is_validate_only) {
            (Destination::Shards(to), true) => metadata.preview_move_partitions(id, to)?,
            (Destination::Shards(to), false) => metadata.move_partitions(id, to, deadline).await?,
            (Destination::Replication(count), true) => {
                metadata.preview_set_replication(id, count)?
            }
            (Destination::Replication(count), false) => {
                metadata.set_replication(id, count, deadline).await?
            }
        };
        Ok(self.describe_record(&Arc::new(record)))
    }
}
