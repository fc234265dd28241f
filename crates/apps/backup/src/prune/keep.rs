//! Decides which backups a prune deletes. The decision depends only on the backups, and not on the
//! current time, so neither a stopped schedule nor a wrong clock makes them all expire.

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_types::{TimestampMs, TopicId};

use crate::manifest::Manifest;
use crate::verify::Inventory;

const DAY_MS: i64 = 86_400_000;

/// What a prune keeps, in addition to the newest backup.
#[derive(Clone, Copy, Debug, Default)]
pub struct Keep {
    /// The backups that cover this time before the newest one. The interval between two backups
    /// counts as at most one day, and as at most half of this time.
    pub within: Duration,
    /// The last backup of each of this many days in UTC that have a backup.
    pub daily: u32,
    /// Every object that is younger than this, even if no backup needs it.
    pub grace: Duration,
}

/// What the rules know about a backup.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    taken_at: TimestampMs,
    /// The cluster's time at the backup point. It can be lower than in an earlier backup.
    clock: TimestampMs,
    /// Whether it is neither incomplete nor known to be damaged.
    is_good: bool,
    /// Whether it has the newest whole copy of a topic that the newest backup has only in part.
    is_last_copy: bool,
}

impl Candidate {
    pub(super) fn unreadable(taken_at: TimestampMs) -> Self {
        Self { taken_at, clock: taken_at, is_good: false, is_last_copy: false }
    }

    /// Removes the topics of which the backup has a whole copy from `wanted`.
    pub(super) fn new(
        manifest: &Manifest,
        inventory: &Inventory,
        wanted: &mut BTreeSet<TopicId>,
    ) -> Self {
        let damaged: BTreeSet<_> = manifest
            .objects()
            .filter(|(_, id, object)| inventory.problem(*id, object).is_some())
            .map(|(topic, _, _)| topic.id)
            .collect();

        let mut is_good = manifest.missing_coordinators.is_empty();
        let mut is_last_copy = false;
        for topic in manifest.topics.iter().filter(|topic| !topic.is_excluded) {
            if topic.lacks_partitions() || damaged.contains(&topic.id) {
                is_good = false;
            } else {
                is_last_copy |= wanted.remove(&topic.id);
            }
        }

        let taken_at = manifest.taken_at;
        Self { taken_at, clock: manifest.clock.unwrap_or(taken_at), is_good, is_last_copy }
    }
}

impl Keep {
    /// The backups to delete, oldest first, from a list that starts with the newest.
    pub(super) fn expired(&self, backups: &[Candidate]) -> Vec<TimestampMs> {
        let mut kept = self.kept(backups.iter());
        // The rules also apply to the good backups alone, so that no other backup displaces one.
        kept.extend(self.kept(backups.iter().filter(|it| it.is_good)));
        kept.extend(backups.iter().filter(|it| it.is_last_copy).map(|it| it.taken_at));
        assert!(backups.first().is_none_or(|it| kept.contains(&it.taken_at)), "the newest is kept");

        backups.iter().rev().map(|it| it.taken_at).filter(|time| !kept.contains(time)).collect()
    }

