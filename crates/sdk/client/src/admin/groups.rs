//! Administration of consumer groups: their assignments, their progress, and manual changes to
//! their positions. Field names are those of the CLI's JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quipu_proto::{Rpc, v1};
use quipu_types::{ErrorCode, NodeId, TopicId, named};
use serde::Serialize;
use tokio::time::Instant;

use super::{Admin, Group};
use crate::call::Target;
use crate::position::NO_LEADER_EPOCH;
use crate::record::TopicPartition;
use crate::{Error, Result, refresh};

mod describe;

pub use describe::{GroupDescription, GroupMember, GroupPartition};

/// How long a listing of groups or transactions waits for a shard that has no coordinator. The
/// election of a new one takes about a second.
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(3);
/// How often the nodes are queried again while a listing waits for a coordinator.
const ELECTION_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The shards that one node's response to a listing covers. Each node lists only what it
/// coordinates, so a listing is complete only once the responses cover all `required_shards`.
pub(super) struct Coverage<'a> {
    /// The shards whose coordinator is this node.
    pub(super) covered_shards: &'a [u32],
    /// All shards that have a coordinator.
    pub(super) required_shards: &'a [u32],
}

/// A position a group has stored.
///
/// ```no_run
/// # async fn example(client: quipu_client::Client) -> quipu_client::Result<()> {
/// for (partition, stored) in client.admin().fetch_offsets("sms-service").await? {
///     println!("{partition}: {}", stored.offset);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct GroupOffset {
    /// The next record to read.
    pub offset: u64,
    /// The text that was stored with it.
    pub metadata: String,
    /// When it was stored, in milliseconds since 1970 UTC.
    pub committed_at_ms: i64,
}

impl Admin {
    /// All groups, sorted by name. Every node is queried for the groups that it coordinates. A node
    /// that is unreachable, or that most other nodes consider down, is skipped, because other nodes
    /// then coordinate its groups.
    ///
    /// # Errors
    /// If no node responds, or one rejects the request. `LEADER_UNKNOWN` if the list would be incomplete,
    /// because a shard has had no reachable leader for three seconds.
    pub async fn list_groups(&self) -> Result<Vec<Group>> {
        let responses = self
            .query_coordinators(v1::ListGroupsRequest {}, |response| Coverage {
                covered_shards: &response.shards,
                required_shards: &response.coordinator_shards,
            })
            .await?;

        let mut groups: BTreeMap<String, Group> = BTreeMap::new();
        for group in responses.into_iter().flat_map(|it| it.groups) {
            if groups.get(&group.group).is_none_or(|it| it.epoch <= group.epoch) {
                groups.insert(group.group.clone(), group);
            }
        }
        Ok(groups.into_values().collect())
    }

    /// Sends `request` to all live nodes, and repeats that until their responses together cover
    /// every coordinator: see [`Coverage`].
    pub(super) async fn query_coordinators<Q: Rpc>(
        &self,
        request: Q,
        coverage_of: fn(&Q::Response) -> Coverage<'_>,
    ) -> Result<Vec<Q::Response>> {
        let deadline = Instant::now() + COORDINATOR_TIMEOUT;
        loop {
            let responses = self.query_live_nodes(request.clone()).await?;
            let mut covered_shards = BTreeSet::<u32>::new();
            let mut required_shards = BTreeSet::<u32>::new();
            for response in &responses {
                let coverage = coverage_of(response);
                covered_shards.extend(coverage.covered_shards);
                required_shards.extend(coverage.required_shards);
            }
            if covered_shards.is_superset(&required_shards) {
                return Ok(responses);
            }

            if Instant::now() >= deadline {
                let message = format!(
                    "the list would be incomplete, because no leader responds for {}: run `quipu doctor`",
                    named("shard", &required_shards - &covered_shards)
                );
                return Err(Error::local(ErrorCode::LeaderUnknown, message));
            }
            tokio::time::sleep(ELECTION_POLL_INTERVAL).await;
        }
    }

