//! Administration of topics and of the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use quipu_proto::v1;
use quipu_types::{ErrorCode, NodeId, OffsetGaps, ShardId, TopicId};

use crate::call::{Call, Target};
use crate::queue::Queues;
use crate::shared::Shared;
use crate::{Error, Result};

pub(crate) mod access;
mod add_partitions;
pub(crate) mod archive;
#[doc(hidden)]
pub mod backup;
mod describe;
pub(crate) mod erasure;
mod groups;
mod levels;
mod log_filter;
mod move_partitions;
mod names;
mod nodes;
pub(crate) mod offsets;
mod policies;
mod request;
mod restore;
pub(crate) mod search;
pub mod summary;
mod transactions;

pub use add_partitions::GrownTopic;
pub use describe::{
    ClusterDescription, NodeDescription, PartitionDescription, ReplicaDescription,
    ShardDescription, TopicDescription,
};
pub use groups::{GroupDescription, GroupMember, GroupOffset, GroupPartition};
pub use levels::FinalizedLevel;
pub use nodes::{NodeChange, ReplicaMove, ScalePlan, ScaleRequest};
pub use offsets::{OffsetAt, OffsetFound};
// Protobuf messages that need no conversion, and are therefore part of this crate's API.
pub use quipu_proto::v1::access_change::Change as AccessChange;
pub use quipu_proto::v1::{
    Alias, Approval, AuditHead, ConfigEntry, DescribeAuditResponse as AuditDescription,
    DescribeNamesResponse as Names, DiskUsage, GroupSummary as Group, Issuer,
    ListHoldersResponse as Holders, PartitionChecksumResponse as PartitionChecksum,
    PermissionHolder, Policy, Quota, Role, SnapshotReceipt, StorageFull,
    TestAccessResponse as Verdict, Ticket, Traffic, TransactionSummary as Transaction,
    TransactionTopic, User, UserGroup,
};
pub use request::{NewTopic, TopicChange};

/// Administrative calls. Any node accepts them, and forwards them if another node must handle them.
///
/// All calls are limited by [`crate::ClientBuilder::request_timeout`]. A change that is not safe to
/// repeat is retried only if the previous attempt certainly had no effect. Otherwise the call fails
/// with an error whose effect is unknown; describe the topic to find out the actual state.
///
/// ```no_run
/// # async fn example(client: quipu_client::Client) -> quipu_client::Result<()> {
/// use quipu_client::NewTopic;
///
/// let admin = client.admin();
/// let topic = admin.create_topic(NewTopic::new("fees").partitions(12)).await?;
/// assert_eq!(topic.partitions.len(), 12);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Admin {
    shared: Arc<Shared>,
}

/// Whether a node applies a change, or only validates it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Apply,
    Preview,
}

impl Admin {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    /// As [`crate::Client::queues`].
    #[must_use]
    pub fn queues(&self) -> Queues {
        Queues::new(Arc::clone(&self.shared))
    }

    /// Creates a topic and waits until each partition has a serving leader.
    ///
    /// # Errors
    /// `TOPIC_EXISTS`, `INVALID_TOPIC_NAME`, `INVALID_PARTITIONS`, `INVALID_REPLICATION`,
    /// `INVALID_CONFIG`, `TOPIC_NAME_NOT_ALLOWED`.
    pub async fn create_topic(&self, topic: NewTopic) -> Result<TopicDescription> {
        let action = format!("create topic {:?}", topic.name);
        let is_preview = topic.validate_only;
        let request = topic.into_proto();
        let response = self.shared.call(action, request).await?;

        let topic = require_description(response.topic)?;
        if !is_preview {
            self.shared.view.merge_topic(&topic);
        }
        Ok(TopicDescription::from_proto(topic))
    }

    /// Deletes a topic with all its records.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `TOPIC_PROTECTED`, or `INVALID_ALIAS` while an alias lists the topic.
    pub async fn delete_topic(&self, name: &str) -> Result<TopicId> {
        let action = format!("delete topic {name:?}");
        let request = v1::DeleteTopicRequest { name: name.to_owned(), ..<_>::default() };
        let (response, from) = self.shared.call_on(Target::Any, action, request).await?;
        self.shared.view.forget_topic(name);
        TopicId::from_slice(&response.topic_id)
            .ok_or_else(|| Error::stream_ended("call", &from, "the response has no topic id"))
    }

