//! Well-behaved members: the assignments that they received, the partitions that they hold, and
//! every confirmation that they sent.

use std::collections::{BTreeMap, BTreeSet};

use quipu_types::{PartitionId, TopicId};

use super::random::Random;
use crate::{Command, Confirmation, GroupEpoch, GroupName, Groups, MemberId};

#[derive(Default)]
struct Client {
    held: BTreeSet<PartitionId>,
}

#[derive(Default)]
pub(crate) struct Clients {
    clients: BTreeMap<(GroupName, MemberId), Client>,
    /// Every confirmation ever sent, because the network delays, duplicates and reorders messages.
    said: Vec<(GroupName, Confirmation)>,
}

impl Clients {
    /// A member receives its assignment, starts its new partitions, releases some of the revoked
    /// ones, and sends a confirmation.
    pub(crate) fn hear(&mut self, random: &mut Random, groups: &Groups) {
        let keys: Vec<_> = self.clients.keys().cloned().collect();
        let Some(key) = random.pick(&keys) else { return };
        let (group, member) = &key;
        let Some(assignment) = groups.group(group).and_then(|found| found.assignment(member))
        else {
            return;
        };
        let client = self.clients.get_mut(&key).unwrap();
        let keeps = |id: &&PartitionId| client.held.contains(*id) && random.one_in(2);
        let kept: Vec<PartitionId> = assignment.revoking.iter().filter(keeps).copied().collect();
        client.held = assignment.assigned.into_iter().chain(kept).collect();
        let confirmation = confirmation(member.clone(), assignment.epoch, &client.held);
        self.said.push((group.clone(), confirmation));
    }

    /// Delivers one of the sent confirmations, possibly late or as a duplicate.
    pub(crate) fn arrival(&self, random: &mut Random) -> Option<Command> {
        let recent = self.said.len().saturating_sub(3);
        let from = if random.one_in(2) { &self.said[recent..] } else { &self.said[..] };
        let (group, confirmation) = random.pick(from)?;
        Some(Command::Confirm { group, confirmations: vec![confirmation] })
    }

    /// Updates the members after an accepted command. A member that left temporarily had already
    /// stopped reading.
    pub(crate) fn follow(&mut self, command: &Command, groups: &Groups) {
        if let Command::Update { group, joins, .. } = command {
            for join in joins {
                self.clients.insert((group.clone(), join.member.clone()), Client::default());
            }
        }
        self.clients.retain(|(group, member), client| {
            let Some(group) = groups.group(group) else { return false };
            // Drop the partitions of topics that were deleted or have no subscriber.
            client.held.retain(|id| group.owner(*id).is_some());
            group.member(member).is_some_and(|member| !member.is_away())
        });
    }

    /// Checks that every member that holds a partition is its owner, so that no two members hold
    /// the same one.
    pub(crate) fn check(&self, groups: &Groups) -> Result<(), String> {
        for ((group, member), client) in &self.clients {
            let group = groups.group(group).unwrap();
            for id in &client.held {
                let owner = group.owner(*id);
                if owner.is_none_or(|owner| owner.member != *member) {
                    return Err(format!("{member} holds {id}, but the owner is {owner:?}"));
                }
            }
        }
        Ok(())
    }
}

/// A confirmation that lists the held partitions.
pub(crate) fn confirmation<'a>(
    member: MemberId,
    epoch: GroupEpoch,
    held: impl IntoIterator<Item = &'a PartitionId>,
) -> Confirmation {
    let mut owned: BTreeMap<TopicId, Vec<u32>> = BTreeMap::new();
    for id in held {
        owned.entry(id.topic).or_default().push(id.index.get());
    }
    Confirmation { member, epoch, owned }
}
