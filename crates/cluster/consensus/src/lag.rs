//! Finds the followers that lag. Leaders list them in their heartbeats, so that every node can show
//! them to clients. Replication and elections do not depend on this.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_peer_proto as proto;
use quipu_types::{LogIndex, NodeId, ShardId};

use crate::group::RaftGroup;
use crate::peers::Peers;

/// A follower lags if it needs longer than this to flush what its leader has committed.
const LAG_MAX: Duration = Duration::from_secs(10);

/// The followers of the shards that this node leads.
#[derive(Default)]
pub(crate) struct Followers(BTreeMap<(ShardId, NodeId), Follower>);

struct Follower {
    /// The leader's commit index at the time `since`.
    goal: Option<LogIndex>,
    since: Duration,
    is_lagging: bool,
}

impl Followers {
    /// Records the progress of each follower, and returns those that lag.
    pub(crate) fn find_lagging(
        &mut self,
        groups: &[RaftGroup],
        peers: &Peers,
    ) -> Vec<proto::LaggingReplica> {
        let now = peers.clock().monotonic();
        let mut previous = std::mem::take(&mut self.0);
        let mut lagging = Vec::new();

        for group in groups.iter().filter(|group| group.leadership().is_some()) {
            let shard = group.shard();
            let committed = group.positions().committed.map(|entry| entry.index);
            for member in group.replication().iter().filter(|it| it.node != peers.node()) {
                let key = (shard, member.node);
                let new = Follower { goal: committed, since: now, is_lagging: false };
                let mut follower = previous.remove(&key).unwrap_or(new);
                follower.record(member.matched, committed, now);
                if follower.is_lagging {
                    let node = member.node.get();
                    lagging.push(proto::LaggingReplica { shard: shard.get(), node });
                }
                self.0.insert(key, follower);
            }
        }
        lagging
    }
}

impl Follower {
    /// A follower that was late lags until it reaches a goal in time, or has everything.
    fn record(&mut self, matched: Option<LogIndex>, committed: Option<LogIndex>, now: Duration) {
        let is_late = now.saturating_sub(self.since) > LAG_MAX && matched < committed;
        if matched >= self.goal {
            *self = Self { goal: committed, since: now, is_lagging: is_late };
        } else if is_late {
            self.is_lagging = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_follower_lags_until_it_keeps_up_again() {
        let index = |number| Some(LogIndex::new(number));
        let mut follower = Follower { goal: index(10), since: Duration::ZERO, is_lagging: false };
        for (seconds, matched, committed, expected) in [
            (9, 10, 20, false),
            (19, 15, 30, false),
            (20, 15, 30, true),
            (21, 20, 40, true),
            (22, 30, 50, true),
            (23, 40, 60, false),
            (99, 60, 60, false),
        ] {
            follower.record(index(matched), index(committed), Duration::from_secs(seconds));
            assert_eq!(follower.is_lagging, expected, "after {seconds} s");
        }
    }
}
