//! Members joining, leaving and changing their subscriptions.

use std::collections::{BTreeMap, BTreeSet};

use quipu_types::{MetadataVersion, PartitionId, PartitionIndex, TimestampMs, TopicId};

use super::{CommittedOffset, Group, Owner};
use crate::command::{Join, Leave, LeaveReason, Subscribed, TopicPartitions};
use crate::member::Member;
use crate::refusal::Refusal;
use crate::{GroupEpoch, GroupName};

/// The parts of an update.
pub(crate) struct Update {
    pub(crate) joins: Vec<Join>,
    pub(crate) leaves: Vec<Leave>,
    pub(crate) subscriptions: Vec<Subscribed>,
    pub(crate) topics: Vec<TopicPartitions>,
    pub(crate) image: MetadataVersion,
    pub(crate) remember: bool,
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

        let Update { joins, leaves, subscriptions, topics, image, remember } = update;
        let is_behind = image < self.image;
        self.image = self.image.max(image);

        let mut changes = Vec::new();
        for leave in &leaves {
            changes.extend(self.leave(leave));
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

        if self.count(&topics, now) && changes.is_empty() {
            changes.push("the subscribed partitions changed".to_owned());
        }
        if remember {
            self.remember_subscription(&topics, now);
        }

        if !changes.is_empty() {
            let since = || self.empty_since.unwrap_or_else(|| self.last_used(now));
            self.empty_since = self.members.is_empty().then(since);
            self.change(now, changes);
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
    fn count(&mut self, topics: &[TopicPartitions], now: TimestampMs) -> bool {
        let mut counts: BTreeMap<TopicId, u32> =
            topics.iter().map(|topic| (topic.topic, topic.partitions)).collect();
        let is_listed = |topic: &TopicId| counts.contains_key(topic);
        let read: BTreeSet<TopicId> = if self.topics.keys().all(is_listed) {
            BTreeSet::new()
        } else {
            self.members.values().flat_map(|member| member.resolved()).copied().collect()
        };

        for (topic, known) in &self.topics {
            match counts.get_mut(topic) {
                Some(count) => {
                    *count = (*count).max(*known);
                    for added in *known..*count {
                        let partition = PartitionId::new(*topic, PartitionIndex::new(added));
                        let begins = || CommittedOffset::beginning(now);
                        self.offsets.entry(partition).or_insert_with(begins);
                    }
                }
                None if read.contains(topic) => drop(counts.insert(*topic, *known)),
                None => {}
            }
        }

        debug_assert!(
            self.topics.iter().all(|(topic, known)| counts.get(topic).is_none_or(|it| it >= known)),
            "a partition count never falls"
        );
        let is_new = counts != self.topics;
        self.topics = counts;
        is_new
    }

    fn leave(&mut self, leave: &Leave) -> Option<String> {
        let is_kept = self.is_kept(leave);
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

    fn join(&mut self, join: Join) -> String {
        let id = join.member.clone();
        let epoch = self.epoch.next();
        // A member that rejoins has released all its partitions.
        if self.members.contains_key(&id) {
            self.owners.retain(|_, owner| owner.member != id);
        }

        let held = join.instance.as_ref().and_then(|instance| self.holder(instance, &id));
        let change = match held.map(|holder| holder.id().clone()) {
            Some(holder) => {
                self.members.remove(&holder);
                // The new member inherits its predecessor's partitions. The predecessor's epoch is
                // stale from now on.
                for owner in self.owners.values_mut().filter(|owner| owner.member == holder) {
                    *owner = Owner { member: id.clone(), since: epoch, revoked: None };
                }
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
}
