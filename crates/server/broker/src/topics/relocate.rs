//! Moves partitions of a topic to other shards, including shards with a different number of
//! replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quipu_metadata::{Image, TopicRecord};
use quipu_runtime::Deadline;
use quipu_types::{PartitionIndex, ShardId};

use super::TopicDescription;
use crate::health::TargetDown;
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
        let before = self.topic_named(&request.name, deadline).await?;
        self.check_isolation(&self.image())?;

        let id = before.id;
        let metadata = &self.node.metadata;
        let preview = match request.to.clone() {
            Destination::Shards(to) => metadata.preview_move_partitions(id, to),
            Destination::Replication(count) => metadata.preview_set_replication(id, count),
        };
        // The local image may be outdated, so a refusal is left to the metadata group.
        if let Ok((image, after)) = &preview {
            self.check_can_move(image, &before, after)?;
        }

        if request.is_validate_only {
            let (_, record) = preview?;
            return Ok(self.describe_record(&Arc::new(record)));
        }

        let record = match request.to.clone() {
            Destination::Shards(to) => metadata.move_partitions(id, to, deadline).await?,
            Destination::Replication(count) => {
                metadata.set_replication(id, count, deadline).await?
            }
        };
        Ok(self.describe_record(&Arc::new(record)))
    }

    /// Checks that the source and the target shard of each new move have a majority. The
    /// cancellation of a move is not checked, so that it is always possible.
    fn check_can_move(
        &self,
        image: &Image,
        before: &TopicRecord,
        after: &TopicRecord,
    ) -> Result<(), AdminError> {
        let mut sources = BTreeSet::new();
        let mut targets = BTreeSet::new();
        for (partition, source) in after.placed() {
            let Some(new_move) = after.moves.get(&partition.index) else { continue };
            let old_move = before.moves.get(&partition.index);
            if old_move.is_none_or(|old_move| old_move.to != new_move.to) {
                sources.insert(source);
                targets.insert(new_move.to);
            }
        }

        self.check_majorities(image, sources)?;
        self.check_majorities(image, targets).map_err(|lost| TargetDown(lost.down).into())
    }
}