    /// The responses of all reachable nodes. Fails if there is none, or one rejects the request.
    async fn query_live_nodes<Q: Rpc>(&self, request: Q) -> Result<Vec<Q::Response>> {
        // Refresh first, because the set of live nodes may have changed since the last periodic
        // refresh.
        refresh::refresh(&self.shared).await?;
        let nodes: Vec<NodeId> = self.shared.view.load().live_nodes().collect();
        let calls = nodes.into_iter().map(|it| self.shared.once(Target::Only(it), request.clone()));

        let mut responses = Vec::new();
        let mut last_error = None;
        for response in futures::future::join_all(calls).await {
            match response {
                Ok((response, _)) => responses.push(response),
                Err(error) if error.is_unavailable() => last_error = Some(error),
                Err(error) => return Err(error),
            }
        }

        if responses.is_empty()
            && let Some(error) = last_error
        {
            return Err(error);
        }
        Ok(responses)
    }

    /// Members, positions and lag of a group.
    ///
    /// # Errors
    /// `UNKNOWN_GROUP`.
    pub async fn describe_group(&self, group: &str) -> Result<GroupDescription> {
        let request = v1::DescribeGroupRequest { group: group.to_owned(), ..<_>::default() };
        let response = self.shared.call("describe a group", request).await?;
        Ok(GroupDescription::from_proto(response))
    }

    /// The positions that a group has stored, by partition. Positions in deleted topics are
    /// omitted.
    ///
    /// # Errors
    /// `UNKNOWN_GROUP`.
    pub async fn fetch_offsets(
        &self,
        group: &str,
    ) -> Result<BTreeMap<TopicPartition, GroupOffset>> {
        let request = v1::FetchOffsetsRequest { group: group.to_owned(), ..Default::default() };
        let response = self.shared.call("read the positions of a group", request).await?;

        let ids = response.offsets.iter().filter_map(|it| TopicId::from_slice(&it.topic_id));
        let names = self.topic_names(ids.collect()).await?;
        let positions = response.offsets.into_iter().filter_map(|stored| {
            let name = names.get(&TopicId::from_slice(&stored.topic_id)?)?;
            let offset = GroupOffset {
                offset: stored.offset,
                metadata: stored.metadata,
                committed_at_ms: stored.committed_at_ms,
            };
            Some((TopicPartition::new(name.as_str(), stored.partition), offset))
        });
        Ok(positions.collect())
    }

    /// Names of topics by their ids.
    async fn topic_names(&self, mut ids: Vec<TopicId>) -> Result<BTreeMap<TopicId, String>> {
        ids.sort_unstable();
        ids.dedup();
        if ids.is_empty() {
            return Ok(BTreeMap::new());
        }

        let topic_ids = ids.iter().map(|id| id.to_bytes().to_vec().into()).collect();
        let request = v1::MetadataRequest { topic_ids, ..Default::default() };
        let response = self.shared.call("look up topics", request).await?;

        let known_topics = response.topics.into_iter().filter(|topic| topic.error.is_none());
        Ok(known_topics
            .filter_map(|it| Some((TopicId::from_slice(&it.topic_id)?, it.name)))
            .collect())
    }

    /// Stores positions for a group that has no members. Each position consists of a topic, a
    /// partition, and the next offset to read.
    ///
    /// # Errors
    /// `GROUP_NOT_EMPTY`, `INVALID_COMMIT` (for example, an offset above the end of its partition).
    /// If several partitions are rejected, the first one's error is returned.
    pub async fn commit_offsets<T: Into<String>>(
        &self,
        group: &str,
        offsets: impl IntoIterator<Item = (T, u32, u64)>,
    ) -> Result<()> {
        let offsets = self.with_topic_ids(offsets).await?;
        let request =
            v1::CommitOffsetsRequest { group: group.to_owned(), offsets, ..<_>::default() };
        self.send_commit(request).await
    }

    /// Sends an offset commit, and fails with the error of the first partition that is rejected.
    pub(crate) async fn send_commit(&self, request: v1::CommitOffsetsRequest) -> Result<()> {
        let action = format!("commit positions of group {:?}", request.group);
        let (response, from) = self.shared.call_on(Target::Any, action, request).await?;
        match response.results.into_iter().find_map(|result| result.error) {
            Some(error) => Err(Error::from_proto(error, &from)),
            None => Ok(()),
        }
    }

