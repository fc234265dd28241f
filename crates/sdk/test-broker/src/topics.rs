//! Topics: their metadata and their administration.

use std::collections::BTreeMap;

use bytes::Bytes;
use quipu_delivery::Command;
use quipu_proto::v1;
use quipu_types::queue::{QueueError, Queues};
use quipu_types::record::TimestampType;
use quipu_types::stream::{Hold, StreamError};
use quipu_types::{
    ErrorCode, InvalidTopicName, PartitionId, PartitionIndex, TimestampMs, TopicId, TopicName,
    limits,
};

use crate::config::Config;
use crate::partition::{Partition, subject};
use crate::refusal::{Refusal, Result};

/// The id of the only node.
pub(crate) const NODE: u64 = 1;
/// The id of the only shard.
pub(crate) const SHARD: u32 = 1;
/// The address of the only node. Errors show it, and nothing resolves it.
pub(crate) const ADDRESS: &str = "memory:9192";

#[derive(Debug, Default)]
pub(crate) struct Topics {
    by_name: BTreeMap<TopicName, Topic>,
    /// Increases when a topic is created, grown or deleted.
    version: u64,
}

#[derive(Debug)]
pub(crate) struct Topic {
    pub(crate) id: TopicId,
    pub(crate) name: TopicName,
    pub(crate) config: Config,
    pub(crate) partitions: Vec<Partition>,
    pub(crate) queues: Queues,
    pub(crate) deleted_queues: Vec<String>,
    /// Each number of partitions that the topic has had, in ascending order.
    partition_counts: Vec<u32>,
}

