//! Tracks the location of every replica of a shard across moves, and checks the invariants of
//! moves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use quipu_metadata::{Image, ShardRecord};
use quipu_types::{EntryId, MetadataVersion, NodeId, ReplicaId, ShardId};
use tokio::sync::watch;

use super::census::Event;
use super::members::Members;
use super::run_context::RunContext;

/// Maximum number of entries that a replica may lag behind when its promotion to voter commits: the
/// lag that is allowed when the promotion starts, plus the entries proposed while it is in
/// progress.
const LAG_MAX: u64 = 64 + 64;

/// All shards' replicas. Clones share them.
#[derive(Clone)]
pub(crate) struct Replicas {
    shards: Arc<Mutex<BTreeMap<ShardId, ReplicaHistory>>>,
    /// The node that most recently started receiving a snapshot for an empty replica.
    fed: watch::Sender<Option<NodeId>>,
    context: RunContext,
}

/// The replica history of one shard.
#[derive(Clone, Default)]
struct ReplicaHistory {
    /// Every version of the shard's metadata record that appeared in any node's image.
    records: BTreeMap<MetadataVersion, ShardRecord>,
    /// The node of every replica that ever existed.
    places: BTreeMap<ReplicaId, NodeId>,
    /// The replica whose data each node has.
    residents: BTreeMap<NodeId, ReplicaId>,
    /// The replicas whose data was deleted.
    evicted: BTreeSet<ReplicaId>,
    /// The number of entries that each replica has on disk.
    reached: BTreeMap<ReplicaId, u64>,
    /// The replicas that were ever voters.
    voters: BTreeSet<ReplicaId>,
    /// The last committed membership.
    members: Option<Members>,
}

