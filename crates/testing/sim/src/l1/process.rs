//! One process, running the real code from consensus down to the disk.

mod joining;
mod opener;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quipu_archive::{Archiver, ArchiverEnv};
use quipu_broker::Broker;
use quipu_consensus::{Consensus, PeerIdentity, RaftGroup, Role};
use quipu_groups::Coordinator;
use quipu_hosting::{Hosting, HostingEnv};
use quipu_indexes::Indexes;
use quipu_kv::SimTables;
use quipu_metadata::{Metadata, sim};
use quipu_node::NodeEnv;
use quipu_queues::Queues;
use quipu_runtime::{Clock, Fatal, FatalReceiver, OnExit, Rng, TaskGroup};
use quipu_shard::sim::SimShard;
use quipu_shard::{Shard, Shards};
use quipu_types::{Incarnation, ReplicaId, ShardId};
use tokio::sync::watch;
use tonic::service::Routes;

use super::census::Event;
use super::cluster_env::{ClusterEnv, Services};
use super::durable::Durable;
use super::ids::{CLUSTER, directory_of, replica_on};
use super::life::Life;
use super::net::SimConnector;
use super::plant::Plant;
use super::witness::{Replica, Witness};
use crate::commands::pick;
use crate::disk::SimDisk;
use crate::l2::BrokerSimEnv;
use crate::node::Node;
use crate::stop::{Step, Stop};

/// The wall clock values that a process may start with. Some are correct; the rest are off by ten
/// years or two hours, or are at the Unix epoch. Unit: milliseconds since 1970.
const WALL_MS: [i64; 6] = [
    1_700_000_000_000,
    1_700_000_000_000,
    2_015_360_000_000,
    1_384_640_000_000,
    1_699_992_800_000,
    0,
];

/// A running process.
pub(crate) struct Process {
    cluster_env: ClusterEnv,
    life: Life,
    /// `None` after teardown. Dropping it closes the journal.
    node: Mutex<Option<Node>>,
    disk: SimDisk,
    tables: SimTables,
    consensus: Arc<Consensus>,
    clock: Clock,
    tasks: TaskGroup,
    fatal: FatalReceiver,
    hosted: Mutex<BTreeMap<ShardId, RunningShard>>,
    /// The number of hosted shards.
    count: watch::Sender<usize>,
    metadata: OnceLock<Metadata>,
    routes: OnceLock<Routes>,
    /// Set only in runs with a broker.
    local: OnceLock<Weak<quipu_node::Node>>,
    archiving: OnceLock<Archiving>,
    rng: Mutex<Rng>,
}

/// The services of a process with an archive.
#[derive(Clone)]
pub(crate) struct Archiving {
    pub(crate) node: Arc<quipu_node::Node>,
    pub(crate) archiver: Arc<Archiver>,
}

/// A shard's replica in a process. Clones refer to the same replica.
#[derive(Clone)]
pub(crate) struct RunningShard {
    pub(crate) group: RaftGroup,
    pub(crate) replica: Arc<Replica>,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) clock: Clock,
    /// The broker's handle to the shard, if there is a broker.
    pub(crate) shard: Option<Shard>,
}

impl Process {
    /// Starts consensus, without any shard yet.
    pub(crate) fn begin(cluster_env: &ClusterEnv, node: Node, life: Life, mut rng: Rng) -> Self {
        let (reporter, fatal) = Fatal::new();
        let tasks = TaskGroup::root(&format!("node-{}", life.node()), reporter);
        let clock = match &cluster_env.services {
            Services::Broker(broker_env) => broker_env.clock(life.node()),
            Services::Archive(_) => Clock::fixed(cluster_env.context.wall_ms()),
            // Nothing in this layer may depend on the wall clock, or on how it compares with the
            // clocks of other nodes or earlier processes.
            Services::None => Clock::fixed(pick(&mut rng, &WALL_MS)),
        };
        let connector = Arc::new(SimConnector::new(cluster_env.net.clone(), life.clone()));
        let identity = PeerIdentity {
            cluster: CLUSTER,
            node: life.node(),
            directory: directory_of(life.node()),
            incarnation: Incarnation::new(life.number()),
            starts: joining::starts(&life),
            address: String::new(),
        };
        let config = cluster_env.plan.consensus.clone();
        let addresses = Arc::clone(&connector);
        let consensus = Consensus::new(config, identity, addresses, clock.clone(), &tasks);
        consensus.set_connector(connector);
        cluster_env.net.listen(&life, consensus.peer_service());
        let (disk, tables) = (node.disk.clone(), node.tables.clone());
        Self {
            cluster_env: cluster_env.clone(),
            life,
            node: Mutex::new(Some(node)),
            disk,
            tables,
            consensus,
            clock,
            tasks,
            fatal,
            hosted: Mutex::default(),
            count: watch::Sender::new(0),
            metadata: OnceLock::new(),
            routes: OnceLock::new(),
            local: OnceLock::new(),
            archiving: OnceLock::new(),
            rng: Mutex::new(rng),
        }
    }