impl Topics {
    pub(crate) const fn version(&self) -> u64 {
        self.version
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Topic> {
        self.by_name.values()
    }

    pub(crate) fn get(&self, id: TopicId) -> Result<&Topic> {
        self.iter().find(|topic| topic.id == id).ok_or_else(|| unknown_id(id))
    }

    pub(crate) fn get_mut(&mut self, id: TopicId) -> Result<&mut Topic> {
        self.by_name.values_mut().find(|topic| topic.id == id).ok_or_else(|| unknown_id(id))
    }

    pub(crate) fn partition(&self, id: PartitionId) -> Result<&Partition> {
        let topic = self.get(id.topic)?;
        Ok(&topic.partitions[topic.checked_index(id.index.get())?])
    }

    /// The name of a topic, or an empty string if it was deleted.
    pub(crate) fn name(&self, id: TopicId) -> String {
        self.get(id).map(|topic| topic.name.to_string()).unwrap_or_default()
    }

    pub(crate) fn named(&self, name: &str) -> Result<&Topic> {
        self.by_name.get(name).ok_or_else(|| unknown_name(name))
    }

    pub(crate) fn named_mut(&mut self, name: &str) -> Result<&mut Topic> {
        self.by_name.get_mut(name).ok_or_else(|| unknown_name(name))
    }

    pub(crate) fn admit(&mut self, now: TimestampMs) {
        for topic in self.by_name.values_mut() {
            topic.admit(now);
        }
    }

    pub(crate) fn take_census(&mut self, now: TimestampMs) {
        for topic in self.by_name.values_mut() {
            let queues: Vec<_> =
                topic.queues.iter().map(|(name, queue)| subject(name, queue)).collect();
            for partition in &mut topic.partitions {
                partition.take_census(&queues, now);
            }
        }
    }

    /// Lists sorted partitions by topic.
    pub(crate) fn by_topic(&self, partitions: &[PartitionId]) -> Vec<v1::TopicPartitions> {
        partitions
            .chunk_by(|a, b| a.topic == b.topic)
            .map(|ids| v1::TopicPartitions {
                topic_id: id_bytes(ids[0].topic),
                topic: self.name(ids[0].topic),
                partitions: ids.iter().map(|id| id.index.get()).collect(),
            })
            .collect()
    }

    pub(crate) fn metadata(&self, request: v1::MetadataRequest) -> v1::MetadataResponse {
        let mut topics = Vec::new();
        if request.all_topics {
            topics.extend(self.iter().map(Topic::metadata));
        } else {
            for name in request.names {
                topics.push(match self.named(&name) {
                    Ok(topic) => topic.metadata(),
                    Err(refusal) => v1::TopicMetadata {
                        name,
                        error: Some(refusal.into()),
                        ..Default::default()
                    },
                });
            }
        }
        for topic_id in request.topic_ids {
            topics.push(match parse_id(&topic_id).and_then(|id| self.get(id)) {
                Ok(topic) => topic.metadata(),
                Err(refusal) => v1::TopicMetadata {
                    topic_id,
                    error: Some(refusal.into()),
                    ..Default::default()
                },
            });
        }

        let address = ADDRESS.to_owned();
        v1::MetadataResponse {
            cluster_id: "memory".to_owned(),
            controller_node: Some(NODE),
            nodes: vec![v1::Node { node_id: NODE, address, is_alive: true, ..Default::default() }],
            topics,
            version: self.version,
            ..Default::default()
        }
    }

    pub(crate) fn create(
        &mut self,
        request: v1::CreateTopicRequest,
    ) -> Result<v1::CreateTopicResponse> {
        let name = parse_name(&request.name)?;
        let config = Config::parse(request.config)?;
        let partitions_first = match request.partitions {
            0 if config.is_store => quipu_types::stream::PARTITIONS_DEFAULT,
            count => count.max(1),
        };
        check_partitions(partitions_first, 1)?;

        let replication = request.replication;
        let max = limits::REPLICATION_MAX;
        if replication > max.into() {
            let message = format!("a topic can have 1 to {max} replicas, not {replication}");
            return Err(Refusal::new(ErrorCode::InvalidReplication, message));
        }
        if self.by_name.contains_key(&name) {
            let message = format!("topic {:?} already exists", request.name);
            return Err(Refusal::new(ErrorCode::TopicExists, message));
        }

        let id = TopicId::from_bytes(u128::from(self.version + 1).to_be_bytes());
        let partitions = (0..partitions_first).map(|_| Partition::default()).collect();
        let queues = Queues::new();
        let partition_counts = vec![partitions_first];
        let topic = Topic {
            id,
            name: name.clone(),
            config,
            partitions,
            queues,
            deleted_queues: Vec::new(),
            partition_counts,
        };
        let response = v1::CreateTopicResponse { topic: Some(topic.description()), error: None };

        if !request.validate_only {
            self.by_name.insert(name, topic);
            self.version += 1;
        }
        Ok(response)
    }

    pub(crate) fn describe(
        &self,
        request: v1::DescribeTopicsRequest,
    ) -> v1::DescribeTopicsResponse {
        let mut topics = Vec::new();
        if request.names.is_empty() {
            topics.extend(self.iter().map(Topic::description));
        }
        for name in request.names {
            topics.push(match self.named(&name) {
                Ok(topic) => topic.description(),
                Err(refusal) => {
                    v1::TopicDescription { name, error: Some(refusal.into()), ..Default::default() }
                }
            });
        }
        v1::DescribeTopicsResponse { topics }
    }

    pub(crate) fn grow(
        &mut self,
        request: v1::AddPartitionsRequest,
    ) -> Result<v1::AddPartitionsResponse> {
        let topic = self.named_mut(&request.name)?;
        let partitions_before = topic.partition_count();
        let total = request.total;
        check_partitions(total, partitions_before)?;
        if topic.config.is_store && total > partitions_before {
            let message = "the number of partitions of a store is fixed";
            return Err(Refusal::new(ErrorCode::InvalidPartitions, message));
        }

        topic.partitions.resize_with(total as usize, Partition::default);
        let description = topic.description();
        if request.validate_only {
            topic.partitions.truncate(partitions_before as usize);
        } else if total > partitions_before {
            topic.partition_counts.push(total);
        }
        self.version += 1;
        Ok(v1::AddPartitionsResponse {
            topic: Some(description),
            partitions_before,
            is_changed: total > partitions_before,
            error: None,
        })
    }

    pub(crate) fn delete(
        &mut self,
        request: v1::DeleteTopicRequest,
    ) -> Result<v1::DeleteTopicResponse> {
        let name = request.name.as_str();
        let topic = self.by_name.remove(name).ok_or_else(|| unknown_name(name))?;
        self.version += 1;
        Ok(v1::DeleteTopicResponse { topic_id: id_bytes(topic.id), error: None })
    }

    pub(crate) fn trim(
        &mut self,
        request: v1::DeleteRecordsRequest,
        now: TimestampMs,
    ) -> v1::DeleteRecordsResponse {
        let mut results = Vec::new();
        for v1::DeleteRecordsTarget { topic, partition, before_offset } in request.targets {
            results.push(
                match self.trim_partition(&topic, partition, before_offset, request.force, now) {
                    Ok(log_start) => {
                        v1::DeleteRecordsResult { topic, partition, log_start, error: None }
                    }
                    Err(refusal) => v1::DeleteRecordsResult {
                        topic,
                        partition,
                        error: Some(refusal.into()),
                        ..Default::default()
                    },
                },
            );
        }
        v1::DeleteRecordsResponse { results }
    }

    /// Returns the new log start.
    fn trim_partition(
        &mut self,
        topic: &str,
        partition: u32,
        before: Option<u64>,
        is_forced: bool,
        now: TimestampMs,
    ) -> Result<u64> {
        let topic = self.named_mut(topic)?;
        let hold = Hold::new(topic.config.lifetime().retention_ms, now);
        if let Some(floor) = topic.partition_mut(partition)?.held_stream_below(before, hold) {
            return Err(StreamError::Held { topic: topic.name.to_string(), floor }.into());
        }
        if !is_forced
            && let Some((floor, holder)) = topic.partition_mut(partition)?.floor_below(before)
        {
            let held = QueueError::held(topic.name.as_str(), &topic.queues, holder, floor);
            return Err(held.expect("the partitions have the queues of their topic").into());
        }
        topic.partition_mut(partition)?.trim(before)
    }
}

impl Topic {
    pub(crate) fn partition_count(&self) -> u32 {
        u32::try_from(self.partitions.len()).expect("bounded by TOPIC_PARTITIONS_MAX")
    }

