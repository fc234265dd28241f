//! Members joining, leaving and changing their subscriptions.

use std::collections::{BTreeMap, BTreeSet};

use quipu_types::{MetadataVersion, PartitionId, PartitionIndex, TimestampMs, TopicId};

use super::{CommittedOffset, Group, Owner};
use crate::command::{Join, Leave, LeaveReason, Subscribed, TopicPartitions};
use crate::member::Member;
use crate::refusal::Refusal;
use crate::{GroupEpoch, GroupName, MemberId};

/// The parts of an update.
pub(crate) struct Update {
    pub(crate) joins: Vec<Join>,
    pub(crate) leaves: Vec<Leave>,
    pub(crate) subscriptions: Vec<Subscribed>,
    pub(crate) topics: Vec<TopicPartitions>,
    pub(crate) image: MetadataVersion,
}

impl Group {
    /// Applies changes to members and subscriptions, producing a new epoch and a new target. If
    /// nothing changes, the epoch and the target stay the same.
    pub(crate) fn update(
        &mut self,
        name: &GroupName,
        now: TimestampMs,
        update: Update,
    ) -> Result<GroupEpoch, Refusal> {
        self.check_update(name, &update)?;

        let Update { joins, leaves, subscriptions, topics, image } = update;
        let is_behind = image < self.image;
        self.image = self.image.max(image);

        let mut changes = Vec::new();
        for leave in &leaves {
            if let Some(change) = self.leave(leave) {
                changes.push(change);
            }
        }
        if !leaves.is_empty() {
            self.owners.retain(|_, owner| self.members.contains_key(&owner.member));
        }

        for join in joins {
            changes.push(self.join(join));
        }
        for subscribed in subscriptions {
            if let Some(member) = self.members.get_mut(&subscribed.member) {
                changes.push(format!("member {} changed its subscription", subscribed.member));
                member.subscribe(subscribed, is_behind);
            }
        }

        let have_counts_changed = self.update_partition_counts(&topics, now);
        if have_counts_changed && changes.is_empty() {
            changes.push("the subscribed partitions changed".to_owned());
        }
        self.remember_subscription(&topics, now);

        if !changes.is_empty() {
            if !self.members.is_empty() {
                self.empty_since = None;
            } else if self.empty_since.is_none() {
                self.empty_since = Some(self.last_used(now));
            }
            self.start_epoch(now, changes);
        }
        Ok(self.epoch)
    }

    /// Updates the partition counts of topics. Returns whether anything changed.
    ///
    /// Partitions are only ever added, so the larger count is the newer one. A topic that is
    /// missing from `topics` is kept as long as it has a subscriber, because the sender may not
    /// know that topic yet.
    ///
    /// Partitions that are added while the group is subscribed to the topic are read from their
    /// beginning, regardless of the members' start settings. Otherwise the group would miss records
    /// that are written before any member looks up a start offset.
    fn update_partition_counts(&mut self, topics: &[TopicPartitions], now: TimestampMs) -> bool {
        let mut counts: BTreeMap<TopicId, u32> =
            topics.iter().map(|topic| (topic.topic, topic.partitions)).collect();
        // The scan of all members is needed only if a known topic is missing from `topics`.
        let are_all_listed = self.topics.keys().all(|topic| counts.contains_key(topic));
        let subscribed_topics: BTreeSet<TopicId> = if are_all_listed {
            BTreeSet::new()
        } else {
            self.members.values().flat_map(|member| member.resolved()).copied().collect()
        };

        let stores_beginnings = !self.has_only_kafka_members();
        for (topic, known_count) in &self.topics {
            match counts.get_mut(topic) {
                Some(count) => {
                    *count = (*count).max(*known_count);
                    if !stores_beginnings {
                        continue;
                    }
                    for index in *known_count..*count {
                        let partition = PartitionId::new(*topic, PartitionIndex::new(index));
                        self.offsets
                            .entry(partition)
                            .or_insert_with(|| CommittedOffset::beginning(now));
                    }
                }
                None if subscribed_topics.contains(topic) => {
                    counts.insert(*topic, *known_count);
                }
                None => {}
            }
        }

        debug_assert!(
            self.topics
                .iter()
                .all(|(topic, known_count)| counts.get(topic).is_none_or(|it| it >= known_count)),
            "a partition count never falls"
        );
        let has_changed = counts != self.topics;
        self.topics = counts;
        has_changed
    }

    /// Returns a description of the change, or `None` if the member is unknown.
    fn leave(&mut self, leave: &Leave) -> Option<String> {
        let is_kept = self.keeps_membership(leave);
        let member = self.members.get_mut(&leave.member)?;
        if is_kept {
            member.is_away = true;
            return Some(format!("member {} left temporarily", leave.member));
        }

        self.members.remove(&leave.member);
        let why = match leave.reason {
            LeaveReason::Asked => "left",
            LeaveReason::SessionExpired => "exceeded its session timeout",
            LeaveReason::ProcessingTimeout => "exceeded its processing timeout",
        };
        Some(format!("member {} {why}", leave.member))
    }

    /// Returns a description of the change.
    fn join(&mut self, join: Join) -> String {
        let id = join.member.clone();
        let epoch = self.epoch.next();
        match self.members.get(&id).map(Member::is_kafka) {
            // The join may be a delayed copy, so the client may still read its partitions.
            Some(true) => self.inherit(&id, &id, epoch),
            // A Quipu client that rejoins has released all its partitions.
            Some(false) => self.owners.retain(|_, owner| owner.member != id),
            None => {}
        }

        let predecessor =
            join.instance.as_ref().and_then(|instance| self.instance_holder(instance, &id));
        let change = match predecessor.map(|holder| holder.id().clone()) {
            Some(holder) => {
                self.members.remove(&holder);
                // Otherwise repeated restarts could keep a former topic from its subscribers.
                let topics: BTreeSet<TopicId> = join.resolved.iter().copied().collect();
                self.owners
                    .retain(|it, owner| owner.member != holder || topics.contains(&it.topic));
                self.inherit(&holder, &id, epoch);
                for member in self.target.values_mut().filter(|member| **member == holder) {
                    *member = id.clone();
                }
                format!("member {id} replaced {holder}")
            }
            None => format!("member {id} joined"),
        };

        self.members.insert(id, Member::new(join, epoch));
        change
    }

    /// Grants a joining member the partitions of its predecessor, whose epochs become stale.
    fn inherit(&mut self, predecessor: &MemberId, member: &MemberId, epoch: GroupEpoch) {
        for owner in self.owners.values_mut().filter(|owner| owner.member == *predecessor) {
            *owner = Owner { member: member.clone(), since: epoch, revoked: None };
        }
    }
}
