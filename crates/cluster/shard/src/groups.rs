//! The table through which readers access the consumer groups of a shard.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::{Mutex, MutexGuard, RwLock};
use quipu_group_state::{Answer, Command, GroupName, Groups};
use quipu_types::{Term, TimestampMs};
use tokio::sync::watch;

/// The consumer groups of a shard, shared between the state machine, which modifies them, and all
/// readers. The lock is held for one command or one read.
#[derive(Debug, Default)]
pub struct GroupTable {
    groups: RwLock<Groups>,
    watched: Mutex<Watched>,
}

/// The subscriptions to group changes.
#[derive(Debug, Default)]
struct Watched {
    /// A change counter for each watched group.
    groups: BTreeMap<GroupName, watch::Sender<u64>>,
    /// The watched groups that changed since the last notification.
    changed: BTreeSet<GroupName>,
}

impl GroupTable {
    /// Reads the groups as applied so far.
    pub fn read<T>(&self, read: impl FnOnce(&Groups) -> T) -> T {
        read(&self.groups.read())
    }

    /// Returns a receiver that is notified when the assignments of a group's members may have
    /// changed.
    #[must_use]
    pub fn changes(&self, group: &GroupName) -> watch::Receiver<u64> {
        self.watched().groups.entry(group.clone()).or_default().subscribe()
    }

    fn watched(&self) -> MutexGuard<'_, Watched> {
        self.watched.lock()
    }

    pub(crate) fn write<T>(&self, change: impl FnOnce(&mut Groups) -> T) -> T {
        change(&mut self.groups.write())
    }

    pub(crate) fn apply(&self, term: Term, proposed_at: TimestampMs, command: Command) -> Answer {
        let group = command.reassigns().cloned();
        let answer = self.write(|groups| groups.apply_in_term(term, proposed_at, command));

        let mut watched = self.watched();
        if let Some(group) = group
            && watched.groups.contains_key(&group)
        {
            watched.changed.insert(group);
        }
        answer
    }

    /// Replaces the groups with those of a snapshot.
    pub(crate) fn replace(&self, imported: Groups) {
        self.write(|groups| groups.replace(imported));
        let mut watched = self.watched();
        watched.changed = watched.groups.keys().cloned().collect();
    }

    /// Wakes the watchers of the groups that changed.
    pub(crate) fn publish(&self) {
        let mut watched = self.watched();
        for group in std::mem::take(&mut watched.changed) {
            let Some(changes) = watched.groups.get(&group) else { continue };
            if changes.receiver_count() == 0 {
                watched.groups.remove(&group);
            } else {
                changes.send_modify(|count| *count += 1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_wakes_only_the_watchers_of_its_group() {
        let table = GroupTable::default();
        let name = |name| GroupName::new(name).unwrap();
        let mut billing = table.changes(&name("billing"));
        let mut sms = table.changes(&name("sms"));
        let reset = Command::Reset { group: name("sms"), offsets: Vec::new(), fence: false };
        assert!(table.apply(Term::new(1), TimestampMs::new(0), reset).0.is_ok());
        table.publish();
        let woken = |one: &mut watch::Receiver<u64>| {
            let is_woken = one.has_changed().unwrap();
            one.mark_unchanged();
            is_woken
        };
        assert_eq!((woken(&mut billing), woken(&mut sms)), (false, true));

        table.replace(Groups::default());
        table.publish();
        assert_eq!(
            (woken(&mut billing), woken(&mut sms)),
            (true, true),
            "replacing the table wakes every watcher"
        );

        drop(billing);
        table.replace(Groups::default());
        table.publish();
        assert_eq!(
            table.watched().groups.len(),
            1,
            "the group without a receiver is no longer watched"
        );
    }
}
