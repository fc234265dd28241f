//! Descriptions of the cluster: routing metadata for clients, and an overview for operators.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quipu_consensus::{Consensus, DiskUsage, Full};
use quipu_metadata::{Image, NodeState, TopicRecord};
use quipu_runtime::Deadline;
use quipu_types::health::Problem;
use quipu_types::{
    ClusterId, FormatLevel, LevelRange, LogIndex, MetadataVersion, NodeId, OffsetGaps, PartitionId,
    ShardId, Term, TopicId,
};

use crate::Broker;
use crate::error::RouteError;
use crate::nodes::MoveView;
use crate::topics::{LookupError, YieldBudget};

/// The metadata that a client uses to route requests.
#[derive(Clone, Debug)]
pub struct ClusterMetadata {
    pub cluster: ClusterId,
    /// The leader of the metadata group, when known.
    pub controller: Option<NodeId>,
    /// Every node, by id.
    pub nodes: Vec<NodeView>,
    /// The requested topics in request order: first those requested by name, then those requested
    /// by id.
    pub topics: Vec<Result<TopicView, TopicMissing>>,
    /// Increases with every metadata change.
    pub version: MetadataVersion,
    /// Whether this node was removed, or is cut off from the majority.
    pub is_isolated: bool,
}

/// One node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeView {
    /// Its id.
    pub node: NodeId,
    /// The `host:port` that clients connect to.
    pub address: String,
    /// Its failure domain.
    pub rack: String,
    /// Whether the node is alive, as seen from this node.
    pub is_alive: bool,
    /// Its release.
    pub version: String,
    /// The format levels it reads and writes, as of its last start.
    pub levels: LevelRange,
    /// Its lifecycle state.
    pub state: NodeState,
}

/// One topic with its leaders.
#[derive(Clone, Debug)]
pub struct TopicView {
    pub topic: Arc<TopicRecord>,
    /// The topic's partitions, ordered by index.
    pub partitions: Vec<PartitionView>,
}

/// One partition with its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionView {
    /// The shard that hosts the partition.
    pub shard: ShardId,
    /// The leader, or `None` during an election.
    pub leader: Option<NodeId>,
    /// The nodes that hold the replicas, with the preferred leader first.
    pub replicas: Vec<NodeId>,
}

/// A requested topic that was not found.
#[derive(Clone, Debug)]
pub enum TopicMissing {
    /// Requested by name.
    Name {
        /// The requested name.
        name: String,
        /// The reason.
        error: LookupError,
    },
    /// Requested by id.
    Id {
        /// The requested id.
        topic: TopicId,
        /// The reason.
        error: RouteError,
    },
}

/// Selects the topics for which a client requests metadata.
#[derive(Clone, Debug, Default)]
pub struct TopicFilter {
    /// Topics with these names.
    pub names: Vec<String>,
    /// Topics with these ids.
    pub ids: Vec<TopicId>,
    /// Selects every topic, regardless of the other fields.
    pub is_all: bool,
}

/// An overview of the cluster for operators.
#[derive(Clone, Debug)]
pub struct ClusterDescription {
    pub cluster: ClusterId,
    /// The node that produced this description.
    pub answering: NodeId,
    /// Whether that node was removed, or is cut off from the majority.
    pub is_isolated: bool,
    /// The time of the last complete backup, in milliseconds since 1970.
    pub last_backup_ms: Option<i64>,
    /// The leader of the metadata group, if that group has a leader and a majority.
    pub controller: Option<NodeId>,
    /// Every node, by id.
    pub nodes: Vec<NodeView>,
    /// Every shard, by id; the metadata group is number 0.
    pub shards: Vec<ShardView>,
    /// Number of topics.
    pub topics: usize,
    /// Number of partitions.
    pub partitions: usize,
    /// All current problems.
    pub problems: Vec<Problem>,
    /// Replica moves that are planned but not yet started.
    pub planned: Vec<MoveView>,
    /// Nodes that were removed.
    pub removed: Vec<NodeId>,
    /// The format level the cluster is finalized at.
    pub level: FormatLevel,
    /// The responding node's clock, in milliseconds since 1970.
    pub wall_ms: i64,
    /// The time by the clocks of most nodes, in milliseconds since 1970.
    pub time_ms: i64,
    /// The number of certificates in the responding node's revocation lists, if it uses TLS.
    pub revoked_certificates: Option<u64>,
    /// The addresses that the responding node advertises to Kafka clients, by listener.
    pub kafka_addresses: BTreeMap<String, String>,
    /// The reason why the responding node rejects writes, if it does.
    pub full: Option<Full>,
    /// The disk of the responding node's data directory.
    pub data_disk: Option<DiskUsage>,
    /// The disk of its journal, if that has its own.
    pub journal_disk: Option<DiskUsage>,
    /// Bytes that clients produced to and fetched from the responding node.
    pub traffic: Traffic,
}

