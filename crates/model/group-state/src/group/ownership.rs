//! Partition ownership, and its transfer between members.

use std::collections::{BTreeMap, BTreeSet};

use quipu_types::{PartitionId, PartitionIndex, TimestampMs, TopicId};
use serde::{Deserialize, Serialize};

use super::Group;
use crate::assignor;
use crate::command::Confirmation;
use crate::member::Member;
use crate::{GroupEpoch, MemberId};

/// The owner of a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Owner {
    pub member: MemberId,
    /// The group's epoch when the member was granted the partition.
    pub since: GroupEpoch,
    /// The epoch in which the partition was revoked, that is, assigned to another member. The owner
    /// keeps the partition until it confirms the release with this epoch or a later one. A
    /// confirmation with an earlier epoch does not count, because the owner may have sent it before
    /// it learned that it owns the partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revoked: Option<GroupEpoch>,
}

/// Maximum number of changes listed in the description of the last change.
const CHANGES_SHOWN: usize = 3;

impl Group {
    /// Starts a new epoch: recomputes the target and grants unowned partitions to their target
    /// members.
    pub(super) fn change(&mut self, now: TimestampMs, changes: Vec<String>) {
        debug_assert!(!changes.is_empty(), "a new epoch has a reason");

        if !quipu_failpoint::is_planted("plant.group.epoch-kept") {
            self.epoch = self.epoch.next();
        }
        self.rebalances += 1;
        self.target = assignor::assign(self.assignor(), &self.members, &self.topics, &self.target);
        self.revoke();
        self.grant();

        let more = changes.len().saturating_sub(CHANGES_SHOWN);
        self.last_change = changes.into_iter().take(CHANGES_SHOWN).collect::<Vec<_>>().join(", ");
        if more > 0 {
            self.last_change.push_str(&format!(", and {more} more"));
        }
        self.changed_at = now;
    }

    /// Revokes the partitions that the target assigns to another member.
    fn revoke(&mut self) {
        let is_away = |id: &MemberId| self.members.get(id).is_some_and(Member::is_away);
        let epoch = self.epoch;
        self.owners.retain(|partition, owner| {
            // A partition without a target was deleted or has no subscriber.
            let Some(meant) = self.target.get(partition) else { return false };
            let keeps = *meant == owner.member;
            owner.revoked = if keeps { None } else { owner.revoked.or(Some(epoch)) };
            // An absent static member has already stopped reading and cannot confirm the release.
            let waits = !quipu_failpoint::is_planted("plant.group.granted-early");
            keeps || waits && !is_away(&owner.member)
        });
    }

    /// Grants unowned partitions to their target members. This is the last step of every ownership
    /// change.
    fn grant(&mut self) {
        for (partition, member) in &self.target {
            let owner = || Owner { member: member.clone(), since: self.epoch, revoked: None };
            self.owners.entry(*partition).or_insert_with(owner);
        }
        self.shares.forget();
    }

    /// Reassigns the partitions that members have released.
    pub(crate) fn confirm(&mut self, confirmations: &[Confirmation]) {
        // Use one pass for all confirmations, however many partitions each member owns.
        let mut said: BTreeMap<&MemberId, Vec<(GroupEpoch, BTreeSet<PartitionId>)>> =
            BTreeMap::new();
        for Confirmation { member, epoch, owned } in confirmations {
            let of_topic = |(topic, indexes): (&TopicId, &Vec<u32>)| {
                let topic = *topic;
                let partition = move |index| PartitionId::new(topic, PartitionIndex::new(index));
                indexes.clone().into_iter().map(partition)
            };
            let held = owned.iter().flat_map(of_topic).collect();
            said.entry(member).or_default().push((*epoch, held));
        }

        self.owners.retain(|partition, owner| {
            let Some(since) = owner.revoked else { return true };
            let mut said = said.get(&owner.member).into_iter().flatten();
            !said.any(|(epoch, held)| since <= *epoch && !held.contains(partition))
        });
        self.grant();
    }
}
