//! The image: every node's immutable, versioned, shared view of the cluster metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quipu_types::queue::Queues;
use quipu_types::{
    ClusterId, DirectoryId, FormatLevel, MetadataVersion, MoveId, NodeId, Offset, PartitionId,
    PartitionIndex, QueueId, ReplicaId, ShardId, TopicId, TopicName,
};
use serde::{Deserialize, Serialize};

use crate::announcements::Announcements;
use crate::approval::Approval;
use crate::archive::ArchiveRecord;
use crate::audit::AuditHeads;
use crate::erasures::Erasures;
use crate::lineage::Lineage;
use crate::names::Names;
use crate::policy::Policies;
use crate::restoring::Restoring;
use crate::schemas::Registry;
use crate::sorted_map::SortedMap;
use crate::topic_config::{ConfigKey, TopicConfig, majority};

mod internal;
mod node;

pub use node::{KafkaAddresses, NodeRecord, NodeState, Rebuilt};

/// Default replication factor of a topic, if there are enough nodes.
pub(crate) const REPLICATION_DEFAULT: u8 = 3;

/// The cluster metadata as of one entry of the metadata group. An image is never modified, only
/// replaced. Clones share topic and partition data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Image {
    /// The log index of the last entry that changed anything; 0 before the first.
    pub version: MetadataVersion,
    /// The cluster; nil until it is formed.
    pub cluster: ClusterId,
    /// Target number of shard leaders per node, fixed when the cluster was formed.
    pub shards_per_node: u32,
    /// The cluster's finalized format level. It never decreases.
    pub level: FormatLevel,
    /// The nodes that formed the cluster, and the directories they had then.
    pub founders: BTreeMap<NodeId, DirectoryId>,
    /// Every registered node.
    pub nodes: BTreeMap<NodeId, NodeRecord>,
    /// Every data shard; the metadata group itself is not among them.
    pub shards: BTreeMap<ShardId, ShardRecord>,
    /// Removed nodes and their directory ids. The id of a removed node is never reused.
    pub removed: BTreeMap<NodeId, DirectoryId>,
    /// Nodes that are rejected as peers, even while they still have replicas.
    pub expelled: BTreeSet<NodeId>,
    /// The peer addresses, in lower case, at which a removed, idle node joins again. They are those
    /// of the last `Scale`, except where a node has been decommissioned since.
    pub invited: BTreeSet<String>,
    /// Roles, users and tokens.
    pub access: Arc<quipu_access::Directory>,
    /// The registered nodes that have a Kafka port.
    pub kafka: BTreeMap<NodeId, KafkaAddresses>,
    /// The schema registry.
    pub schemas: Arc<Registry>,
    /// Which services publish and handle which event types.
    pub announcements: Arc<Announcements>,
    /// The heads of the audit log's chains.
    pub audit: Arc<AuditHeads>,
    /// The last erasures.
    pub erasures: Arc<Erasures>,
    /// The time of the last complete backup, in milliseconds since 1970.
    pub last_backup_ms: Option<i64>,
    /// The archive, once a controller with `archive.url` has created it.
    pub archive: Option<Arc<ArchiveRecord>>,
    /// Planned replica moves.
    pub planned: PlannedMoves,
    /// The racks whose nodes are preferred as leaders. Empty if there is no preference.
    pub leader_racks: BTreeSet<String>,
    /// The shards that coordinate consumer groups, indexed by *slice*. A slice is one of a fixed
    /// number of hash buckets for group names, and a shard may have several. Empty until shards
    /// exist.
    pub coordinator_shards: Vec<ShardId>,
    /// The settings that topics inherit by name pattern.
    pub policies: Arc<Policies>,
    /// The aliases of topics, and the rule for the names of new topics.
    pub names: Arc<Names>,
    /// Every topic.
    pub topics: SortedMap<TopicName, Arc<TopicRecord>>,
    pub(crate) lookup: Lookup,
}

