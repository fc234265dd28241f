//! Per-member assignments, computed for all members in one pass.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use quipu_types::PartitionId;

use super::Group;
use crate::{GroupEpoch, MemberId};

/// The assignment of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignment {
    /// The group's epoch.
    pub epoch: GroupEpoch,
    /// The partitions to read, sorted.
    pub assigned: Vec<PartitionId>,
    /// The partitions to release, sorted.
    pub revoking: Vec<PartitionId>,
    /// The earliest epoch that revoked any partition in `revoking`, or `None` if there is nothing
    /// to release.
    pub revoked: Option<GroupEpoch>,
    /// Number of partitions that are assigned to this member but still owned by another.
    pub waiting: usize,
}

/// A cache of all members' assignments, computed on first use after a change. Every member queries
/// its assignment after each change, and a pass over all partitions for each member would be too
/// expensive.
///
/// The cache is derived from the group, so clones start empty and it is ignored when groups are
/// compared.
#[derive(Debug, Default)]
pub(super) struct AssignmentCache(OnceLock<BTreeMap<MemberId, Assignment>>);

impl AssignmentCache {
    pub(super) fn get(&self, group: &Group, member: &MemberId) -> Option<&Assignment> {
        self.0.get_or_init(|| compute_assignments(group)).get(member)
    }

    /// Invalidates the cache after the owners or the epoch changed.
    pub(super) fn invalidate(&mut self) {
        self.0.take();
    }
}

impl Clone for AssignmentCache {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl PartialEq for AssignmentCache {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for AssignmentCache {}

fn compute_assignments(group: &Group) -> BTreeMap<MemberId, Assignment> {
    let empty = Assignment { epoch: group.epoch, ..Assignment::default() };
    let mut assignments: BTreeMap<MemberId, Assignment> =
        group.members.keys().map(|id| (id.clone(), empty.clone())).collect();
    for (partition, owner) in &group.owners {
        let target = group.target.get(partition);
        let next_owner = target.filter(|target| **target != owner.member);
        if let Some(assignment) = assignments.get_mut(&owner.member) {
            if target != Some(&owner.member) {
                assignment.revoking.push(*partition);
            } else {
                assignment.assigned.push(*partition);
            }
            if let Some(epoch) = owner.revoked
                && assignment.revoked.is_none_or(|earliest| epoch < earliest)
            {
                assignment.revoked = Some(epoch);
            }
        }
        if let Some(assignment) = next_owner.and_then(|id| assignments.get_mut(id)) {
            assignment.waiting += 1;
        }
    }
    assignments
}
