//! The invariants of a group, which debug builds check at every command.

use std::collections::BTreeSet;

use super::Group;
use crate::member::Member;

/// A group with more members or partitions is not scanned, so that large tests stay fast.
const SCANNED_MAX: usize = 256;

impl Group {
    /// Runs a command and, in debug builds, asserts that it keeps the invariants.
    pub(crate) fn checked<T, E>(
        &mut self,
        command: impl FnOnce(&mut Self) -> Result<T, E>,
    ) -> Result<T, E> {
        if !cfg!(debug_assertions) {
            return command(self);
        }

        let epoch = self.epoch;
        let image = self.image;
        let sizes = self.sizes();
        let rebalances = self.rebalances;
        // A stored row is not checked for consistency, so a command need only preserve it.
        let was_consistent = self.is_small() && self.consistency().is_ok();

        let result = command(self);
        debug_assert!(self.epoch >= epoch, "the epoch never falls");
        debug_assert!(self.image >= image, "the metadata version never falls");
        if result.is_err() {
            debug_assert_eq!((self.epoch, self.sizes()), (epoch, sizes), "a refusal has no effect");
        }

        // The model test must detect this defect by itself.
        if quipu_failpoint::is_planted("plant.group.epoch-kept") {
            return result;
        }
        debug_assert_eq!(
            self.epoch > epoch,
            self.rebalances > rebalances,
            "a rebalance is an epoch"
        );
        debug_assert!(
            self.epoch > epoch || self.members.len() == sizes[0],
            "members change only in a new epoch"
        );

        if was_consistent && self.is_small() {
            debug_assert_eq!(self.consistency(), Ok(()));
        }
        result
    }

    fn sizes(&self) -> [usize; 4] {
        [self.members.len(), self.target.len(), self.owners.len(), self.offsets.len()]
    }

    fn is_small(&self) -> bool {
        self.members.len().max(self.target.len()).max(self.owners.len()) <= SCANNED_MAX
    }

    /// Returns the first invariant that does not hold.
    fn consistency(&self) -> Result<(), &'static str> {
        let require = |holds: bool, invariant| if holds { Ok(()) } else { Err(invariant) };
        let mut instances = BTreeSet::new();
        for (id, member) in &self.members {
            require(member.id() == id, "a member is stored under its id")?;
            require(member.joined() <= self.epoch, "a member joined in an epoch that has begun")?;
            let is_unique = member.instance().is_none_or(|instance| instances.insert(instance));
            require(is_unique, "an instance id has one holder")?;
        }

        require(self.owners.keys().eq(self.target.keys()), "an assigned partition has one owner")?;
        for (owner, target) in self.owners.values().zip(self.target.values()) {
            let member = self.members.get(&owner.member);
            require(member.is_some(), "an owner is a member")?;
            require(self.members.contains_key(target), "a partition is assigned to a member")?;

            let is_moving = owner.member != *target;
            require(
                owner.revoked.is_some() == is_moving,
                "exactly the moving partitions are revoked",
            )?;
            require(
                !(is_moving && member.is_some_and(Member::is_away)),
                "no partition waits for an absent member",
            )?;

            require(
                owner.since <= self.epoch,
                "a partition was granted in an epoch that has begun",
            )?;
            let is_in_order = |revoked| owner.since <= revoked && revoked <= self.epoch;
            require(
                owner.revoked.is_none_or(is_in_order),
                "a partition is revoked after its grant",
            )?;
        }
        Ok(())
    }
}
