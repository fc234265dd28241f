//! Administrative operations on consumer groups.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_coordinator::{Command, Group, GroupName, Member, MemberId};
use quipu_runtime::Deadline;
use quipu_types::{NodeId, Offset, PartitionId, ShardId, TimestampMs, TopicName, dead_letters};

use crate::lag::{ReaderLag, Source, reader_lags};
use crate::offsets::{CommitPosition, checked};
use crate::{Coordinator, GroupError};

/// The summary of a group, as shown in listings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSummary {
    /// Its name.
    pub name: GroupName,
    /// "empty", "stable" or "reconciling".
    pub state: &'static str,
    /// How many members it has.
    pub members: usize,
    /// Its epoch.
    pub epoch: u64,
    /// How many positions are stored.
    pub positions: usize,
}

/// The full description of a group.
#[derive(Clone, Debug)]
pub struct DescribedGroup {
    /// The summary, as shown in listings.
    pub summary: GroupSummary,
    /// The node that coordinates it.
    pub coordinator: NodeId,
    /// The partition assignment strategy.
    pub assignor: &'static str,
    /// The cause of the last change.
    pub last_change: String,
    /// The time of the last change.
    pub changed_at: TimestampMs,
    /// Its members, in order.
    pub members: Vec<DescribedMember>,
    /// Every partition with an owner or a position, in order.
    pub partitions: Vec<DescribedPartition>,
}

/// A member.
#[derive(Clone, Debug)]
pub struct DescribedMember {
    /// The member's settings and subscription.
    pub member: Member,
    /// The partitions assigned to it.
    pub assigned: Vec<PartitionId>,
    /// The partitions that it must release.
    pub revoking: Vec<PartitionId>,
    /// Whether its stream is open.
    pub is_connected: bool,
    /// Time since its last heartbeat.
    pub silent: Option<Duration>,
    /// The time until its session expires if it sends no further heartbeat.
    pub expires_in: Option<Duration>,
}

/// A partition of a group.
#[derive(Clone, Debug)]
pub struct DescribedPartition {
    /// The partition.
    pub partition: PartitionId,
    /// Its topic's name, or `None` if the topic was deleted.
    pub topic: Option<TopicName>,
    /// The member that owns it.
    pub owner: Option<MemberId>,
    /// The stored position, and when it was stored.
    pub committed: Option<(Offset, TimestampMs)>,
    /// The partition's log start and high watermark.
    pub bounds: Option<(Offset, Offset)>,
    /// Number of unread records.
    pub lag: Option<u64>,
    /// Age of the oldest unread record. Unit: milliseconds.
    pub lag_ms: Option<u64>,
}

pub(crate) fn summary(name: &GroupName, group: &Group) -> GroupSummary {
    GroupSummary {
        name: name.clone(),
        state: group.state().name(),
        members: group.members().count(),
        epoch: group.epoch().get(),
        positions: group.offsets().count(),
    }
}

impl Coordinator {
    /// The groups this node coordinates, and the shards it leads.
    #[must_use]
    pub fn list_groups(&self) -> (Vec<GroupSummary>, Vec<ShardId>) {
        let mut led = self.node.shards.all();
        led.retain(quipu_shard::Shard::is_ready_leader);
        let mut groups = Vec::new();
        for shard in &led {
            shard.groups().read(|table| {
                let names = table.names();
                let found = names.filter_map(|name| Some(summary(name, table.group(name)?)));
                groups.extend(found);
            });
        }
        groups.sort_by(|one, other| one.name.cmp(&other.name));
        (groups, led.iter().map(quipu_shard::Shard::id).collect())
    }