    /// Changes a topic's configuration. The call is safe to repeat.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `INVALID_CONFIG`.
    pub async fn alter_topic(&self, change: TopicChange) -> Result<TopicDescription> {
        let action = format!("change topic {:?}", change.name);
        let response = self.shared.call(action, change.into_proto()).await?;
        self.shared.want_refresh();
        Ok(TopicDescription::from_proto(require_description(response.topic)?))
    }

    /// Whether a change would turn on retention or compaction, or lower one of their limits.
    /// Nothing is changed.
    ///
    /// # Errors
    /// As [`Self::alter_topic`].
    pub async fn deletes_sooner(&self, change: TopicChange) -> Result<bool> {
        let action = format!("change topic {:?}", change.name);
        let request = TopicChange { validate_only: true, ..change }.into_proto();
        Ok(self.shared.call(action, request).await?.deletes_sooner)
    }

    /// Approves a topic that waits for a change ticket. `ticket` has 1 to 200 printable ASCII
    /// characters without spaces. Repeating the call changes nothing.
    ///
    /// # Errors
    /// `DENIED` without `approve`; `UNKNOWN_TOPIC`; `INVALID_APPROVAL` if the caller has created the
    /// topic, or the topic does not wait for approval.
    pub async fn approve_topic(&self, name: &str, ticket: &str) -> Result<TopicDescription> {
        let action = format!("approve topic {name:?}");
        let name = name.to_owned();
        let ticket = ticket.to_owned();
        let request = v1::ApproveTopicRequest { name, ticket, ..<_>::default() };
        let response = self.shared.call(action, request).await?;
        Ok(TopicDescription::from_proto(require_description(response.topic)?))
    }

    /// All topics, sorted by name.
    ///
    /// # Errors
    /// If no server responds.
    pub async fn list_topics(&self) -> Result<Vec<TopicDescription>> {
        let topics = self.fetch_descriptions(Vec::new(), Target::Any).await?;
        Ok(topics.into_iter().map(TopicDescription::from_proto).collect())
    }

    /// All topics as `node` knows them: bounds and sizes are those of its own replicas.
    ///
    /// # Errors
    /// If that node does not respond.
    pub async fn list_topics_at(&self, node: NodeId) -> Result<Vec<TopicDescription>> {
        let topics = self.fetch_descriptions(Vec::new(), Target::Only(node)).await?;
        Ok(topics.into_iter().map(TopicDescription::from_proto).collect())
    }

    /// One topic: partitions, leaders, configuration.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`.
    pub async fn describe_topic(&self, name: &str) -> Result<TopicDescription> {
        self.describe_topic_by(name, Target::Any).await
    }

    /// One topic as `node` knows it: bounds and sizes are those of its own replicas.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, or if that node does not respond.
    pub async fn describe_topic_at(&self, node: NodeId, name: &str) -> Result<TopicDescription> {
        self.describe_topic_by(name, Target::Only(node)).await
    }

    async fn describe_topic_by(&self, name: &str, target: Target) -> Result<TopicDescription> {
        let topics = self.fetch_descriptions(vec![name.to_owned()], target).await?;
        let Some(topic) = topics.into_iter().next() else {
            return Err(Error::local(ErrorCode::UnknownTopic, format!("topic {name:?} not found")));
        };
        Ok(TopicDescription::from_proto(require_description(Some(topic))?))
    }

    async fn fetch_descriptions(
        &self,
        names: Vec<String>,
        target: Target,
    ) -> Result<Vec<v1::TopicDescription>> {
        let request = v1::DescribeTopicsRequest { names };
        let (response, _) = self.shared.call_on(target, "describe topics", request).await?;
        Ok(response.topics)
    }