impl Replicas {
    pub(crate) fn new(context: RunContext) -> Self {
        Self { shards: Arc::default(), fed: watch::Sender::new(None), context }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ShardId, ReplicaHistory>> {
        self.shards.lock()
    }

    /// Continues from the history of another cluster.
    pub(crate) fn copy_from(&self, original: &Self) {
        *self.lock() = original.lock().clone();
    }

    /// Records an image that a node has published.
    pub(crate) fn shown(&self, image: &Image) -> Result<(), String> {
        let mut shards = self.lock();
        for (shard, record) in &image.shards {
            let lives = shards.entry(*shard).or_default();
            let is_done = lives.shown(image.version, record);
            if is_done.map_err(|what| format!("shard {shard}: {what}"))? {
                let event = format_args!("shard {shard} has moved to {:?}", record.replicas);
                self.context.count(Event::MoveDone, event);
            }
        }
        Ok(())
    }

    /// The newest metadata record of the shard that any node has published.
    pub(crate) fn record(&self, shard: ShardId) -> Option<ShardRecord> {
        let shards = self.lock();
        shards.get(&shard)?.records.values().next_back().cloned()
    }

    /// The last committed membership.
    pub(crate) fn members(&self, shard: ShardId) -> Option<Members> {
        self.lock().get(&shard)?.members.clone()
    }

    /// Records a membership change in the log.
    pub(crate) fn changed(
        &self,
        shard: ShardId,
        id: EntryId,
        before: Option<&Members>,
        after: &Members,
    ) -> Result<(), String> {
        let mut shards = self.lock();
        let lives = shards.entry(shard).or_default();
        let checked = lives.changed(id, before, after);
        checked.map_err(|what| format!("shard {shard} at {id}: {what}"))?;
        let Some(before) = before else { return Ok(()) };
        for voter in after.new_voters(before) {
            if lives.voters.insert(voter) {
                let event = format_args!("shard {shard} has a new voter {voter}");
                self.context.count(Event::ReplicaAdded, event);
            }
        }
        for lost in after.lost(before) {
            let event = format_args!("shard {shard} removed replica {lost}");
            self.context.count(Event::ReplicaRemoved, event);
        }
        Ok(())
    }

    /// Checks a replica that was elected leader and whose entries continue the log.
    pub(crate) fn check_leader(
        &self,
        shard: ShardId,
        leader: ReplicaId,
        id: EntryId,
    ) -> Result<(), String> {
        let checked = self.lock().get(&shard).map_or(Ok(()), |lives| lives.check_leader(leader));
        checked.map_err(|what| format!("shard {shard} at {id}: {what}"))
    }

    /// Records that a replica is opened on a node, for the first time or again.
    pub(crate) fn opens(
        &self,
        shard: ShardId,
        replica: ReplicaId,
        node: NodeId,
    ) -> Result<(), String> {
        let mut shards = self.lock();
        let lives = shards.entry(shard).or_default();
        let was_held = lives.evicted.iter().any(|former| lives.places.get(former) == Some(&node));
        let begins = lives.opens(replica, node);
        if begins.map_err(|what| format!("shard {shard}: {what}"))? && was_held {
            let event = format_args!("shard {shard} is on node {node} again, as {replica}");
            self.context.count(Event::ReplicaReplaced, event);
        }
        Ok(())
    }

    /// Records that a node is about to delete its data of a shard, unless the data belongs to the
    /// replica `keeps`. Returns the replica whose data is deleted.
    pub(crate) fn evicts(
        &self,
        shard: ShardId,
        node: NodeId,
        keeps: Option<ReplicaId>,
    ) -> Result<Option<ReplicaId>, String> {
        let mut shards = self.lock();
        let lives = shards.entry(shard).or_default();
        let Some(resident) = lives.residents.get(&node).copied() else { return Ok(None) };
        if keeps == Some(resident) {
            return Ok(None);
        }
        if lives.members.as_ref().is_some_and(|members| members.votes(resident)) {
            return Err(format!("shard {shard}: node {node} deletes the data of voter {resident}"));
        }
        lives.residents.remove(&node);
        lives.evicted.insert(resident);
        Ok(Some(resident))
    }

    /// Records that an empty replica starts receiving a snapshot.
    pub(crate) fn is_receiving_snapshot(&self, node: NodeId) {
        self.fed.send_replace(Some(node));
    }

    /// Subscribes to the nodes on which an empty replica starts receiving a snapshot.
    pub(crate) fn fed(&self) -> watch::Receiver<Option<NodeId>> {
        self.fed.subscribe()
    }

    /// Records the number of entries that a replica has on disk.
    pub(crate) fn reached(&self, shard: ShardId, replica: ReplicaId, entries: u64) {
        let mut shards = self.lock();
        let reached = shards.entry(shard).or_default().reached.entry(replica).or_default();
        *reached = entries.max(*reached);
    }
}

impl ReplicaHistory {
    /// Records a version of the shard's record. Returns whether it completes a move.
    fn shown(&mut self, version: MetadataVersion, record: &ShardRecord) -> Result<bool, String> {
        if let Some(known) = self.records.get(&version) {
            return if known == record {
                Ok(false)
            } else {
                Err(format!(
                    "two different records at metadata version {version}: {known:?} and {record:?}"
                ))
            };
        }
        let mut nodes = BTreeSet::new();
        for (replica, node) in record.replicas.iter().chain(&record.leaving) {
            if !nodes.insert(*node) {
                return Err(format!("two replicas on node {node}: {record:?}"));
            }
            self.lives_on(*replica, *node)?;
        }
        let before = self.records.range(..version).next_back();
        let is_done = before.is_some_and(|(_, before)| before.is_moving()) && !record.is_moving();
        self.records.insert(version, record.clone());
        Ok(is_done && self.records.keys().next_back() == Some(&version))
    }

    /// Checks that a replica id always stays on the same node.
    fn lives_on(&mut self, replica: ReplicaId, node: NodeId) -> Result<(), String> {
        match *self.places.entry(replica).or_insert(node) {
            known if known == node => Ok(()),
            known => Err(format!("replica {replica} is on node {known} and on node {node}")),
        }
    }

    fn changed(
        &mut self,
        id: EntryId,
        before: Option<&Members>,
        after: &Members,
    ) -> Result<(), String> {
        after.check()?;
        for (replica, node) in after.places() {
            self.lives_on(replica, node)?;
            if self.evicted.contains(&replica) && after.votes(replica) {
                return Err(format!(
                    "replica {replica} is a voter, but its data was deleted: {after:?}"
                ));
            }
            // Check that a new member is listed in the shard's metadata record. It is safe to use
            // the newest record: an outgoing replica stays in the record until the move has
            // completed, and by then no entry that adds this replica is in flight.
            let record = self.records.values().next_back();
            let is_named = record.is_none_or(|it| it.replica_on(node) == Some(replica));
            if !is_named && before.is_some_and(|before| !before.has(replica)) {
                return Err(format!(
                    "replica {replica} joins, but the metadata record does not list it: {record:?}"
                ));
            }
        }
        if let Some(before) = before {
            after.check_follows(before)?;
            for voter in after.new_voters(before) {
                let reached = self.reached.get(&voter).copied().unwrap_or(0);
                if reached == 0 || reached + LAG_MAX < id.index.get() {
                    return Err(format!(
                        "replica {voter} becomes a voter with only {reached} entries"
                    ));
                }
            }
        } else {
            self.voters.extend(after.places().map(|(replica, _)| replica));
        }
        self.members = Some(after.clone());
        Ok(())
    }

