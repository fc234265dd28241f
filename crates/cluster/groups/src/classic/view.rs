//! Describes classic groups in the terms of native groups, and native groups in classic terms.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quipu_group_state::classic::consumer::{self, Partitions};
use quipu_group_state::classic::{Description, Generation, MemberDescription};
use quipu_group_state::{Group, GroupName, GroupState, Member, MemberId};
use quipu_metadata::Image;
use quipu_shard::Shard;
use quipu_types::{PartitionId, TimestampMs, limits};

use super::Leadership;
use crate::description::{DescribedGroup, DescribedMember, GroupSummary};
use crate::{Coordinator, GroupError};

/// A classic group with decoded assignments.
#[derive(Debug)]
pub(crate) struct ClassicView {
    pub(crate) group: Description,
    /// The members, in the same order as in `group`.
    pub(crate) members: Vec<DescribedMember>,
}

impl ClassicView {
    /// The member to which each partition was last assigned.
    pub(crate) fn owners(&self) -> BTreeMap<PartitionId, MemberId> {
        let mut owners = BTreeMap::new();
        for member in &self.members {
            owners.extend(member.assigned.iter().map(|partition| (*partition, member.id.clone())));
        }
        owners
    }

    /// Adds the classic members to the description of the group's replicated state.
    pub(crate) fn complete(self, stored: DescribedGroup, now: TimestampMs) -> DescribedGroup {
        let Self { group, members } = self;
        let unchanged_ms = i64::try_from(group.unchanged_for.as_millis()).unwrap_or(i64::MAX);
        let summary = GroupSummary {
            state: GroupState::from(group.phase),
            phase: group.phase,
            protocol_type: group.protocol_type,
            is_classic: true,
            members: members.len(),
            epoch: u64::from(group.generation.get().unsigned_abs()),
            ..stored.summary
        };

        DescribedGroup {
            summary,
            protocol: "classic",
            assignor: group.protocol,
            last_change: group.last_change,
            changed_at: TimestampMs::new(now.get().saturating_sub(unchanged_ms)),
            members,
            ..stored
        }
    }
}

impl Coordinator {
    /// A group's classic members, if it has any.
    pub(crate) fn classic_view(&self, shard: &Shard, name: &GroupName) -> Option<ClassicView> {
        let group = self.classic_description(shard, name)?;
        let image = self.node.image();
        let is_consumer = group.protocol_type == consumer::PROTOCOL_TYPE;
        let members = group.members.iter().map(|member| {
            let mut description = describe_classic_member(member);
            if is_consumer {
                // The metadata comes from a client. If it is malformed, no topics are shown.
                let topics = consumer::subscribed_topics(&member.metadata).unwrap_or_default();
                description.topics.extend(topics.into_iter().take(limits::SUBSCRIPTION_TOPICS_MAX));
                description.assigned = existing_partitions(&member.assignment, &image);
            }
            description
        });
        Some(ClassicView { members: members.collect(), group })
    }

    fn classic_description(&self, shard: &Shard, name: &GroupName) -> Option<Description> {
        let now = self.node.clock.monotonic();
        self.classic.read((Leadership::of(shard), name), |group| group.describe(now))
    }

    /// Describes a group of either kind in the terms of the classic protocol, for Kafka tools. A
    /// native group appears as a group of consumers. `None` if the group does not exist.
    ///
    /// # Errors
    /// If the name is invalid, or this node does not coordinate the group.
    pub fn describe_as_classic(&self, group: &str) -> Result<Option<Description>, GroupError> {
        let (name, shard) = self.coordinated_with_quorum(group)?;
        if let Some(classic) = self.classic_description(&shard, &name) {
            return Ok(Some(classic));
        }
        let Some(group) = shard.groups().read(|groups| groups.group(&name).cloned()) else {
            return Ok(None);
        };

        let image = self.node.image();
        let members: Vec<MemberDescription> =
            group.members().map(|member| self.as_classic(&name, &group, member, &image)).collect();
        let unchanged_ms = self.node.clock.cluster_ms().saturating_sub(group.changed_at().get());

        Ok(Some(Description {
            phase: group.state().into(),
            generation: Generation::new(i32::try_from(group.epoch().get()).unwrap_or(i32::MAX)),
            protocol_type: consumer::PROTOCOL_TYPE.to_owned(),
            protocol: if members.is_empty() { "" } else { group.assignor().name() }.to_owned(),
            last_change: group.last_change().to_owned(),
            unchanged_for: Duration::from_millis(u64::try_from(unchanged_ms).unwrap_or(0)),
            members,
        }))
    }

    fn as_classic(
        &self,
        name: &GroupName,
        group: &Group,
        member: &Member,
        image: &Image,
    ) -> MemberDescription {
        let description = self.describe_member(name, group, member);
        let topic_name = |topic| image.topic_by_id(topic).map(|topic| topic.name.clone());
        let topics: Vec<_> = member.resolved().iter().filter_map(topic_name).collect();

        let mut partitions = Partitions::new();
        for partition in description.assigned.iter().chain(&description.revoking) {
            if let Some(topic) = topic_name(&partition.topic) {
                partitions.entry(topic).or_default().push(partition.index);
            }
        }

        MemberDescription {
            id: description.id,
            instance: description.instance,
            client: description.client,
            host: description.host,
            metadata: consumer::subscription(&topics),
            assignment: consumer::assignment(&partitions),
            silent: description.silent.unwrap_or_default(),
            session_timeout: Duration::from_millis(u64::from(member.session_timeout_ms())),
        }
    }
}

/// A classic member, without its topics and partitions.
fn describe_classic_member(member: &MemberDescription) -> DescribedMember {
    DescribedMember {
        id: member.id.clone(),
        instance: member.instance.clone(),
        client: member.client.clone(),
        host: member.host.clone(),
        topics: Vec::new(),
        patterns: Vec::new(),
        assigned: Vec::new(),
        revoking: Vec::new(),
        // A classic member has no stream. Clients send at least three heartbeats per session.
        is_connected: member.silent <= member.session_timeout / 2,
        silent: Some(member.silent),
        expires_in: Some(member.session_timeout.saturating_sub(member.silent)),
    }
}

/// The partitions of an assignment that exist, in order. The assignment comes from a client, so it
/// may name anything.
fn existing_partitions(assignment: &[u8], image: &Image) -> Vec<PartitionId> {
    let mut existing = BTreeSet::new();
    for (name, indexes) in consumer::assigned_partitions(assignment).unwrap_or_default() {
        let Some(topic) = image.topic(&name) else { continue };
        let partitions = indexes.into_iter().map(|index| PartitionId::new(topic.id, index));
        existing.extend(partitions.filter(|partition| image.shard_of(*partition).is_some()));
    }
    existing.into_iter().collect()
}
