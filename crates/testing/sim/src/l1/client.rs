//! Clients that propose and read while faults are injected, and record the responses.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::join_all;
use quipu_consensus::{ProposeError, Proposed, Role};
use quipu_runtime::{Deadline, Rng};
use quipu_types::{Effect, ReplicaId, ShardId};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::census::Event;
use super::cluster_env::ClusterEnv;
use super::host::Host;
use super::plant::Plant;
use super::process::RunningShard;
use crate::commands::{self, one_in};

/// How long a client waits for a response.
const TIMEOUT: Duration = Duration::from_millis(1_500);
/// Maximum number of proposals in flight together.
const BURST_MAX: u64 = 6;
/// Maximum number of commands with an unknown outcome that a client keeps for a retry.
const KEPT_MAX: usize = 8;

/// A client.
pub(crate) struct Client {
    cluster_env: ClusterEnv,
    hosts: Arc<Vec<Host>>,
    rng: Rng,
    /// The commands whose outcome the client does not know.
    unknown: Vec<(ShardId, Bytes)>,
}

/// The outcome of a proposal.
enum Outcome {
    Acknowledged(Proposed),
    /// Committed, but at an unknown index.
    Forwarded,
    Refused,
    Unknown,
}

impl Client {
    pub(crate) const fn new(cluster_env: ClusterEnv, hosts: Arc<Vec<Host>>, rng: Rng) -> Self {
        Self { cluster_env, hosts, rng, unknown: Vec::new() }
    }

    /// Runs until `stop` is cancelled.
    pub(crate) async fn work(mut self, stop: CancellationToken) {
        while !stop.is_cancelled() {
            tokio::time::sleep(Duration::from_millis(
                self.rng.below(self.cluster_env.plan.think_ms),
            ))
            .await;
            let shards: Vec<ShardId> = self.cluster_env.shards().collect();
            let shard = commands::pick(&mut self.rng, &shards);
            match self.rng.below(100) {
                0..54 => self.propose_some(shard).await,
                54..64 => self.forward(shard).await,
                64..82 => self.repeat().await,
                82..98 => self.read(shard).await,
                _ => self.hand_over(shard).await,
            }
        }
    }

    /// Picks a replica that considers itself the shard's leader or, occasionally, any replica.
    /// Returns `None` if there is no such replica.
    fn pick_target(&mut self, shard: ShardId) -> Option<RunningShard> {
        let all: Vec<RunningShard> =
            self.hosts.iter().filter_map(|host| host.hosted(shard)).collect();
        let leaders: Vec<RunningShard> =
            all.iter().filter(|hosted| hosted.group.leadership().is_some()).cloned().collect();
        let from = if one_in(&mut self.rng, 20) { all } else { leaders };
        let which = self.rng.below(u64::try_from(from.len()).expect("the value is small"));
        from.into_iter().nth(usize::try_from(which).expect("the value is small"))
    }

    fn command(&mut self, shard: ShardId) -> Bytes {
        let oracle = self.cluster_env.lock(shard);
        let number = u64::try_from(oracle.proposals.len()).expect("the value is small") + 1;
        let command = commands::bundle(&mut self.rng, oracle.newest(), number);
        drop(oracle);
        command
    }

    async fn propose_some(&mut self, shard: ShardId) {
        let Some(hosted) = self.pick_target(shard) else { return };
        let burst = if one_in(&mut self.rng, 4) { 1 + self.rng.below(BURST_MAX) } else { 1 };
        let mut in_flight = Vec::new();
        for _ in 0..burst {
            let command = self.command(shard);
            in_flight.push(self.propose(&hosted, command));
        }
        self.unknown.extend(join_all(in_flight).await.into_iter().flatten());
        self.forget_some();
    }

    /// Retries a proposal that may already be in the log.
    async fn repeat(&mut self) {
        let Some((shard, command)) = self.unknown.pop() else { return };
        let Some(hosted) = self.pick_target(shard) else { return };
        self.cluster_env
            .context
            .count(Event::Repeated, format_args!("client retries a proposal on shard {shard}"));
        self.unknown.extend(self.propose(&hosted, command).await);
    }

    fn forget_some(&mut self) {
        let surplus = self.unknown.len().saturating_sub(KEPT_MAX);
        self.unknown.drain(..surplus);
    }

    /// Proposes at a replica. Returns the command if its outcome is unknown.
    fn propose(
        &self,
        hosted: &RunningShard,
        command: Bytes,
    ) -> impl Future<Output = Option<(ShardId, Bytes)>> + use<> {
        let (cluster_env, shard, life) =
            (self.cluster_env.clone(), hosted.replica.shard, hosted.replica.life.clone());
        cluster_env.lock(shard).proposals.attempt(&command);
        let (flushed, is_flushed) = oneshot::channel();
        let proposed = hosted.group.leadership().map(|leadership| {
            let hook = Box::new(move || _ = flushed.send(()));
            hosted.group.propose(leadership, command.clone(), Some(hook)).boxed()
        });
        async move {
            let outcome = match proposed {
                None => Outcome::Refused,
                Some(proposed) => tokio::select! {
                    biased;
                    () = life.over() => Outcome::Unknown,
                    () = alone(&cluster_env, is_flushed) => Outcome::Forwarded,
                    answer = tokio::time::timeout(TIMEOUT, proposed) => {
                        judge(answer.unwrap_or(Err(ProposeError::Deadline)))
                    }
                },
            };
            settle(&cluster_env, shard, command, outcome)
        }
    }

