//! How a node joins its cluster in runs where replicas move: it opens the metadata group, then
//! starts hosting.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_archive::Archiver;
use quipu_consensus::{ChangeMembersError, FormerVoters, InitializeError, RaftGroup};
use quipu_hosting::{Hosting, HostingEnv};
use quipu_metadata::{Images, Metadata, MetadataError, NodeRegistration, sim};
use quipu_node::{Node, NodeEnv};
use quipu_runtime::{Deadline, OnExit, Rng};
use quipu_shard::Shards;
use quipu_types::{Incarnation, LevelRange, NodeId, ReplicaId, ShardId, StartHistory, StartId};

use super::opener::Opener;
use super::{Archiving, Process, RunningShard};
use crate::archive::ArchiveSimEnv;
use crate::l1::census::Event;
use crate::l1::cluster_env::ClusterEnv;
use crate::l1::durable::Durable;
use crate::l1::ids::{directory_of, replica_on};
use crate::l1::life::Life;
use crate::l1::plant::Plant;
use crate::stop::{Step, Stop};

/// Timeout of one registration attempt.
const REGISTER_WAIT: Duration = Duration::from_secs(2);
/// Maximum number of entries that a node may lag behind when it becomes a metadata voter.
const LAG_MAX: u64 = 64;
/// Poll interval of the planted fault that promotes learners too early.
const EARLY_PROMOTION_POLL: Duration = Duration::from_millis(1);

/// The start history of a node's data directory. It needs to hold only the current start, because
/// the simulator never restores an old copy of a directory.
pub(super) fn starts(life: &Life) -> StartHistory {
    let number = u8::try_from(life.number() % 256).expect("a byte");
    let start = StartId::from_bytes([number; 16]);
    StartHistory::new(Incarnation::new(life.number()), vec![start]).expect("one start")
}

/// The final number of metadata voters.
fn voters_wanted(nodes: u64) -> usize {
    if nodes < 5 { 3 } else { 5 }
}

/// The nodes that form the metadata group: those that bootstrap would choose, or a single initial
/// node.
fn founders(cluster_env: &ClusterEnv) -> Vec<(ReplicaId, NodeId)> {
    let is_grown = cluster_env.plan.moves.is_some_and(|moves| moves.is_grown);
    let count = if is_grown { 1 } else { voters_wanted(cluster_env.plan.nodes) };
    cluster_env.nodes().take(count).map(|node| (replica_on(node), node)).collect()
}

impl Process {
    /// The metadata handle, once the node has opened the metadata group.
    pub(crate) fn metadata(&self) -> Option<Metadata> {
        self.metadata.get().cloned()
    }

    /// Opens the metadata group, registers the node, and starts hosting, which opens the node's
    /// shards.
    pub(super) async fn join(self: &Arc<Self>, durable: &Arc<Mutex<Durable>>) -> Step {
        tokio::select! {
            biased;
            reason = self.ended() => Err(self.disk.stop(reason.unwrap_or_default())),
            joined = self.join_alive(durable) => joined,
        }
    }

    async fn join_alive(self: &Arc<Self>, durable: &Arc<Mutex<Durable>>) -> Step {
        let archive_env = self.cluster_env.archive_env();
        if let Some(env) = archive_env {
            self.tasks.spawn("wall clock", OnExit::Log, env.clone().run_clock(self.clock.clone()));
        }

        let images = self.open_metadata().await?;
        sim::check_requests(&self.consensus, images.clone());
        self.tasks.spawn("images", OnExit::Log, self.show(images.clone()));
        let (consensus, clock) = (Arc::clone(&self.consensus), self.clock.clone());
        let metadata = sim::following(images, Arc::clone(&consensus), clock.clone());
        let _ = self.metadata.set(metadata.clone());
        for node in self.cluster_env.nodes().filter(|node| *node != self.life.node()) {
            consensus.connect_peer(node);
        }
        let opener = Opener { process: Arc::downgrade(self), durable: Arc::clone(durable) };
        if self.cluster_env.context.has(Plant::OldImageIsBelieved) {
            opener.sweep_unconfirmed(self).await;
        } else {
            self.register(&metadata).await?;
        }
        let node = Node::new(NodeEnv {
            id: self.life.node(),
            metadata,
            consensus,
            shards: Shards::new(),
            noted_time: None,
            bucket: archive_env.map(|env| env.connect(&self.life)),
            archive_cache_bytes: archive_env.map_or(0, |env| env.plan.cache_bytes),
            clock,
            tasks: self.tasks.clone(),
        });
        match archive_env {
            Some(env) => self.start_archiving(env, node, opener),
            None => Hosting::start_moving(&node, Arc::new(opener)),
        }
        Ok(())
    }

