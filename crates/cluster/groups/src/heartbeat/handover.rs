//! Decides which partitions a Kafka client is sent, and which it has released.
//!
//! A client adopts an epoch immediately, but lists its partitions only after it has taken or
//! released some. A partition that is missing from its last list may therefore be one that it is
//! still taking. So the client stays in its epoch, and keeps such a partition, until it has listed it.
//! Once it has the epoch of a revocation, a partition that is not in its last list is free.
//!
//! Only the heartbeats of one connection are ordered, so a list says nothing about a heartbeat on
//! another connection.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use quipu_group_state::{Confirmation, Group, GroupEpoch, GroupName, Groups, Member, MemberId};
use quipu_types::{MetadataVersion, PartitionId, PartitionIndex, ShardId, Term, TopicId};

use super::request::{JOIN, KafkaHeartbeat};
use crate::transactions::ConnectionId;

/// After this many heartbeats that lack a needed list, all further ones are rejected.
const UNLISTED_MAX: u32 = 30;

/// The versions of the metadata and of a group.
pub(super) type Versions = (MetadataVersion, GroupEpoch);

type Members = BTreeMap<(GroupName, MemberId), Handover>;

/// What this node knows about the Kafka clients in its groups. To avoid a deadlock, its callbacks
/// must not lock a shard's groups.
#[derive(Debug, Default)]
pub(crate) struct Handovers(Mutex<BTreeMap<ShardId, Members>>);

/// What this node knows about one member.
#[derive(Debug, Default)]
pub(super) struct Handover {
    /// The coordinator's term and the epoch of the join for which the other fields are valid.
    scope: Option<(Term, GroupEpoch)>,
    /// The connection of its last heartbeat.
    connection: Option<ConnectionId>,
    /// The partitions of its last list on that connection that it owned.
    held: Option<BTreeSet<PartitionId>>,
    /// The number of consecutive heartbeats on that connection that lacked a needed list.
    unlisted: u32,
    pub(super) sent_epoch: GroupEpoch,
    sent: Option<BTreeSet<PartitionId>>,
    /// When its subscription was last limited to the topics that it may read.
    pub(super) reviewed_at: Option<Versions>,
}

/// The result of a heartbeat.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) epoch: GroupEpoch,
    /// `None` if the member is known to have its assignment.
    pub(super) assigned: Option<Vec<PartitionId>>,
    /// Set if the member has released partitions that it still owns.
    pub(super) release: Option<Confirmation>,
    /// Whether partitions are moving to or from the member.
    pub(super) is_moving: bool,
}

impl Handovers {
    pub(super) fn update<T>(
        &self,
        (shard, term): (ShardId, Term),
        group: &GroupName,
        member: &Member,
        update: impl FnOnce(&mut Handover) -> T,
    ) -> T {
        let mut shards = self.0.lock();
        let key = (group.clone(), member.id().clone());
        let handover = shards.entry(shard).or_default().entry(key).or_default();
        let scope = Some((term, member.joined()));
        if handover.scope != scope {
            *handover = Handover { scope, ..Handover::default() };
        }
        update(handover)
    }

    pub(super) fn read<T>(
        &self,
        shard: ShardId,
        group: &GroupName,
        member: &MemberId,
        read: impl FnOnce(&Handover) -> T,
    ) -> Option<T> {
        self.0.lock().get(&shard)?.get(&(group.clone(), member.clone())).map(read)
    }

    /// Forgets the members that have left the groups of a shard.
    pub(crate) fn prune(&self, shard: ShardId, groups: &Groups) {
        if let Some(members) = self.0.lock().get_mut(&shard) {
            members.retain(|(group, member), _| {
                groups.group(group).is_some_and(|group| group.member(member).is_some())
            });
        }
    }

    /// Removes the state of a shard that this node no longer hosts.
    pub(crate) fn remove(&self, shard: ShardId) {
        self.0.lock().remove(&shard);
    }
}

