//! The checker's view of each member's application: its assigned partitions, and the records
//! delivered from them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quipu_client::Record;
use quipu_types::PartitionId;

use super::Checker;

/// A member that is alive.
#[derive(Debug, Default)]
pub(super) struct MemberState {
    /// The member id. It is empty until the member has joined.
    id: String,
    partitions: BTreeMap<PartitionId, Assignment>,
}

/// The last assignment of a partition to a member.
#[derive(Debug, Default)]
struct Assignment {
    /// The group's acknowledged position when the partition was assigned.
    known: u64,
    /// The offset after the last record delivered.
    next: Option<u64>,
    /// The offsets that were delivered but are not handled yet.
    in_progress: BTreeSet<u64>,
    /// Set when the partition is revoked or lost. Until this time, the member may keep the
    /// partition while it still has records in progress.
    grace_until: Option<Duration>,
}

impl Checker {
    /// A member by the id that its client chose.
    pub(super) fn member(&self, id: &str) -> Option<&MemberState> {
        self.members.values().find(|member| member.id == id)
    }

    fn assignment(&mut self, member: &str, partition: PartitionId) -> Option<&mut Assignment> {
        self.members.get_mut(member)?.partitions.get_mut(&partition)
    }

    /// Notes that the coordinator accepted a member under this id.
    pub(in crate::l2) fn joined(&mut self, member: &str, id: &str) {
        id.clone_into(&mut self.members.entry(member.to_owned()).or_default().id);
    }

    /// Notes that a member died or stopped consuming.
    pub(in crate::l2) fn gone(&mut self, member: &str) {
        self.members.remove(member);
    }

    pub(in crate::l2) fn assigned(&mut self, group: &str, member: &str, partition: PartitionId) {
        let known = self.acknowledged_commit(group, partition);
        let partitions = &mut self.members.entry(member.to_owned()).or_default().partitions;
        partitions.insert(partition, Assignment { known, ..Assignment::default() });
    }

    /// Notes that a partition was revoked. No more records may be delivered, and the member may
    /// keep the partition for up to `grace` to finish the records in progress.
    pub(in crate::l2) fn revoked(&mut self, member: &str, partition: PartitionId, grace: Duration) {
        let until = self.context.now() + grace;
        if let Some(assignment) = self.assignment(member, partition) {
            assignment.grace_until = Some(until);
        }
    }

    /// Whether a member still holds a partition.
    pub(in crate::l2) fn is_held(&self, id: &str, partition: PartitionId) -> bool {
        let assignment = self.member(id).and_then(|member| member.partitions.get(&partition));
        assignment.is_some_and(|it| {
            it.grace_until
                .is_none_or(|until| self.context.now() < until && !it.in_progress.is_empty())
        })
    }

    /// Checks a delivered record. Records may be delivered only while their partition is assigned,
    /// and in order from the group's position.
    pub(in crate::l2) fn delivered(
        &mut self,
        (group, member): (&str, &str),
        partition: PartitionId,
        record: &Record,
    ) -> Result<(), String> {
        let (stored, offset) = (self.position(group, partition), record.offset);
        let Some(assignment) =
            self.assignment(member, partition).filter(|it| it.grace_until.is_none())
        else {
            return Err(format!(
                "member {member} receives offset {offset} of {partition}, which it does not own"
            ));
        };
        assignment.in_progress.insert(offset);
        let next = assignment.next.replace(offset + 1);
        let expected = next.map_or(assignment.known..=stored, |next| next..=next);
        self.read(partition, expected, record).map_err(|what| format!("member {member}: {what}"))
    }

    /// Notes that a delivered record is no longer in progress.
    pub(super) fn settled(&mut self, member: &str, partition: PartitionId, offset: u64) {
        if let Some(assignment) = self.assignment(member, partition) {
            assignment.in_progress.remove(&offset);
        }
    }
}
