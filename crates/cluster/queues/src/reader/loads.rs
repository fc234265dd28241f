//! Which batches are being loaded from the archive, and which loads have failed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quipu_types::{Offset, PartitionId};

use crate::error::QueueError;

/// Maximum number of concurrent loads for one partition.
pub(crate) const LOADS_MAX: usize = 16;
/// The pause before a failed load is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How long a failed load is reported. It exceeds the time that the next load needs to fail.
pub(super) const LOAD_FAILURE_SHOWN: Duration = Duration::from_secs(20);

type Key = (PartitionId, Offset);

/// All times are on the monotonic clock.
#[derive(Default)]
pub(super) struct Loads {
    running: BTreeSet<Key>,
    failed: BTreeMap<Key, Failure>,
    /// The partitions whose latest load has not reached the archive.
    outages: BTreeMap<PartitionId, Failure>,
}

#[derive(Clone)]
struct Failure {
    error: QueueError,
    at: Duration,
}

impl Failure {
    fn is_shown(&self, now: Duration) -> bool {
        now < self.at + LOAD_FAILURE_SHOWN
    }
}

impl Loads {
    /// Whether the batch is being loaded, or cannot be until another load ends.
    pub(super) fn is_pending(&self, key: Key) -> bool {
        let (partition, _) = key;
        let all = (partition, Offset::ZERO)..(partition, Offset::new(u64::MAX));
        self.running.contains(&key) || self.running.range(all).count() >= LOADS_MAX
    }

    /// Returns true if the caller must load the batch, and then call [`Self::end`].
    pub(super) fn start(&mut self, key: Key, now: Duration) -> bool {
        let is_paused = self.failed.get(&key).is_some_and(|it| now < it.at + RETRY_PAUSE);
        !is_paused && !self.is_pending(key) && self.running.insert(key)
    }

    pub(super) fn end(&mut self, key: Key, result: Result<(), QueueError>, now: Duration) {
        let (partition, _) = key;
        self.running.remove(&key);
        self.failed.retain(|other, failure| *other != key && now < failure.at + RETRY_PAUSE);
        self.outages.retain(|other, failure| *other != partition && failure.is_shown(now));

        let Err(error) = result else { return };
        let failure = Failure { error, at: now };
        if matches!(failure.error, QueueError::ArchiveUnavailable { .. }) {
            self.outages.insert(partition, failure.clone());
        }
        self.failed.insert(key, failure);
    }

    /// The error for a reader of a cold batch. After a failure it is that failure, so that no reader
    /// waits for a load that will probably fail too.
    pub(super) fn error(&self, key: Key, now: Duration) -> QueueError {
        let (partition, offset) = key;
        let failures = self.failed.get(&key).into_iter().chain(self.outages.get(&partition));
        for failure in failures {
            if failure.is_shown(now) {
                return failure.error.clone();
            }
        }
        QueueError::Loading { offset }
    }
}

#[cfg(test)]
mod tests {
    use quipu_types::{PartitionIndex, TopicId};

    use super::*;

    const NOW: Duration = Duration::ZERO;

    fn key(partition: u32, offset: u64) -> Key {
        let topic = TopicId::from_bytes([1; 16]);
        (PartitionId::new(topic, PartitionIndex::new(partition)), Offset::new(offset))
    }

    #[test]
    fn equal_loads_are_joined_and_each_partition_has_its_own_limit() {
        let mut loads = Loads::default();
        assert!(loads.start(key(0, 0), NOW));
        assert!(!loads.start(key(0, 0), NOW));

        let started = (1..100).filter(|offset| loads.start(key(0, *offset), NOW)).count();
        assert_eq!(started, LOADS_MAX - 1);
        assert!(loads.start(key(1, 0), NOW));

        loads.end(key(0, 0), Ok(()), NOW);
        assert!(loads.start(key(0, 99), NOW));
    }

    #[test]
    fn an_outage_affects_its_partition_until_a_load_succeeds_and_damage_only_its_batch() {
        let outage = QueueError::ArchiveUnavailable { reason: String::new() };
        let damage = QueueError::Corrupt { offset: Offset::ZERO, reason: String::new() };
        for (error, affects_partition) in [(outage, true), (damage, false)] {
            let mut loads = Loads::default();
            loads.end(key(0, 0), Err(error.clone()), NOW);
            assert_eq!(loads.error(key(0, 0), NOW), error);
            assert_eq!(loads.error(key(0, 1), NOW) == error, affects_partition);
            assert!(loads.error(key(1, 0), NOW).is_loading());
            assert!(loads.error(key(0, 0), LOAD_FAILURE_SHOWN).is_loading());

            assert!(!loads.start(key(0, 0), NOW));
            assert!(loads.start(key(0, 0), RETRY_PAUSE));
            loads.end(key(0, 0), Ok(()), RETRY_PAUSE);
            assert!(loads.error(key(0, 1), RETRY_PAUSE).is_loading());
        }
    }
}
