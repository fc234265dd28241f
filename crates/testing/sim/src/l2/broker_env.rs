//! The brokers' environment in a run: the metadata, faulty clocks, and the checker's state.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quipu_kv::{FaultHook, IndexLocation, SimTables};
use quipu_metadata::topic_config::TopicConfig;
use quipu_metadata::{
    Image, Images, Metadata, NodeRecord, NodeState, ShardRecord, TopicRecord, sim,
};
use quipu_runtime::{Clock, Rng};
use quipu_types::record::Codec;
use quipu_types::{
    ClusterId, DirectoryId, Incarnation, LevelRange, MetadataVersion, NodeId, PartitionId,
    PartitionIndex, ShardId, StartId, TopicId, TopicName,
};

use super::checker::Checker;
use super::plan::{PARTITIONS, Plan, TopicPlan};
use super::rules::Rules;
use crate::commands::pick;
use crate::l1::ids::replica_on;
use crate::l1::oracle::Watch;
use crate::l1::run_context::RunContext;

/// The store. It is not among the topics of the plan, which producers and groups use.
pub(super) const STORE: TopicId = TopicId::from_bytes([9; 16]);
/// How often a wall clock advances.
const WALL_TICK: Duration = Duration::from_millis(20);
/// Maximum skew of a machine's clock. Unit: milliseconds.
pub(super) const SKEW_MS: u64 = 300;
/// The delays with which a node learns of a change to the metadata. Unit: milliseconds.
const IMAGE_LAGS_MS: [u64; 4] = [5, 50, 500, 6_000];

/// The brokers' environment of one run, shared by all its parts.
pub(crate) struct BrokerSimEnv {
    pub(super) plan: Plan,
    /// The current metadata. The images of the nodes lag behind it.
    pub(crate) latest: Images,
    lags: Mutex<Rng>,
    indexes: Mutex<BTreeMap<NodeId, SimTables>>,
    checker: Arc<Mutex<Checker>>,
    context: RunContext,
    /// The error of each machine's wall clock.
    walls: Mutex<BTreeMap<NodeId, Wall>>,
}

#[derive(Clone, Copy, Debug)]
struct Wall {
    skew_ms: i64,
    jump_ms: i64,
}

impl BrokerSimEnv {
    pub(super) fn new(plan: Plan, rng: &mut Rng, context: RunContext) -> Arc<Self> {
        let nodes = (1..=plan.cluster.nodes).map(NodeId::new);
        let mut skew = || {
            let drawn = rng.below(2 * SKEW_MS + 1);
            i64::try_from(drawn).expect("the value is small")
                - i64::try_from(SKEW_MS).expect("the value is small")
        };
        let walls = nodes.map(|node| (node, Wall { skew_ms: skew(), jump_ms: 0 })).collect();
        let mut checker = Checker::new(context.clone());
        for (topic, one) in topics(&plan) {
            for index in 0..PARTITIONS {
                let partition = PartitionId::new(topic, PartitionIndex::new(index));
                checker.open(partition, one.age_ms, one.bytes);
            }
        }
        let checker = Arc::new(Mutex::new(checker));
        let (latest, lags) = (Images::default(), Mutex::new(Rng::seeded(plan.seed)));
        let (indexes, walls) = (Mutex::default(), Mutex::new(walls));
        let own = Self { plan, latest, lags, indexes, checker, context, walls };
        sim::publish(&own.latest, &own.image());
        Arc::new(own)
    }

