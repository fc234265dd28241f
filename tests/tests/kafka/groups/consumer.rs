//! A Kafka consumer whose requests a test sends one by one.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use quipu_client::{Client, NewTopic};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::*;
use quipu_testkit::{DevNode, KafkaConnection};

use crate::groups::harness::publish;

pub(super) const TOPIC: &str = "fees";
pub(super) const GROUP: &str = "sms";
pub(super) const WAIT: Duration = Duration::from_secs(60);
/// The subscription to [`TOPIC`] and the assignment of its only partition, as clients encode them.
pub(super) const SUBSCRIPTION: &[u8] = b"\0\0\0\0\0\x01\0\x04fees\xff\xff\xff\xff";
pub(super) const ASSIGNMENT: &[u8] = b"\0\0\0\0\0\x01\0\x04fees\0\0\0\x01\0\0\0\0\xff\xff\xff\xff";

/// A node with ten records in the only partition of [`TOPIC`].
pub(super) async fn node() -> Result<(DevNode, Client)> {
    let node = DevNode::start(&[]).await?;
    let client = node.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(1)).await?;
    publish(&client, TOPIC, 0..10).await?;
    Ok((node, client))
}

pub(super) fn join_request() -> JoinGroupRequest {
    let metadata = Bytes::from_static(SUBSCRIPTION);
    JoinGroupRequest {
        group_id: GROUP.to_owned(),
        session_timeout_ms: 120_000,
        rebalance_timeout_ms: 120_000,
        member_id: String::new(),
        protocol_type: "consumer".to_owned(),
        protocols: vec![JoinGroupRequestProtocol { name: "range".to_owned(), metadata }],
        ..Default::default()
    }
}

pub(super) struct Consumer {
    pub(super) connection: KafkaConnection,
    pub(super) id: String,
    pub(super) instance: Option<String>,
    pub(super) generation: i32,
}

impl Consumer {
    /// A client that is not a member yet.
    pub(super) async fn connect(node: &DevNode) -> Result<Self> {
        Self::connect_to(node.kafka_address()).await
    }

    pub(super) async fn connect_to(address: SocketAddr) -> Result<Self> {
        let connection = KafkaConnection::connect(address).await?;
        Ok(Self { connection, id: String::new(), instance: None, generation: -1 })
    }

    /// The only member of [`GROUP`], with its assignment.
    pub(super) async fn alone(node: &DevNode) -> Result<Self> {
        let mut consumer = Self::connect(node).await?;
        let joined = consumer.join(join_request()).await?;
        ensure!(joined.error_code == KafkaError::None, "{joined:?}");
        ensure!(consumer.sync(&[&joined.member_id]).await? == ASSIGNMENT);
        Ok(consumer)
    }

    /// Joins, and repeats the request if the coordinator responds with a member id.
    pub(super) async fn join(&mut self, request: JoinGroupRequest) -> Result<JoinGroupResponse> {
        loop {
            let request = JoinGroupRequest { member_id: self.id.clone(), ..request.clone() };
            let joined = self.connection.call(4, request).await?;
            let was_new = self.id.is_empty();
            (self.id, self.generation) = (joined.member_id.clone(), joined.generation_id);
            if joined.error_code != KafkaError::MemberIdRequired {
                ensure!(!was_new || joined.error_code != KafkaError::None, "no id was required");
                return Ok(joined);
            }
            ensure!(was_new && !self.id.is_empty(), "{joined:?}");
        }
    }

    /// Starts a static member, which needs no reserved id.
    pub(super) async fn start_static(
        node: &DevNode,
        version: i16,
        instance: &str,
    ) -> Result<(Self, JoinGroupResponse)> {
        let mut consumer = Self { instance: Some(instance.into()), ..Self::connect(node).await? };
        let request =
            JoinGroupRequest { group_instance_id: consumer.instance.clone(), ..join_request() };
        let joined = consumer.connection.call(version, request).await?;
        (consumer.id, consumer.generation) = (joined.member_id.clone(), joined.generation_id);
        Ok((consumer, joined))
    }