    /// Removes the records below `before`, or all records if it is `None`. Returns the new log
    /// start.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `UNKNOWN_PARTITION`, `OFFSET_OUT_OF_RANGE`; `RECORDS_HELD` if a queue has
    /// not settled all of them.
    pub async fn delete_records(
        &self,
        topic: &str,
        partition: u32,
        before: Option<u64>,
    ) -> Result<u64> {
        self.trim(topic, partition, before, false).await
    }

    /// Like [`Self::delete_records`], but also removes unsettled records, which their queues count
    /// as lost.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `UNKNOWN_PARTITION`, `OFFSET_OUT_OF_RANGE`.
    pub async fn force_delete_records(
        &self,
        topic: &str,
        partition: u32,
        before: Option<u64>,
    ) -> Result<u64> {
        self.trim(topic, partition, before, true).await
    }

    async fn trim(
        &self,
        topic: &str,
        partition: u32,
        before: Option<u64>,
        force: bool,
    ) -> Result<u64> {
        // With an explicit offset the call is idempotent, because the log start only grows.
        // Deleting all records is not idempotent: a retry would also delete the records that were
        // written after the first attempt.
        let action = format!("delete records of {topic}/{partition}");
        let is_repeatable = before.is_some();
        let call = Call::new(action, Target::Any, is_repeatable);
        let target =
            v1::DeleteRecordsTarget { topic: topic.to_owned(), partition, before_offset: before };
        let request = v1::DeleteRecordsRequest { targets: vec![target], force, ..<_>::default() };

        let (response, from) = self.shared.retry(&call, request).await?;

        let Some(result) = response.results.into_iter().next() else {
            return Err(Error::stream_ended("call", &from, "the response has no result"));
        };
        match result.error {
            Some(error) => Err(Error::from_proto(error, &from)),
            None => Ok(result.log_start),
        }
    }

    /// Nodes, shards and health, as the responding node sees them. A node that is cut off from the
    /// majority is used only if no other node responds.
    ///
    /// # Errors
    /// If no server responds.
    pub async fn describe_cluster(&self) -> Result<ClusterDescription> {
        let request = v1::DescribeClusterRequest { with_build_digest: false };
        self.describe_cluster_by(Target::Any, request).await.map(ClusterDescription::from_proto)
    }

    /// Nodes, shards and health, as `node` sees them.
    ///
    /// # Errors
    /// If that node does not respond.
    pub async fn describe_cluster_at(&self, node: NodeId) -> Result<ClusterDescription> {
        let request = v1::DescribeClusterRequest { with_build_digest: false };
        let response = self.describe_cluster_by(Target::Only(node), request).await?;
        Ok(ClusterDescription::from_proto(response))
    }

    /// Opens a new connection to the advertised address of `node`, as a starting client does, and
    /// closes it. An existing connection proves nothing: it stays open after a certificate expires.
    ///
    /// # Errors
    /// Why the one attempt failed.
    pub async fn check_connection(&self, node: NodeId) -> Result<()> {
        let address = self.shared.address_of(&Target::Only(node)).await?;
        self.shared.channels.dial(&address).await.map(drop)
    }

    /// The SHA-256 of the executable that `node` runs, as 64 hexadecimal digits. `None` if the node
    /// cannot read that file.
    ///
    /// # Errors
    /// If that node does not respond.
    pub async fn build_digest(&self, node: NodeId) -> Result<Option<String>> {
        let request = v1::DescribeClusterRequest { with_build_digest: true };
        let response = self.describe_cluster_by(Target::Only(node), request).await?;
        Ok(non_empty(response.build_digest))
    }

    async fn describe_cluster_by(
        &self,
        target: Target,
        request: v1::DescribeClusterRequest,
    ) -> Result<v1::DescribeClusterResponse> {
        let (response, _) = self.shared.call_on(target, "describe the cluster", request).await?;
        Ok(response)
    }

