//! The environment that the nodes of a run share.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use quipu_metadata::state_machine::State;
use quipu_metadata::{Image, NodeRecord, NodeState, sim};
use quipu_runtime::{OnExit, TaskGroup};
use quipu_types::{Incarnation, LevelRange, NodeId, ReplicaId, ShardId, StartId};

use super::ids::{CLUSTER, directory_of, replica_on};
use super::net::Net;
use super::oracle::Oracle;
use super::plan::Plan;
use super::replicas::Replicas;
use super::run_context::RunContext;
use crate::archive::ArchiveSimEnv;
use crate::l2::BrokerSimEnv;

/// What the nodes run in addition to their shards.
#[derive(Clone)]
pub(crate) enum Services {
    None,
    Archive(ArchiveSimEnv),
    Broker(Arc<BrokerSimEnv>),
}

/// The environment of one run. Clones share it.
#[derive(Clone)]
pub(crate) struct ClusterEnv {
    pub(crate) context: RunContext,
    pub(crate) plan: Arc<Plan>,
    pub(crate) net: Net,
    /// The simulator's own tasks, which belong to no node.
    pub(crate) tasks: TaskGroup,
    oracles: Arc<Vec<(ShardId, Arc<Mutex<Oracle>>)>>,
    pub(crate) replicas: Replicas,
    pub(crate) services: Services,
}

impl ClusterEnv {
    pub(crate) fn new(
        context: RunContext,
        plan: Arc<Plan>,
        net: Net,
        tasks: TaskGroup,
        services: Services,
    ) -> Self {
        let replicas = Replicas::new(context.clone());
        let oracle = |shard| {
            let oracle = Oracle::new(shard, replicas.clone());
            match &services {
                Services::None => oracle,
                Services::Archive(env) => oracle.watched_by(Box::new(env.clone())),
                Services::Broker(env) => oracle.watched_by(env.watch(&context, shard)),
            }
        };
        let shards = (1..=plan.storage.shards).map(ShardId::new);
        let oracles = shards.map(|shard| (shard, Arc::new(Mutex::new(oracle(shard)))));
        let oracles = Arc::new(oracles.collect());
        Self { context, plan, net, tasks, oracles, replicas, services }
    }

    pub(crate) const fn broker_env(&self) -> Option<&Arc<BrokerSimEnv>> {
        if let Services::Broker(env) = &self.services { Some(env) } else { None }
    }

    pub(crate) const fn archive_env(&self) -> Option<&ArchiveSimEnv> {
        if let Services::Archive(env) = &self.services { Some(env) } else { None }
    }

    /// All shards.
    pub(crate) fn shards(&self) -> impl Iterator<Item = ShardId> {
        self.oracles.iter().map(|(shard, _)| *shard)
    }

    /// The oracle that a shard's replicas must agree with.
    pub(crate) fn oracle(&self, shard: ShardId) -> &Arc<Mutex<Oracle>> {
        let mut all = self.oracles.iter();
        let found = all.find(|(id, _)| *id == shard);
        &found.expect("the set of shards is fixed").1
    }

    pub(crate) fn lock(&self, shard: ShardId) -> MutexGuard<'_, Oracle> {
        self.oracle(shard).lock()
    }

    /// All nodes.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> + use<> {
        (1..=self.plan.nodes).map(NodeId::new)
    }

    /// The initial metadata for runs in which replicas move. Shards are assigned to three nodes
    /// each, round-robin.
    pub(crate) fn first_state(&self) -> State {
        let nodes: Vec<NodeId> = self.nodes().collect();
        let turn = |at: usize| nodes.iter().copied().cycle().skip(at).take(REPLICAS).collect();
        let shards: Vec<Vec<NodeId>> = (0..self.shards().count()).map(turn).collect();
        let mut image = Image::default();
        image.cluster = CLUSTER;
        image.shards_per_node = 1;
        image.nodes = nodes.iter().map(|node| (*node, node_record(*node))).collect();
        sim::with_shards(image, &shards)
    }

    /// The members of every shard in runs in which replicas do not move: one per node, with the
    /// node's id as replica id.
    pub(crate) fn members(&self) -> Vec<(ReplicaId, NodeId)> {
        self.nodes().map(|node| (replica_on(node), node)).collect()
    }

    /// Starts a simulator task. A panic in it is a violation.
    pub(crate) fn spawn(&self, name: &str, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(name, OnExit::Log, task);
    }
}

/// Replicas per shard in runs in which replicas move.
const REPLICAS: usize = 3;

/// The record of a node that has never started.
fn node_record(node: NodeId) -> NodeRecord {
    NodeRecord {
        address_client: String::new(),
        address_peer: node.to_string(),
        directory: directory_of(node),
        incarnation: Incarnation::new(0),
        start: StartId::default(),
        rack: String::new(),
        version: String::new(),
        levels: LevelRange::OWN,
        has_archive: false,
        state: NodeState::Active,
        rebuilt: None,
    }
}