impl Handover {
    /// Handles a heartbeat. Returns `None` to ask the member for its list.
    pub(super) fn step(
        &mut self,
        group: &Group,
        member: &Member,
        beat: &KafkaHeartbeat,
    ) -> Option<Step> {
        let assignment = group.assignment(member.id()).unwrap_or_default();
        let revoking = &assignment.revoking;
        let owned: BTreeSet<PartitionId> =
            assignment.assigned.iter().chain(revoking).copied().collect();

        let epoch = GroupEpoch::new(u64::try_from(beat.epoch).unwrap_or(0));
        let may_know_grant =
            |id: &PartitionId| group.owner(*id).is_some_and(|owner| owner.since <= epoch);
        let knows_revocation = |id: &PartitionId| {
            group.owner(*id).and_then(|owner| owner.revoked).is_some_and(|it| it <= epoch)
        };
        let topics: BTreeSet<&TopicId> = member.resolved().iter().collect();
        let may_take = |id: &PartitionId| {
            may_know_grant(id) && !knows_revocation(id) && topics.contains(&id.topic)
        };

        self.record_list(beat, &owned);
        if self.asks_for_list(revoking.iter().any(may_know_grant)) {
            return None;
        }
        let held = match &self.held {
            Some(listed) => listed.clone(),
            None => owned.iter().copied().filter(may_know_grant).collect(),
        };

        let is_taking = revoking.iter().any(|id| may_take(id) && !held.contains(id));
        // Clients track and commit positions by topic name. So they must release a deleted topic
        // before they own a new one, which may have the same name.
        let holds_former_topic =
            revoking.iter().any(|id| held.contains(id) && !topics.contains(&id.topic));
        let (sent_epoch, sent): (_, BTreeSet<PartitionId>) = if is_taking || holds_former_topic {
            (epoch, owned.iter().copied().filter(may_take).collect())
        } else {
            (assignment.epoch, assignment.assigned.iter().copied().collect())
        };

        let has_released = revoking.iter().any(|id| knows_revocation(id) && !held.contains(id));
        let is_full = beat.held.is_some() && beat.rebalance_timeout_ms >= 0;
        let is_known =
            !is_full && self.held.as_ref() == Some(&sent) && self.sent.as_ref() == Some(&sent);
        let step = Step {
            epoch: sent_epoch,
            assigned: (!is_known).then(|| sent.iter().copied().collect()),
            release: has_released.then(|| confirmation(member, epoch, &held)),
            is_moving: assignment.waiting > 0 || !revoking.is_empty(),
        };
        self.sent_epoch = sent_epoch;
        self.sent = Some(sent);
        Some(step)
    }

    /// Whether to reject a heartbeat, so that the client sends its list.
    ///
    /// Java and librdkafka do so after one error. franz-go first repeats the request until its
    /// retries are used up, so it gets some time to report a release by itself.
    fn asks_for_list(&mut self, may_hold_revoked: bool) -> bool {
        let needs_list = may_hold_revoked && self.held.is_none();
        self.unlisted = if needs_list { self.unlisted.saturating_add(1) } else { 0 };
        self.unlisted == 1 || self.unlisted > UNLISTED_MAX
    }

    fn record_list(&mut self, beat: &KafkaHeartbeat, owned: &BTreeSet<PartitionId>) {
        if self.connection != beat.connection {
            self.connection = beat.connection;
            self.held = None;
            self.unlisted = 0;
            self.sent = None;
        }
        if beat.epoch == JOIN {
            self.held = Some(BTreeSet::new());
        }

        let Some(list) = &beat.held else { return };
        let held = self.held.insert(BTreeSet::new());
        for (topic, indexes) in list {
            let ids = indexes.iter().map(|it| PartitionId::new(*topic, PartitionIndex::new(*it)));
            held.extend(ids.filter(|id| owned.contains(id)));
        }
    }
}

fn confirmation(member: &Member, epoch: GroupEpoch, held: &BTreeSet<PartitionId>) -> Confirmation {
    let mut owned: BTreeMap<TopicId, Vec<u32>> = BTreeMap::new();
    for id in held {
        owned.entry(id.topic).or_default().push(id.index.get());
    }
    Confirmation { member: member.id().clone(), epoch, owned }
}

#[cfg(test)]
mod tests;