    pub(crate) const fn life(&self) -> &Life {
        &self.life
    }

    pub(crate) const fn disk(&self) -> &SimDisk {
        &self.disk
    }

    pub(crate) fn tables(&self) -> SimTables {
        self.tables.clone()
    }

    fn node(&self) -> MutexGuard<'_, Option<Node>> {
        self.node.lock()
    }

    fn draw(&self) -> u64 {
        self.rng.lock().next_u64()
    }

    pub(crate) fn hosted(&self, shard: ShardId) -> Option<RunningShard> {
        self.hosted.lock().get(&shard).cloned()
    }

    /// The listener's services. `None` if the node has no broker, or if the broker has not started
    /// yet.
    pub(crate) fn routes(&self) -> Option<Routes> {
        self.routes.get().cloned()
    }

    /// Whether the node has agreed on the time with other nodes since it started.
    pub(crate) fn has_trusted_time(&self) -> bool {
        self.local.get().and_then(Weak::upgrade).is_some_and(|it| it.trusted_time().is_some())
    }

    pub(crate) const fn clock(&self) -> &Clock {
        &self.clock
    }

    /// Opens all shards, after checking the state that the previous process left.
    pub(crate) async fn open(self: &Arc<Self>, durable: &Arc<Mutex<Durable>>) -> Step {
        match self.cluster_env.broker_env().cloned() {
            Some(broker_env) => self.open_by_broker(&broker_env, durable).await?,
            None if self.cluster_env.plan.moves.is_some() => self.join(durable).await?,
            None => {
                let own = replica_on(self.life.node());
                for shard in self.cluster_env.shards().collect::<Vec<_>>() {
                    tokio::select! {
                        biased;
                        reason = self.ended() => {
                            return Err(self.disk.stop(reason.unwrap_or_default()));
                        }
                        hosted = self.host(shard, own, durable) => drop(hosted?),
                    }
                }
            }
        }
        let checkpoints = checkpoints(Arc::downgrade(self), self.draw());
        self.tasks.spawn("checkpoints", OnExit::Log, checkpoints);
        Ok(())
    }

    /// Starts the broker, which opens the shards that its image names.
    async fn open_by_broker(
        self: &Arc<Self>,
        broker_env: &Arc<BrokerSimEnv>,
        durable: &Arc<Mutex<Durable>>,
    ) -> Step {
        let node = self.life.node();
        self.tasks.spawn("wall clock", OnExit::Log, broker_env.run_clock(node, self.clock.clone()));
        let opener = opener::Opener { process: Arc::downgrade(self), durable: Arc::clone(durable) };
        let (consensus, clock) = (Arc::clone(&self.consensus), self.clock.clone());
        let node = quipu_node::Node::new(NodeEnv {
            id: node,
            metadata: sim::lagging(
                broker_env.latest.clone(),
                Arc::clone(&consensus),
                clock.clone(),
            ),
            consensus,
            shards: Shards::new(),
            noted_time: None,
            bucket: None,
            archive_cache_bytes: 16 << 20,
            clock,
            tasks: self.tasks.clone(),
        });
        let _ = self.local.set(Arc::downgrade(&node));
        self.tasks.spawn("images", OnExit::Log, broker_env.replicate_to(node.metadata.clone()));
        let indexes = Indexes::new(&node, broker_env.index(node.id));
        let queues = Queues::new(&node, &indexes);
        let groups = Coordinator::new(&node, None, 45_000);
        let archiver_env = ArchiverEnv::new(Duration::from_secs(1), Rng::seeded(self.draw()));
        let archiver = Archiver::start(&node, archiver_env);
        let env = HostingEnv {
            archiver: Arc::clone(&archiver),
            opener: Arc::new(opener),
            retention_interval: broker_env.retention_interval(),
            scrub_interval: Duration::ZERO,
            duties: vec![groups.clone(), queues.clone()],
        };
        let broker = Broker::start(
            Arc::clone(&node),
            Hosting::start(&node, env),
            groups,
            queues,
            indexes,
            archiver,
        );
        let routes = quipu_listener::routes(
            &quipu_broker::Gate::new(broker.clone(), Default::default(), Vec::new),
            Default::default(),
            Default::default(),
            &self.tasks,
        );
        let _ = self.routes.set(routes.prepare());
        let mut count = self.count.subscribe();
        let all = self.cluster_env.shards().count();
        tokio::select! {
            biased;
            reason = self.ended() => Err(self.disk.stop(reason.unwrap_or_default())),
            _ = count.wait_for(|count| *count == all) => Ok(()),
        }
    }

    /// Opens a shard's replica.
    async fn host(
        &self,
        shard: ShardId,
        id: ReplicaId,
        durable: &Arc<Mutex<Durable>>,
    ) -> Step<RunningShard> {
        let hosted = self.open_shard(shard, id, durable).await?;
        self.tasks.spawn("role", OnExit::Log, follow_role(hosted.clone()));
        self.misbehave(&hosted).await;
        let mut all = self.hosted.lock();
        all.insert(shard, hosted.clone());
        self.count.send_replace(all.len());
        Ok(hosted)
    }

    /// Records that a replica was closed permanently.
    fn forget(&self, shard: ShardId) {
        let gone = self.hosted.lock().remove(&shard);
        if let Some(gone) = gone {
            gone.replica.has_left.store(true, Ordering::Relaxed);
        }
    }

    /// Counts the snapshot transfers to empty replicas that the end of this process interrupts.
    pub(crate) fn count_interrupted_snapshots(&self) {
        for hosted in self.all_hosted() {
            if hosted.replica.is_receiving_snapshot.swap(false, Ordering::Relaxed) {
                let (node, shard) = (self.life.node(), hosted.replica.shard);
                let event = format_args!("node {node} shard {shard} was receiving a snapshot");
                self.cluster_env.context.count(Event::FeedCutShort, event);
            }
        }
    }

    /// Lists the data left on disk for a shard that this node does not host. The list must be
    /// empty. It omits the files of partitions that were never checkpointed. Such files may remain,
    /// because they are truncated when the partition is opened again.
    pub(crate) fn leftovers(&self, shard: ShardId) -> Vec<String> {
        let node = self.node();
        let Some(node) = node.as_ref() else { return Vec::new() };
        let files = node.staged_of(shard).into_iter().map(|path| path.display().to_string());
        let journal = node.journal.groups().contains(&shard).then(|| "the journal".to_owned());
        let notes = node.residence(shard).residents().unwrap_or_default();
        let note = notes.into_iter().find(|(of, _)| *of == shard);
        files
            .chain(journal)
            .chain(note.map(|(_, id)| format!("the owner record of {id}")))
            .collect()
    }

    /// The Raft groups to checkpoint next, each with the `Replica` that the simulator observes. The
    /// metadata group has none.
    fn due(&self) -> Vec<(RaftGroup, Option<Arc<Replica>>)> {
        let hosted = self.all_hosted().into_iter();
        let hosted = hosted.map(|hosted| (hosted.group, Some(hosted.replica)));
        let metadata = self.consensus.group(ShardId::METADATA).map(|group| (group, None));
        hosted.chain(metadata).collect()
    }

    fn all_hosted(&self) -> Vec<RunningShard> {
        self.hosted.lock().values().cloned().collect()
    }

    async fn open_shard(
        &self,
        shard: ShardId,
        id: ReplicaId,
        durable: &Arc<Mutex<Durable>>,
    ) -> Step<RunningShard> {
        let refused = |error: String| self.disk.stop(format!("shard {shard}: {error}"));
        let opens = self.cluster_env.replicas.opens(shard, id, self.life.node());
        opens.map_err(Stop::Violation)?;
        let (witness, replica, journal, view) = {
            let node = self.node();
            let node = node.as_ref().ok_or(Stop::Fault)?;
            let opened = SimShard::open(node.shard_env(shard), shard).map_err(refused)?;
            let view = opened.view.clone();
            let journal = node.journal.group(shard);
            let replica = Arc::new(Replica {
                shard,
                id,
                life: self.life.clone(),
                oracle: Arc::clone(self.cluster_env.oracle(shard)),
                context: self.cluster_env.context.clone(),
                durable: Arc::clone(durable),
                replicas: self.cluster_env.replicas.clone(),
                view: opened.view,
                disk: self.disk.clone(),
                visible: 0.into(),
                has_left: false.into(),
                is_receiving_snapshot: false.into(),
            });
            let witness = Witness::new(
                opened.machine,
                Arc::clone(&replica),
                &journal,
                Rng::seeded(self.draw()),
            );
            (witness.map_err(Stop::Violation)?, replica, journal, view)
        };
        let group = self.consensus.open_group(shard, id, journal, Box::new(witness)).await;
        let group = group.map_err(|error| refused(error.to_string()))?;
        let (consensus, clock) = (Arc::clone(&self.consensus), self.clock.clone());
        let around =
            || view.shard(group.clone(), Arc::clone(&consensus), clock.clone(), &self.tasks);
        let has_broker =
            self.cluster_env.broker_env().is_some() || self.cluster_env.plan.moves.is_some();
        let shard = has_broker.then(around);
        Ok(RunningShard { group, replica, consensus, clock, shard })
    }

    /// Writes and flushes the journal.
    pub(crate) fn flush(&self, durable: &Mutex<Durable>) -> Step {
        {
            let node = self.node();
            let Some(node) = node.as_ref() else { return Ok(()) };
            node.step_journal()?;
        }
        self.look(&mut durable.lock());
        Ok(())
    }

    /// Records the state of the journal, which is entirely durable at this point.
    fn look(&self, durable: &mut Durable) {
        let node = self.node();
        let Some(node) = node.as_ref().filter(|_| !self.life.is_over()) else { return };
        for RunningShard { replica, .. } in self.all_hosted() {
            let shard = replica.shard;
            let journal = node.journal.group(shard);
            if self.cluster_env.context.has(Plant::TruncationIsForgotten) {
                durable.forgotten(shard).look(&journal);
            }
            if durable.flushed(&journal) {
                let event =
                    format_args!("node {} shard {shard} truncated its log", self.life.node());
                self.cluster_env.context.count(Event::Truncated, event);
            }
            let entries = journal.state().last.map_or(0, |last| last.index.get() + 1);
            self.cluster_env.replicas.reached(shard, replica.id, entries);
        }
    }

    /// Stops the process as a journal failure would.
    pub(crate) fn fail(&self, stop: &Stop) {
        self.tasks.fatal().stop_node(match stop {
            Stop::Fault => "the journal failed",
            Stop::Violation(what) => what,
        });
    }

    /// Waits for the process to end. Returns the reason if it exited on its own.
    pub(crate) async fn ended(&self) -> Option<String> {
        let mut fatal = self.fatal.clone();
        tokio::select! {
            biased;
            () = self.life.over() => None,
            reason = fatal.wait() => Some(reason.to_string()),
        }
    }

    /// Shuts down cleanly.
    pub(crate) async fn shut_down(&self) {
        self.consensus.shutdown().await;
    }

    /// Tears down what remains of the process after its run has ended.
    pub(crate) fn tear_down(self: Arc<Self>) -> impl Future<Output = ()> + Send + 'static {
        self.tasks.cancel();
        // Tasks that wait for the journal are notified that it is closed.
        drop(self.node().take());
        async move { self.consensus.shutdown().await }
    }
}

