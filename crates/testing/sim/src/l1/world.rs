//! One run: the nodes start, clients run while faults are injected, all faults are healed, and the
//! run then checks that no data is missing.

use std::sync::Arc;
use std::time::Duration;

use quipu_consensus::ChangeMembersError;
use quipu_metadata::ShardRecord;
use quipu_runtime::{Fatal, Rng, TaskGroup};
use quipu_types::{NodeId, ReplicaId, ShardId};
use tokio_util::sync::CancellationToken;

use super::census::Event;
use super::client::{Client, is_ready};
use super::cluster_env::{ClusterEnv, Services};
use super::host::Host;
use super::mover::Mover;
use super::nemesis::Nemesis;
use super::net::Net;
use super::plan::Plan;
use super::process::RunningShard;
use super::run_context::RunContext;
use crate::commands;
use crate::node::End;

/// How long a healthy cluster may take to serve again.
const RECOVERS_WITHIN: Duration = Duration::from_secs(40);
/// Interval between two promotions of metadata voters.
const GROWS_EVERY: Duration = Duration::from_millis(500);
/// Poll interval for conditions.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A cluster under one seed.
pub(crate) struct World {
    pub(crate) cluster_env: ClusterEnv,
    pub(crate) hosts: Arc<Vec<Host>>,
    pub(crate) rng: Rng,
}

impl World {
    pub(crate) fn new(seed: u64, context: RunContext) -> Self {
        let mut rng = Rng::seeded(seed ^ 0x11_5EED);
        let plan = Plan::draw(&mut rng);
        context.note(format_args!("seed {seed}: {plan:?}"));
        Self::of(plan, rng, context, Services::None)
    }

    /// Creates a cluster from a plan.
    pub(crate) fn of(plan: Plan, mut rng: Rng, context: RunContext, services: Services) -> Self {
        let (fatal, _) = Fatal::new();
        let tasks = TaskGroup::root("simulator", fatal);
        let net_rng = Rng::seeded(rng.next_u64());
        let net = Net::new(net_rng, plan.latency, context.clone(), tasks.clone());
        let cluster_env = ClusterEnv::new(context, Arc::new(plan), net, tasks, services);
        let hosts = cluster_env
            .nodes()
            .map(|node| Host::new(node, cluster_env.clone(), Rng::seeded(rng.next_u64())));
        let hosts = Arc::new(hosts.collect());
        Self { cluster_env, hosts, rng }
    }

    /// Runs to the end, or to the first violation.
    pub(crate) async fn run(mut self) {
        let context = self.cluster_env.context.clone();
        tokio::select! {
            biased;
            () = context.over() => {}
            () = self.phases() => {}
        }
    }

    /// Gives the nodes, which have not started, the disks of another cluster at this instant.
    pub(crate) fn copy_from(&self, original: &Self) {
        self.cluster_env.replicas.copy_from(&original.cluster_env.replicas);
        for shard in self.cluster_env.shards() {
            self.cluster_env.lock(shard).copy_from(&original.cluster_env.lock(shard));
        }
        for (host, source) in self.hosts.iter().zip(original.hosts.iter()) {
            host.copy_from(source);
        }
    }

    /// Starts all nodes.
    pub(crate) fn start(&self) {
        for host in self.hosts.iter() {
            self.cluster_env.spawn("host", host.clone().keep_running());
        }
    }

    async fn phases(&mut self) {
        self.start();
        self.form().await;
        Box::pin(self.load()).await;
        self.recover("after the load").await;
        if self.cluster_env.plan.has_last_blackout {
            self.blackout();
            self.recover("after the last blackout").await;
        }
    }

    pub(crate) fn blackout(&self) {
        self.cluster_env.context.count(Event::Blackout, format_args!("all nodes lose power"));
        self.hosts.iter().for_each(|host| host.crash(End::PowerCut));
    }

    /// Initializes every shard with its members. In runs in which replicas move, the nodes
    /// initialize the shards themselves.
    pub(crate) async fn form(&mut self) {
        if self.cluster_env.plan.moves.is_some() {
            self.form_metadata().await;
            return self.wait_until_ready().await;
        }
        for shard in self.cluster_env.shards().collect::<Vec<_>>() {
            let which = self.rng.below(self.cluster_env.plan.nodes);
            let host = self.hosts[usize::try_from(which).expect("the value is small")].clone();
            let members = self.cluster_env.members();
            let hosted = self.until("the node to open the shard", || host.hosted(shard)).await;
            if let Some(hosted) = hosted
                && let Err(error) = hosted.group.initialize(members).await
            {
                self.cluster_env
                    .context
                    .violated(format!("cannot initialize shard {shard}: {error}"));
            }
        }
        self.wait_until_ready().await;
    }