/// Indexes that are derived from the shards and topics of an image. They are not stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lookup {
    topic_ids: SortedMap<TopicId, Arc<TopicRecord>>,
    /// Partitions by shard; every shard has an entry.
    hosted: BTreeMap<ShardId, Arc<SortedMap<PartitionId, ()>>>,
    /// Incoming partition moves, by target shard.
    arriving: BTreeMap<ShardId, Arc<BTreeMap<PartitionId, PartitionMove>>>,
}

/// Queued replica moves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlannedMoves {
    /// The moves in execution order, at most one per shard.
    pub moves: Vec<ReplicaMove>,
    /// Maximum number of concurrent moves.
    pub at_once: u32,
}

/// The target nodes of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReplicaMove {
    pub shard: ShardId,
    /// The nodes; the first is the preferred leader.
    pub to: Vec<NodeId>,
}

/// A data shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardRecord {
    /// The shard's replicas. The first is the preferred leader.
    pub replicas: Vec<(ReplicaId, NodeId)>,
    /// The number of `replicas`. A move to more or fewer nodes changes it.
    #[serde(rename = "class")]
    pub replication_factor: u8,
    /// Outgoing replicas, which are removed once `replicas` have taken over.
    pub leaving: Vec<(ReplicaId, NodeId)>,
    /// The initial replicas, which may initialize the Raft group. They are kept until the Raft
    /// group is known to be initialized.
    #[serde(rename = "founding")]
    pub initial_replicas: Vec<(ReplicaId, NodeId)>,
    /// The previous replication factor, while it is being changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "class_before")]
    pub previous_replication_factor: Option<u8>,
    /// The last image version before the latest move started. `None` if there has been no move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved_after: Option<MetadataVersion>,
}

impl ShardRecord {
    /// A shard whose Raft group is not initialized yet.
    #[must_use]
    pub fn new(replicas: Vec<(ReplicaId, NodeId)>, replication_factor: u8) -> Self {
        let initial_replicas = replicas.clone();
        Self {
            initial_replicas,
            replicas,
            replication_factor,
            leaving: Vec::new(),
            previous_replication_factor: None,
            moved_after: None,
        }
    }

    /// The shard's replica on a node, even if that replica is outgoing. If the node also has lost
    /// replicas, returns the newest replica.
    #[must_use]
    pub fn replica_on(&self, node: NodeId) -> Option<ReplicaId> {
        self.replicas
            .iter()
            .chain(&self.leaving)
            .filter(|(_, host)| *host == node)
            .map(|(replica, _)| *replica)
            .max()
    }

    /// The replicas that are permanently lost. A replica is lost if the same node has a newer
    /// replica of the shard.
    pub fn lost(&self) -> impl Iterator<Item = (ReplicaId, NodeId)> + '_ {
        self.leaving
            .iter()
            .copied()
            .filter(|(replica, node)| self.replica_on(*node) > Some(*replica))
    }

    /// Whether a node's replica is replacing one that the node lost.
    #[must_use]
    pub fn is_rebuilt_on(&self, node: NodeId) -> bool {
        self.lost().any(|(_, host)| host == node)
    }

    /// The shard's nodes other than `node` whose replicas are intact, that is, not being rebuilt.
    pub fn intact_nodes_without(&self, node: NodeId) -> impl Iterator<Item = NodeId> + '_ {
        self.replicas
            .iter()
            .map(|(_, host)| *host)
            .filter(move |host| *host != node && !self.is_rebuilt_on(*host))
    }

    /// Whether a majority of the replicas is intact without `node`.
    #[must_use]
    pub fn has_majority_without(&self, node: NodeId) -> bool {
        2 * self.intact_nodes_without(node).count() > usize::from(self.replication_factor)
    }

    /// The nodes of `replicas`, the preferred leader first.
    #[must_use]
    pub fn nodes(&self) -> Vec<NodeId> {
        self.replicas.iter().map(|(_, node)| *node).collect()
    }

    /// The nodes of the voters, as far as this record shows them. During a move, the voters are
    /// taken to be the replicas from before the move. Those replicas have the lowest ids, because
    /// new replicas always get higher ones.
    pub fn voter_nodes(&self) -> impl Iterator<Item = NodeId> {
        let oldest_first: BTreeSet<(ReplicaId, NodeId)> =
            self.replicas.iter().chain(&self.leaving).copied().collect();
        let voter_count =
            usize::from(self.previous_replication_factor.unwrap_or(self.replication_factor));
        oldest_first.into_iter().take(voter_count).map(|(_, node)| node)
    }

    /// Whether the predicate holds for a majority of [`Self::voter_nodes`]. If such a majority is
    /// not alive, no leader can be elected and no move can progress.
    #[must_use]
    pub fn has_majority_on(&self, predicate: impl Fn(NodeId) -> bool) -> bool {
        let voter_count =
            usize::from(self.previous_replication_factor.unwrap_or(self.replication_factor));
        2 * self.voter_nodes().filter(|node| predicate(*node)).count() > voter_count
    }

    /// Whether a replica move is in progress.
    #[must_use]
    pub fn is_moving(&self) -> bool {
        self.previous_replication_factor.is_some() || !self.leaving.is_empty()
    }

    /// The preferred leader.
    #[must_use]
    pub fn preferred(&self) -> Option<(ReplicaId, NodeId)> {
        self.replicas.first().copied()
    }
}