    /// Proposes [`ASSIGNMENT`] for `owners`, and returns the consumer's own assignment.
    pub(super) async fn sync(&mut self, owners: &[&str]) -> Result<Bytes> {
        let assignments = owners.iter().map(|owner| SyncGroupRequestAssignment {
            member_id: (*owner).to_owned(),
            assignment: Bytes::from_static(ASSIGNMENT),
        });
        let request = SyncGroupRequest {
            group_id: GROUP.to_owned(),
            generation_id: self.generation,
            member_id: self.id.clone(),
            group_instance_id: self.instance.clone(),
            assignments: assignments.collect(),
            ..Default::default()
        };
        let synced = self.connection.call(5, request).await?;
        ensure!(synced.error_code == KafkaError::None, "{synced:?}");
        Ok(synced.assignment)
    }

    pub(super) async fn heartbeat(&mut self) -> Result<KafkaError> {
        let request = HeartbeatRequest {
            group_id: GROUP.to_owned(),
            generation_id: self.generation,
            member_id: self.id.clone(),
            group_instance_id: self.instance.clone(),
        };
        Ok(self.connection.call(4, request).await?.error_code)
    }

    pub(super) async fn leave(&mut self) -> Result<KafkaError> {
        let (member_id, group_instance_id) = (self.id.clone(), self.instance.clone());
        let members = vec![MemberIdentity { member_id, group_instance_id, reason: None }];
        let request = LeaveGroupRequest { group_id: GROUP.into(), members, ..Default::default() };
        Ok(self.connection.call(5, request).await?.members[0].error_code)
    }

    /// Commits a position in the partition of [`TOPIC`].
    pub(super) async fn commit(&mut self, offset: i64) -> Result<KafkaError> {
        Ok(self.commit_all(&[(TOPIC, 0, offset, "")]).await?[0])
    }

    /// Commits positions, each given as topic, partition, offset and metadata.
    pub(super) async fn commit_all(
        &mut self,
        positions: &[(&str, i32, i64, &str)],
    ) -> Result<Vec<KafkaError>> {
        let topics = positions.iter().map(|&(name, partition_index, committed_offset, text)| {
            let partition = OffsetCommitRequestPartition {
                partition_index,
                committed_offset,
                committed_leader_epoch: 7,
                commit_timestamp: -1,
                committed_metadata: Some(text.to_owned()),
            };
            OffsetCommitRequestTopic { name: name.to_owned(), partitions: vec![partition] }
        });
        let request = OffsetCommitRequest {
            group_id: GROUP.to_owned(),
            generation_id_or_member_epoch: self.generation,
            member_id: self.id.clone(),
            group_instance_id: self.instance.clone(),
            topics: topics.collect(),
            ..Default::default()
        };
        let topics = self.connection.call(9, request).await?.topics;
        Ok(topics.iter().map(|topic| topic.partitions[0].error_code).collect())
    }

    /// The offset and the metadata that are stored for partition 0 of a topic.
    pub(super) async fn position(&mut self, topic: &str) -> Result<(i64, String)> {
        let topic = OffsetFetchRequestTopic { name: topic.into(), partition_indexes: vec![0, 0] };
        let (group_id, topics) = (GROUP.to_owned(), Some(vec![topic]));
        let request = OffsetFetchRequest { group_id, topics, ..Default::default() };
        let fetched = self.connection.call(7, request).await?;
        let [partition] = &fetched.topics[0].partitions[..] else { anyhow::bail!("{fetched:?}") };
        let is_clean = partition.error_code == KafkaError::None;
        ensure!(is_clean && partition.committed_leader_epoch == -1, "{fetched:?}");
        Ok((partition.committed_offset, partition.metadata.clone().unwrap_or_default()))
    }

    pub(super) async fn describe(&mut self) -> Result<DescribedGroup> {
        let request = DescribeGroupsRequest { groups: vec![GROUP.into(); 2], ..Default::default() };
        let mut groups = self.connection.call(5, request).await?.groups;
        ensure!(groups.len() == 1, "a group that is named twice is described once: {groups:?}");
        Ok(groups.remove(0))
    }
}
