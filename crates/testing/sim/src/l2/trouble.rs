//! Injected events other than node faults: record deletion, clock jumps and leader changes.

use std::time::Duration;

use quipu_client::{Admin, Codec};
use quipu_partition::retention::{CatalogUse, Limits};
use quipu_runtime::{Deadline, Rng};
use quipu_shard::PartitionControl;
use quipu_types::{NodeId, PartitionId, ShardId, TimestampMs};
use tokio_util::sync::CancellationToken;

use super::changes::change;
use super::client_env::ClientEnv;
use super::network::Network;
use super::offset_observer;
use super::plant::Plant;
use crate::commands::pick;
use crate::l1::census::Event;
use crate::l1::client::is_ready;
use crate::l1::ids::replica_on;
use crate::l1::mover::Cut;
use crate::l1::process::RunningShard;

/// Possible sizes of a clock jump, in milliseconds.
const JUMPS_MS: [i64; 4] = [600_000, -600_000, 365 * 86_400_000, -365 * 86_400_000];
/// Maximum time for which a clock stays wrong, in milliseconds.
const WRONG_MS: u64 = 9_000;
/// How long a leader is isolated while another node replaces it, in milliseconds: the first value
/// plus a random amount below the second value. This is long enough for clients to abandon the old
/// leader, and for some of them to switch to the new leader.
const DEPOSED_MS: (u64, u64) = (6_000, 6_000);
/// Interval between checks that the isolated leader does not return stale offsets.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The task that injects these events.
pub(super) struct Trouble {
    pub(super) env: ClientEnv,
    pub(super) rng: Rng,
    pub(super) stop: CancellationToken,
}

impl Trouble {
    /// Injects events until cancelled.
    pub(super) async fn work(mut self) {
        let most = self.env.broker_env.plan.trouble_ms;
        let admin = Network::new(&self.env, &mut self.rng).client().await.admin();
        loop {
            let pause = tokio::time::sleep(Duration::from_millis(self.rng.below(most)));
            if self.stop.run_until_cancelled(pause).await.is_none() {
                return;
            }
            if self.env.broker_env.plan.has_compression() {
                let topic = self.any_partition().topic;
                let codec = pick(&mut self.rng, &[None, Some(Codec::Lz4), Some(Codec::Zstd)]);
                change(&self.env.broker_env.latest, topic, |it, _| it.config.compression = codec);
            }
            match self.rng.below(11) {
                0..4 => self.delete(&admin).await,
                4..7 => self.jump(),
                7 => self.depose(),
                _ => self.hand_over().await,
            }
        }
    }

    fn any_partition(&mut self) -> PartitionId {
        pick(&mut self.rng, &self.env.broker_env.all_partitions())
    }

    /// Requests the deletion of a prefix of a partition.
    async fn delete(&mut self, admin: &Admin) {
        let partition = self.any_partition();
        let below = {
            let mut checker = self.env.broker_env.checker();
            let (start, end) = (checker.log_start(partition), checker.acked_end(partition));
            // Delete only a few records, because deleted records can no longer exercise the
            // consumers.
            let below = start + self.rng.below(12).min(end.saturating_sub(start));
            checker.ask_to_delete(partition, below);
            below
        };
        let topic = self.env.broker_env.topic_of(partition);
        let asked = admin.force_delete_records(topic, partition.index.get(), Some(below));
        let context = &self.env.cluster_env.context;
        match asked.await {
            Ok(start) => {
                context.note(format_args!(
                    "the log start of {partition} is {start} after a delete request"
                ));
                let found = self.env.broker_env.checker().log_start(partition);
                if found < below || start > found {
                    context.violated(format!(
                        "a request deleted the records of {partition} below {below} and returned \
                         the log start {start}, but the log start is {found}"
                    ));
                }
            }
            Err(error) => context.note(format_args!(
                "a delete request for {partition} failed and may have taken effect: {error}"
            )),
        }
    }

    /// Offsets one node's wall clock temporarily.
    fn jump(&mut self) {
        let node = self.env.any_node(&mut self.rng);
        // A queue may deliver a year late if most clocks are wrong, so only one clock jumps.
        let node = if self.env.broker_env.plan.has_queues() { NodeId::new(1) } else { node };
        let by = pick(&mut self.rng, &JUMPS_MS);
        if self.env.broker_env.has_other_jumped(node)
            && let Some(starting) = self.node_without_trusted_time()
        {
            // Nodes that start with the same wrong time cannot tell it from a long outage.
            let note = format_args!("no second clock jumps, because node {starting} is starting");
            return self.env.cluster_env.context.note(note);
        }

        let event = format_args!("the clock of node {node} is off by {by} ms");
        self.env.cluster_env.context.count(Event::Jumped, event);
        self.env.broker_env.set_jump(node, by);
        if by > 0 && self.env.cluster_env.context.has(Plant::RetentionFollowsTheWall) {
            self.env.nodes().into_iter().for_each(|node| self.trim_by_wall_clock(node));
        }
        let (broker_env, stop) = (self.env.broker_env.clone(), self.stop.clone());
        let lasts = Duration::from_millis(self.rng.below(WRONG_MS));
        self.env.cluster_env.spawn("clock", async move {
            stop.run_until_cancelled(tokio::time::sleep(lasts)).await;
            broker_env.set_jump(node, 0);
        });
    }

