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
use crate::record::TopicPartition;
use crate::{Error, Result, refresh};

mod describe;

pub use describe::{GroupDescription, GroupMember, GroupPartition};

/// How long a list waits for a missing coordinator. An election takes about a second.
const ELECTION_WAIT: Duration = Duration::from_secs(3);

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
            .query_coordinators(v1::ListGroupsRequest {}, |it| [&it.shards, &it.coordinator_shards])
            .await?;

        let mut groups: BTreeMap<String, Group> = BTreeMap::new();
        for group in responses.into_iter().flat_map(|it| it.groups) {
            if groups.get(&group.group).is_none_or(|it| it.epoch <= group.epoch) {
                groups.insert(group.group.clone(), group);
            }
        }
        Ok(groups.into_values().collect())
    }

    /// Responses that together cover every coordinator. `shards` returns the shards that a response
    /// covers, and all that must be covered.
    pub(super) async fn query_coordinators<Q: Rpc>(
        &self,
        request: Q,
        shards: fn(&Q::Response) -> [&Vec<u32>; 2],
    ) -> Result<Vec<Q::Response>> {
        let deadline = Instant::now() + ELECTION_WAIT;
        loop {
            let responses = self.query_live_nodes(request.clone()).await?;
            let union = |at: usize| {
                BTreeSet::from_iter(responses.iter().flat_map(|it| shards(it)[at]).copied())
            };
            let covered = union(0);
            let all = union(1);
            if covered.is_superset(&all) {
                return Ok(responses);
            }

            if Instant::now() >= deadline {
                let message = format!(
                    "the list would be incomplete, because no leader responds for {}: run `quipu doctor`",
                    named("shard", &all - &covered)
                );
                return Err(Error::local(ErrorCode::LeaderUnknown, message));
            }
            tokio::time::sleep(ELECTION_WAIT / 12).await;
        }
    }

    /// The responses of all reachable nodes. Fails if there is none, or one rejects the request.
    async fn query_live_nodes<Q: Rpc>(&self, request: Q) -> Result<Vec<Q::Response>> {
        // The set of live nodes may have changed since the last periodic refresh.
        refresh::refresh(&self.shared).await?;
        let nodes: Vec<NodeId> = self.shared.view.load().live_nodes().collect();
        let asked = nodes.into_iter().map(|it| self.shared.once(Target::Only(it), request.clone()));

        let mut responses = Vec::new();
        let mut unreachable = None;
        for response in futures::future::join_all(asked).await {
            match response {
                Ok((response, _)) => responses.push(response),
                Err(error) if error.is_unavailable() => unreachable = Some(error),
                Err(error) => return Err(error),
            }
        }

        match unreachable {
            Some(error) if responses.is_empty() => Err(error),
            Some(_) | None => Ok(responses),
        }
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
        let names = self.names(ids.collect()).await?;
        let named = response.offsets.into_iter().filter_map(|stored| {
            let name = names.get(&TopicId::from_slice(&stored.topic_id)?)?;
            let offset = GroupOffset {
                offset: stored.offset,
                metadata: stored.metadata,
                committed_at_ms: stored.committed_at_ms,
            };
            Some((TopicPartition::new(name.as_str(), stored.partition), offset))
        });
        Ok(named.collect())
    }

    /// Names of topics by their ids.
    async fn names(&self, ids: Vec<TopicId>) -> Result<BTreeMap<TopicId, String>> {
        let mut wire: Vec<TopicId> = ids;
        wire.sort_unstable();
        wire.dedup();
        if wire.is_empty() {
            return Ok(BTreeMap::new());
        }

        let topic_ids = wire.iter().map(|id| id.to_bytes().to_vec().into()).collect();
        let request = v1::MetadataRequest { topic_ids, ..Default::default() };
        let response = self.shared.call("look up topics", request).await?;

        let known = response.topics.into_iter().filter(|topic| topic.error.is_none());
        Ok(known.filter_map(|it| Some((TopicId::from_slice(&it.topic_id)?, it.name))).collect())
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
        self.store_offsets(group, self.with_ids(offsets).await?, false).await
    }

    /// Like [`Self::commit_offsets`], with a metadata string for each position.
    pub(crate) async fn store_offsets(
        &self,
        group: &str,
        offsets: Vec<v1::CommitOffset>,
        only_forward: bool,
    ) -> Result<()> {
        let action = format!("commit positions of group {group:?}");
        let request = v1::CommitOffsetsRequest {
            group: group.to_owned(),
            offsets,
            only_forward,
            ..Default::default()
        };
        let (response, from) = self.shared.call_on(Target::Any, action, request).await?;
        match response.results.into_iter().find_map(|result| result.error) {
            Some(error) => Err(Error::from_proto(error, &from)),
            None => Ok(()),
        }
    }

    /// Sets positions manually. Each position consists of a topic, a partition, and the next offset
    /// to read. With `fence`, all members are removed first; they rejoin and continue from the new
    /// positions. Without `fence`, the group must have no members. Unlike a commit, a reset may set
    /// a position above the end of its partition.
    ///
    /// # Errors
    /// `GROUP_NOT_EMPTY`, `UNKNOWN_GROUP`, `INVALID_COMMIT`.
    pub async fn reset_offsets<T: Into<String>>(
        &self,
        group: &str,
        offsets: impl IntoIterator<Item = (T, u32, u64)>,
        fence: bool,
    ) -> Result<()> {
        let action = format!("reset positions of group {group:?}");
        let offsets = self.with_ids(offsets).await?;
        let request =
            v1::ResetOffsetsRequest { group: group.to_owned(), offsets, fence, ..<_>::default() };
        self.shared.call(action, request).await.map(|_| ())
    }

    /// Deletes a group's positions in one topic. The group may have members, if none of them
    /// subscribes to that topic. Dropping the future does not cancel the operation.
    ///
    /// # Errors
    /// `GROUP_NOT_EMPTY` if a member subscribes to the topic, `UNKNOWN_GROUP`, `UNKNOWN_TOPIC`.
    pub async fn delete_offsets(&self, group: &str, topic: &str) -> Result<()> {
        let action = format!("delete positions of group {group:?}");
        // The cached metadata may lack partitions that were added.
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

    async fn with_ids<T: Into<String>>(
        &self,
        offsets: impl IntoIterator<Item = (T, u32, u64)>,
    ) -> Result<Vec<v1::CommitOffset>> {
        let mut wire = Vec::new();
        for (topic, partition, offset) in offsets {
            let topic = self.shared.topic(&topic.into()).await?;
            wire.push(v1::CommitOffset {
                topic_id: topic.id.to_bytes().to_vec().into(),
                partition,
                offset,
                leader_epoch: -1,
                metadata: String::new(),
            });
        }
        Ok(wire)
    }
}