/// An in-progress move of a partition to another shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PartitionMove {
    /// The unique id of the move.
    pub id: MoveId,
    /// The target shard.
    pub to: ShardId,
}

/// A topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicRecord {
    /// The topic id. A topic recreated under the same name gets a new id.
    pub id: TopicId,
    pub name: TopicName,
    /// The shard of each partition, by index.
    pub partitions: Vec<ShardId>,
    /// The partition count at creation; partitions beyond it were added later.
    pub partitions_first: u32,
    /// The partition count after each addition of partitions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub grown_to: Vec<u32>,
    /// The replication factor.
    pub replication: u8,
    /// Whether the factor is below three only because the cluster had too few nodes. If so, the
    /// controller raises it when there are enough.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_nodes: bool,
    /// The topic's settings, excluding those that it inherits from policies.
    pub config: TopicConfig,
    /// The keys that the topic sets explicitly.
    pub own: BTreeSet<ConfigKey>,
    /// Whether the topic is or ever was compacted. If so, its replicas may differ in which
    /// superseded records they still contain.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_compacted: bool,
    /// Whether the topic is or ever was archived. It excludes `was_compacted`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_archived: bool,
    /// Partition moves in progress.
    #[serde(default, with = "crate::pairs", skip_serializing_if = "BTreeMap::is_empty")]
    pub moves: BTreeMap<PartitionIndex, PartitionMove>,
    /// For each partition that was moved, the move that placed it on its current shard.
    #[serde(default, with = "crate::pairs", skip_serializing_if = "BTreeMap::is_empty")]
    pub arrived: BTreeMap<PartitionIndex, MoveId>,
    /// Set if the topic needed a change ticket when it was created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approval: Option<Arc<Approval>>,
    /// The queues, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub queues: Queues,
    /// The names of the last deleted queues, oldest first. A service does not create them again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deleted_queues: Vec<String>,
    /// Set until the topic's restore has finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restoring: Option<Arc<Restoring>>,
    /// Set if the topic came from a backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lineage: Option<Arc<Lineage>>,
}

impl TopicRecord {
    /// Each partition count that the topic has had, in ascending order.
    #[must_use]
    pub fn partition_counts(&self) -> Vec<u32> {
        std::iter::once(self.partitions_first).chain(self.grown_to.iter().copied()).collect()
    }

