//! Partition ownership, and its transfer between members.

use std::collections::{BTreeMap, BTreeSet};

use quipu_types::{PartitionId, PartitionIndex, TimestampMs};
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

/// The partitions that a member still owned after it had received an epoch.
struct OwnedAt {
    epoch: GroupEpoch,
    partitions: BTreeSet<PartitionId>,
}

/// Maximum number of changes listed in the description of the last change.
const CHANGES_SHOWN: usize = 3;

impl Group {
    /// Starts a new epoch: recomputes the target and grants unowned partitions to their target
    /// members.
    pub(super) fn start_epoch(&mut self, now: TimestampMs, changes: Vec<String>) {
        debug_assert!(!changes.is_empty(), "a new epoch has a reason");

        if !quipu_failpoint::is_planted("plant.group.epoch-kept") {
            self.epoch = self.epoch.next();
        }
        self.rebalances += 1;
        self.target = assignor::assign(self.assignor(), &self.members, &self.topics, &self.target);
        self.revoke();
        self.grant();

        let omitted_count = changes.len().saturating_sub(CHANGES_SHOWN);
        self.last_change = changes.into_iter().take(CHANGES_SHOWN).collect::<Vec<_>>().join(", ");
        if omitted_count > 0 {
            self.last_change.push_str(&format!(", and {omitted_count} more"));
        }
        self.changed_at = now;
    }

    /// Revokes the partitions that the target assigns to another member.
    fn revoke(&mut self) {
        self.owners.retain(|partition, owner| {
            // A partition without a target was deleted or has no subscriber. A Kafka client still
            // reads it, and commits its position when it releases it.
            let target = self.target.get(partition);
            if target.is_none() && !self.members.get(&owner.member).is_some_and(Member::is_kafka) {
                return false;
            }
            if target == Some(&owner.member) {
                owner.revoked = None;
                return true;
            }

            owner.revoked.get_or_insert(self.epoch);
            if quipu_failpoint::is_planted("plant.group.granted-early") {
                return false;
            }
            // An absent static member has already stopped reading and cannot confirm the release.
            !self.members.get(&owner.member).is_some_and(Member::is_away)
        });
    }

    /// Grants unowned partitions to their target members. This is the last step of every ownership
    /// change.
    fn grant(&mut self) {
        for (partition, member) in &self.target {
            self.owners.entry(*partition).or_insert_with(|| Owner {
                member: member.clone(),
                since: self.epoch,
                revoked: None,
            });
        }
        self.assignments.invalidate();
    }

    /// Reassigns the partitions that members have released.
    pub(crate) fn confirm(&mut self, confirmations: &[Confirmation]) {
        // Use one pass for all confirmations, however many partitions each member owns.
        let mut reports_by_member: BTreeMap<&MemberId, Vec<OwnedAt>> = BTreeMap::new();
        for Confirmation { member, epoch, owned } in confirmations {
            let partitions = owned
                .iter()
                .flat_map(|(topic, indexes)| {
                    indexes
                        .iter()
                        .map(|index| PartitionId::new(*topic, PartitionIndex::new(*index)))
                })
                .collect();
            reports_by_member
                .entry(member)
                .or_default()
                .push(OwnedAt { epoch: *epoch, partitions });
        }

        self.owners.retain(|partition, owner| {
            let Some(revoked_in) = owner.revoked else { return true };
            let Some(reports) = reports_by_member.get(&owner.member) else { return true };
            let is_released = reports
                .iter()
                .any(|report| report.epoch >= revoked_in && !report.partitions.contains(partition));
            !is_released
        });
        self.grant();
    }
}