    /// Keeps passing changes of the metadata to a process, after a delay.
    pub(crate) fn replicate_to(
        self: &Arc<Self>,
        metadata: Metadata,
    ) -> impl Future<Output = ()> + Send + 'static {
        let (own, mut changes) = (Arc::clone(self), self.latest.watch());
        async move {
            while changes.changed().await.is_ok() {
                let lag_ms = pick(&mut own.lags.lock(), &IMAGE_LAGS_MS);
                tokio::time::sleep(Duration::from_millis(lag_ms)).await;
                metadata.catch_up_with_simulator();
            }
        }
    }

    /// The index database as a starting process finds it, with half of its unflushed writes.
    pub(crate) fn index(&self, node: NodeId) -> IndexLocation {
        let no_faults = || -> FaultHook { Arc::new(|_| Ok(())) };
        let mut indexes = self.indexes.lock();
        let index = indexes.entry(node).or_insert_with(|| SimTables::new(no_faults()));
        *index = index.crash(index.unflushed() / 2, no_faults());
        IndexLocation::Simulated(index.clone())
    }

    /// The partitions of the store, if there is one.
    pub(super) fn store_partitions(&self) -> Vec<PartitionId> {
        let indexes = (0..PARTITIONS).filter(|_| self.plan.has_store());
        indexes.map(|at| PartitionId::new(STORE, PartitionIndex::new(at))).collect()
    }

    /// The checker's state.
    pub(super) fn checker(&self) -> MutexGuard<'_, Checker> {
        self.checker.lock()
    }

    /// Returns the observer of a shard's log.
    pub(crate) fn watch(&self, context: &RunContext, shard: ShardId) -> Box<dyn Watch> {
        Box::new(Rules::new(Arc::clone(&self.checker), self.latest.clone(), context.clone(), shard))
    }

    /// The true time. Unit: milliseconds since 1970.
    pub(super) fn now_ms(&self) -> i64 {
        self.context.wall_ms()
    }

    pub(crate) fn retention_interval(&self) -> Duration {
        self.plan.retention_interval
    }

    /// Every topic with its plan.
    pub(super) fn topics(&self) -> impl Iterator<Item = (TopicId, &TopicPlan)> {
        topics(&self.plan)
    }

    /// All partitions of some topics.
    pub(super) fn partitions(&self, of: &[&str]) -> Vec<PartitionId> {
        let named = self.topics().filter(|(_, topic)| of.contains(&topic.name));
        named
            .flat_map(|(topic, _)| {
                (0..PARTITIONS).map(move |at| PartitionId::new(topic, PartitionIndex::new(at)))
            })
            .collect()
    }

    /// All partitions.
    pub(super) fn all_partitions(&self) -> Vec<PartitionId> {
        self.partitions(&self.plan.topics.iter().map(|topic| topic.name).collect::<Vec<_>>())
    }

    /// A partition by the name of its topic.
    pub(super) fn partition(&self, topic: &str, index: u32) -> PartitionId {
        let found = self.topics().find(|(_, plan)| plan.name == topic);
        PartitionId::new(found.expect("the set of topics is fixed").0, PartitionIndex::new(index))
    }

    /// The name of a partition's topic.
    pub(super) fn topic_of(&self, partition: PartitionId) -> &'static str {
        let mut topics = self.topics();
        topics.find(|(id, _)| *id == partition.topic).map_or("", |(_, topic)| topic.name)
    }

    /// The clock of a starting process. Any earlier jump of the machine's wall clock is undone.
    pub(crate) fn clock(&self, node: NodeId) -> Clock {
        self.set_jump(node, 0);
        Clock::fixed(self.wall_ms(node))
    }

    /// Keeps advancing a process's wall clock.
    pub(crate) fn run_clock(
        self: &Arc<Self>,
        node: NodeId,
        clock: Clock,
    ) -> impl Future<Output = ()> + Send + 'static {
        let own = Arc::clone(self);
        async move {
            loop {
                clock.set_wall_ms(own.wall_ms(node));
                tokio::time::sleep(WALL_TICK).await;
            }
        }
    }

    fn wall_ms(&self, node: NodeId) -> i64 {
        let walls = self.walls.lock();
        walls.get(&node).map_or(0, |wall| wall.skew_ms + wall.jump_ms) + self.now_ms()
    }

    /// Offsets a machine's wall clock by `jump_ms` from now on, in addition to its skew.
    pub(super) fn set_jump(&self, node: NodeId, jump_ms: i64) {
        let mut walls = self.walls.lock();
        if let Some(wall) = walls.get_mut(&node) {
            wall.jump_ms = jump_ms;
        }
    }

    /// Whether the wall clock of a machine other than `node` has jumped.
    pub(super) fn has_other_jumped(&self, node: NodeId) -> bool {
        self.walls.lock().iter().any(|(other, wall)| *other != node && wall.jump_ms != 0)
    }

    /// The first image.
    fn image(&self) -> Image {
        let nodes: Vec<NodeId> = (1..=self.plan.cluster.nodes).map(NodeId::new).collect();
        let shards: Vec<ShardId> =
            (1..=self.plan.cluster.storage.shards).map(ShardId::new).collect();
        let mut image = Image::default();
        image.version = MetadataVersion::new(1);
        image.cluster = ClusterId::from_bytes([1; 16]);
        image.shards_per_node = 1;
        image.nodes = nodes.iter().map(|node| (*node, node_record(*node))).collect();
        let replication_factor = u8::try_from(nodes.len()).expect("the value is small");
        for (at, shard) in shards.iter().enumerate() {
            let mut members: Vec<_> = nodes.iter().map(|node| (replica_on(*node), *node)).collect();
            members.rotate_left(at % nodes.len());
            image.insert_shard(*shard, ShardRecord::new(members, replication_factor));
        }
        let store = TopicPlan { name: "ledger", age_ms: None, bytes: None, segment_bytes: 6_000 };
        for (id, topic) in self.topics().chain(self.plan.has_store().then_some((STORE, &store))) {
            let config = TopicConfig {
                retention_ms: topic.age_ms,
                retention_bytes: topic.bytes,
                segment_bytes: topic.segment_bytes,
                segment_ms: 2_000,
                retention_waits_ms: 2_000,
                is_store: id == STORE,
                compression: self.plan.has_compression().then_some(Codec::Lz4),
                ..TopicConfig::for_replication(replication_factor)
            };
            let partitions = shards.iter().cycle().copied();
            let count = usize::try_from(PARTITIONS).expect("the value is small");
            image.insert_topic(Arc::new(TopicRecord {
                id,
                name: TopicName::new(topic.name).expect("the topic name is valid"),
                partitions: partitions.take(count).collect(),
                partitions_first: PARTITIONS,
                grown_to: Vec::new(),
                replication: replication_factor,
                config,
                own: quipu_metadata::ConfigKey::all().collect(),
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
            }));
        }
        image.coordinator_shards = shards;
        image
    }
}

fn topics(plan: &Plan) -> impl Iterator<Item = (TopicId, &TopicPlan)> {
    (1..).zip(&plan.topics).map(|(number, topic)| (TopicId::from_bytes([number; 16]), topic))
}

/// The address that a node advertises to clients.
pub(super) fn client_address(node: NodeId) -> String {
    format!("node-{node}:9192")
}

fn node_record(node: NodeId) -> NodeRecord {
    NodeRecord {
        address_client: client_address(node),
        address_peer: format!("node-{node}:9292"),
        directory: DirectoryId::from_bytes([2; 16]),
        incarnation: Incarnation::new(1),
        start: StartId::default(),
        rack: String::new(),
        version: String::new(),
        levels: LevelRange::default(),
        has_archive: false,
        state: NodeState::Active,
        rebuilt: None,
    }
}