    /// Starts the archiver, and all tasks of hosting.
    fn start_archiving(&self, env: &ArchiveSimEnv, node: Arc<Node>, opener: Opener) {
        let archiver = Archiver::start(&node, env.archiver_env(Rng::seeded(self.draw())));
        let hosting_env = HostingEnv {
            opener: Arc::new(opener),
            archiver: Arc::clone(&archiver),
            retention_interval: env.plan.check_interval,
            scrub_interval: Duration::ZERO,
            duties: Vec::new(),
        };

        drop(Hosting::start(&node, hosting_env));
        let _ = self.archiving.set(Archiving { node, archiver });
    }

    /// `None` if the node has no archive, or has not registered yet.
    pub(crate) fn archiving(&self) -> Option<Archiving> {
        self.archiving.get().cloned()
    }

    async fn open_metadata(&self) -> Step<Images> {
        let refused = |error: &dyn ToString| {
            self.disk.stop(format!("the metadata group: {}", error.to_string()))
        };
        let (machine, images, journal) = {
            let node = self.node();
            let node = node.as_ref().ok_or(Stop::Fault)?;
            let opened = sim::open(node.store(), self.cluster_env.first_state());
            let (machine, images) = opened.map_err(|error| refused(&error))?;
            (machine, images, node.journal.group(ShardId::METADATA))
        };
        let own = replica_on(self.life.node());
        let machine = Box::new(machine);
        let group = self.consensus.open_group(ShardId::METADATA, own, journal, machine).await;
        let group = group.map_err(|error| refused(&error))?;
        let founders = founders(&self.cluster_env);
        if founders[0].0 == own && !group.is_initialized() {
            match group.initialize(founders).await {
                Ok(()) | Err(InitializeError::Already) => {}
                Err(error) => return Err(refused(&error)),
            }
        }
        Ok(images)
    }

    /// Registers this start with the cluster, retrying until it succeeds. The local image is then
    /// at least as new as the registration.
    async fn register(&self, metadata: &Metadata) -> Step {
        let node = self.life.node();
        let registration = NodeRegistration {
            node,
            directory: directory_of(node),
            incarnation: Incarnation::new(self.life.number()),
            starts: starts(&self.life),
            address_client: String::new(),
            address_peer: node.to_string(),
            rack: String::new(),
            version: String::new(),
            levels: LevelRange::OWN,
            has_archive: self.cluster_env.archive_env().is_some(),
        };
        loop {
            let deadline = Deadline::after(&self.clock, REGISTER_WAIT);
            match metadata.register_node(registration.clone(), deadline).await {
                Ok(()) => return Ok(()),
                Err(MetadataError::Refused(refusal)) => {
                    return Err(self.disk.stop(format!("not registered: {refusal}")));
                }
                Err(error) => {
                    let event = format_args!("node {node} is not registered yet: {error}");
                    self.cluster_env.context.note(event);
                }
            }
        }
    }

    /// Reports every image to the checker.
    fn show(&self, images: Images) -> impl Future<Output = ()> + Send + use<> {
        let (cluster_env, life) = (self.cluster_env.clone(), self.life.clone());
        async move {
            let mut images = images.watch();
            loop {
                let image = Arc::clone(&images.borrow_and_update());
                if !life.is_over() {
                    cluster_env.context.expect(cluster_env.replicas.shown(&image));
                }
                if images.changed().await.is_err() {
                    return;
                }
            }
        }
    }