/// The bytes of batches that were produced and fetched since the node started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Traffic {
    /// Bytes acknowledged, excluding duplicates.
    pub bytes_in: u64,
    /// Bytes fetched.
    pub bytes_out: u64,
    /// When the counters started, in milliseconds since 1970.
    pub since_ms: i64,
}

/// An overview of one shard for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardView {
    /// Its id.
    pub shard: ShardId,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The newest term that this node has seen.
    pub term: Term,
    /// The nodes that hold the replicas, with the preferred leader first.
    pub replicas: Vec<NodeId>,
    /// The committed index of this node's replica.
    pub committed: Option<LogIndex>,
    /// The applied index of this node's replica.
    pub applied: Option<LogIndex>,
    /// Number of partitions that it hosts.
    pub partitions: usize,
    /// Nodes whose replicas will be removed once the nodes in `replicas` have taken over.
    pub leaving: Vec<NodeId>,
    /// Nodes whose replicas count towards the quorum. Empty if unknown.
    pub voters: Vec<NodeId>,
    /// Whether it holds no partitions, consumer groups or metadata.
    pub is_empty: bool,
}

impl Broker {
    /// Returns the nodes, and the leaders of the requested topics.
    ///
    /// If a topic is unknown to this node, the controller is queried before the topic is reported
    /// as missing.
    pub(crate) async fn cluster_metadata(
        &self,
        filter: &TopicFilter,
        deadline: Deadline,
    ) -> ClusterMetadata {
        let mut topics = Vec::new();
        let mut budget = YieldBudget::default();
        if filter.is_all {
            let image = self.image();
            for topic in image.listed_topics() {
                budget.consume(topic.partitions.len()).await;
                topics.push(Ok(self.topic_view(&image, topic)));
            }
        } else {
            let results =
                self.topics_named(filter.names.iter().map(String::as_str), deadline).await;
            for (name, result) in filter.names.iter().zip(results) {
                topics.push(match result {
                    Ok(topic) => {
                        budget.consume(topic.partitions.len()).await;
                        Ok(self.topic_view(&self.image(), &topic))
                    }
                    Err(error) => Err(TopicMissing::Name { name: name.clone(), error }),
                });
            }

            let known = self.node.image_with_topics(filter.ids.iter().copied(), deadline).await;
            for id in &filter.ids {
                topics.push(match known.image.topic_by_id(id) {
                    Some(record) => {
                        budget.consume(record.partitions.len()).await;
                        Ok(self.topic_view(&known.image, record))
                    }
                    None => {
                        Err(TopicMissing::Id { topic: *id, error: known.missing_topic_error(*id) })
                    }
                });
            }
        }

        let image = self.image();
        ClusterMetadata {
            cluster: image.cluster,
            controller: self.node.leader_for_clients(ShardId::METADATA),
            nodes: self.node_views(&image, Consensus::is_up),
            topics,
            version: image.version,
            is_isolated: self.check_isolation(&image).is_err()
                || self.node.consensus.is_disk_hung(),
        }
    }

    /// Waits briefly for the elections of the shards in `metadata`, and updates its leaders and
    /// nodes.
    pub async fn wait_for_leaders(&self, metadata: &mut ClusterMetadata) {
        let partitions = metadata.topics.iter().flatten().flat_map(|topic| &topic.partitions);
        let shards: BTreeSet<ShardId> = partitions.map(|partition| partition.shard).collect();
        self.node.wait_for_leaders(&shards).await;

        let leaders: BTreeMap<_, _> =
            shards.into_iter().map(|shard| (shard, self.node.leader_for_clients(shard))).collect();
        for partition in
            metadata.topics.iter_mut().flatten().flat_map(|topic| &mut topic.partitions)
        {
            partition.leader = leaders[&partition.shard];
        }

        metadata.controller = self.node.leader_for_clients(ShardId::METADATA);
        metadata.nodes = self.node_views(&self.image(), Consensus::is_up);
    }

    /// The followers that lag according to their leaders.
    #[must_use]
    pub fn lagging_replicas(&self) -> BTreeSet<(ShardId, NodeId)> {
        self.node.consensus.lagging_replicas()
    }

