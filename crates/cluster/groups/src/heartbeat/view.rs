//! Describes native groups for Kafka's `ConsumerGroupDescribe`.

use std::collections::BTreeMap;

use quipu_group_state::{Group, GroupName, GroupState, Member, MemberId};
use quipu_shard::Shard;
use quipu_types::{PartitionId, TopicName};

use super::identity::wire_epoch;
use super::request::LEAVE_TEMPORARILY;
use crate::classic::Leadership;
use crate::{Coordinator, GroupError};

/// A native group.
#[derive(Clone, Debug)]
pub struct KafkaGroup {
    pub state: GroupState,
    /// The epoch of the group, and of its target assignment.
    pub epoch: i32,
    pub assignor: &'static str,
    pub members: Vec<KafkaMember>,
}

/// A member, which may be a Kafka client or a Quipu client.
#[derive(Clone, Debug)]
pub struct KafkaMember {
    pub id: MemberId,
    pub instance: Option<String>,
    /// The last epoch that it was sent, or else the group's.
    pub epoch: i32,
    pub client: String,
    pub host: String,
    pub topics: Vec<TopicName>,
    pub regex: Option<String>,
    /// The partitions that it owns, sorted.
    pub assigned: Vec<PartitionId>,
    /// The partitions that it will own, sorted.
    pub target: Vec<PartitionId>,
}

impl KafkaMember {
    fn without_partitions(member: &Member, epoch: i32) -> Self {
        let (topics, regex) = match member.kafka() {
            Some(sent) => (sent.topics.clone(), sent.regex.clone()),
            None => (member.topics().to_vec(), member.patterns().join("|")),
        };
        Self {
            id: member.id().clone(),
            instance: member.instance().cloned(),
            epoch: if member.is_away() { LEAVE_TEMPORARILY } else { epoch },
            client: member.client().to_owned(),
            host: member.host().to_owned(),
            topics,
            regex: (!regex.is_empty()).then_some(regex),
            assigned: Vec::new(),
            target: Vec::new(),
        }
    }
}

impl Coordinator {
    /// Describes a group. `None` if it is classic or does not exist.
    ///
    /// # Errors
    /// If the name is invalid, or this node does not coordinate the group.
    pub fn describe_as_kafka(&self, group: &str) -> Result<Option<KafkaGroup>, GroupError> {
        let (name, shard) = self.coordinated_with_quorum(group)?;
        let Some(group) = self.read_native(&shard, &name, Group::clone) else { return Ok(None) };

        let mut members = BTreeMap::new();
        for member in group.members() {
            let sent = self.handovers.read(shard.id(), &name, member.id(), |it| it.sent_epoch);
            let epoch = wire_epoch(sent.unwrap_or_else(|| group.epoch()))?;
            members.insert(member.id().clone(), KafkaMember::without_partitions(member, epoch));
        }
        for (partition, owner) in group.owners() {
            if let Some(member) = members.get_mut(&owner.member) {
                member.assigned.push(partition);
            }
            if let Some(target) = group.target(partition.topic, partition.index.get())
                && let Some(member) = members.get_mut(target)
            {
                member.target.push(partition);
            }
        }

        Ok(Some(KafkaGroup {
            state: group.state(),
            epoch: wire_epoch(group.epoch())?,
            assignor: group.assignor().name(),
            members: members.into_values().collect(),
        }))
    }

    /// Reads a group, unless it has classic members or has never had native ones.
    pub(super) fn read_native<T>(
        &self,
        shard: &Shard,
        name: &GroupName,
        read: impl FnOnce(&Group) -> T,
    ) -> Option<T> {
        if self.classic.read((Leadership::of(shard), name), |_| ()).is_some() {
            return None;
        }
        shard.groups().read(|groups| groups.group(name).filter(|it| it.rebalances() > 0).map(read))
    }
}
