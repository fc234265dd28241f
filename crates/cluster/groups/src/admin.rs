//! Administrative operations on consumer groups.

use std::collections::BTreeMap;

use quipu_group_state::classic::{self, consumer};
use quipu_group_state::{Command, Group, GroupName, GroupState, Member, MemberId};
use quipu_runtime::Deadline;
use quipu_types::{Offset, PartitionId, ShardId, TimestampMs, TopicName, dead_letters};

use crate::classic::{Leadership, check_empty};
use crate::command::{decode_outcome, encode_in_term};
use crate::description::{DescribedGroup, DescribedMember, DescribedPartition, GroupSummary};
use crate::lag::{ReaderLag, current_lags};
use crate::offsets::{CommitPosition, check_positions};
use crate::{Coordinator, GroupError};

/// What a change of positions does if the group has members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnMembers {
    /// It fails with `GROUP_NOT_EMPTY`.
    Reject,
    /// It removes the members. They rejoin, and continue from the new positions.
    Fence,
}

pub(crate) fn summary(name: &GroupName, group: &Group) -> GroupSummary {
    GroupSummary {
        name: name.clone(),
        state: group.state(),
        phase: group.state().into(),
        protocol_type: consumer::PROTOCOL_TYPE.to_owned(),
        is_classic: group.rebalances() == 0,
        members: group.members().count(),
        epoch: group.epoch().get(),
        positions: group.offsets().count(),
    }
}

/// The summary of a classic group, without its positions.
fn classic_summary(name: &GroupName, group: &classic::Group) -> GroupSummary {
    GroupSummary {
        name: name.clone(),
        state: GroupState::from(group.phase()),
        phase: group.phase(),
        protocol_type: group.protocol_type().to_owned(),
        is_classic: true,
        members: group.member_count(),
        epoch: u64::from(group.generation().get().unsigned_abs()),
        positions: 0,
    }
}

impl Coordinator {
    /// The groups this node coordinates, and the shards it leads.
    #[must_use]
    pub fn list_groups(&self) -> (Vec<GroupSummary>, Vec<ShardId>) {
        let mut led_shards = self.node.shards.all();
        led_shards.retain(quipu_shard::Shard::is_ready_leader);

        let mut groups: BTreeMap<GroupName, GroupSummary> = BTreeMap::new();
        for shard in &led_shards {
            shard.groups().read(|table| {
                for name in table.names() {
                    if let Some(group) = table.group(name) {
                        groups.insert(name.clone(), summary(name, group));
                    }
                }
            });

            let leadership = Leadership::of(shard);
            for name in self.classic.names(leadership) {
                let Some(classic) =
                    self.classic.read((leadership, &name), |group| classic_summary(&name, group))
                else {
                    continue;
                };
                let positions = groups.get(&name).map_or(0, |stored| stored.positions);
                groups.insert(name, GroupSummary { positions, ..classic });
            }
        }

        (groups.into_values().collect(), led_shards.iter().map(quipu_shard::Shard::id).collect())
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
        shard.group().ensure_linearizable(deadline).await.map_err(GroupError::Unconfirmed)?;

        let replicated = shard.groups().read(|groups| groups.group(&name).cloned());
        let classic = self.classic_view(&shard, &name);
        if replicated.is_none() && classic.is_none() {
            return Err(quipu_group_state::Refusal::UnknownGroup { group: name }.into());
        }
        // A classic group has no replicated state before its first offset commit.
        let group = replicated.unwrap_or_default();

        let owners = match &classic {
            Some(classic) => classic.owners(),
            None => group.owners().map(|(id, owner)| (id, owner.member.clone())).collect(),
        };
        let owned = owners.keys().map(|partition| (*partition, None));
        let positions: BTreeMap<_, _> = owned.chain(positions(&group)).collect();

        let topics = positions.keys().map(|partition| partition.topic).collect::<Vec<_>>();
        let known = self.node.image_with_topics(topics.into_iter(), deadline).await;
        let partition_lags = current_lags(&self.node, &known, &positions, deadline).await;

        let now = self.node.cluster_time();
        let partitions = positions.keys().map(|partition| {
            let topic = known.image.topic_by_id(&partition.topic).map(|topic| topic.name.clone());
            let owner = owners.get(partition).cloned();
            describe_partition(&group, *partition, owner, partition_lags.get(partition), topic, now)
        });
        let description = DescribedGroup {
            summary: summary(&name, &group),
            coordinator: self.node.id,
            protocol: group.protocol(),
            assignor: group.assignor().name().to_owned(),
            last_change: group.last_change().to_owned(),
            changed_at: group.changed_at(),
            waiting: self.waiting.describe(&name, self.node.clock.monotonic()),
            members: group
                .members()
                .map(|member| self.describe_member(&name, &group, member))
                .collect(),
            partitions: partitions.collect(),
        };

        Ok(match classic {
            Some(classic) => classic.complete(description, now),
            None => description,
        })
    }