    /// Describes the cluster, excluding its topics.
    #[must_use]
    pub(crate) fn describe_cluster(&self) -> ClusterDescription {
        let image = self.image();
        let data_shards = image.shards.keys().filter(|shard| **shard != ShardId::METADATA).copied();
        let shards = std::iter::once(ShardId::METADATA).chain(data_shards);
        let (bytes_in, bytes_out) = self.node.metrics.bytes();
        let health = self.health_snapshot(&image);
        ClusterDescription {
            cluster: image.cluster,
            answering: self.node.id,
            is_isolated: health.isolation.is_some(),
            last_backup_ms: image.last_backup_ms,
            controller: self.controller(),
            nodes: self.node_views(&image, Consensus::is_alive),
            shards: shards.map(|shard| self.shard_view(&image, shard)).collect(),
            topics: image.listed_topics().count(),
            partitions: image.listed_topics().map(|topic| topic.partitions.len()).sum(),
            problems: health.problems(),
            planned: self.planned_moves(),
            removed: image.removed.keys().copied().collect(),
            level: image.level,
            wall_ms: self.node.clock.wall_ms(),
            revoked_certificates: self.revoked_certificates(),
            time_ms: self.node.clock.cluster_ms(),
            kafka_addresses: image.kafka.get(&self.node.id).cloned().unwrap_or_default(),
            full: self.node.consensus.disk().full(),
            data_disk: self.node.consensus.disk().data_usage(),
            journal_disk: self.node.consensus.disk().journal_usage(),
            traffic: Traffic { bytes_in, bytes_out, since_ms: self.inner.counting_since_ms },
        }
    }

    /// The leader of the metadata group, if this node can reach it and a majority of the voters.
    /// A leader without a majority does not step down, but cannot decide anything.
    pub(crate) fn controller(&self) -> Option<NodeId> {
        let consensus = &self.node.consensus;
        let has_majority =
            consensus.group(ShardId::METADATA).is_none_or(|group| consensus.has_majority(&group));
        if has_majority { self.node.leader_of(ShardId::METADATA) } else { None }
    }

    /// A topic with its leaders.
    pub(crate) fn topic_view(&self, image: &Image, topic: &Arc<TopicRecord>) -> TopicView {
        let partitions = topic.placed().map(|(_, shard)| PartitionView {
            shard,
            leader: self.node.leader_for_clients(shard),
            replicas: image.replica_nodes(shard),
        });
        TopicView { topic: Arc::clone(topic), partitions: partitions.collect() }
    }

    /// For each partition of a topic, its move to another shard or the move of its shard's replicas,
    /// if one is in progress.
    #[must_use]
    pub fn moves_of(&self, topic: &TopicRecord) -> Vec<Option<MoveView>> {
        let image = self.image();
        let moves = topic.placed().map(|(partition, shard)| {
            let record = image.shards.get(&shard)?;
            let to = match topic.moves.get(&partition.index) {
                Some(partition_move) => image.replica_nodes(partition_move.to),
                None if record.is_moving() => image.replica_nodes(shard),
                None => return None,
            };
            Some(MoveView { shard, from: record.voter_nodes().collect(), to })
        });
        moves.collect()
    }

    /// The offset gaps of a partition. There are none if this node has no replica.
    pub(crate) fn local_gaps(&self, partition: PartitionId, shard: ShardId) -> OffsetGaps {
        let handle = self.node.shards.get(shard).and_then(|shard| shard.partition(partition));
        handle.map(|handle| handle.gaps()).unwrap_or_default()
    }

    /// The bounds and the size of a partition as this node's replica knows them.
    pub(crate) fn local_bounds_and_size(
        &self,
        partition: PartitionId,
        shard: ShardId,
    ) -> Option<(quipu_types::Progress, u64)> {
        let handle = self.node.shards.get(shard)?.partition(partition)?;
        Some((handle.progress(), handle.size_bytes()))
    }

    /// Describes all nodes, and decides their liveness with `is_alive`. Metadata for clients counts
    /// every node that runs. A description for operators counts only the nodes that this node
    /// reaches, which reveals broken links.
    fn node_views(&self, image: &Image, is_alive: fn(&Consensus, NodeId) -> bool) -> Vec<NodeView> {
        image
            .nodes
            .iter()
            .map(|(node, record)| NodeView {
                node: *node,
                address: record.address_client.clone(),
                rack: record.rack.clone(),
                is_alive: is_alive(&self.node.consensus, *node),
                version: record.version.clone(),
                levels: record.levels,
                state: record.state,
            })
            .collect()
    }

    fn shard_view(&self, image: &Image, shard: ShardId) -> ShardView {
        let group = self.node.consensus.group(shard);
        let own_term = group.as_ref().map(|group| group.status().borrow().term);
        let reported_term = self.node.consensus.leader_hint(shard).map(|hint| hint.term);
        let positions = group.as_ref().map(|group| group.positions()).unwrap_or_default();

        let mut replicas = image.replica_nodes(shard);
        if replicas.is_empty()
            && let Some(group) = group
        {
            replicas = group.members().into_iter().map(|member| member.node).collect();
        }

        let record = image.shards.get(&shard);
        let leaving = record.into_iter().flat_map(|record| &record.leaving).map(|(_, node)| *node);
        ShardView {
            shard,
            leader: self.node.leader_of(shard),
            term: own_term.max(reported_term).unwrap_or_default(),
            replicas,
            committed: positions.committed.map(|entry| entry.index),
            applied: positions.applied.map(|entry| entry.index),
            partitions: image.partition_count(shard),
            leaving: leaving.collect(),
            voters: self.voters(image, shard),
            is_empty: record.is_some() && image.is_idle(shard),
        }
    }
}