/// Reports to the oracle when the replica becomes leader.
async fn follow_role(hosted: RunningShard) {
    let RunningShard { group, replica, .. } = hosted;
    let mut status = group.status();
    let mut led = None;
    loop {
        let (role, term) = {
            let status = status.borrow_and_update();
            (status.role, status.term)
        };
        if role == Role::Stopped {
            return;
        }
        let leads = matches!(role, Role::Leader { .. });
        if leads && led != Some(term) {
            led = Some(term);
            replica.leads(term);
        }
        if status.changed().await.is_err() {
            return;
        }
    }
}

/// Checkpoints all shards periodically.
async fn checkpoints(process: Weak<Process>, seed: u64) {
    let mut rng = Rng::seeded(seed);
    let mut purged = BTreeMap::new();
    loop {
        let due = process.upgrade().map(|it| (it.due(), it.cluster_env.plan.checkpoint_ms));
        let Some((all, most_ms)) = due else { return };
        if all.is_empty() {
            tokio::time::sleep(Duration::from_millis(most_ms)).await;
        }
        for (group, replica) in all {
            tokio::time::sleep(Duration::from_millis(rng.below(most_ms))).await;
            let upto = group.positions().purged;
            let done = group.checkpoint().await;
            // A closed Raft group is not expected to checkpoint.
            let has_stopped = group.status().borrow().role == Role::Stopped;
            let Some(replica) = replica.filter(|_| !has_stopped) else { continue };
            if upto > purged.insert(group.shard(), upto).flatten() {
                replica.purged();
            }
            replica.checkpoint_is_over(done.map_err(|error| error.to_string()).map(drop));
        }
    }
}
