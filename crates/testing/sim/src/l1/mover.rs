//! Moves replicas while the rest of the simulation runs.

use std::sync::Arc;
use std::time::Duration;

use quipu_metadata::{Command, MetadataError, Outcome, ReplicaMove, ShardRecord};
use quipu_runtime::{Deadline, Rng};
use quipu_types::{MetadataVersion, NodeId, ReplicaId, ShardId};
use tokio_util::sync::CancellationToken;

use super::census::Event;
use super::cluster_env::ClusterEnv;
use super::host::Host;
use super::net::Net;
use super::plant::Plant;
use super::process::Process;
use crate::commands::{one_in, pick};

/// How long the metadata group may take to accept a change, and a shard to settle.
const TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a node leads with a stale image.
const STALE_LEADERSHIP: Duration = Duration::from_secs(1);

/// The task that requests replica moves.
pub(crate) struct Mover {
    cluster_env: ClusterEnv,
    hosts: Arc<Vec<Host>>,
    rng: Rng,
    /// Maximum pause between two changes. Unit: milliseconds.
    pause_ms: u64,
}

impl Mover {
    pub(crate) const fn new(
        cluster_env: ClusterEnv,
        hosts: Arc<Vec<Host>>,
        rng: Rng,
        pause_ms: u64,
    ) -> Self {
        Self { cluster_env, hosts, rng, pause_ms }
    }

    /// Runs until `stop` is cancelled.
    pub(crate) async fn work(mut self, stop: CancellationToken) {
        stop.run_until_cancelled(async {
            loop {
                let pause = Duration::from_millis(self.rng.below(self.pause_ms));
                tokio::time::sleep(pause).await;
                Box::pin(self.move_some()).await;
            }
        })
        .await;
    }

    /// Requests a replica move for a random shard.
    async fn move_some(&mut self) {
        let shards: Vec<ShardId> = self.cluster_env.shards().collect();
        let shard = pick(&mut self.rng, &shards);
        let Some(before) = self.cluster_env.replicas.record(shard) else { return };
        // Usually let a move in progress finish.
        if before.is_moving() && !one_in(&mut self.rng, 4) {
            return;
        }
        if !before.is_moving() && one_in(&mut self.rng, 6) {
            self.elect_with_stale_image(shard, &before).await;
            return;
        }
        let to = self.destination(&before);
        self.have_moved(shard, &before, to).await;
    }

    /// Proposes a move through a random node. Returns the shard's new metadata record if the change
    /// succeeded.
    async fn have_moved(
        &mut self,
        shard: ShardId,
        before: &ShardRecord,
        to: Vec<NodeId>,
    ) -> Option<ShardRecord> {
        let process = self.any_process()?;
        let node = process.life().node();
        let event = format_args!("node {node} proposes to move shard {shard} to {to:?}");
        self.cluster_env.context.note(event);
        let change = Command::MoveReplicas(ReplicaMove { shard, to });
        let changed = self.propose(&process, change).await;
        let Some(Outcome::ReplicasMoving(after)) = changed else { return None };
        self.count(shard, before, &after);
        if self.cluster_env.context.has(Plant::SettledUnseen) {
            let replicas = after.replicas.iter().map(|(replica, _)| *replica).collect();
            // No move is later than this version, so the command always takes effect.
            let as_of = MetadataVersion::new(u64::MAX);
            let settled = Command::SettleShard { shard, replicas, as_of };
            self.propose(&process, settled).await;
        }
        Some(after)
    }

    /// Sets up a leader with a stale image: starts a move, cancels it while one node is cut off
    /// from the controller, and transfers the shard's leadership to that node. Another fault may
    /// prevent this.
    async fn elect_with_stale_image(&mut self, shard: ShardId, before: &ShardRecord) {
        let is_controller = |host: &&Host| host.process().is_some_and(|it| it.is_controller());
        let controller = self.hosts.iter().find(is_controller).map(Host::id);
        let nodes = before.nodes();
        let blind = nodes.iter().position(|node| Some(*node) != controller);
        let (Some(controller), Some(blind)) = (controller, blind) else { return };
        let own = nodes[blind];
        let others: Vec<NodeId> =
            self.cluster_env.nodes().filter(|node| !nodes.contains(node)).collect();
        let mut to = nodes.clone();
        to[(blind + 1) % nodes.len()] = pick(&mut self.rng, &others);
        let Some(moving) = self.have_moved(shard, before, to).await else { return };
        let host =
            self.hosts.iter().find(|host| host.id() == own).expect("every node has a host").clone();
        let image = || host.process()?.metadata().map(|metadata| metadata.image());
        let knows = || image().is_some_and(|image| image.shards.get(&shard) == Some(&moving));
        wait(knows).await;
        let _cut = Cut::between(&self.cluster_env, own, controller);
        self.have_moved(shard, &moving, nodes).await;
        let is_settled =
            || self.cluster_env.replicas.record(shard).is_some_and(|it| !it.is_moving());
        wait(is_settled).await;
        if !knows() || !is_settled() {
            return;
        }
        let hosted = self.hosts.iter().filter_map(|host| host.hosted(shard));
        let leader = hosted.into_iter().find(|hosted| hosted.group.leadership().is_some());
        if let (Some(leader), Some(next)) = (leader, host.hosted(shard))
            && leader.group.transfer_leadership(next.group.replica()).await.is_ok()
        {
            let event = format_args!("node {own} leads shard {shard} with a stale image");
            self.cluster_env.context.count(Event::Misled, event);
            tokio::time::sleep(STALE_LEADERSHIP).await;
        }
    }