    fn node_without_trusted_time(&self) -> Option<NodeId> {
        let is_starting = |node: &NodeId| {
            self.env.host(*node).process().is_some_and(|process| !process.has_trusted_time())
        };
        self.env.nodes().into_iter().find(is_starting)
    }

    /// Trims partitions as retention would if it trusted the wall clock.
    fn trim_by_wall_clock(&self, node: NodeId) {
        let Some(process) = self.env.host(node).process() else { return };
        let age_ms = self.env.broker_env.plan.topics.iter().find_map(|topic| topic.age_ms);
        let limits = Limits { age_ms, bytes: None, ahead_ms: 3_600_000 };
        let far = TimestampMs::new(self.env.broker_env.now_ms() + 600_000);
        let shards: Vec<_> = self.env.cluster_env.shards().collect();
        let hosted = shards.into_iter().filter_map(|shard| process.hosted(shard));
        for shard in hosted.filter(is_ready).filter_map(|hosted| hosted.shard) {
            let deadline = Deadline::after(process.clock(), Duration::from_secs(5));
            for partition in shard.partitions() {
                let handle = shard.partition(partition);
                let cut = handle.and_then(|handle| {
                    handle.retention_cut(limits, None, far, None, 16, CatalogUse::Summary).ok()?
                });
                let Some(to) = cut.map(|cut| cut.to) else { continue };
                let (shard, command) = (shard.clone(), PartitionControl::Trim { partition, to });
                self.env.cluster_env.spawn("wrong retention", async move {
                    // The result is ignored, because the checker sees the trim in the log.
                    let _ = shard.control(command, deadline).await;
                });
            }
        }
    }

    /// Returns a random shard and its leader.
    fn any_leader(&mut self) -> Option<(ShardId, RunningShard)> {
        let shards: Vec<_> = self.env.cluster_env.shards().collect();
        let shard = pick(&mut self.rng, &shards);
        let mut hosted = self.env.hosts.iter().filter_map(|host| host.hosted(shard));
        Some((shard, hosted.find(is_ready)?))
    }

    /// Isolates a leader from all other nodes but not from clients. Another node takes over, and
    /// clients learn of this before the old leader does. The old leader must not return stale data.
    fn depose(&mut self) {
        let Some((shard, leader)) = self.any_leader() else { return };
        let own = leader.replica.life.node();
        let cluster_env = &self.env.cluster_env;
        cluster_env.context.note(format_args!(
            "node {own}, the leader of shard {shard}, is isolated from the other nodes"
        ));
        let others = cluster_env.nodes().filter(|node| *node != own);
        let cuts: Vec<Cut> = others.map(|other| Cut::between(cluster_env, own, other)).collect();
        let (least, more) = DEPOSED_MS;
        let lasts = Duration::from_millis(least + self.rng.below(more));
        let (env, stop) = (self.env.clone(), self.stop.clone());
        let network = Network::new(&env, &mut self.rng);
        let looking = async move {
            loop {
                tokio::time::sleep(POLL_INTERVAL).await;
                for group in &env.broker_env.plan.groups {
                    offset_observer::check(&network, own, group).await;
                }
            }
        };
        cluster_env.spawn("deposed", async move {
            stop.run_until_cancelled(tokio::time::timeout(lasts, looking)).await;
            drop(cuts);
        });
    }

    /// Transfers the leadership of a shard.
    pub(super) async fn hand_over(&mut self) {
        let to = self.env.any_node(&mut self.rng);
        let Some((shard, leader)) = self.any_leader() else { return };
        let life = leader.replica.life.clone();
        if life.node() == to {
            return;
        }
        let taken = tokio::select! {
            biased;
            () = life.over() => false,
            taken = leader.group.transfer_leadership(replica_on(to)) => taken.is_ok(),
        };
        if taken {
            let event = format_args!("leadership of shard {shard} is transferred to node {to}");
            self.env.cluster_env.context.count(Event::HandedOver, event);
        }
    }
}
