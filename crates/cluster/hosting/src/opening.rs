//! Which shards of this node are not open, and why.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quipu_consensus::StoppedAt;
use quipu_node::Node;
use quipu_types::health::Problem;
use quipu_types::{ReplicaId, ShardId};

/// The reasons why shards of this node are not open, for the health check.
#[derive(Debug, Default)]
pub(crate) struct Opening {
    failures: Mutex<BTreeMap<ShardId, String>>,
    /// Shards that hit an entry that cannot be applied while they were being opened. They are not
    /// reopened, because they would hit the same entry again.
    stops: Mutex<BTreeMap<ShardId, (ReplicaId, StoppedAt)>>,
}

impl Opening {
    /// Shards that could not be opened, with the reason.
    pub(crate) fn failures(&self) -> BTreeMap<ShardId, String> {
        self.failures.lock().clone()
    }

    /// Forgets the problems of shards that this node no longer hosts. It will not try to open them
    /// again, so nothing else would clear their problems.
    pub(crate) fn retain_assigned(&self, is_assigned: impl Fn(ShardId) -> bool) {
        self.failures.lock().retain(|shard, _| is_assigned(*shard));
        self.stops.lock().retain(|shard, _| is_assigned(*shard));
    }

    /// Forgets the stop of any replica of the shard other than `current`. The log of a new replica
    /// starts without the entry that could not be applied, so that replica may be opened.
    pub(crate) fn forget_replaced_replica(&self, shard: ShardId, current: ReplicaId) {
        let mut stops = self.stops.lock();
        if stops.get(&shard).is_some_and(|(replica, _)| *replica != current) {
            stops.remove(&shard);
        }
    }

    pub(crate) fn is_stopped(&self, shard: ShardId) -> bool {
        self.stops.lock().contains_key(&shard)
    }

    pub(crate) fn record_stop(&self, replica: ReplicaId, stopped: StoppedAt) {
        self.stops.lock().insert(stopped.shard, (replica, stopped));
    }

    pub(crate) fn record_failure(&self, shard: ShardId, reason: String) {
        self.failures.lock().insert(shard, reason);
    }

    pub(crate) fn clear_failure(&self, shard: ShardId) {
        self.failures.lock().remove(&shard);
    }

    /// Shards that stopped on this node at an entry that cannot be applied. The node still serves
    /// its other shards, so it counts as started and ready.
    pub(crate) fn stopped_shards(&self, local: &Node) -> BTreeMap<ShardId, StoppedAt> {
        let groups = local.consensus.groups().into_iter();
        let stops_after_opening = groups.filter_map(|group| group.stopped_at().cloned());
        let stops = self.stops.lock();
        let all_stops =
            stops_after_opening.chain(stops.values().map(|(_, stopped)| stopped.clone()));
        all_stops.map(|stopped| (stopped.shard, stopped)).collect()
    }

    /// The reasons why startup is not complete, such as shards that are still being opened.
    pub(crate) fn startup_problems(&self, local: &Node) -> Vec<Problem> {
        let image = local.image();
        let mut problems = Vec::new();
        if !image.nodes.contains_key(&local.id) {
            problems.push(Problem::NotRegistered);
        }
        if image.shards.is_empty() {
            problems.push(Problem::NoShards);
        }

        let stops = self.stopped_shards(local);
        for (shard, record) in image.shards.iter().filter(|(shard, _)| !stops.contains_key(shard)) {
            let is_here = record.replica_on(local.id).is_some();
            if is_here && *shard != ShardId::METADATA && local.shards.get(*shard).is_none() {
                problems.push(Problem::ShardOpening { shard: *shard });
            }
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use quipu_types::EntryId;

    use super::*;

    #[test]
    fn the_problems_of_a_shard_end_when_its_replica_leaves_the_node() {
        let assigned = ShardId::new(1);
        let moved_away = ShardId::new(2);
        let replica = ReplicaId::new(7);
        let opening = Opening::default();
        for shard in [assigned, moved_away] {
            opening.record_failure(shard, "a row is damaged".to_owned());
            let why = "unknown command".to_owned();
            let stopped = StoppedAt { shard, entry: EntryId::default(), why, is_undecodable: true };
            opening.record_stop(replica, stopped);
        }

        opening.retain_assigned(|shard| shard == assigned);

        assert_eq!(Vec::from_iter(opening.failures().into_keys()), [assigned]);
        assert!(opening.is_stopped(assigned));
        assert!(!opening.is_stopped(moved_away));
    }
}