    /// Describes a group in full. Dropping the future has no effect.
    ///
    /// # Errors
    /// `UNKNOWN_GROUP`, or an error if this node cannot confirm that it coordinates the group.
    pub async fn describe_group(
        &self,
        group: &str,
        deadline: Deadline,
    ) -> Result<DescribedGroup, GroupError> {
        let (name, shard) = self.coordinated(group)?;
        let confirmed = shard.group().ensure_linearizable(deadline).await;
        confirmed.map_err(GroupError::Unconfirmed)?;
        let group = shard.groups().read(|groups| groups.group(&name).cloned());
        let unknown = || quipu_coordinator::Refusal::UnknownGroup { group: name.clone() };
        let group = group.ok_or_else(unknown)?;
        let positions = positions(&group);
        let topics = positions.keys().map(|partition| partition.topic).collect::<Vec<_>>();
        let known = self.node.image_with_topics(topics.into_iter(), deadline).await;
        let asked = positions.iter().map(|(partition, position)| (*partition, *position)).collect();
        let partition_lags =
            reader_lags(&self.node, &known, asked, Source::Nearest, deadline).await;
        let now = TimestampMs::new(self.node.clock.wall_ms());
        let partitions = positions.keys().map(|partition| {
            let topic = known.image.topic_by_id(&partition.topic).map(|topic| topic.name.clone());
            describe_partition(&group, *partition, partition_lags.get(partition), (topic, now))
        });
        Ok(DescribedGroup {
            summary: summary(&name, &group),
            coordinator: self.node.id,
            assignor: group.assignor().name(),
            last_change: group.last_change().to_owned(),
            changed_at: group.changed_at(),
            members: group.members().map(|member| self.describe(&name, &group, member)).collect(),
            partitions: partitions.collect(),
        })
    }

    fn describe(&self, name: &GroupName, group: &Group, member: &Member) -> DescribedMember {
        let session = self.sessions.get(name, member.id());
        let now = self.node.clock.monotonic();
        let silent = session.map(|session| now.saturating_sub(session.heard));
        let left = |silent| session.map(|session| session.timeout.saturating_sub(silent));
        let assignment = group.assignment(member.id());
        let (assigned, revoking) =
            assignment.map(|found| (found.assigned, found.revoking)).unwrap_or_default();
        DescribedMember {
            member: member.clone(),
            assigned,
            revoking,
            is_connected: session.is_some_and(|session| session.stream.is_some()),
            silent,
            expires_in: silent.and_then(left),
        }
    }

    /// Sets positions manually. With `fence`, all members are removed first; they rejoin and
    /// continue from the new positions. Unlike a commit, a reset may set a position above the end
    /// of its partition. Dropping the future does not cancel the operation.
    ///
    /// # Errors
    /// `GROUP_NOT_EMPTY` without `fence` while there are members.
    pub async fn reset_offsets(
        &self,
        group: &str,
        positions: &[CommitPosition],
        fence: bool,
        deadline: Deadline,
    ) -> Result<(), GroupError> {
        let (group, shard) = self.coordinated(group)?;
        let offsets = checked(positions)?;
        self.check_topics(&offsets, deadline).await?;
        let command = Command::Reset { group, offsets, fence };
        self.propose_group(&shard, &command, deadline).await.map(drop)
    }

    /// Deletes a group and its positions. Dropping the future does not cancel it.
    ///
    /// # Errors
    /// `GROUP_NOT_EMPTY` if the group has members, or `UNKNOWN_GROUP`.
    pub async fn delete_group(&self, group: &str, deadline: Deadline) -> Result<(), GroupError> {
        if group == dead_letters::GROUP {
            return Err(GroupError::Reserved { group: dead_letters::GROUP });
        }
        let (group, shard) = self.coordinated(group)?;
        self.propose_group(&shard, &Command::Delete { group }, deadline).await.map(drop)
    }
}

/// Every partition with an owner or a position.
pub(crate) fn positions(group: &Group) -> BTreeMap<PartitionId, Option<Offset>> {
    let owned = group.owners().map(|(partition, _)| (partition, None));
    let stored = group.offsets().map(|(partition, stored)| (partition, Some(stored.offset)));
    owned.chain(stored).collect()
}

fn describe_partition(
    group: &Group,
    partition: PartitionId,
    reader_lag: Option<&ReaderLag>,
    (topic, now): (Option<TopicName>, TimestampMs),
) -> DescribedPartition {
    let committed = group.offset(partition);
    let position = committed.map(|committed| committed.offset);
    DescribedPartition {
        partition,
        topic,
        owner: group.owner(partition).map(|owner| owner.member.clone()),
        committed: committed.map(|committed| (committed.offset, committed.committed_at)),
        bounds: reader_lag
            .map(|found| (found.progress.log_start(), found.progress.high_watermark())),
        lag: reader_lag.map(|found| found.lag(position)),
        lag_ms: reader_lag.map(|found| found.lag_ms(now)),
    }
}