    /// Sets the positions of a group that has no members. Each position consists of a topic, a
    /// partition, and the next offset to read. Unlike a commit, a reset may set a position above the
    /// end of its partition.
    ///
    /// # Errors
    /// `GROUP_NOT_EMPTY`, `UNKNOWN_GROUP`, `INVALID_COMMIT`.
    pub async fn reset_offsets<T: Into<String>>(
        &self,
        group: &str,
        offsets: impl IntoIterator<Item = (T, u32, u64)>,
    ) -> Result<()> {
        let offsets = self.with_topic_ids(offsets).await?;
        let group = group.to_owned();
        self.send_reset(v1::ResetOffsetsRequest { group, offsets, ..<_>::default() }).await
    }

    /// Like [`Self::reset_offsets`], but removes all members first. They rejoin, and continue from
    /// the new positions.
    ///
    /// # Errors
    /// `UNKNOWN_GROUP`, `INVALID_COMMIT`.
    pub async fn fence_and_reset_offsets<T: Into<String>>(
        &self,
        group: &str,
        offsets: impl IntoIterator<Item = (T, u32, u64)>,
    ) -> Result<()> {
        let offsets = self.with_topic_ids(offsets).await?;
        let group = group.to_owned();
        let request = v1::ResetOffsetsRequest { group, offsets, fence: true, ..<_>::default() };
        self.send_reset(request).await
    }

    async fn send_reset(&self, request: v1::ResetOffsetsRequest) -> Result<()> {
        let action = format!("reset positions of group {:?}", request.group);
        self.shared.call(action, request).await.map(|_| ())
    }

    /// Deletes a group's positions in one topic. The group may have members, if none of them
    /// subscribes to that topic. Dropping the future does not cancel the operation.
    ///
    /// # Errors
    /// `GROUP_NOT_EMPTY` if a member subscribes to the topic, `UNKNOWN_GROUP`, `UNKNOWN_TOPIC`.
    pub async fn delete_offsets(&self, group: &str, topic: &str) -> Result<()> {
        let action = format!("delete positions of group {group:?}");
        // Query a node, because the cached metadata may lack partitions that were added.
        let topic = refresh::lookup(&self.shared, topic).await?;
        let partitions = vec![v1::TopicPartitions {
            topic_id: topic.id.to_bytes().to_vec().into(),
            topic: String::new(),
            partitions: (0..topic.partitions()).collect(),
        }];
        let request =
            v1::DeleteOffsetsRequest { group: group.to_owned(), partitions, ..<_>::default() };

        let (response, from) = self.shared.call_on(Target::Any, action, request).await?;
        match response.results.into_iter().find_map(|result| result.error) {
            Some(error) => Err(Error::from_proto(error, &from)),
            None => Ok(()),
        }
    }

    /// Deletes a group without members, and its positions.
    ///
    /// # Errors
    /// `GROUP_NOT_EMPTY`, `UNKNOWN_GROUP`.
    pub async fn delete_group(&self, group: &str) -> Result<()> {
        let action = format!("delete group {group:?}");
        let request = v1::DeleteGroupRequest { group: group.to_owned(), ..<_>::default() };
        self.shared.call(action, request).await.map(|_| ())
    }

    async fn with_topic_ids<T: Into<String>>(
        &self,
        offsets: impl IntoIterator<Item = (T, u32, u64)>,
    ) -> Result<Vec<v1::CommitOffset>> {
        let mut wire_offsets = Vec::new();
        for (topic, partition, offset) in offsets {
            let topic = self.shared.topic(&topic.into()).await?;
            wire_offsets.push(v1::CommitOffset {
                topic_id: topic.id.to_bytes().to_vec().into(),
                partition,
                offset,
                leader_epoch: NO_LEADER_EPOCH,
                metadata: String::new(),
            });
        }
        Ok(wire_offsets)
    }
}
