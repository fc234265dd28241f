//! This node's part of an erasure in the archive.
//!
//! While an erasure is open, each leader keeps cleaning the archives of its partitions. A node
//! finishes a round only when its own replicas show that this was done, whichever node leads.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use quipu_archive::{is_erased, searched_end};
use quipu_hosting::Searched;
use quipu_metadata::erasures::{Round, rounds};
use quipu_metadata::{Image, TopicRecord};
use quipu_node::{Node, Payload, calls};
use quipu_runtime::{Deadline, LogLimiter};
use quipu_types::erasure::{ErasedArchive, Erasure};
use quipu_types::{Offset, PartitionId, PartitionIndex, TopicId, TopicName};
use serde::{Deserialize, Serialize};

use crate::service::{CALLS_IN_FLIGHT_MAX, ErasureError, ErasureService, POLL_INTERVAL};

/// How many partitions are cleaned concurrently. The other half of the node's memory for objects is
/// left to uploads.
const PARTITIONS_IN_FLIGHT_MAX: usize = 2;
/// The pause after a failed pass doubles up to this bound.
const RETRY_MAX: Duration = Duration::from_secs(15);

/// The response to [`calls::ARCHIVE_SIZE`].
#[derive(Serialize, Deserialize)]
pub(crate) struct ArchiveSize {
    end: Offset,
    bytes: u64,
}

impl ArchiveSize {
    /// Reads this node's replica. An outdated size is harmless.
    pub(crate) fn of(node: &Node, partition: PartitionId) -> Result<Self, String> {
        let shard = node.image().shard_of(partition).and_then(|id| node.shards.get(id));
        let handle = shard.and_then(|shard| shard.partition(partition));
        let section = handle.ok_or("the partition is not open yet")?.archive();
        Ok(Self { end: section.end(), bytes: section.batch_bytes() })
    }
}

impl ErasureService {
    pub(crate) async fn describe_archive(
        &self,
        topic: &TopicRecord,
        deadline: Deadline,
    ) -> Result<Option<ErasedArchive>, ErasureError> {
        if !topic.was_archived {
            return Ok(None);
        }

        let partitions: Vec<_> = topic.placed().map(|(id, _)| id).collect();
        let sizes: Vec<ArchiveSize> = stream::iter(partitions)
            .map(|id| self.archive_size(&topic.name, id, deadline))
            .buffered(CALLS_IN_FLIGHT_MAX)
            .try_collect()
            .await?;
        Ok(Some(ErasedArchive {
            ends: sizes.iter().map(|size| size.end).collect(),
            bytes: sizes.iter().map(|size| size.bytes).sum(),
        }))
    }

    async fn archive_size(
        &self,
        topic: &TopicName,
        id: PartitionId,
        deadline: Deadline,
    ) -> Result<ArchiveSize, ErasureError> {
        let local_query = async { ArchiveSize::of(&self.node, id) };
        let call = (calls::ARCHIVE_SIZE, id.encode());
        self.query_leader(topic, id, call, local_query, deadline).await
    }

    /// Cleans the archives of the partitions that this node leads, until the erasure is complete.
    pub(crate) async fn clean_archives(&self, id: u64) {
        let log = LogLimiter::default();
        let mut pause = POLL_INTERVAL;
        loop {
            let image = self.node.image();
            let Some(erasure) = image.erasures.open().filter(|open| open.id == id) else { break };

            let failure = self.clean_each_archive(&image, erasure).await;
            if let Some(why) = &failure
                && let Some(suppressed) = log.admit(&self.node.clock)
            {
                tracing::warn!(erasure = id, why, suppressed, "an erasure waits for the archive");
            }

            pause = if failure.is_some() { RETRY_MAX.min(pause * 2) } else { POLL_INTERVAL };
            *self.archive_failure.lock() = failure;
            tokio::time::sleep(pause).await;
        }
        *self.archive_failure.lock() = None;
    }

    /// Attempts every partition, and returns the last failure.
    async fn clean_each_archive(&self, image: &Image, erasure: &Arc<Erasure>) -> Option<String> {
        let mut partitions = Vec::new();
        for topic in erasure.topics.keys() {
            if let Some(topic) = archived_topic(image, *topic) {
                partitions.extend(topic.placed().map(|(id, _)| id));
            }
        }

        let mut results = stream::iter(partitions)
            .map(|partition| self.clean_archive(partition, erasure))
            .buffer_unordered(PARTITIONS_IN_FLIGHT_MAX);
        let mut failure = None;
        while let Some(result) = results.next().await {
            if let Err(why) = result {
                failure = Some(why);
                // The rest of the pass may take hours.
                self.archive_failure.lock().clone_from(&failure);
            }
            tokio::task::consume_budget().await;
        }
        failure
    }