    pub(crate) fn partition_mut(&mut self, index: u32) -> Result<&mut Partition> {
        let index = self.checked_index(index)?;
        Ok(&mut self.partitions[index])
    }

    /// Gives each partition the queues of the topic, and admits their new records.
    fn admit(&mut self, now: TimestampMs) {
        for (index, partition) in (0..).map(PartitionIndex::new).zip(&mut self.partitions) {
            let queues = self.queues.values().map(|it| (it.id, it.start(index))).collect();
            partition.apply(&Command::Sync { counter: partition.queues.counter(), queues });

            for (name, queue) in &self.queues {
                partition.admit(subject(name, queue), now);
            }
        }
    }

    fn checked_index(&self, index: u32) -> Result<usize> {
        let name = self.name.as_str();
        let count = self.partition_count();
        if index < count {
            return Ok(index as usize);
        }
        let message =
            format!("topic {name:?} has {count} partition(s); partition {index} does not exist");
        Err(Refusal::new(ErrorCode::UnknownPartition, message))
    }

    pub(crate) fn partition_counts(&self) -> Vec<u32> {
        self.partition_counts.clone()
    }

    fn metadata(&self) -> v1::TopicMetadata {
        let partition =
            v1::PartitionMetadata { leader_node: Some(NODE), replica_nodes: vec![NODE] };
        v1::TopicMetadata {
            name: self.name.to_string(),
            topic_id: id_bytes(self.id),
            partitions: vec![partition; self.partitions.len()],
            max_batch_bytes: u32::try_from(self.config.batch_bytes_max).unwrap_or(u32::MAX),
            error: None,
            partitions_first: self.partition_counts[0],
            requires_keys: self.config.requires_keys,
            is_store: self.config.is_store,
            // The setting is accepted, but this broker does not validate.
            requires_schemas: false,
            accepts_future_timestamps: false,
            has_log_append_time: self.config.timestamps == TimestampType::LogAppend,
        }
    }

    fn description(&self) -> v1::TopicDescription {
        let partitions =
            (0..).zip(&self.partitions).map(|(index, partition)| v1::PartitionDescription {
                index,
                shard: SHARD,
                leader_node: Some(NODE),
                replica_nodes: vec![NODE],
                log_start: Some(partition.log_start()),
                high_watermark: Some(partition.high_watermark()),
                size_bytes: Some(partition.size_bytes()),
                moving_to_shard: None,
                archive: None,
                gaps: Vec::new(),
            });
        v1::TopicDescription {
            name: self.name.to_string(),
            topic_id: id_bytes(self.id),
            partitions_first: self.partition_counts[0],
            replication: 1,
            partitions: partitions.collect(),
            config: self.config.entries(),
            approval: None,
            restoring: None,
            error: None,
        }
    }
}

pub(crate) fn id_bytes(id: TopicId) -> Bytes {
    Bytes::copy_from_slice(&id.to_bytes())
}

pub(crate) fn parse_id(bytes: &[u8]) -> Result<TopicId> {
    TopicId::from_slice(bytes).ok_or_else(|| {
        let message = format!("a topic id must have 16 bytes, got {}", bytes.len());
        Refusal::new(ErrorCode::Malformed, message)
    })
}

pub(crate) fn parse_partition(topic_id: &[u8], index: u32) -> Result<PartitionId> {
    Ok(PartitionId::new(parse_id(topic_id)?, PartitionIndex::new(index)))
}

fn parse_name(name: &str) -> Result<TopicName> {
    TopicName::new(name).map_err(|error| {
        let is_reserved = matches!(error, InvalidTopicName::Protected { .. });
        let code =
            if is_reserved { ErrorCode::TopicProtected } else { ErrorCode::InvalidTopicName };
        Refusal::new(code, error)
    })
}

fn check_partitions(total: u32, min: u32) -> Result<()> {
    let max = limits::TOPIC_PARTITIONS_MAX;
    if (min..=max).contains(&total) {
        return Ok(());
    }
    let message = format!("the topic can have {min} to {max} partitions, not {total}");
    Err(Refusal::new(ErrorCode::InvalidPartitions, message))
}

fn unknown_name(name: &str) -> Refusal {
    match parse_name(name) {
        Ok(_) => Refusal::new(ErrorCode::UnknownTopic, format!("topic {name:?} does not exist")),
        Err(refusal) => refusal,
    }
}

fn unknown_id(id: TopicId) -> Refusal {
    Refusal::new(ErrorCode::UnknownTopicId, format!("no topic has the id {id}: it was deleted"))
}