    fn kept<'a>(&self, newest_first: impl Iterator<Item = &'a Candidate>) -> BTreeSet<TimestampMs> {
        let within_ms = i64::try_from(self.within.as_millis()).unwrap_or(i64::MAX);
        let interval_ms_max = (within_ms / 2).clamp(1, DAY_MS);

        let mut kept = BTreeSet::new();
        let mut days = BTreeSet::new();
        let mut covered_ms = 0;
        let mut successor = None::<TimestampMs>;
        for backup in newest_first {
            let is_last_of_day = days.insert(backup.clock.get().div_euclid(DAY_MS));
            let is_daily = is_last_of_day && days.len() <= self.daily as usize;
            if successor.is_none() || covered_ms < within_ms || is_daily {
                kept.insert(backup.taken_at);
            }

            if let Some(later) = successor.replace(backup.clock) {
                let interval_ms = later.get().saturating_sub(backup.clock.get());
                covered_ms += interval_ms.clamp(0, interval_ms_max);
            }
        }
        kept
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::manifest::{Object, Partition, Topic};

    const HOUR_MS: i64 = DAY_MS / 24;

    /// The indexes of the expired backups, of which each has an hour and a letter per topic: whole,
    /// missing, damaged, excluded, or whole but without a coordinator.
    fn expired(keep: Keep, backups: &[(i64, &str)]) -> Vec<i64> {
        let topic = |(id, state): (u8, char)| {
            let objects = if state == 'd' { vec![Object::default()] } else { Vec::new() };
            let partition = Partition { is_missing: state == 'm', objects, ..Partition::default() };
            Topic {
                id: TopicId::from_bytes([id; 16]),
                is_excluded: state == 'x',
                partitions: vec![partition],
                ..Topic::default()
            }
        };
        let manifests =
            Vec::from_iter((0..).zip(backups).map(|(index, &(hour, topics))| Manifest {
                taken_at: TimestampMs::new(index),
                clock: Some(TimestampMs::new(hour * HOUR_MS)),
                topics: (0..).zip(topics.chars()).map(topic).collect(),
                missing_coordinators: if topics.contains('c') { vec![1] } else { Vec::new() },
                ..Manifest::default()
            }));

        let inventory = Inventory { data: BTreeMap::new(), marks: BTreeMap::new() };
        let mut wanted = manifests.last().unwrap().incomplete_topics();
        let candidates =
            manifests.iter().rev().map(|it| Candidate::new(it, &inventory, &mut wanted));
        keep.expired(&Vec::from_iter(candidates)).into_iter().map(TimestampMs::get).collect()
    }

    #[test]
    fn the_rules_count_backups_whatever_the_schedule_and_the_clock_did() {
        for (case, within_hours, daily, hours, expected) in [
            ("both rules", 3, 2, vec![1, 23, 25, 47, 55, 56, 57, 58, 59], vec![0_i64, 1, 2, 4]),
            ("no rule", 0, 0, vec![1, 2, 3], vec![0, 1]),
            ("an outage, by days", 0, 30, vec![0, 24, 48, 792], vec![]),
            ("an outage, by age", 168, 0, vec![0, 24, 48, 792], vec![]),
            ("an outage, by a short age", 4, 0, vec![1, 2, 3, 4, 792], vec![0]),
            ("once ahead, by days", 0, 4, vec![0, 24, 9_000, 48, 49, 72], vec![0, 3]),
            ("once ahead, by age", 2, 0, vec![1, 9_000, 2, 3, 4, 5], vec![0, 1, 2]),
            ("once behind", 168, 0, vec![9_000, 9_001, 0, 9_002], vec![]),
        ] {
            let keep =
                Keep { within: Duration::from_hours(within_hours), daily, ..Keep::default() };
            let backups = Vec::from_iter(hours.into_iter().map(|hour| (hour, "w")));
            assert_eq!(expired(keep, &backups), expected, "{case}");
        }
    }

    #[test]
    fn an_incomplete_or_damaged_backup_displaces_no_good_copy() {
        for (daily, topics, expected) in [
            (0, ["w", "w", "m", "m"], vec![0_i64, 2]),
            (0, ["w", "w", "c", "c"], vec![0, 2]),
            (0, ["w", "m", "d", "w"], vec![0, 1, 2]),
            (2, ["w", "w", "d", "w"], vec![0]),
            (0, ["w", "mw", "md", "mm"], vec![2]),
            (0, ["w", "w", "x", "m"], vec![0]),
        ] {
            let backups = Vec::from_iter([0, 24, 48, 72].into_iter().zip(topics));
            assert_eq!(
                expired(Keep { daily, ..Keep::default() }, &backups),
                expected,
                "{topics:?}"
            );
        }
    }
}