    pub(crate) fn describe_member(
        &self,
        name: &GroupName,
        group: &Group,
        member: &Member,
    ) -> DescribedMember {
        let session = self.sessions.get(name, member.id());
        let now = self.node.clock.monotonic();
        let silent = session.map(|session| now.saturating_sub(session.last_heartbeat));
        let expires_in =
            session.zip(silent).map(|(session, silent)| session.timeout.saturating_sub(silent));
        let (assigned, revoking) = group
            .assignment(member.id())
            .map(|assignment| (assignment.assigned, assignment.revoking))
            .unwrap_or_default();
        let is_connected = if member.is_kafka() {
            // Less than half of its session has passed since its last heartbeat.
            !member.is_away() && silent < expires_in
        } else {
            session.is_some_and(|session| session.stream.is_some())
        };

        DescribedMember {
            id: member.id().clone(),
            instance: member.instance().cloned(),
            client: member.client().to_owned(),
            host: member.host().to_owned(),
            topics: member.topics().to_vec(),
            patterns: member.patterns().to_vec(),
            assigned,
            revoking,
            is_connected,
            silent,
            expires_in,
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
        self.coordinated(group)?;
        self.check_topics(&check_positions(positions)?, deadline).await?;
        let on_members = if fence { OnMembers::Fence } else { OnMembers::Reject };
        self.set_offsets(group, positions, on_members, deadline).await
    }

    /// Like [`Self::reset_offsets`], for partitions that the caller has checked.
    ///
    /// # Errors
    /// As [`Self::reset_offsets`].
    pub async fn set_offsets(
        &self,
        group: &str,
        positions: &[CommitPosition],
        on_members: OnMembers,
        deadline: Deadline,
    ) -> Result<(), GroupError> {
        let (group, shard) = self.coordinated(group)?;
        let offsets = check_positions(positions)?;
        let fence = on_members == OnMembers::Fence;
        if !fence {
            self.wait_for_members(&shard, &group, deadline).await?;
        }

        // A fenced member must not rejoin and read the old positions before the reset is applied.
        let leadership = Leadership::of(&shard);
        let _block = self.classic.block_joins((leadership, &group), |classic| {
            if fence {
                classic.fence(self.node.clock.monotonic());
            }
            check_empty(&group, classic)
        })?;

        let command = encode_in_term(leadership.term, Command::Reset { group, offsets, fence })?;
        decode_outcome(&shard.change_groups(command, deadline).await?).map(drop)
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
        self.wait_for_members(&shard, &group, deadline).await?;

        let leadership = Leadership::of(&shard);
        let _block = self
            .classic
            .block_joins((leadership, &group), |classic| check_empty(&group, classic))?;

        let command = encode_in_term(leadership.term, Command::Delete { group })?;
        decode_outcome(&shard.change_groups(command, deadline).await?).map(drop)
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
    owner: Option<MemberId>,
    reader_lag: Option<&ReaderLag>,
    topic: Option<TopicName>,
    now: TimestampMs,
) -> DescribedPartition {
    let committed = group.offset(partition);
    let position = committed.map(|committed| committed.offset);
    DescribedPartition {
        partition,
        topic,
        owner,
        committed: committed.map(|committed| (committed.offset, committed.committed_at)),
        bounds: reader_lag
            .map(|state| (state.progress.log_start(), state.progress.high_watermark())),
        lag: reader_lag.map(|state| state.lag(position)),
        lag_ms: reader_lag.map(|state| state.lag_ms(now)),
    }
}
