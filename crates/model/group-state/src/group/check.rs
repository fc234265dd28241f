//! Validation of updates.

use std::collections::{BTreeMap, BTreeSet};

use quipu_types::limits;

use super::{Group, Update};
use crate::command::Leave;
use crate::member::Member;
use crate::refusal::Refusal;
use crate::{GroupName, MemberId};

impl Group {
    pub(super) fn check_update(&self, name: &GroupName, update: &Update) -> Result<(), Refusal> {
        let limit = limits::GROUP_MEMBERS_MAX;
        if !update.joins.is_empty() && self.member_count_after(update) > limit {
            return Err(Refusal::GroupFull { group: name.clone(), limit });
        }

        for leave in &update.leaves {
            self.check_leave(leave)?;
        }
        for subscribed in &update.subscriptions {
            if !self.members.contains_key(&subscribed.member) {
                let member = subscribed.member.to_string();
                return Err(Refusal::UnknownMember { group: name.clone(), member });
            }
        }
        self.check_instances(update)
    }

    /// Rejects a stale leave, which refers to an earlier membership of a member that has since
    /// rejoined with the same id.
    fn check_leave(&self, leave: &Leave) -> Result<(), Refusal> {
        let current = self.members.get(&leave.member).map(Member::joined);
        match (leave.joined, current) {
            (Some(given), Some(current)) if given != current => {
                Err(Refusal::StaleLeave { member: leave.member.clone(), given, current })
            }
            _ => Ok(()),
        }
    }

    fn check_instances(&self, update: &Update) -> Result<(), Refusal> {
        let mut joiners_by_instance: BTreeMap<&String, &MemberId> = BTreeMap::new();
        for join in &update.joins {
            let Some(instance) = &join.instance else { continue };
            let live_holder = self.instance_holder(instance, &join.member).filter(|holder| {
                !holder.is_away
                    && join.replaces.as_ref() != Some(holder.id())
                    && !update.leaves.iter().any(|leave| leave.member == *holder.id())
            });
            let holder =
                live_holder.map(Member::id).or_else(|| joiners_by_instance.get(instance).copied());
            if let Some(holder) = holder
                && *holder != join.member
            {
                return Err(Refusal::InstanceInUse {
                    instance: instance.clone(),
                    holder: holder.clone(),
                });
            }
            joiners_by_instance.insert(instance, &join.member);
        }
        Ok(())
    }

    /// The number of members after the update. A member that replaces the holder of its instance id
    /// does not add to the count.
    fn member_count_after(&self, update: &Update) -> usize {
        let mut ids: BTreeSet<&MemberId> = self.members.keys().collect();
        for leave in update.leaves.iter().filter(|leave| !self.keeps_membership(leave)) {
            ids.remove(&leave.member);
        }

        for join in &update.joins {
            if let Some(instance) = &join.instance
                && let Some(holder) = self.instance_holder(instance, &join.member)
            {
                ids.remove(holder.id());
            }
            ids.insert(&join.member);
        }
        ids.len()
    }

    /// Whether a leaving member's membership is kept for its return.
    pub(super) fn keeps_membership(&self, leave: &Leave) -> bool {
        let member = self.members.get(&leave.member);
        leave.temporary && member.is_some_and(|member| member.instance().is_some())
    }

    /// The member other than `except` that holds an instance id.
    pub(super) fn instance_holder(&self, instance: &str, except: &MemberId) -> Option<&Member> {
        self.members.values().find(|member| {
            member.instance().is_some_and(|held| held == instance) && member.id() != except
        })
    }
}
