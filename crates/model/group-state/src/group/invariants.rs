//! The invariants of a group, which debug builds check at every command.

use std::collections::BTreeSet;

use super::Group;
use crate::member::Member;

/// Maximum number of members, and of partitions, of a group whose consistency is checked. Larger
/// groups are skipped, so that large tests stay fast.
const SCANNED_MAX: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Sizes {
    members: usize,
    target: usize,
    owners: usize,
    offsets: usize,
}

impl Group {
    /// Runs a command and, in debug builds, asserts that it keeps the invariants.
    pub(crate) fn apply_checked<T, E>(
        &mut self,
        command: impl FnOnce(&mut Self) -> Result<T, E>,
    ) -> Result<T, E> {
        if !cfg!(debug_assertions) {
            return command(self);
        }

        let epoch_before = self.epoch;
        let image_before = self.image;
        let sizes_before = self.sizes();
        let rebalances_before = self.rebalances;
        // A group that was loaded from a row may be inconsistent already, because loading does not
        // check it. So consistency is required after the command only if it held before.
        let was_consistent = self.is_small() && self.check_consistency().is_ok();

        let result = command(self);
        debug_assert!(self.epoch >= epoch_before, "the epoch never falls");
        debug_assert!(self.image >= image_before, "the metadata version never falls");
        if result.is_err() {
            debug_assert_eq!(
                (self.epoch, self.sizes()),
                (epoch_before, sizes_before),
                "a refusal has no effect"
            );
        }

        // With this planted defect, skip the assertions. It exists to prove that the model test
        // detects it without their help.
        if quipu_failpoint::is_planted("plant.group.epoch-kept") {
            return result;
        }
        debug_assert_eq!(
            self.epoch > epoch_before,
            self.rebalances > rebalances_before,
            "a rebalance is an epoch"
        );
        debug_assert!(
            self.epoch > epoch_before || self.members.len() == sizes_before.members,
            "members change only in a new epoch"
        );

        if was_consistent && self.is_small() {
            debug_assert_eq!(self.check_consistency(), Ok(()));
        }
        result
    }

    fn sizes(&self) -> Sizes {
        Sizes {
            members: self.members.len(),
            target: self.target.len(),
            owners: self.owners.len(),
            offsets: self.offsets.len(),
        }
    }

    fn is_small(&self) -> bool {
        self.members.len().max(self.target.len()).max(self.owners.len()) <= SCANNED_MAX
    }

    /// Returns the first invariant that does not hold.
    fn check_consistency(&self) -> Result<(), &'static str> {
        let require = |holds: bool, invariant| if holds { Ok(()) } else { Err(invariant) };
        let mut instances = BTreeSet::new();
        for (id, member) in &self.members {
            require(member.id() == id, "a member is stored under its id")?;
            require(member.joined() <= self.epoch, "a member joined in an epoch that has begun")?;
            let is_unique = member.instance().is_none_or(|instance| instances.insert(instance));
            require(is_unique, "an instance id has one holder")?;
        }

        for (partition, target) in &self.target {
            require(self.owners.contains_key(partition), "an assigned partition has one owner")?;
            require(self.members.contains_key(target), "a partition is assigned to a member")?;
        }
        for (partition, owner) in &self.owners {
            let target = self.target.get(partition);
            let member = self.members.get(&owner.member);
            require(member.is_some(), "an owner is a member")?;
            require(
                target.is_some() || member.is_some_and(Member::is_kafka),
                "only a Kafka client owns a partition that is not assigned",
            )?;

            let is_moving = target != Some(&owner.member);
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
