//! A member of a group with the consumer protocol (KIP-848). It has no task of its own, so a test
//! decides when it sends a heartbeat, and which partitions it reports.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use quipu_kafka_wire::api::*;
use quipu_kafka_wire::{KafkaError, Uuid};

use super::KafkaConnection;

/// What a consumer knows of its membership. A partition is the id of its topic and its index.
#[derive(Clone, Debug, Default)]
pub struct GroupMember {
    /// The name of the group.
    pub group: String,
    /// The member id.
    pub id: String,
    /// The instance id of a static member.
    pub instance: Option<String>,
    /// The topics that it subscribes to by name.
    pub topics: Vec<String>,
    /// The expression for further topics.
    pub regex: Option<String>,
    /// How long it may take to release a partition.
    pub rebalance_timeout_ms: i32,
    /// 0 until it has joined.
    pub epoch: i32,
    /// The last assignment that it received.
    pub assigned: BTreeSet<(Uuid, i32)>,
    /// The partitions that its full heartbeats report.
    pub owned: BTreeSet<(Uuid, i32)>,
}

impl GroupMember {
    /// A member that has not joined yet.
    #[must_use]
    pub fn new(group: &str, id: &str, topics: &[&str]) -> Self {
        Self {
            group: group.to_owned(),
            id: id.to_owned(),
            topics: topics.iter().map(|&name| name.to_owned()).collect(),
            rebalance_timeout_ms: 300_000,
            ..Self::default()
        }
    }

    /// The heartbeat with the member's whole state. In epoch 0, it is the request to join.
    #[must_use]
    pub fn full(&self) -> ConsumerGroupHeartbeatRequest {
        let mut by_topic: BTreeMap<Uuid, Vec<i32>> = BTreeMap::new();
        for &(topic_id, index) in &self.owned {
            by_topic.entry(topic_id).or_default().push(index);
        }
        let owned = by_topic
            .into_iter()
            .map(|(topic_id, partitions)| HeartbeatTopicPartitions { topic_id, partitions });

        ConsumerGroupHeartbeatRequest {
            rebalance_timeout_ms: self.rebalance_timeout_ms,
            subscribed_topic_names: Some(self.topics.clone()),
            subscribed_topic_regex: self.regex.clone(),
            topic_partitions: Some(owned.collect()),
            ..self.brief()
        }
    }

    /// The heartbeat that reports no change.
    #[must_use]
    pub fn brief(&self) -> ConsumerGroupHeartbeatRequest {
        ConsumerGroupHeartbeatRequest {
            group_id: self.group.clone(),
            member_id: self.id.clone(),
            member_epoch: self.epoch,
            instance_id: self.instance.clone(),
            ..Default::default()
        }
    }

    /// The request to leave. A static member announces that it will return.
    #[must_use]
    pub fn leave(&self) -> ConsumerGroupHeartbeatRequest {
        let member_epoch = if self.instance.is_some() { -2 } else { -1 };
        ConsumerGroupHeartbeatRequest { member_epoch, ..self.brief() }
    }

    /// The request that commits positions, each given as topic, index and offset.
    #[must_use]
    pub fn commit(&self, positions: &[(&str, i32, i64)]) -> OffsetCommitRequest {
        let topics = positions.iter().map(|&(name, partition_index, committed_offset)| {
            let partitions = vec![OffsetCommitRequestPartition {
                partition_index,
                committed_offset,
                ..Default::default()
            }];
            OffsetCommitRequestTopic { name: name.to_owned(), partitions }
        });
        OffsetCommitRequest {
            group_id: self.group.clone(),
            generation_id_or_member_epoch: self.epoch,
            member_id: self.id.clone(),
            group_instance_id: self.instance.clone(),
            topics: topics.collect(),
            ..Default::default()
        }
    }

    /// Takes the id, the epoch and the assignment from a response, unless it has an error.
    pub fn apply(&mut self, response: &ConsumerGroupHeartbeatResponse) {
        if response.error_code != KafkaError::None {
            return;
        }
        self.epoch = response.member_epoch;
        if let Some(id) = &response.member_id {
            self.id.clone_from(id);
        }

        let Some(assignment) = &response.assignment else { return };
        self.assigned.clear();
        for topic in &assignment.topic_partitions {
            self.assigned.extend(topic.partitions.iter().map(|&index| (topic.topic_id, index)));
        }
    }

    /// The indexes of the assigned partitions, ascending within each topic.
    #[must_use]
    pub fn indexes(&self) -> Vec<i32> {
        self.assigned.iter().map(|&(_, index)| index).collect()
    }

    /// Sends a full heartbeat, and owns the assignment from then on. The next one reports that.
    ///
    /// # Errors
    /// As [`KafkaConnection::repeat`]. An error code is returned in the response.
    pub async fn beat(
        &mut self,
        kafka: &mut KafkaConnection,
    ) -> Result<ConsumerGroupHeartbeatResponse> {
        let response = kafka.repeat(1, &self.full()).await?;
        self.apply(&response);
        self.owned.clone_from(&self.assigned);
        Ok(response)
    }
}
