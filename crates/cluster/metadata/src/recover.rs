//! Rewrites the metadata so that the surviving nodes can continue after a majority of the cluster
//! is permanently lost.
//!
//! Every shard is reduced to one replica: its most up-to-date surviving replica. A shard with no
//! surviving replica restarts empty. The cluster gets a new id, so if a lost node does return, it
//! is rejected and can neither vote nor reintroduce old data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quipu_consensus::{AppliedState, OfflineError, OfflineLog, StateMachine, StateMachineError};
use quipu_types::schema::NUMBER_MAX;
use quipu_types::{ClusterId, EntryId, MetadataVersion, NodeId, ReplicaId, ShardId};

use crate::erasures::trims::Trims;
use crate::image::{Image, PlannedMoves, ShardRecord, TopicRecord};
use crate::replica::MetadataStateMachine;
use crate::schemas::SCHEMAS_SKIPPED;
use crate::state_machine::State;

/// The number of replica ids to skip, because the lost nodes may have allocated ids
/// without any survivor knowing.
const REPLICAS_SKIPPED: u64 = 1 << 20;

/// The recovery plan: which nodes continue, with which replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovery {
    /// The new cluster id.
    pub cluster: ClusterId,
    /// The surviving nodes, in order.
    pub survivors: Vec<NodeId>,
    /// The most recent surviving replica of each shard.
    pub holders: BTreeMap<ShardId, (ReplicaId, NodeId)>,
}

impl Recovery {
    /// Whether the metadata lists this replica for the shard.
    #[must_use]
    pub fn is_replica(image: &Image, shard: ShardId, replica: (ReplicaId, NodeId)) -> bool {
        let Some(record) = image.shards.get(&shard) else { return false };
        record.replicas.contains(&replica) || record.leaving.contains(&replica)
    }

    /// Returns the metadata that the survivors continue with.
    #[must_use]
    pub fn apply(&self, state: &State, version: MetadataVersion) -> State {
        let mut next = state.clone();
        next.next_replica = next.next_replica.saturating_add(REPLICAS_SKIPPED);

        let image = &mut next.image;
        image.cluster = self.cluster;
        image.version = version;
        image.planned = PlannedMoves::default();
        image.invited.clear();
        // A partition that has lost records uses their offsets again.
        Arc::make_mut(&mut image.erasures).trims = Trims::default();
        // Without its tokens, the cluster deletes no object until `quipu archive claim`. The
        // archive may have the only copy of a lost partition or topic.
        if let Some(archive) = &mut image.archive {
            Arc::make_mut(archive).tokens.clear();
        }

        let registry = Arc::make_mut(&mut image.schemas);
        registry.last_id = registry.last_id.saturating_add(SCHEMAS_SKIPPED).min(NUMBER_MAX);

        let survives = |node: &NodeId| self.survivors.contains(node);
        let lost = image.nodes.iter().filter(|(node, _)| !survives(node));
        image.removed.extend(lost.map(|(node, record)| (*node, record.directory)));
        image.nodes.retain(|node, _| survives(node));
        image.kafka.retain(|node, _| survives(node));
        image.founders =
            image.nodes.iter().map(|(node, record)| (*node, record.directory)).collect();

        let mut emptied_shards = BTreeSet::new();
        let new_hosts = self.survivors.iter().cycle();
        for ((shard, record), new_host) in image.shards.iter_mut().zip(new_hosts) {
            *record = match self.holders.get(shard) {
                Some(holder) => ShardRecord {
                    initial_replicas: Vec::new(),
                    ..ShardRecord::new(vec![*holder], 1)
                },
                None => {
                    emptied_shards.insert(*shard);
                    let replica = ReplicaId::new(next.next_replica);
                    next.next_replica += 1;
                    ShardRecord::new(vec![(replica, *new_host)], 1)
                }
            };
        }

        let topics: Vec<Arc<TopicRecord>> = image.topics.values().cloned().collect();
        for topic in &topics {
            let recovered = with_single_replica(topic, &emptied_shards);
            image.insert_topic(Arc::new(recovered));
        }
        next
    }
}

/// Returns the topic with a replication factor of one and no partition moves in progress.
fn with_single_replica(topic: &TopicRecord, emptied_shards: &BTreeSet<ShardId>) -> TopicRecord {
    let mut arrived = topic.arrived.clone();
    // A partition that restarts empty was not placed by any move.
    for (partition, _) in topic.placed().filter(|(_, shard)| emptied_shards.contains(shard)) {
        arrived.remove(&partition.index);
    }
    TopicRecord { moves: BTreeMap::new(), arrived, ..topic.with_replication(1) }
}

impl MetadataStateMachine {
    /// Applies all entries in a stopped node's log after its last checkpoint, whether committed or
    /// not, and returns the id of the last entry. Writes nothing. Blocks.
    ///
    /// # Errors
    /// When an entry cannot be read or applied.
    pub fn catch_up(&mut self, log: &OfflineLog) -> Result<Option<EntryId>, StateMachineError> {
        let applied = self.applied_state().applied;
        log.entries_after(applied, |id, payload| {
            self.apply(id, payload).map(drop).map_err(CatchUpError)
        })
        .map_err(|CatchUpError(error)| error)?;
        self.end_of_round();
        Ok(log.last().max(applied))
    }

