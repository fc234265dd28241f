//! One consumer group: its members, target assignment, current partition owners and positions.

mod assignment;
mod check;
mod invariants;
mod ownership;
mod positions;
mod size;
mod staging;
mod subscription;
mod update;

use std::collections::BTreeMap;

use quipu_types::{MetadataVersion, PartitionId, PartitionIndex, ProducerId, TimestampMs, TopicId};
use serde::{Deserialize, Serialize};

use crate::assignor::{self, Target};
use crate::command::Assignor;
use crate::member::Member;
use crate::{GroupEpoch, MemberId, by_topic};

pub use assignment::Assignment;
use assignment::AssignmentCache;
pub use ownership::Owner;
pub use positions::CommittedOffset;
pub(crate) use size::MemberBytes;
use staging::Staged;
use subscription::Subscription;
pub(crate) use update::Update;

/// A consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Group {
    epoch: GroupEpoch,
    members: BTreeMap<MemberId, Member>,
    /// The partition count of each subscribed topic. A count never decreases.
    topics: BTreeMap<TopicId, u32>,
    /// The newest metadata version in which topics were resolved.
    image: MetadataVersion,
    #[serde(with = "by_topic::map")]
    target: Target,
    #[serde(with = "by_topic::map")]
    owners: BTreeMap<PartitionId, Owner>,
    #[serde(with = "by_topic::map")]
    offsets: BTreeMap<PartitionId, CommittedOffset>,
    empty_since: Option<TimestampMs>,
    last_change: String,
    changed_at: TimestampMs,
    rebalances: u64,
    /// What the group subscribed to when it last had members. `None` if it never had any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    subscription: Option<Subscription>,
    /// The open transactions that include the group, by their producers.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    staged: BTreeMap<ProducerId, Staged>,
    /// Cache derived from the members, the target and the owners.
    #[serde(skip)]
    assignments: AssignmentCache,
}

/// Whether a group has reached its target assignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupState {
    /// The group has no members.
    Empty,
    /// Every member owns its target partitions.
    Stable,
    /// Partitions are moving between members.
    Reconciling,
}

impl Group {
    /// Creates a group. Its epochs continue from `floor`, the highest epoch of any deleted group of
    /// the shard.
    pub(crate) fn new(now: TimestampMs, floor: GroupEpoch) -> Self {
        Self { epoch: floor, empty_since: Some(now), changed_at: now, ..Self::default() }
    }

    #[must_use]
    pub const fn epoch(&self) -> GroupEpoch {
        self.epoch
    }

    #[must_use]
    pub fn state(&self) -> GroupState {
        if self.members.is_empty() {
            return GroupState::Empty;
        }
        let has_reached_target = self.target.iter().all(|(partition, member)| {
            self.owners.get(partition).is_some_and(|owner| owner.member == *member)
        });
        if has_reached_target { GroupState::Stable } else { GroupState::Reconciling }
    }

    /// Its members, in order of id.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    /// One member.
    #[must_use]
    pub fn member(&self, id: &MemberId) -> Option<&Member> {
        self.members.get(id)
    }

    /// The member that holds an instance id.
    #[must_use]
    pub fn holder(&self, instance: &str) -> Option<&Member> {
        self.members().find(|member| member.instance().is_some_and(|held| held == instance))
    }

    /// Whether the group has members, and all are Kafka clients. Those choose where they start in a
    /// new partition by `auto.offset.reset`, which a stored position would override.
    fn has_only_kafka_members(&self) -> bool {
        !self.members.is_empty() && self.members().all(Member::is_kafka)
    }

    /// The protocol of its members, for operators. It is empty if there are none.
    #[must_use]
    pub fn protocol(&self) -> &'static str {
        if self.members.is_empty() {
            ""
        } else if self.has_only_kafka_members() {
            "consumer"
        } else if self.members().any(Member::is_kafka) {
            "quipu+consumer"
        } else {
            "quipu"
        }
    }

    /// The assignment strategy, which is the one that most members request.
    #[must_use]
    pub fn assignor(&self) -> Assignor {
        assignor::chosen(self.members.values())
    }

    /// The partition count of each subscribed topic.
    #[must_use]
    pub const fn topics(&self) -> &BTreeMap<TopicId, u32> {
        &self.topics
    }

    /// The newest metadata version in which topics were resolved.
    #[must_use]
    pub const fn image(&self) -> MetadataVersion {
        self.image
    }

    /// When the group became empty.
    #[must_use]
    pub const fn empty_since(&self) -> Option<TimestampMs> {
        self.empty_since
    }

    /// A human-readable description of its last change.
    #[must_use]
    pub fn last_change(&self) -> &str {
        &self.last_change
    }

    /// The time of its last change.
    #[must_use]
    pub const fn changed_at(&self) -> TimestampMs {
        self.changed_at
    }

    /// How many times the target assignment has been computed.
    #[must_use]
    pub const fn rebalances(&self) -> u64 {
        self.rebalances
    }

    /// Every stored position, in order.
    pub fn offsets(&self) -> impl Iterator<Item = (PartitionId, &CommittedOffset)> {
        self.offsets.iter().map(|(partition, committed)| (*partition, committed))
    }

    /// The stored position of a partition.
    #[must_use]
    pub fn offset(&self, partition: PartitionId) -> Option<&CommittedOffset> {
        self.offsets.get(&partition)
    }

    /// Every owner, in order of partition.
    pub fn owners(&self) -> impl Iterator<Item = (PartitionId, &Owner)> {
        self.owners.iter().map(|(partition, owner)| (*partition, owner))
    }

    /// The current owner of a partition.
    #[must_use]
    pub fn owner(&self, partition: PartitionId) -> Option<&Owner> {
        self.owners.get(&partition)
    }

    /// The member that should own a partition according to the target assignment.
    #[must_use]
    pub fn target(&self, topic: TopicId, index: u32) -> Option<&MemberId> {
        self.target.get(&PartitionId::new(topic, PartitionIndex::new(index)))
    }

    /// A member's assignment, or `None` if it is not a member. The first call after a change
    /// computes the assignments of all members.
    #[must_use]
    pub fn assignment(&self, id: &MemberId) -> Option<Assignment> {
        self.assignments.get(self, id).cloned()
    }

    /// The earliest epoch in which any partition that the member still owns was revoked from it.
    #[must_use]
    pub fn revoked(&self, id: &MemberId) -> Option<GroupEpoch> {
        self.assignments.get(self, id)?.revoked
    }
}