    /// The checksum of the records in `node`'s replica of a partition. It is the same on all
    /// replicas that report the same bounds. These omit archived records, which all replicas share.
    ///
    /// # Errors
    /// `WRONG_NODE` if the node has no replica of the partition.
    pub async fn partition_checksum(
        &self,
        node: NodeId,
        topic: &str,
        partition: u32,
    ) -> Result<PartitionChecksum> {
        let request = v1::PartitionChecksumRequest { topic: topic.to_owned(), partition };
        let (checksum, _) =
            self.shared.call_on(Target::Only(node), "checksum a partition", request).await?;
        Ok(checksum)
    }

    /// The progress of `node`'s replica of a partition, including any snapshot that it is
    /// receiving.
    ///
    /// # Errors
    /// `WRONG_NODE` if the node has no replica of the partition.
    pub async fn describe_replica(
        &self,
        node: NodeId,
        topic: &str,
        partition: u32,
    ) -> Result<ReplicaDescription> {
        let request = v1::DescribeReplicaRequest { topic: topic.to_owned(), partition };
        let (response, _) =
            self.shared.call_on(Target::Only(node), "describe a replica", request).await?;
        Ok(ReplicaDescription::from_proto(response))
    }

    /// Transfers the leadership of a shard to a node, which becomes its preferred leader.
    ///
    /// # Errors
    /// When the shard has no leader, or the node cannot take over. `INVALID_PLACEMENT` if the node
    /// would lose the leadership again, for example because it is drained.
    pub async fn transfer_leader(&self, shard: ShardId, to: NodeId) -> Result<()> {
        let action = format!("transfer shard {shard} to node {to}");
        let request = v1::TransferLeaderRequest { shard: shard.get(), to_node: to.get() };
        self.shared.call(action, request).await?;
        self.shared.want_refresh();
        Ok(())
    }

    /// Looks up an offset in each of `partitions`, or in all partitions if the list is empty. The
    /// result is `None` for a partition with no record at or after the requested time.
    ///
    /// # Errors
    /// `UNKNOWN_PARTITION`, or the error of the first partition whose lookup does not succeed
    /// within the client's request timeout.
    pub async fn list_offsets(
        &self,
        topic: &str,
        partitions: &[u32],
        at: OffsetAt,
    ) -> Result<BTreeMap<u32, Option<OffsetFound>>> {
        let lookups = self.look_up_offsets(topic, partitions, at).await?;
        Ok(lookups.into_iter().map(|(index, lookup)| (index, lookup.found)).collect())
    }

    /// The log start of each partition, and the gaps with which to count its events. An empty list
    /// means all partitions.
    ///
    /// # Errors
    /// As [`Self::list_offsets`].
    pub async fn log_starts_and_gaps(
        &self,
        topic: &str,
        partitions: &[u32],
    ) -> Result<BTreeMap<u32, (u64, OffsetGaps)>> {
        let mut results = BTreeMap::new();
        for (index, lookup) in self.look_up_offsets(topic, partitions, OffsetAt::Earliest).await? {
            let log_start = lookup.found.map_or(0, |found| found.offset);
            results.insert(index, (log_start, lookup.gaps));
        }
        Ok(results)
    }

    async fn look_up_offsets(
        &self,
        topic: &str,
        partitions: &[u32],
        at: OffsetAt,
    ) -> Result<BTreeMap<u32, offsets::Lookup>> {
        let mut topic = self.shared.topic(topic).await?;
        // The topic may have grown since it was cached.
        if partitions.iter().any(|index| *index >= topic.partitions()) {
            topic = crate::refresh::lookup(&self.shared, topic.name()).await?;
        }

        let partitions = topic.select_partitions(partitions)?;
        offsets::list(&self.shared, &topic, &partitions, at).await
    }
}

/// Unwraps the topic description of a response, or returns the error that the description carries.
/// The error's address is empty, because the responding node is not known here.
fn require_description(topic: Option<v1::TopicDescription>) -> Result<v1::TopicDescription> {
    let mut topic = topic.ok_or_else(|| Error::invalid("the response has no description"))?;
    match topic.error.take() {
        Some(error) => Err(Error::from_proto(error, "")),
        None => Ok(topic),
    }
}

/// Converts from the wire format, in which an absent text is empty.
fn non_empty(text: String) -> Option<String> {
    if text.is_empty() { None } else { Some(text) }
}