    /// Every partition with its shard, by index.
    pub fn placed(&self) -> impl Iterator<Item = (PartitionId, ShardId)> + '_ {
        (0..)
            .zip(&self.partitions)
            .map(|(index, shard)| (PartitionId::new(self.id, PartitionIndex::new(index)), *shard))
    }

    /// The topic's queues, each with the offset at which it starts in a partition.
    #[must_use]
    pub fn queue_starts(&self, partition: PartitionIndex) -> Vec<(QueueId, Offset)> {
        self.queues.values().map(|queue| (queue.id, queue.start(partition))).collect()
    }

    /// Returns the topic with a different replication factor. The topic's explicit settings are
    /// kept, except that `min-insync` is reset if it is invalid for the new factor.
    pub(crate) fn with_replication(&self, replication: u8) -> Self {
        let mut own = self.own.clone();
        if !(majority(replication)..=replication).contains(&self.config.min_insync) {
            own.remove(&ConfigKey::MinInsync);
        }
        let config = self.config.with_replication(replication, &own);
        let lacks_nodes = replication < REPLICATION_DEFAULT
            && (self.lacks_nodes || self.replication >= REPLICATION_DEFAULT);
        Self { replication, lacks_nodes, config, own, ..self.clone() }
    }

    /// The partitions that are moving to another shard.
    pub fn moving(&self) -> impl Iterator<Item = (PartitionId, PartitionMove)> + '_ {
        self.moves.iter().map(|(index, moving)| (PartitionId::new(self.id, *index), *moving))
    }
}

impl Image {
    /// The nodes of a shard's replicas, preferred leader first.
    #[must_use]
    pub fn replica_nodes(&self, shard: ShardId) -> Vec<NodeId> {
        self.shards.get(&shard).map(ShardRecord::nodes).unwrap_or_default()
    }

    /// Looks up a topic by name.
    #[must_use]
    pub fn topic(&self, name: &TopicName) -> Option<&Arc<TopicRecord>> {
        self.topics.get(name)
    }

    /// Looks up a topic by id.
    #[must_use]
    pub fn topic_by_id(&self, id: &TopicId) -> Option<&Arc<TopicRecord>> {
        self.lookup.topic_ids.get(id)
    }

    /// The shard that hosts a partition.
    #[must_use]
    pub fn shard_of(&self, partition: PartitionId) -> Option<ShardId> {
        let topic = self.topic_by_id(&partition.topic)?;
        let index = usize::try_from(partition.index.get()).ok()?;
        topic.partitions.get(index).copied()
    }

    /// The partitions a shard hosts, in order, each with its topic.
    pub fn partitions_of(
        &self,
        shard: ShardId,
    ) -> impl Iterator<Item = (PartitionId, &Arc<TopicRecord>)> {
        self.lookup
            .hosted
            .get(&shard)
            .into_iter()
            .flat_map(|hosted| hosted.keys())
            .filter_map(|partition| Some((*partition, self.topic_by_id(&partition.topic)?)))
    }

    /// Like [`Self::partitions_of`], without those that are being restored.
    pub fn served_by(
        &self,
        shard: ShardId,
    ) -> impl Iterator<Item = (PartitionId, &Arc<TopicRecord>)> {
        self.partitions_of(shard).filter(|(_, topic)| topic.restoring.is_none())
    }