    /// Adds the nodes that are not voters of the metadata group as learners.
    pub(crate) async fn add_followers(&self) -> Result<(), ChangeMembersError> {
        let Some(group) = self.metadata_group() else { return Ok(()) };
        let leadership = group.leadership();
        let leadership = leadership.ok_or(ChangeMembersError::NotLeader { leader: None })?;
        let members = group.members();
        for node in self.cluster_env.nodes() {
            if !members.iter().any(|member| member.node == node) {
                group.add_learner(leadership, replica_on(node), node).await?;
            }
        }
        Ok(())
    }

    /// Promotes one more node to metadata voter, as the controller does. Returns false once there
    /// are enough voters.
    pub(crate) async fn add_voter(&self) -> Result<bool, ChangeMembersError> {
        let Some(group) = self.metadata_group() else { return Ok(true) };
        let Some(leadership) = group.leadership() else { return Ok(true) };
        let members = group.members();
        let voters = members.iter().filter(|member| member.is_voter).map(|it| it.replica);
        let mut voters: Vec<ReplicaId> = voters.collect();
        if voters.len() >= voters_wanted(self.cluster_env.plan.nodes) {
            return Ok(false);
        }
        let last = group.positions().last.map_or(0, |last| last.index.get());
        let replication = group.replication().into_iter();
        let mut near = replication
            .filter(|member| member.matched.is_some_and(|matched| matched.get() + LAG_MAX >= last));
        let Some(learner) = near.find(|member| !voters.contains(&member.replica)) else {
            return Ok(true);
        };
        let next = learner.replica;
        voters.push(next);
        group.change_voters(leadership, voters, FormerVoters::Demote).await?;
        let event = format_args!("replica {next} becomes a voter of the metadata group");
        self.cluster_env.context.count(Event::MetadataVoterAdded, event);
        Ok(true)
    }

    /// This node's replica of the metadata group.
    pub(crate) fn metadata_group(&self) -> Option<RaftGroup> {
        self.consensus.group(ShardId::METADATA)
    }

    /// Whether this node leads the metadata group.
    pub(crate) fn is_controller(&self) -> bool {
        self.metadata().is_some_and(|metadata| metadata.is_controller())
    }

    /// Applies the planted faults that affect a new replica.
    pub(super) async fn misbehave(&self, hosted: &RunningShard) {
        let metadata =
            self.metadata().filter(|_| self.cluster_env.context.has(Plant::LearnerVotesAtOnce));
        if let Some(metadata) = metadata {
            self.tasks.spawn("haste", OnExit::Log, promote_early(hosted.clone(), metadata));
        }
        let own = (hosted.group.replica(), self.life.node());
        let record = self.cluster_env.replicas.record(hosted.group.shard());
        let is_later = record.is_some_and(|record| !record.initial_replicas.contains(&own));
        if self.cluster_env.context.has(Plant::FreshReplicaForms) && is_later {
            // This fails if the replica already has a log.
            let _ = hosted.group.initialize(vec![own]).await;
        }
    }
}

/// Promotes a learner to voter as soon as it has been added, if the shard's metadata record lists
/// it.
async fn promote_early(hosted: RunningShard, metadata: Metadata) {
    loop {
        tokio::time::sleep(EARLY_PROMOTION_POLL).await;
        let image = metadata.image();
        let Some(record) = image.shards.get(&hosted.group.shard()) else { continue };
        let members = hosted.group.members();
        let is_wanted = |replica| record.replicas.iter().any(|(wanted, _)| *wanted == replica);
        let learns = members.iter().find(|it| !it.is_voter && is_wanted(it.replica));
        if let Some(learns) = learns
            && let Some(leadership) = hosted.group.leadership()
        {
            let voters = members.iter().filter(|member| member.is_voter).map(|it| it.replica);
            // This fails while another change is in progress.
            let all = voters.chain([learns.replica]).collect();
            let _ = hosted.group.change_voters(leadership, all, FormerVoters::Demote).await;
        }
    }
}
