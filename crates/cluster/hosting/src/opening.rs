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
    ended: Mutex<BTreeMap<ShardId, (ReplicaId, StoppedAt)>>,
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
        self.ended.lock().retain(|shard, _| is_assigned(*shard));
    }

    pub(crate) fn has_ended(&self, shard: ShardId, replica: ReplicaId) -> bool {
        let mut ended = self.ended.lock();
        match ended.get(&shard) {
            Some((known, _)) if *known == replica => true,
            // The shard now has a new replica on this node, whose log starts without that entry, so
            // it may be opened.
            Some(_) => {
                ended.remove(&shard);
                false
            }
            None => false,
        }
    }

    pub(crate) fn set_ended(&self, replica: ReplicaId, stopped: StoppedAt) {
        let mut ended = self.ended.lock();
        ended.insert(stopped.shard, (replica, stopped));
    }

    pub(crate) fn set(&self, shard: ShardId, failure: Option<String>) {
        let mut failures = self.failures.lock();
        match failure {
            Some(reason) => failures.insert(shard, reason),
            None => failures.remove(&shard),
        };
    }

    /// Shards that stopped on this node at an entry that cannot be applied. The node still serves
    /// its other shards, so it counts as started and ready.
    pub(crate) fn ended_shards(&self, local: &Node) -> BTreeMap<ShardId, StoppedAt> {
        let groups = local.consensus.groups().into_iter();
        let running = groups.filter_map(|group| group.stopped_at().cloned());
        let ended = self.ended.lock();
        let all = running.chain(ended.values().map(|(_, stopped)| stopped.clone()));
        all.map(|stopped| (stopped.shard, stopped)).collect()
    }

    /// The reasons why startup is not complete, such as shards that are still being opened.
    pub(crate) fn started_problems(&self, local: &Node) -> Vec<Problem> {
        let image = local.image();
        let mut problems = Vec::new();
        if !image.nodes.contains_key(&local.id) {
            problems.push(Problem::NotRegistered);
        }
        if image.shards.is_empty() {
            problems.push(Problem::NoShards);
        }

        let ended = self.ended_shards(local);
        for (shard, record) in image.shards.iter().filter(|(shard, _)| !ended.contains_key(shard)) {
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
            opening.set(shard, Some("a row is damaged".to_owned()));
            let why = "unknown command".to_owned();
            let stopped = StoppedAt { shard, entry: EntryId::default(), why, is_undecodable: true };
            opening.set_ended(replica, stopped);
        }

        opening.retain_assigned(|shard| shard == assigned);

        assert_eq!(Vec::from_iter(opening.failures().into_keys()), [assigned]);
        assert!(opening.has_ended(assigned, replica));
        assert!(!opening.has_ended(moved_away, replica));
    }
}
