//! Topic descriptions for operators.

use std::sync::Arc;

use quipu_metadata::{Origin, Setting, TopicRecord};
use quipu_runtime::Deadline;
use quipu_types::{Offset, OffsetGaps, PartitionId, Progress, ShardId};

use super::{LookupError, YieldBudget};
use crate::Broker;
use crate::cluster::PartitionView;

/// The full description of a topic.
#[derive(Clone, Debug)]
pub struct TopicDescription {
    pub topic: Arc<TopicRecord>,
    /// The topic's partitions, ordered by index.
    pub partitions: Vec<PartitionDescription>,
    /// Every effective setting, with its origin.
    pub config: Vec<(Setting, Origin)>,
}

/// The full description of a partition.
#[derive(Clone, Debug)]
pub struct PartitionDescription {
    /// Its placement and leader.
    pub view: PartitionView,
    /// The shard to which it is moving, if any.
    pub moving_to: Option<ShardId>,
    /// Its bounds according to this node's replica. `None` if this node has no replica.
    pub progress: Option<Progress>,
    /// Its offset gaps according to this node's replica.
    pub gaps: OffsetGaps,
    /// Size of its segments on this node, in bytes.
    pub size_bytes: Option<u64>,
    /// `None` if this node has no replica, or if the topic has never been archived.
    pub archive: Option<PartitionArchive>,
}

/// How much of a partition is in the archive, according to this node's replica.
#[derive(Clone, Copy, Debug)]
pub struct PartitionArchive {
    pub end: Offset,
    pub local_start: Offset,
    pub archived_bytes: u64,
    pub unarchived_bytes: u64,
}

impl Broker {
    /// Describes all topics in the local image, sorted by name.
    pub(crate) async fn describe_all_topics(&self) -> Vec<TopicDescription> {
        let image = self.image();
        let mut budget = YieldBudget::default();
        let mut descriptions = Vec::with_capacity(image.topics.len());
        for topic in image.listed_topics() {
            budget.consume(topic.partitions.len()).await;
            descriptions.push(self.describe_record(topic));
        }
        descriptions
    }

    /// Describes the named topics in the given order. The result includes every change made before
    /// the call. If the metadata group is unavailable, the local image is used instead.
    pub(crate) async fn describe_topics(
        &self,
        names: &[String],
        deadline: Deadline,
    ) -> Vec<(String, Result<TopicDescription, LookupError>)> {
        if let Err(error) = self.node.confirm_for_reader(deadline).await {
            return names.iter().map(|name| (name.clone(), Err(error.clone().into()))).collect();
        }

        let mut budget = YieldBudget::default();
        let mut descriptions = Vec::with_capacity(names.len());
        for name in names {
            let topic = self.topic_named(name, deadline).await;
            budget.consume(topic.as_ref().map_or(1, |topic| topic.partitions.len())).await;
            descriptions.push((name.clone(), topic.map(|topic| self.describe_record(&topic))));
        }
        descriptions
    }

    /// A topic with what this node knows of its partitions.
    pub(crate) fn describe_record(&self, topic: &Arc<TopicRecord>) -> TopicDescription {
        let image = self.image();
        let views = self.topic_view(&image, topic).partitions;
        let partitions = topic
            .placed()
            .zip(views)
            .map(|((partition, shard), view)| {
                let replica = self.local_bounds_and_size(partition, shard);
                let moving = topic.moves.get(&partition.index);
                PartitionDescription {
                    view,
                    moving_to: moving.map(|moving| moving.to),
                    progress: replica.map(|(progress, _)| progress),
                    gaps: self.local_gaps(partition, shard),
                    size_bytes: replica.map(|(_, bytes)| bytes),
                    archive: self.local_archive(topic, partition, shard),
                }
            })
            .collect();

        let config = image.explained(topic);
        TopicDescription { topic: Arc::clone(topic), partitions, config }
    }

    fn local_archive(
        &self,
        topic: &TopicRecord,
        partition: PartitionId,
        shard: ShardId,
    ) -> Option<PartitionArchive> {
        if !topic.was_archived {
            return None;
        }

        let handle = self.node.shards.get(shard)?.partition(partition)?;
        let local_start = handle.local_start();
        let section = handle.archive();
        Some(PartitionArchive {
            end: section.end(),
            local_start,
            archived_bytes: section.batch_bytes(),
            unarchived_bytes: handle.unarchived_bytes(),
        })
    }
}
