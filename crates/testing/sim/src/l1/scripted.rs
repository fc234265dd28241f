//! Scripted scenarios that seeds rarely reach: a deposed leader that has not noticed its
//! replacement, and a deposed leader that becomes leader again.

use std::time::Duration;

use quipu_consensus::Config;
use quipu_metadata::{Command, Metadata, ReplicaMove, ShardRecord};
use quipu_runtime::{Deadline, Rng};
use quipu_types::{NodeId, ReplicaId, ShardId};

use super::client::is_ready;
use super::cluster_env::Services;
use super::entropy::seed_thread;
use super::mover::Cut;
use super::net::NetworkLatency;
use super::plan::{Moves, Plan};
use super::process::RunningShard;
use super::run_context::RunContext;
use super::world::World;
use crate::trace::Trace;

const SHARD: ShardId = ShardId::new(1);
const CONTROLLER: NodeId = NodeId::new(5);
/// The target of a replica move that is later cancelled.
const TRIED: NodeId = NodeId::new(4);
/// Enough time for a request and one quorum round to serve it.
const ANSWERED: Duration = Duration::from_millis(150);
/// A timeout that is longer than any step of these scenarios takes.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Longer than a leader's response timeout plus its next poll.
const ENOUGH: Duration = Duration::from_secs(5);

/// A leader asks the metadata group to confirm its image before it adds a learner. Before the
/// response arrives, another replica becomes leader, the move is cancelled and the cancellation
/// completes, the learner's data is deleted, and the first replica becomes leader again. It must
/// not act on the late response.
#[test]
fn a_step_that_was_confirmed_too_late_is_not_taken() {
    let context = run(Duration::from_millis(15), async |cluster| {
        let old = cluster.leader().await?;
        let (own, rest) = cluster.places(&old);
        let moving = cluster.move_to([own, rest[0], TRIED]).await;
        let knows = || (cluster.record_on(own)? == moving).then_some(());
        cluster.world.until("a new record", knows).await?;
        // The shard's leader has sent its request. Cut the network so that the response stays in
        // flight, and so that the next leader of the metadata group cannot reach the shard's leader
        // either.
        let net = &cluster.world.cluster_env.net;
        [CONTROLLER, TRIED].iter().for_each(|from| net.cut(*from, own));
        tokio::time::sleep(ANSWERED).await;
        cluster.lead_metadata(TRIED).await;
        cluster.move_to([own, rest[0], rest[1]]).await;
        let next = cluster.hosted(rest[0]).expect("the replica is open");
        cluster.hand_over(&old, &next).await?;
        let is_settled = || (!cluster.record().is_moving()).then_some(());
        cluster.world.until("the end of the move", is_settled).await?;
        cluster.hand_over(&next, &old).await?;
        net.heal(CONTROLLER, own);
        tokio::time::sleep(ENOUGH).await;
        assert_eq!(cluster.record_on(own), Some(moving), "the node's image is stale");
        net.heal(TRIED, own);
        cluster.world.settle(SHARD, "after the network is healed").await;
        Some(())
    });
    assert_eq!(context.violation(), None);
}

/// A replica becomes a voter, and its move is then cancelled. Of the shard's original replicas,
/// only a deposed leader can reach the metadata group. That leader still sees the old membership.
/// After the cancellation, the old membership matches the shard's metadata record again, but the
/// deposed leader must not mark the move as complete.
#[test]
fn a_deposed_leader_settles_nothing() {
    let context = run(Duration::from_micros(500), async |cluster| {
        let old = cluster.leader().await?;
        let (own, rest) = cluster.places(&old);
        let deaf = cluster.cuts(own, &[rest[0], rest[1], TRIED]);
        let leads = || rest.iter().filter_map(|node| cluster.hosted(*node)).find(is_ready);
        let next = cluster.world.until("another leader", leads).await?;
        let stays = next.replica.life.node();
        // Wait until the old leader considers the target node down. Otherwise it would add the new
        // replica as a learner and wait forever.
        let is_deaf = || (!old.consensus.is_alive(TRIED)).then_some(());
        cluster.world.until("silence", is_deaf).await?;
        cluster.move_to([own, stays, TRIED]).await;
        cluster
            .world
            .until("the new replica to become a voter", || cluster.voter_on(TRIED))
            .await?;
        let mute = cluster.cuts(CONTROLLER, &rest);
        cluster.move_to([own, rest[0], rest[1]]).await;
        tokio::time::sleep(ENOUGH).await;
        assert!(
            old.group.leadership().is_some(),
            "the deposed leader still considers itself the leader"
        );
        let record = cluster.record();
        assert!(
            record.is_moving(),
            "{TRIED} may still be a voter, so the move must not be complete: {record:?}"
        );
        drop((deaf, mute));
        cluster.world.settle(SHARD, "after the network is healed").await;
        Some(())
    });
    assert_eq!(context.violation(), None);
}

/// A cluster of five nodes. Three of them host the shard, and another one leads the metadata group.
struct Cluster<'a> {
    world: &'a World,
}