    /// Checks that the leader was a voter at some point. It need not be a voter in the log's last
    /// membership: a replica whose removal is not yet known to be committed may lead in order to
    /// complete that change. Such a leader does not count itself in any quorum (Raft §4.2.2), and
    /// winning the election proves that its log is complete.
    fn check_leader(&self, leader: ReplicaId) -> Result<(), String> {
        let members = &self.members;
        if self.evicted.contains(&leader) {
            return Err(format!(
                "replica {leader} is the leader, but its data was deleted: {members:?}"
            ));
        }
        if members.is_some() && !self.voters.contains(&leader) {
            return Err(format!(
                "replica {leader} is the leader, but was never a voter: {members:?}"
            ));
        }
        Ok(())
    }

    /// Returns whether the replica is new on this node.
    fn opens(&mut self, replica: ReplicaId, node: NodeId) -> Result<bool, String> {
        self.lives_on(replica, node)?;
        if self.evicted.contains(&replica) {
            return Err(format!("replica {replica} is opened, but its data was deleted"));
        }
        match self.residents.insert(node, replica) {
            None => Ok(true),
            Some(resident) if resident == replica => Ok(false),
            Some(resident) => Err(format!(
                "replica {replica} is opened on node {node}, which has the data of replica \
                     {resident}"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use quipu_types::{LogIndex, Term};

    use super::super::members::tests::members;
    use super::*;
    use crate::trace::Trace;

    const SHARD: ShardId = ShardId::new(1);
    const FOURTH: ReplicaId = ReplicaId::new(4);

    fn at(index: u64) -> EntryId {
        EntryId { term: Term::new(1), index: LogIndex::new(index) }
    }

    /// Three voters, and a learner that has all entries.
    fn four() -> Replicas {
        let replicas = Replicas::new(RunContext::new(Trace::silent(), None));
        let three = members(&[&[1, 2, 3]], &[]);
        let followed = members(&[&[1, 2, 3]], &[4]);
        replicas.changed(SHARD, at(0), None, &three).unwrap();
        replicas.changed(SHARD, at(1), Some(&three), &followed).unwrap();
        replicas.opens(SHARD, FOURTH, NodeId::new(4)).unwrap();
        replicas.reached(SHARD, FOURTH, 2);
        replicas
    }

    #[tokio::test]
    async fn a_replica_that_was_never_a_voter_may_not_lead() {
        let replicas = four();
        assert_eq!(replicas.check_leader(SHARD, ReplicaId::new(1), at(2)), Ok(()));
        let refused = replicas.check_leader(SHARD, FOURTH, at(2)).unwrap_err();
        assert!(refused.contains("was never a voter"), "{refused}");
    }

    #[tokio::test]
    async fn a_demoted_voter_may_lead_until_its_data_is_deleted() {
        let replicas = four();
        let steps = [
            members(&[&[1, 2, 3]], &[4]),
            members(&[&[1, 2, 3], &[1, 2, 3, 4]], &[]),
            members(&[&[1, 2, 3, 4]], &[]),
            members(&[&[1, 2, 3, 4], &[1, 2, 3]], &[]),
            members(&[&[1, 2, 3]], &[]),
        ];
        for (index, step) in (2..).zip(steps.windows(2)) {
            replicas.changed(SHARD, at(index), Some(&step[0]), &step[1]).unwrap();
        }
        assert_eq!(replicas.check_leader(SHARD, FOURTH, at(6)), Ok(()));
        replicas.evicts(SHARD, NodeId::new(4), None).unwrap();
        let refused = replicas.check_leader(SHARD, FOURTH, at(7)).unwrap_err();
        assert!(refused.contains("data was deleted"), "{refused}");
    }
}