    /// The state as of the last entry applied.
    #[must_use]
    pub const fn state(&self) -> &State {
        &self.state
    }

    /// Replaces the state and makes it durable. Blocks.
    ///
    /// # Errors
    /// Fails if the tables cannot be written. The call should be retried.
    pub fn replace(
        &mut self,
        state: State,
        applied: AppliedState,
    ) -> Result<(), StateMachineError> {
        self.state = state;
        self.checkpoint(applied)
    }
}

impl State {
    /// The whole state as JSON, for inspection.
    #[must_use]
    pub fn to_json(&self) -> Bytes {
        crate::replica::encode_state(self)
    }
}

/// Lets an error of the log and an error of apply leave the same callback.
struct CatchUpError(StateMachineError);

impl From<OfflineError> for CatchUpError {
    fn from(error: OfflineError) -> Self {
        Self(StateMachineError::new(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use quipu_types::{MoveId, PartitionIndex, TopicId, TopicName};

    use super::*;
    use crate::image::tests::node_record;
    use crate::image::{NodeState, PartitionMove};
    use crate::topic_config::{ConfigKey, Setting, TopicConfig};

    #[test]
    fn survivors_continue_with_one_replica_of_everything_and_lost_nodes_are_removed() {
        let node = NodeId::new;
        let shard = ShardId::new;
        let replica = ReplicaId::new;
        let mut state = State::default();
        let image = &mut state.image;
        for id in 1..=3 {
            image.nodes.insert(node(id), node_record(NodeState::Active));
            image.kafka.entry(node(id)).or_default();
        }
        let set = |first: u64| (0..3).map(|at| (replica(first + at), node(at + 1))).collect();
        image.insert_shard(shard(1), ShardRecord::new(set(11), 3));
        image.insert_shard(shard(2), ShardRecord::new(set(21), 3));
        let mut config = TopicConfig::for_replication(3);
        config.set(&Setting::MinInsync(3));
        config.set(&Setting::RetentionBytes(Some(7)));
        let own = [ConfigKey::MinInsync, ConfigKey::RetentionBytes].into();
        let moved = PartitionMove { id: MoveId::new(9), to: shard(2) };
        let first = PartitionIndex::new(0);
        let second = PartitionIndex::new(1);
        image.insert_topic(Arc::new(TopicRecord {
            id: TopicId::from_bytes([1; 16]),
            name: TopicName::new("a").unwrap(),
            partitions: vec![shard(1), shard(2)],
            partitions_first: 2,
            grown_to: Vec::new(),
            replication: 3,
            config,
            own,
            lacks_nodes: false,
            was_compacted: false,
            was_archived: false,
            restoring: None,
            lineage: None,
            moves: [(first, moved)].into(),
            arrived: [(first, MoveId::new(3)), (second, MoveId::new(4))].into(),
            approval: None,
            queues: BTreeMap::new(),
            deleted_queues: Vec::new(),
        }));
        let cluster = ClusterId::from_bytes([2; 16]);
        let holders = [(shard(1), (replica(13), node(3)))].into();
        let recovery = Recovery { cluster, survivors: vec![node(3)], holders };
        let next = recovery.apply(&state, MetadataVersion::new(70));
        let image = &next.image;
        assert_eq!((image.cluster, image.version), (cluster, MetadataVersion::new(70)));
        assert_eq!(image.nodes.keys().copied().collect::<Vec<_>>(), [node(3)]);
        assert_eq!(image.removed.keys().copied().collect::<Vec<_>>(), [node(1), node(2)]);
        assert!(image.kafka.keys().eq(image.nodes.keys()));
        let held = &image.shards[&shard(1)];
        assert_eq!(
            (held.replicas.as_slice(), held.replication_factor),
            (&[(replica(13), node(3))][..], 1)
        );
        assert!(held.initial_replicas.is_empty(), "the Raft group is already initialized");
        let begun = &image.shards[&shard(2)];
        assert!(
            begun.replicas[0].0.get() >= REPLICAS_SKIPPED,
            "the replica id was never used: {begun:?}"
        );
        assert_eq!(begun.initial_replicas, begun.replicas, "the Raft group is initialized again");
        let topic = image.topics.values().next().unwrap();
        assert_eq!((topic.replication, topic.config.min_insync), (1, 1));
        assert_eq!(topic.config.retention_bytes, Some(7), "the topic's explicit settings are kept");
        assert!(!topic.sets(ConfigKey::MinInsync) && topic.moves.is_empty());
        assert_eq!(image.partitions_moving(), 0);
        assert_eq!(topic.arrived, [(first, MoveId::new(3))].into());
        assert!(crate::replica::encode_state(&next).starts_with(b"{"));
    }
}