/// Runs a script in a cluster with the given network delay, until it ends or a violation occurs.
fn run(
    delay: Duration,
    script: impl AsyncFnOnce(&Cluster<'_>) -> Option<()> + Send + 'static,
) -> RunContext {
    let running = move || {
        seed_thread(1);
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let context = RunContext::new(Trace::silent(), None);
            let mut world = World::of(plan(delay), Rng::seeded(1), context.clone(), Services::None);
            world.start();
            world.form().await;
            let cluster = Cluster { world: &world };
            let scripted = async {
                cluster.lead_metadata(CONTROLLER).await;
                script(&cluster).await
            };
            tokio::select! {
                biased;
                () = context.over() => {}
                done = scripted => assert_eq!(done, Some(()), "the script timed out"),
            }
            context
        })
    };
    std::thread::spawn(running).join().unwrap()
}

fn plan(delay: Duration) -> Plan {
    let consensus = Config {
        heartbeat_interval: Duration::from_millis(100),
        election_timeout_min: Duration::from_millis(500),
        election_timeout_max: Duration::from_millis(1_000),
        silence_max: Duration::from_secs(2),
        ..Config::default()
    };
    let delay_us = u64::try_from(delay.as_micros()).unwrap();
    let latency = NetworkLatency { delay_us, jitter_us: 500, spike_one_in: 0 };
    let moves = Some(Moves { pause_ms: 1_000, is_grown: false });
    let drawn = Plan::draw(&mut Rng::seeded(1));
    let mut plan = Plan { nodes: 5, consensus, latency, moves, ..drawn };
    plan.storage.shards = 1;
    plan
}

impl Cluster<'_> {
    fn hosted(&self, node: NodeId) -> Option<RunningShard> {
        self.world.hosts.iter().find(|host| host.id() == node)?.hosted(SHARD)
    }

    async fn leader(&self) -> Option<RunningShard> {
        self.world.until("a leader", || self.world.leader(SHARD)).await
    }

    /// The leader's node, and the nodes of the other voters.
    fn places(&self, leader: &RunningShard) -> (NodeId, Vec<NodeId>) {
        let own = leader.replica.life.node();
        let all = leader.group.members().into_iter().map(|member| member.node);
        (own, all.filter(|node| *node != own).collect())
    }

    /// The replica on a node, once it is a voter.
    fn voter_on(&self, node: NodeId) -> Option<ReplicaId> {
        let members = self.world.cluster_env.replicas.members(SHARD)?;
        let found = members.places().find(|(_, at)| *at == node);
        found.map(|(replica, _)| replica).filter(|replica| members.votes(*replica))
    }

    /// The shard's newest metadata record.
    fn record(&self) -> ShardRecord {
        self.world.cluster_env.replicas.record(SHARD).expect("the shard has a metadata record")
    }

    fn metadata(&self, node: NodeId) -> Option<Metadata> {
        self.world.hosts.iter().find(|host| host.id() == node)?.process()?.metadata()
    }

    /// The shard's metadata record in a node's image.
    fn record_on(&self, node: NodeId) -> Option<ShardRecord> {
        self.metadata(node)?.image().shards.get(&SHARD).cloned()
    }

    fn cuts(&self, one: NodeId, others: &[NodeId]) -> Vec<Cut> {
        others.iter().map(|other| Cut::between(&self.world.cluster_env, one, *other)).collect()
    }

    /// Requests a move of the shard from the controller, and returns the new record.
    async fn move_to(&self, to: [NodeId; 3]) -> ShardRecord {
        let metadata =
            self.metadata(CONTROLLER).expect("the controller has opened the metadata group");
        let change = Command::MoveReplicas(ReplicaMove { shard: SHARD, to: to.to_vec() });
        let clock = self.hosted(to[0]).expect("the replica is open").clock;
        metadata
            .propose(change, Deadline::after(&clock, TIMEOUT))
            .await
            .expect("the move is accepted");
        self.record_on(CONTROLLER).expect("the shard is in the controller's image")
    }

    async fn hand_over(&self, from: &RunningShard, to: &RunningShard) -> Option<()> {
        // This fails while the target is behind.
        let _ = from.group.transfer_leadership(to.group.replica()).await;
        self.world.until("the leadership transfer", || is_ready(to).then_some(())).await
    }

    /// Makes a node the leader of the metadata group.
    async fn lead_metadata(&self, node: NodeId) {
        while !self.metadata(node).is_some_and(|metadata| metadata.is_controller()) {
            let processes = self.world.hosts.iter().filter_map(|host| host.process());
            let groups = processes.filter_map(|process| process.metadata_group());
            if let Some(leads) = groups.into_iter().find(|group| group.leadership().is_some()) {
                let members = leads.members().into_iter();
                for next in members.filter(|member| member.node == node) {
                    // This fails while the target is behind.
                    let _ = leads.transfer_leadership(next.replica).await;
                }
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}