    async fn clean_archive(
        &self,
        partition: PartitionId,
        erasure: &Arc<Erasure>,
    ) -> Result<(), String> {
        let result = Box::pin(self.env.archiver.erase(partition, erasure)).await;
        result.map_err(|error| {
            let topic = &erasure.topics[&partition.topic].name;
            format!("cannot clean the archive of {topic}/{}: {error}", partition.index)
        })
    }

    /// Waits until the archive has none of the records that this node has uploaded or can read.
    /// Its segments must be clean already, so that later uploads are too.
    pub(crate) async fn wait_for_archive(
        &self,
        erasure: &Erasure,
        round: Round,
        replicas: &[Searched],
    ) -> Result<(), String> {
        let image = self.node.image();
        if !quipu_failpoint::is_planted("plant.archive.erasure-ignores-uploads") {
            self.wait_for_uploads(&image, erasure).await;
        }

        let mut archived = Vec::new();
        for replica in replicas {
            // The replica may be ahead of the image.
            let end = replica.handle.archive().end();
            if end > Offset::ZERO || archived_topic(&image, replica.handle.id().topic).is_some() {
                archived.push((replica, end));
            }
        }
        for (replica, end) in archived {
            self.wait_until_erased(erasure, round, replica, end).await?;
        }

        if erasure.topics.keys().any(|topic| self.may_have_left_objects(&image, erasure, *topic)) {
            self.set_status("deleting the archive of a deleted topic");
            let swept = Box::pin(self.env.archiver.sweep_deleted_topics()).await;
            swept.map_err(|error| {
                format!("cannot delete the archive of a deleted topic: {error}")
            })?;
        }

        for topic in erasure.topics.keys() {
            self.node.loader.forget(*topic);
        }
        Ok(())
    }

    /// Includes the partitions that this node no longer has, because an upload can outlast a move.
    async fn wait_for_uploads(&self, image: &Image, erasure: &Erasure) {
        for (&topic, erased) in &erasure.topics {
            let count = match archived_topic(image, topic) {
                Some(record) => record.partitions.len(),
                None if self.may_have_left_objects(image, erasure, topic) => erased.ends.len(),
                None => continue,
            };

            self.set_status(&format!("waiting for its uploads of {}", erased.name));
            for index in (0..).take(count) {
                let partition = PartitionId::new(topic, PartitionIndex::new(index));
                self.env.archiver.wait_for_uploads(partition).await;
            }
        }
    }

    /// Whether a topic of the erasure is deleted, and may have been archived until then.
    fn may_have_left_objects(&self, image: &Image, erasure: &Erasure, topic: TopicId) -> bool {
        let is_deleted = image.topic_by_id(&topic).is_none();
        let was_archived = erasure.topics[&topic].archive.is_some();
        is_deleted && has_archive(image) && (was_archived || self.node.bucket.is_some())
    }

    async fn wait_until_erased(
        &self,
        erasure: &Erasure,
        round: Round,
        Searched { handle, name, .. }: &Searched,
        end: Offset,
    ) -> Result<(), String> {
        loop {
            let section = handle.archive();
            if is_erased(&section, erasure, round.number, end) {
                return Ok(());
            }
            if rounds::current(&self.node.image()) != Some(round) {
                return Err("the nodes or the replicas have changed".to_owned());
            }
            if handle.watch().has_changed().is_err() {
                return Err(format!("its replica of {name} is being replaced"));
            }

            let searched = searched_end(&section, erasure);
            self.set_status(&if searched < end {
                format!("the leader of {name} searches the archive, at offset {searched} of {end}")
            } else {
                format!("the leader of {name} deletes unused objects from the archive")
            });
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// No object is written before the archive is established.
fn has_archive(image: &Image) -> bool {
    image.archive.as_ref().is_some_and(|archive| archive.is_established)
}

/// The topic, if it exists and may have objects.
fn archived_topic(image: &Image, id: TopicId) -> Option<&Arc<TopicRecord>> {
    image.topic_by_id(&id).filter(|topic| topic.was_archived && has_archive(image))
}
