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
    pub(super) fn of(&self, group: &Group, member: &MemberId) -> Option<&Assignment> {
        self.0.get_or_init(|| share(group)).get(member)
    }

    /// Invalidates the cache after the owners or the epoch changed.
    pub(super) fn forget(&mut self) {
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

fn share(group: &Group) -> BTreeMap<MemberId, Assignment> {
    let nothing = Assignment { epoch: group.epoch, ..Assignment::default() };
    let mut shares: BTreeMap<MemberId, Assignment> =
        group.members.keys().map(|id| (id.clone(), nothing.clone())).collect();
    for (partition, owner) in &group.owners {
        let meant = group.target.get(partition).filter(|meant| **meant != owner.member);
        if let Some(share) = shares.get_mut(&owner.member) {
            let list = if meant.is_none() { &mut share.assigned } else { &mut share.revoking };
            list.push(*partition);
            share.revoked = share.revoked.into_iter().chain(owner.revoked).min();
        }
        if let Some(share) = meant.and_then(|meant| shares.get_mut(meant)) {
            share.waiting += 1;
        }
    }
    shares
}
