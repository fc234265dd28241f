//! Administrative operations on consumer groups.

use std::collections::BTreeMap;

use quipu_group_state::classic::{self, consumer};
use quipu_group_state::{Command, Group, GroupName, GroupState, Member, MemberId};
use quipu_runtime::Deadline;
use quipu_types::{Offset, PartitionId, ShardId, TimestampMs, TopicName, dead_letters};

use crate::classic::{Leadership, check_empty};
use crate::command::{decode_outcome, encode_in_term};
use crate::description::{DescribedGroup, DescribedMember, DescribedPartition, GroupSummary};
use crate::lag::{ReaderLag, reader_lags};
use crate::offsets::{CommitPosition, checked};
use crate::{Coordinator, GroupError};

pub(crate) fn summary(name: &GroupName, group: &Group) -> GroupSummary {
    GroupSummary {
        name: name.clone(),
        state: group.state().name(),
        phase: group.state().into(),
        protocol_type: consumer::PROTOCOL_TYPE.to_owned(),
        members: group.members().count(),
        epoch: group.epoch().get(),
        positions: group.offsets().count(),
    }
}

/// The summary of a classic group, without its positions.
fn classic_summary(name: &GroupName, group: &classic::Group) -> GroupSummary {
    GroupSummary {
        name: name.clone(),
        state: GroupState::from(group.phase()).name(),
        phase: group.phase(),
        protocol_type: group.protocol_type().to_owned(),
        members: group.member_count(),
        epoch: u64::from(group.generation().get().unsigned_abs()),
        positions: 0,
    }
}

impl Coordinator {
    /// The groups this node coordinates, and the shards it leads.
    #[must_use]
    pub fn list_groups(&self) -> (Vec<GroupSummary>, Vec<ShardId>) {
        let mut led = self.node.shards.all();
        led.retain(quipu_shard::Shard::is_ready_leader);

        let mut groups: BTreeMap<GroupName, GroupSummary> = BTreeMap::new();
        for shard in &led {
            shard.groups().read(|table| {
                let names = table.names();
                let found = names.filter_map(|name| Some(summary(name, table.group(name)?)));
                groups.extend(found.map(|found| (found.name.clone(), found)));
            });

            let leadership = Leadership::of(shard);
            for name in self.classic.names(leadership) {
                let found = self.classic.read((leadership, &name), |it| classic_summary(&name, it));
                let Some(found) = found else { continue };
                let positions = groups.get(&name).map_or(0, |stored| stored.positions);
                groups.insert(name, GroupSummary { positions, ..found });
            }
        }

        (groups.into_values().collect(), led.iter().map(quipu_shard::Shard::id).collect())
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
        let unknown = || quipu_group_state::Refusal::UnknownGroup { group: name.clone() };
        let classic = self.classic_view(&shard, &name);
        // A classic group has no replicated state before its first offset commit.
        let group = group.or_else(|| classic.is_some().then(Group::default)).ok_or_else(unknown)?;

        let owners = match &classic {
            Some(classic) => classic.owners(),
            None => group.owners().map(|(id, owner)| (id, owner.member.clone())).collect(),
        };
        let owned = owners.keys().map(|partition| (*partition, None));
        let positions: BTreeMap<_, _> = owned.chain(positions(&group)).collect();

        let topics = positions.keys().map(|partition| partition.topic).collect::<Vec<_>>();
        let known = self.node.image_with_topics(topics.into_iter(), deadline).await;
        let asked = positions.iter().map(|(partition, position)| (*partition, *position)).collect();
        let partition_lags = reader_lags(&self.node, &known, asked, deadline).await;

        let now = self.node.cluster_time();
        let partitions = positions.keys().map(|partition| {
            let topic = known.image.topic_by_id(&partition.topic).map(|topic| topic.name.clone());
            let owner = owners.get(partition).cloned();
            describe_partition(&group, *partition, owner, partition_lags.get(partition), topic, now)
        });
        let described = DescribedGroup {
            summary: summary(&name, &group),
            coordinator: self.node.id,
            assignor: group.assignor().name().to_owned(),
            last_change: group.last_change().to_owned(),
            changed_at: group.changed_at(),
            members: group.members().map(|member| self.describe(&name, &group, member)).collect(),
            partitions: partitions.collect(),
        };

        Ok(match classic {
            Some(classic) => classic.complete(described, now),
            None => described,
        })
    }

    pub(crate) fn describe(
        &self,
        name: &GroupName,
        group: &Group,
        member: &Member,
    ) -> DescribedMember {
        let session = self.sessions.get(name, member.id());
        let now = self.node.clock.monotonic();
        let silent = session.map(|session| now.saturating_sub(session.heard));
        let left = |silent| session.map(|session| session.timeout.saturating_sub(silent));
        let assignment = group.assignment(member.id());
        let (assigned, revoking) =
            assignment.map(|found| (found.assigned, found.revoking)).unwrap_or_default();

        DescribedMember {
            id: member.id().clone(),
            instance: member.instance().cloned(),
            client: member.client().to_owned(),
            host: member.host().to_owned(),
            topics: member.topics().to_vec(),
            patterns: member.patterns().to_vec(),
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
        self.coordinated(group)?;
        self.check_topics(&checked(positions)?, deadline).await?;
        self.set_offsets(group, positions, fence, deadline).await
    }

    /// Like [`Self::reset_offsets`], for partitions that the caller has checked.
    ///
    /// # Errors
    /// As [`Self::reset_offsets`].
    pub async fn set_offsets(
        &self,
        group: &str,
        positions: &[CommitPosition],
        fence: bool,
        deadline: Deadline,
    ) -> Result<(), GroupError> {
        let (group, shard) = self.coordinated(group)?;
        let offsets = checked(positions)?;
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

        let command = Command::Reset { group, offsets, fence };
        let command = encode_in_term(leadership.term, command)?;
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
        let _block =
            self.classic.block_joins((leadership, &group), |it| check_empty(&group, it))?;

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
            .map(|found| (found.progress.log_start(), found.progress.high_watermark())),
        lag: reader_lag.map(|found| found.lag(position)),
        lag_ms: reader_lag.map(|found| found.lag_ms(now)),
    }
}
