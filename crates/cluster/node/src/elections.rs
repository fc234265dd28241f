//! Lets a request wait for an election that is in progress.
//!
//! A Kafka client that is told "no leader" may ask again only after a second, although an election
//! takes a fraction of that.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_types::ShardId;

/// How long requests wait for one election. It covers the campaigns of several voters.
const WAIT_MAX: Duration = Duration::from_millis(500);
/// Interval between the checks of a waiting request.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// For each shard that is electing a leader, when a request first saw that.
#[derive(Debug, Default)]
pub(crate) struct Elections(Mutex<BTreeMap<ShardId, Duration>>);

impl Elections {
    /// Records whether a shard is electing a leader, and returns whether requests wait for it.
    pub(crate) fn observe(&self, shard: ShardId, is_electing: bool, now: Duration) -> bool {
        let mut elections = self.0.lock();
        if !is_electing {
            elections.remove(&shard);
            return false;
        }
        let first_seen_at = *elections.entry(shard).or_insert(now);
        now < first_seen_at + WAIT_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_wait_for_a_limited_time_in_each_election() {
        let elections = Elections::default();
        let shard = ShardId::new(1);
        assert!(elections.observe(shard, true, WAIT_MAX));
        assert!(elections.observe(shard, true, 2 * WAIT_MAX - POLL_INTERVAL));
        assert!(!elections.observe(shard, true, 2 * WAIT_MAX));
        assert!(!elections.observe(shard, false, 2 * WAIT_MAX));
        assert!(elections.observe(shard, true, 3 * WAIT_MAX));
    }
}