    /// A random process that has joined the cluster.
    fn any_process(&mut self) -> Option<Arc<Process>> {
        let up = self.hosts.iter().filter_map(Host::process);
        let up: Vec<_> = up.filter(|process| process.metadata().is_some()).collect();
        let which = self.rng.below(u64::try_from(up.len()).expect("the value is small").max(1));
        up.into_iter().nth(usize::try_from(which).expect("the value is small"))
    }

    /// Proposes a change and returns its outcome, if known.
    async fn propose(&self, process: &Process, change: Command) -> Option<Outcome> {
        let metadata = process.metadata()?;
        let deadline = Deadline::after(process.clock(), TIMEOUT);
        let answer = tokio::select! {
            biased;
            () = process.life().over() => return None,
            answer = metadata.propose(change, deadline) => answer,
        };
        let node = process.life().node();
        let trace_error = |error: &MetadataError| {
            self.cluster_env.context.note(format_args!("node {node} returns an error: {error}"))
        };
        answer.inspect_err(trace_error).ok()
    }

    /// Chooses the target nodes of a move. It usually moves one replica to another node, and
    /// occasionally moves several, reverts a move, or only reorders the replicas.
    fn destination(&mut self, record: &ShardRecord) -> Vec<NodeId> {
        let mut nodes = record.nodes();
        let others: Vec<NodeId> =
            self.cluster_env.nodes().filter(|node| !nodes.contains(node)).collect();
        match self.rng.below(10) {
            0..5 if record.is_moving() => {
                let back = record.leaving.iter().map(|(_, node)| *node);
                let count = nodes.len();
                let mut back: Vec<NodeId> = back.chain(nodes).collect();
                back.truncate(count);
                back
            }
            5 => {
                let mut all: Vec<NodeId> =
                    others.into_iter().chain(nodes.iter().copied()).collect();
                for place in 1..all.len() {
                    let other =
                        self.rng.below(u64::try_from(place + 1).expect("the value is small"));
                    all.swap(place, usize::try_from(other).expect("the value is small"));
                }
                all.truncate(nodes.len());
                all
            }
            _ => {
                let place = self.rng.below(u64::try_from(nodes.len()).expect("the value is small"));
                nodes[usize::try_from(place).expect("the value is small")] =
                    pick(&mut self.rng, &others);
                if one_in(&mut self.rng, 3) {
                    nodes.rotate_left(1);
                }
                nodes
            }
        }
    }

    fn count(&self, shard: ShardId, before: &ShardRecord, after: &ShardRecord) {
        let context = &self.cluster_env.context;
        let event =
            format!("shard {shard} has replicas {:?}, leaving {:?}", after.replicas, after.leaving);
        if after.is_moving() {
            context.count(Event::MoveBegun, format_args!("{event}"));
        }
        let stays = |(replica, _): &(ReplicaId, NodeId)| {
            after.replicas.iter().any(|(stays, _)| stays == replica)
        };
        if before.leaving.iter().any(stays) {
            context.count(Event::MovedBack, format_args!("{event}: move reverted"));
        }
    }
}

/// Waits until a condition holds, or until a timeout.
async fn wait(is_so: impl Fn() -> bool) {
    let waiting = async {
        while !is_so() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let _ = tokio::time::timeout(TIMEOUT, waiting).await;
}

/// A network partition between two nodes, which lasts until it is dropped.
pub(crate) struct Cut {
    net: Net,
    ends: [(NodeId, NodeId); 2],
}

impl Cut {
    pub(crate) fn between(cluster_env: &ClusterEnv, one: NodeId, other: NodeId) -> Self {
        let event = format_args!("network partition between {one} and {other}");
        cluster_env.context.count(Event::Partitioned, event);
        let ends = [(one, other), (other, one)];
        ends.iter().for_each(|(from, to)| cluster_env.net.cut(*from, *to));
        Self { net: cluster_env.net.clone(), ends }
    }
}

impl Drop for Cut {
    fn drop(&mut self) {
        self.ends.iter().for_each(|(from, to)| self.net.heal(*from, *to));
    }
}
