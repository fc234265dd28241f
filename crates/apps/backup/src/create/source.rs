//! The cluster as the source of a backup. The model test has a second implementation.

use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

use bytes::Bytes;
use quipu_client::Client;
use quipu_client::backup::BackupPoint;
use quipu_proto::v1;
use quipu_types::erasure::Erasure;
use quipu_types::transaction::TransactionKey;
use quipu_types::{
    ClusterId, FormatLevel, LeaderEpoch, Offset, PartitionId, PartitionIndex, ProducerId,
    TimestampMs, TopicId,
};

use crate::error::{Error, Observer, Result};
use crate::manifest::{Manifest, Partition, Position, Schema, Topic, VERSION};

/// The state of a cluster at one instant.
pub(super) struct Point {
    /// The manifest of this point. Its lists of objects and erasures are still empty.
    pub(super) manifest: Manifest,
    /// The erasures that the cluster remembers, oldest first.
    pub(super) erasures: Vec<Erasure>,
    pub(super) pause: Duration,
}

pub(super) trait Source {
    type View: View;

    async fn begin(
        &self,
        exclude: &[String],
        observer: &dyn Observer,
    ) -> Result<(Point, Self::View)>;
}

/// The batches of a backup point.
pub(super) trait View {
    /// The approximate size of a partition.
    fn bytes(&self, id: PartitionId) -> u64;
    /// Reads one or more consecutive batches. The first contains the offset `from`.
    async fn read(&self, id: PartitionId, from: Offset, bytes_max: u32) -> Result<Vec<Bytes>>;
    async fn renew(&self);
    async fn finish(&self) -> Result<()>;
    async fn abandon(&self);
}

pub(super) struct ClusterView {
    point: BackupPoint,
    partitions: BTreeMap<PartitionId, v1::BackupPartition>,
}

impl Source for Client {
    type View = ClusterView;

    async fn begin(
        &self,
        exclude: &[String],
        observer: &dyn Observer,
    ) -> Result<(Point, ClusterView)> {
        let on_retry = |error: &quipu_client::Error| observer.warn(&format!("retrying: {error}"));
        let mut point = self.admin().begin_backup(exclude, on_retry).await?;
        for topic in point.topics.extract_if(.., |topic| topic.record.is_empty()) {
            observer
                .warn(&format!("this backup omits topic {}, which is being restored", topic.name));
        }

        let mut view = ClusterView { point, partitions: BTreeMap::new() };
        match view.take_point() {
            Ok(point) => Ok((point, view)),
            Err(error) => {
                view.abandon().await;
                Err(error)
            }
        }
    }
}

impl ClusterView {
    fn take_point(&mut self) -> Result<Point> {
        let topics = self.take_topics()?;
        let point = &mut self.point;
        let schemas = take(&mut point.schemas)
            .into_iter()
            .map(|v1::BackupSchema { id, guid, format, text, .. }| Schema {
                id,
                guid,
                format,
                text,
            })
            .collect();
        let committed_transactions = point
            .committed
            .iter()
            .map(|transaction| TransactionKey {
                producer: ProducerId::new(transaction.producer_id),
                number: transaction.number,
            })
            .collect();

        let manifest = Manifest {
            version: VERSION,
            cluster_id: cluster_id(&point.cluster_id)?,
            format_level: FormatLevel::new(point.format_level),
            taken_at: TimestampMs::new(point.taken_at_ms),
            settings: take(&mut point.settings),
            valid_tokens: take(&mut point.valid_tokens),
            schemas,
            committed_transactions,
            missing_coordinators: take(&mut point.missing_coordinators),
            topics,
            ..Manifest::default()
        };

        let erasures = crate::erasures::parse(&point.erasures)?;
        Ok(Point { manifest, erasures, pause: point.pause })
    }

    fn take_topics(&mut self) -> Result<Vec<Topic>> {
        let mut positions = BTreeMap::<_, Vec<_>>::new();
        for position in take(&mut self.point.positions) {
            let topic = topic_id(&position.topic_id)?;
            positions.entry((topic, position.partition)).or_default().push(Position {
                group: position.group,
                offset: Offset::new(position.offset),
                leader_epoch: LeaderEpoch::new(position.leader_epoch),
                metadata: position.metadata,
                committed_at: TimestampMs::new(position.committed_at_ms),
            });
        }

        let mut partitions = BTreeMap::<_, Vec<_>>::new();
        for mut partition in take(&mut self.point.partitions) {
            let topic = topic_id(&partition.topic_id)?;
            let is_missing = self.point.missing_shards.contains(&partition.shard);
            if is_missing {
                // They would be beyond the end of the empty partition.
                positions.remove(&(topic, partition.partition));
            }
            partitions.entry(topic).or_default().push(Partition {
                log_start: Offset::new(partition.log_start),
                end: Offset::new(partition.high_watermark),
                leader_epoch: LeaderEpoch::new(partition.leader_epoch),
                checkpoint: take(&mut partition.checkpoint),
                positions: positions.remove(&(topic, partition.partition)).unwrap_or_default(),
                is_missing,
                // The run fills these in when it inherits or copies objects.
                copied_whole_at: None,
                objects: Vec::new(),
                // Only a restore or an export sets these.
                markers: Vec::new(),
                transactions: <_>::default(),
                skipped: <_>::default(),
            });
            let id = PartitionId::new(topic, PartitionIndex::new(partition.partition));
            self.partitions.insert(id, partition);
        }

        let mut topics = Vec::new();
        for topic in take(&mut self.point.topics) {
            let id = topic_id(&topic.topic_id)?;
            topics.push(Topic {
                id,
                name: topic.name,
                record: topic.record,
                replication: topic.replication,
                config: topic.config,
                queues: topic.queues,
                retention_ms: topic.retention_ms,
                tombstone_ms: topic.was_compacted.then_some(topic.tombstone_ms),
                was_archived: topic.was_archived,
                is_excluded: false,
                partitions: partitions.remove(&id).unwrap_or_default(),
            });
        }
        Ok(topics)
    }
}

impl View for ClusterView {
    fn bytes(&self, id: PartitionId) -> u64 {
        self.partitions[&id].size_bytes
    }

    async fn read(&self, id: PartitionId, from: Offset, bytes_max: u32) -> Result<Vec<Bytes>> {
        Ok(self.point.read(&self.partitions[&id], from.get(), bytes_max).await?)
    }

    async fn renew(&self) {
        // A lost view matters only if it is still needed, and a read then reports it.
        let _ = self.point.renew().await;
    }

    async fn finish(&self) -> Result<()> {
        Ok(self.point.finish().await?)
    }

    async fn abandon(&self) {
        self.point.abandon().await;
    }
}

pub(super) fn cluster_id(text: &str) -> Result<ClusterId> {
    text.parse().map_err(|_| invalid("cluster id"))
}

fn topic_id(bytes: &[u8]) -> Result<TopicId> {
    TopicId::from_slice(bytes).ok_or_else(|| invalid("topic id"))
}

fn invalid(what: &str) -> Error {
    Error::InvalidResponse { what: format!("an invalid {what}") }
}