    /// Proposes through a node that may not be the leader.
    async fn forward(&mut self, shard: ShardId) {
        let which = self.rng.below(self.cluster_env.plan.nodes);
        let from = usize::try_from(which).expect("the value is small");
        let Some(hosted) = self.hosts[from].hosted(shard) else { return };
        let own = self.hosts[from].id();
        let target = hosted.consensus.leader_hint(shard).map_or(own, |hint| hint.node);
        let command = self.command(shard);
        self.cluster_env.lock(shard).proposals.attempt(&command);
        let deadline = Deadline::after(&hosted.clock, TIMEOUT);
        let forwarded = hosted.consensus.forward(target, shard, command.clone(), deadline);
        let outcome = tokio::select! {
            biased;
            () = hosted.replica.life.over() => Outcome::Unknown,
            answer = forwarded => match answer {
                Ok(_) => Outcome::Forwarded,
                Err(error) => failed(&error),
            },
        };
        self.unknown.extend(settle(&self.cluster_env, shard, command, outcome));
        self.forget_some();
    }

    /// Performs a read, which must see everything acknowledged before it.
    async fn read(&mut self, shard: ShardId) {
        let Some(hosted) = self.pick_target(shard) else { return };
        let acknowledged = self.cluster_env.lock(shard).acknowledged();
        let deadline = Deadline::after(&hosted.clock, TIMEOUT);
        let confirmed = if self.cluster_env.context.has(Plant::ReadWithoutRound) {
            hosted.group.leadership().is_some()
        } else {
            tokio::select! {
                biased;
                () = hosted.replica.life.over() => false,
                confirmed = hosted.group.ensure_linearizable(deadline) => confirmed.is_ok(),
            }
        };
        if !confirmed || hosted.replica.life.is_over() {
            return;
        }
        let seen = hosted.replica.visible.load(Ordering::Relaxed);
        let node = hosted.replica.life.node();
        let event = format_args!("read of shard {shard} at node {node} sees {seen} entries");
        self.cluster_env.context.count(Event::Read, event);
        if seen < acknowledged {
            self.cluster_env.context.violated(format!(
                "a read of shard {shard} at node {node} sees {seen} entries, but {acknowledged} \
                 were acknowledged before the read"
            ));
        }
    }

    async fn hand_over(&mut self, shard: ShardId) {
        let Some(hosted) = self.pick_target(shard) else { return };
        let others = hosted.group.members().into_iter();
        let others = others.filter(|member| member.is_voter).map(|member| member.replica);
        let others: Vec<ReplicaId> =
            others.filter(|replica| *replica != hosted.group.replica()).collect();
        if others.is_empty() {
            return;
        }
        let to = commands::pick(&mut self.rng, &others);
        let life = hosted.replica.life.clone();
        let taken = tokio::select! {
            biased;
            () = life.over() => false,
            taken = hosted.group.transfer_leadership(to) => taken.is_ok(),
        };
        if taken {
            let event = format_args!("leadership of shard {shard} is transferred to {to}");
            self.cluster_env.context.count(Event::HandedOver, event);
        }
    }
}

/// For [`Plant::AcknowledgedByLeaderAlone`]: resolves when the leader has flushed the entry.
async fn alone(cluster_env: &ClusterEnv, is_flushed: oneshot::Receiver<()>) {
    if !cluster_env.context.has(Plant::AcknowledgedByLeaderAlone) || is_flushed.await.is_err() {
        std::future::pending().await
    }
}

fn judge(answer: Result<Proposed, ProposeError>) -> Outcome {
    match answer {
        Ok(proposed) => Outcome::Acknowledged(proposed),
        Err(error) => failed(&error),
    }
}

fn failed(error: &ProposeError) -> Outcome {
    match error.effect() {
        Effect::None => Outcome::Refused,
        Effect::Unknown => Outcome::Unknown,
    }
}

/// Reports the outcome to the oracle. Returns the command if its outcome is unknown.
fn settle(
    cluster_env: &ClusterEnv,
    shard: ShardId,
    command: Bytes,
    outcome: Outcome,
) -> Option<(ShardId, Bytes)> {
    let is_misreported = cluster_env.context.has(Plant::UnknownIsCalledRefused);
    let is_misreported = is_misreported && matches!(outcome, Outcome::Unknown);
    let outcome = if is_misreported { Outcome::Refused } else { outcome };
    let mut oracle = cluster_env.lock(shard);
    match outcome {
        Outcome::Acknowledged(Proposed { id, .. }) => {
            let event = format_args!("client receives an acknowledgement of {id} on shard {shard}");
            cluster_env.context.count(Event::Acknowledged, event);
            cluster_env.context.expect(oracle.acknowledge(&command, id));
            None
        }
        Outcome::Forwarded => {
            let event = format_args!(
                "client receives an acknowledgement without an index on shard {shard}"
            );
            cluster_env.context.count(Event::Acknowledged, event);
            oracle.proposals.promised(&command);
            None
        }
        Outcome::Refused => {
            let event = format_args!("client's proposal on shard {shard} is rejected");
            cluster_env.context.count(Event::Refused, event);
            cluster_env.context.expect(oracle.proposals.refused(shard, &command));
            None
        }
        Outcome::Unknown => {
            let event = format_args!("client's proposal on shard {shard} has an unknown outcome");
            cluster_env.context.count(Event::Unknown, event);
            Some((shard, command))
        }
    }
}

/// Whether a shard's replica leads and has applied everything committed in earlier terms.
pub(crate) fn is_ready(hosted: &RunningShard) -> bool {
    hosted.group.status().borrow().role == Role::Leader { is_ready: true }
}