    /// The partitions that are moving to a shard, in order.
    pub fn arriving_at(
        &self,
        shard: ShardId,
    ) -> impl Iterator<Item = (PartitionId, PartitionMove)> + '_ {
        self.lookup
            .arriving
            .get(&shard)
            .into_iter()
            .flat_map(|arriving| arriving.iter())
            .map(|(partition, moving)| (*partition, *moving))
    }

    /// The number of partition moves in progress.
    #[must_use]
    pub fn partitions_moving(&self) -> usize {
        self.lookup.arriving.values().map(|arriving| arriving.len()).sum()
    }

    /// The partition's move in progress, if any.
    #[must_use]
    pub fn move_of(&self, partition: PartitionId) -> Option<PartitionMove> {
        self.topic_by_id(&partition.topic)?.moves.get(&partition.index).copied()
    }

    /// How many partitions a shard hosts.
    #[must_use]
    pub fn partition_count(&self, shard: ShardId) -> usize {
        self.lookup.hosted.get(&shard).map_or(0, |hosted| hosted.len())
    }

    /// How many partitions there are.
    #[must_use]
    pub fn partitions_total(&self) -> usize {
        self.lookup.hosted.values().map(|hosted| hosted.len()).sum()
    }

    /// The shard that hosts a consumer group; `None` while the cluster is forming. The result for a
    /// name never changes, because slices are fixed when the first shards are created.
    #[must_use]
    pub fn coordinator_shard(&self, group: &str) -> Option<ShardId> {
        let count = u32::try_from(self.coordinator_shards.len()).ok().filter(|count| *count > 0)?;
        let slice = crc32c::crc32c(group.as_bytes()) % count;
        self.coordinator_shards.get(usize::try_from(slice).ok()?).copied()
    }

    /// The shards that have a replication factor.
    pub fn shards_with_factor(
        &self,
        replication_factor: u8,
    ) -> impl Iterator<Item = (ShardId, &ShardRecord)> {
        self.shards
            .iter()
            .filter(move |(_, shard)| shard.replication_factor == replication_factor)
            .map(|(id, shard)| (*id, shard))
    }

    /// The default replication factor: three, or the number of nodes if there are fewer.
    #[must_use]
    pub fn default_replication(&self) -> u8 {
        // Count founders that have not registered yet, but not nodes that are being decommissioned.
        let nodes = self.hosts().count() + self.pending_founders();
        u8::try_from(nodes).map_or(REPLICATION_DEFAULT, |nodes| nodes.min(REPLICATION_DEFAULT))
    }

    /// Whether the cluster has been formed.
    #[must_use]
    pub fn is_formed(&self) -> bool {
        self.cluster != ClusterId::default()
    }

    /// Whether a node was removed or expelled, and so may never take part again.
    #[must_use]
    pub fn is_shut_out(&self, node: NodeId) -> bool {
        self.removed.contains_key(&node) || self.expelled.contains(&node)
    }

    /// Nodes that may hold replicas.
    pub fn hosts(&self) -> impl Iterator<Item = (NodeId, &NodeRecord)> {
        self.nodes
            .iter()
            .filter(|(_, record)| record.state.may_host())
            .map(|(node, record)| (*node, record))
    }

    /// Whether a node is in one of the leader racks.
    pub(crate) fn is_in_leader_rack(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|record| self.leader_racks.contains(&record.rack))
    }

    /// Moves the nodes of the leader racks to the front, and otherwise keeps the order.
    pub(crate) fn prefer_leader_racks(&self, nodes: &mut [NodeId]) {
        nodes.sort_by_key(|node| !self.is_in_leader_rack(*node));
    }

    /// The number of shards with a replication factor that the cluster lacks for its size.
    pub(crate) fn shard_deficit(&self, replication_factor: u8) -> usize {
        let per_node = usize::try_from(self.shards_per_node).unwrap_or(usize::MAX);
        let wanted = per_node.saturating_mul(self.hosts().count());
        wanted.saturating_sub(self.shards_with_factor(replication_factor).count())
    }

    /// The shards that have a replica on a node, including outgoing replicas.
    pub fn shards_on(&self, node: NodeId) -> impl Iterator<Item = (ShardId, &ShardRecord)> {
        self.shards
            .iter()
            .filter(move |(_, shard)| shard.replica_on(node).is_some())
            .map(|(id, shard)| (*id, shard))
    }

    /// The shards on a node that are not idle, and therefore need a majority.
    pub fn used_shards_on(&self, node: NodeId) -> impl Iterator<Item = ShardId> {
        self.shards_on(node).map(|(shard, _)| shard).filter(|shard| !self.is_idle(*shard))
    }

    /// A node's replica id in the metadata group; `None` if the node has not registered.
    #[must_use]
    pub fn metadata_replica(&self, node: NodeId) -> Option<ReplicaId> {
        let record = self.nodes.get(&node)?;
        Some(record.rebuilt.map_or_else(|| ReplicaId::new(node.get()), |rebuilt| rebuilt.replica))
    }

    /// The directory a node must have: as registered, or as it was when the cluster was formed.
    #[must_use]
    pub fn known_directory(&self, node: NodeId) -> Option<DirectoryId> {
        let registered = self.nodes.get(&node).map(|record| record.directory);
        registered.or_else(|| self.founders.get(&node).copied())
    }

    /// Adds a shard without partitions.
    pub fn insert_shard(&mut self, id: ShardId, shard: ShardRecord) {
        self.shards.insert(id, shard);
        self.lookup.hosted.entry(id).or_default();
    }

    /// Whether a shard is empty: it has no partitions, no incoming partitions and no coordinator
    /// slice for consumer groups.
    #[must_use]
    pub fn is_idle(&self, shard: ShardId) -> bool {
        self.partition_count(shard) == 0
            && !self.lookup.arriving.contains_key(&shard)
            && !self.coordinator_shards.contains(&shard)
    }

    /// Removes an empty shard.
    pub fn remove_shard(&mut self, id: ShardId) {
        debug_assert!(
            !self.shards.contains_key(&id) || self.is_idle(id),
            "only an empty shard is removed"
        );
        self.shards.remove(&id);
        self.lookup.hosted.remove(&id);
    }

    /// Adds a topic, or replaces the topic with the same name and id. The old record must not have
    /// more partitions than the new one.
    pub fn insert_topic(&mut self, topic: Arc<TopicRecord>) {
        if let Some(before) = self.topics.get(&topic.name).cloned() {
            debug_assert_eq!(before.id, topic.id, "a topic keeps its id");
            debug_assert!(
                before.partitions.len() <= topic.partitions.len(),
                "partitions are only added"
            );
            self.forget_moves(&before);
            // Most changes move no partition, so the per-shard partition maps stay shared with
            // earlier images.
            for ((partition, old_shard), new_shard) in before.placed().zip(&topic.partitions) {
                if old_shard != *new_shard {
                    self.remove_hosted(partition, old_shard);
                }
            }
        }

        for (partition, moving) in topic.moving() {
            Arc::make_mut(self.lookup.arriving.entry(moving.to).or_default())
                .insert(partition, moving);
        }
        for (partition, shard) in topic.placed() {
            let hosted = self.lookup.hosted.entry(shard).or_default();
            if !hosted.contains_key(&partition) {
                Arc::make_mut(hosted).insert(partition, ());
            }
        }

        self.lookup.topic_ids.insert(topic.id, Arc::clone(&topic));
        self.topics.insert(topic.name.clone(), topic);
        debug_assert_eq!(
            self.topics.len(),
            self.lookup.topic_ids.len(),
            "a topic has one name and one id"
        );
    }

    /// Removes a topic with all its partitions.
    pub fn remove_topic(&mut self, name: &TopicName) -> Option<Arc<TopicRecord>> {
        let topic = self.topics.remove(name)?;
        self.lookup.topic_ids.remove(&topic.id);
        debug_assert_eq!(
            self.topics.len(),
            self.lookup.topic_ids.len(),
            "a topic has one name and one id"
        );

        self.forget_moves(&topic);
        for (partition, shard) in topic.placed() {
            self.remove_hosted(partition, shard);
        }
        Some(topic)
    }

    fn remove_hosted(&mut self, partition: PartitionId, shard: ShardId) {
        if let Some(hosted) = self.lookup.hosted.get_mut(&shard) {
            Arc::make_mut(hosted).remove(&partition);
        }
    }

    fn forget_moves(&mut self, topic: &TopicRecord) {
        for (partition, moving) in topic.moving() {
            if let Some(arriving) = self.lookup.arriving.get_mut(&moving.to) {
                Arc::make_mut(arriving).remove(&partition);
                if arriving.is_empty() {
                    self.lookup.arriving.remove(&moving.to);
                }
            }
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use quipu_types::{Incarnation, LevelRange, StartId};

    use super::*;

    /// A node record for tests in which only the state matters.
    pub(crate) fn node_record(state: NodeState) -> NodeRecord {
        NodeRecord {
            address_client: String::new(),
            address_peer: String::new(),
            directory: DirectoryId::default(),
            incarnation: Incarnation::default(),
            start: StartId::default(),
            rack: String::new(),
            version: String::new(),
            levels: LevelRange::default(),
            has_archive: false,
            state,
            rebuilt: None,
        }
    }

    /// Assigns racks to the nodes, in the order of their ids.
    pub(crate) fn set_racks(image: &mut Image, racks: &[&str]) {
        for (record, rack) in image.nodes.values_mut().zip(racks.iter().copied()) {
            rack.clone_into(&mut record.rack);
        }
    }

    pub(crate) fn topic(name: &str, id: u8, shards: &[u32]) -> Arc<TopicRecord> {
        Arc::new(TopicRecord {
            id: TopicId::from_bytes([id; 16]),
            name: TopicName::new(name).expect("valid"),
            partitions: shards.iter().copied().map(ShardId::new).collect(),
            partitions_first: 0,
            grown_to: Vec::new(),
            replication: 3,
            config: TopicConfig::default(),
            own: BTreeSet::new(),
            lacks_nodes: false,
            was_compacted: false,
            was_archived: false,
            restoring: None,
            lineage: None,
            moves: BTreeMap::new(),
            arrived: BTreeMap::new(),
            approval: None,
            queues: BTreeMap::new(),
            deleted_queues: Vec::new(),
        })
    }

    #[test]
    fn a_partition_that_moves_is_found_where_it_comes_from_until_it_has_arrived() {
        let mut image = Image::default();
        image.insert_topic(topic("a", 1, &[1, 1]));
        let partition = PartitionId::new(TopicId::from_bytes([1; 16]), PartitionIndex::new(1));
        let to = PartitionMove { id: MoveId::new(5), to: ShardId::new(2) };
        let mut moving = TopicRecord::clone(&topic("a", 1, &[1, 1]));
        moving.moves.insert(partition.index, to);
        image.insert_topic(Arc::new(moving.clone()));
        assert_eq!(image.arriving_at(to.to).collect::<Vec<_>>(), [(partition, to)]);
        assert_eq!(image.shard_of(partition), Some(ShardId::new(1)));
        moving.moves.clear();
        moving.partitions[1] = to.to;
        image.insert_topic(Arc::new(moving));
        assert_eq!(image.arriving_at(to.to).count(), 0);
        assert_eq!((image.partition_count(ShardId::new(1)), image.partition_count(to.to)), (1, 1));
        assert_eq!(image.partitions_moving(), 0);
    }

    #[test]
    fn partitions_are_found_by_topic_and_by_shard() {
        let mut image = Image::default();
        image.insert_topic(topic("a", 1, &[1, 2, 1]));
        image.insert_topic(topic("b", 2, &[2]));
        let of = |image: &Image, shard| -> Vec<String> {
            let partitions = image.partitions_of(ShardId::new(shard));
            partitions.map(|(id, topic)| format!("{}-{}", topic.name, id.index)).collect()
        };
        assert_eq!(of(&image, 1), ["a-0", "a-2"]);
        assert_eq!(of(&image, 2), ["a-1", "b-0"]);
        assert_eq!(image.partitions_total(), 4);
        let first = PartitionId::new(TopicId::from_bytes([1; 16]), PartitionIndex::new(1));
        assert_eq!(image.shard_of(first), Some(ShardId::new(2)));
        let name = TopicName::new("a").expect("valid");
        let before = image.clone();
        image.insert_topic(topic("a", 1, &[1, 2, 1, 2]));
        assert_eq!(of(&image, 2), ["a-1", "a-3", "b-0"], "one partition was added");
        assert_eq!(image.partitions_total(), 5);
        image.remove_topic(&name);
        assert_eq!(of(&image, 2), ["b-0"]);
        assert_eq!(image.shard_of(first), None);
        assert_eq!(of(&before, 2), ["a-1", "b-0"], "the earlier image is unchanged");
    }
}
