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
    /// Without objects and erasures.
    pub(super) manifest: Manifest,
    /// Those that the cluster remembers, oldest first.
    pub(super) erasures: Vec<Erasure>,
    pub(super) pause: Duration,
}

pub(super) trait Source {
    type View: View;

    async fn begin(&self, observer: &dyn Observer) -> Result<(Point, Self::View)>;
}

/// The batches of a backup point.
pub(super) trait View {
    /// The approximate size of a partition.
    fn bytes(&self, id: PartitionId) -> u64;
    /// At least one batch, of which the first contains `from`.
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

    async fn begin(&self, observer: &dyn Observer) -> Result<(Point, ClusterView)> {
        let retry = |error: &quipu_client::Error| observer.warn(&format!("retrying: {error}"));
        let mut point = self.admin().begin_backup(retry).await?;
        for it in point.topics.extract_if(.., |it| it.record.is_empty()) {
            observer.warn(&format!("this backup omits topic {}, which is being restored", it.name));
        }

        let mut view = ClusterView { point, partitions: BTreeMap::new() };
        let point = view.take_point();
        if point.is_err() {
            view.abandon().await;
        }
        Ok((point?, view))
    }
}

impl ClusterView {
    fn take_point(&mut self) -> Result<Point> {
        let topics = self.take_topics()?;
        let point = &mut self.point;
        let schema =
            |v1::BackupSchema { id, guid, format, text, .. }| Schema { id, guid, format, text };
        let key = |it: &v1::BackupTransaction| TransactionKey {
            producer: ProducerId::new(it.producer_id),
            number: it.number,
        };

        let manifest = Manifest {
            version: VERSION,
            cluster_id: cluster_id(&point.cluster_id)?,
            format_level: FormatLevel::new(point.format_level),
            taken_at: TimestampMs::new(point.taken_at_ms),
            settings: take(&mut point.settings),
            valid_tokens: take(&mut point.valid_tokens),
            schemas: take(&mut point.schemas).into_iter().map(schema).collect(),
            committed_transactions: point.committed.iter().map(key).collect(),
            topics,
            ..Manifest::default()
        };

        let erasures = point.erasures.iter().map(|json| serde_json::from_str(json));
        let erasures = erasures.collect::<Result<_, _>>().map_err(|_| invalid("erasure"))?;
        Ok(Point { manifest, erasures, pause: point.pause })
    }

    fn take_topics(&mut self) -> Result<Vec<Topic>> {
        let mut positions = BTreeMap::<_, Vec<_>>::new();
        for it in take(&mut self.point.positions) {
            positions.entry((topic_id(&it.topic_id)?, it.partition)).or_default().push(Position {
                group: it.group,
                offset: Offset::new(it.offset),
                leader_epoch: LeaderEpoch::new(it.leader_epoch),
                metadata: it.metadata,
                committed_at: TimestampMs::new(it.committed_at_ms),
            });
        }

        let mut partitions = BTreeMap::<_, Vec<_>>::new();
        for mut it in take(&mut self.point.partitions) {
            let topic = topic_id(&it.topic_id)?;
            partitions.entry(topic).or_default().push(Partition {
                log_start: Offset::new(it.log_start),
                end: Offset::new(it.high_watermark),
                leader_epoch: LeaderEpoch::new(it.leader_epoch),
                checkpoint: take(&mut it.checkpoint),
                positions: positions.remove(&(topic, it.partition)).unwrap_or_default(),
                ..Partition::default()
            });
            self.partitions.insert(PartitionId::new(topic, PartitionIndex::new(it.partition)), it);
        }

        let topic = |it: v1::BackupTopic| {
            let id = topic_id(&it.topic_id)?;
            Ok(Topic {
                id,
                name: it.name,
                record: it.record,
                replication: it.replication,
                config: it.config,
                queues: it.queues,
                retention_ms: it.retention_ms,
                tombstone_ms: it.was_compacted.then_some(it.tombstone_ms),
                is_excluded: false,
                partitions: partitions.remove(&id).unwrap_or_default(),
            })
        };
        take(&mut self.point.topics).into_iter().map(topic).collect()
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