    /// Adds all nodes to the metadata group. It retries, because the leader rejects the change
    /// until it has had enough contact with the other nodes, and because leadership may move before
    /// the request arrives.
    async fn form_metadata(&self) {
        let forming = async {
            while let Err(error) = self.add_followers().await {
                let event = format_args!("cannot add followers to the metadata group yet: {error}");
                self.cluster_env.context.note(event);
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(RECOVERS_WITHIN, forming).await.is_err() {
            self.cluster_env.context.violated("timed out adding followers to the metadata group");
        }
    }

    async fn add_followers(&self) -> Result<(), ChangeMembersError> {
        let controls = || {
            let processes = self.hosts.iter().filter_map(Host::process);
            processes.into_iter().find(|process| process.is_controller())
        };
        match self.until("the metadata group", controls).await {
            Some(controller) => controller.add_followers().await,
            None => Ok(()),
        }
    }

    /// The nodes that are to hold a shard, with their replicas.
    fn wanted(&self, shard: ShardId) -> Vec<(ReplicaId, NodeId)> {
        if self.cluster_env.plan.moves.is_none() {
            return self.cluster_env.members();
        }
        self.cluster_env.replicas.record(shard).map_or_else(Vec::new, |record| record.replicas)
    }

    /// Waits until all nodes run and every shard has a leader.
    pub(crate) async fn wait_until_ready(&self) {
        self.until("all nodes and leaders", || {
            let up = |shard| {
                let wanted = self.wanted(shard);
                let hosts = self.hosts.iter().filter(|host| holds(&wanted, host.id()));
                !wanted.is_empty() && hosts.into_iter().all(|host| host.hosted(shard).is_some())
            };
            let led = |shard| self.leader(shard).is_some();
            self.cluster_env.shards().all(|shard| up(shard) && led(shard)).then_some(())
        })
        .await;
    }

    /// Runs the clients while faults are injected.
    pub(crate) async fn load(&mut self) {
        let stop = CancellationToken::new();
        self.hosts.iter().for_each(|host| host.set_calm(false));
        let draw = |rng: &mut Rng| Rng::seeded(rng.next_u64());
        let mut working = Vec::new();
        for _ in 0..self.cluster_env.plan.clients {
            let hosts = Arc::clone(&self.hosts);
            let client = Client::new(self.cluster_env.clone(), hosts, draw(&mut self.rng));
            working.push(client.work(stop.clone()));
        }
        let hosts = Arc::clone(&self.hosts);
        let rng = draw(&mut self.rng);
        let nemesis = Nemesis::new(self.cluster_env.clone(), hosts, rng, stop.clone());
        let moving = self.cluster_env.plan.moves.map(|moves| {
            let (cluster_env, hosts) = (self.cluster_env.clone(), Arc::clone(&self.hosts));
            let rng = draw(&mut self.rng);
            let ambush =
                Nemesis::new(cluster_env.clone(), hosts.clone(), rng, stop.clone()).ambush();
            let mover = Mover::new(cluster_env, hosts, draw(&mut self.rng), moves.pause_ms);
            futures::future::join(ambush, mover.work(stop.clone()))
        });
        let moving = futures::future::OptionFuture::from(moving);
        let growing = self.grow(stop.clone());
        let ends = async {
            tokio::time::sleep(self.cluster_env.plan.load).await;
            self.cluster_env.context.note(format_args!("all faults are healed"));
            stop.cancel();
            self.hosts.iter().for_each(|host| host.set_calm(true));
        };
        futures::join!(futures::future::join_all(working), nemesis.work(), moving, growing, ends);
    }

    /// Promotes nodes to metadata voters one at a time, if the cluster started with a single node.
    async fn grow(&self, stop: CancellationToken) {
        if !self.cluster_env.plan.moves.is_some_and(|moves| moves.is_grown) {
            return;
        }
        let growing = async {
            loop {
                tokio::time::sleep(GROWS_EVERY).await;
                let processes = self.hosts.iter().filter_map(Host::process);
                let controller = processes.into_iter().find(|process| process.is_controller());
                let Some(controller) = controller else { continue };
                let added = tokio::select! {
                    biased;
                    () = controller.life().over() => continue,
                    added = controller.add_voter() => added,
                };
                match added {
                    Ok(true) => {}
                    Ok(false) => return,
                    Err(error) => {
                        let event =
                            format_args!("cannot add a voter to the metadata group: {error}");
                        self.cluster_env.context.note(event);
                    }
                }
            }
        };
        stop.run_until_cancelled(growing).await;
    }

    /// Checks that the healthy cluster serves again, that all replicas agree, and that no data is
    /// missing.
    async fn recover(&mut self, when: &str) {
        for shard in self.cluster_env.shards().collect::<Vec<_>>() {
            self.probe(shard, when).await;
        }
        self.agree(when).await;
    }

    /// Checks that all replicas have applied the same entries and that no data is missing.
    pub(crate) async fn agree(&self, when: &str) {
        for shard in self.cluster_env.shards().collect::<Vec<_>>() {
            if self.cluster_env.plan.moves.is_some() {
                self.settle(shard, when).await;
            }
            let level = self.until("all replicas to agree", || self.level(shard)).await;
            for hosted in level.into_iter().flatten() {
                let applied = hosted.replica.visible.load(std::sync::atomic::Ordering::Relaxed);
                self.cluster_env.context.expect(self.cluster_env.lock(shard).check_end(applied));
                self.cluster_env.context.expect(hosted.replica.compare(applied));
            }
        }
        self.cluster_env.context.note(format_args!("all checks passed {when}"));
    }

    /// Waits until a shard's replicas match its metadata record.
    pub(crate) async fn settle(&self, shard: ShardId, when: &str) {
        let settling = async {
            while self.check_settled(shard).is_err() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(RECOVERS_WITHIN, settling).await.is_err()
            && let Err(what) = self.check_settled(shard)
        {
            self.cluster_env.context.violated(format!(
                "shard {shard} does not match its metadata record {when}: {what}"
            ));
        }
    }

    /// Checks that the shard acknowledges a proposal.
    async fn probe(&mut self, shard: ShardId, when: &str) {
        let mut rng = Rng::seeded(self.rng.next_u64());
        let probing = async {
            loop {
                let leader = self.until("a leader", || self.leader(shard)).await;
                let Some(leader) = leader else { return };
                let command = {
                    let oracle = self.cluster_env.lock(shard);
                    let number =
                        u64::try_from(oracle.proposals.len()).expect("the value is small") + 1;
                    commands::bundle(&mut rng, oracle.newest(), number)
                };
                let Some(leadership) = leader.group.leadership() else { continue };
                self.cluster_env.lock(shard).proposals.attempt(&command);
                let proposed = leader.group.propose(leadership, command.clone(), None);
                let answer = tokio::time::timeout(Duration::from_secs(2), proposed).await;
                if let Ok(Ok(proposed)) = answer {
                    let acknowledged =
                        self.cluster_env.lock(shard).acknowledge(&command, proposed.id);
                    return self.cluster_env.context.expect(acknowledged);
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(RECOVERS_WITHIN, probing).await.is_err() {
            self.cluster_env.context.violated(format!("shard {shard} accepts no proposals {when}"));
        }
    }

    pub(crate) fn leader(&self, shard: ShardId) -> Option<RunningShard> {
        self.hosts.iter().filter_map(|host| host.hosted(shard)).find(is_ready)
    }

    /// Checks that a shard's membership matches its metadata record, that all nodes have that
    /// record, that the shard's replicas are open, and that the other nodes have none of its data.
    fn check_settled(&self, shard: ShardId) -> Result<(), String> {
        let record =
            self.cluster_env.replicas.record(shard).ok_or("the shard has no metadata record")?;
        if record.is_moving() {
            return Err(format!("a move is still in progress: {record:?}"));
        }
        let members = self
            .cluster_env
            .replicas
            .members(shard)
            .ok_or("the shard has no committed membership")?;
        if !members.are(&record.replicas) {
            return Err(format!("its members are {members:?}, not {record:?}"));
        }
        self.hosts.iter().try_for_each(|host| check_host(host, shard, &record))
    }

    /// All replicas of a shard, once all have applied everything.
    fn level(&self, shard: ShardId) -> Option<Vec<RunningShard>> {
        let all: Vec<RunningShard> =
            self.hosts.iter().filter_map(|host| host.hosted(shard)).collect();
        let wanted = self.wanted(shard).len();
        let end = self.cluster_env.lock(shard).len();
        let visible = |hosted: &RunningShard| {
            hosted.replica.visible.load(std::sync::atomic::Ordering::Relaxed) == end
        };
        (all.len() == wanted && all.iter().all(visible)).then_some(all)
    }

    /// Polls until `look` returns a value. A timeout is a violation.
    pub(crate) async fn until<T>(
        &self,
        what: &str,
        mut look: impl FnMut() -> Option<T>,
    ) -> Option<T> {
        let looking = async {
            loop {
                if let Some(seen) = look() {
                    return seen;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let seen = tokio::time::timeout(RECOVERS_WITHIN, looking).await.ok();
        if seen.is_none() {
            self.cluster_env.context.violated(format!("waited {RECOVERS_WITHIN:?} for {what}"));
        }
        seen
    }
}

fn holds(wanted: &[(ReplicaId, NodeId)], node: NodeId) -> bool {
    wanted.iter().any(|(_, at)| *at == node)
}

/// Checks that a node's data of a shard matches the shard's record.
fn check_host(host: &Host, shard: ShardId, record: &ShardRecord) -> Result<(), String> {
    let id = host.id();
    let process = host.process().ok_or_else(|| format!("node {id} is down"))?;
    let metadata = process.metadata().ok_or_else(|| format!("node {id} has no image"))?;
    if metadata.image().shards.get(&shard) != Some(record) {
        return Err(format!("node {id} has a stale image"));
    }
    let open = host.hosted(shard).map(|hosted| hosted.group.replica());
    let wanted = record.replica_on(id);
    if open != wanted {
        return Err(format!("node {id} has {open:?} open, not {wanted:?}"));
    }
    let leftovers = if wanted.is_none() { process.leftovers(shard) } else { Vec::new() };
    if leftovers.is_empty() { Ok(()) } else { Err(format!("node {id} still has {leftovers:?}")) }
}
