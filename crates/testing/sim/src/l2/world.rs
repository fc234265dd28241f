//! One run: clients work while faults are injected, then all faults are healed and every record
//! must be consumed.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use quipu_client::{Client, OutOfRange};
use quipu_runtime::Rng;
use quipu_types::PartitionId;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::broker_env::BrokerSimEnv;
use super::client_env::ClientEnv;
use super::member_slot::MemberSlot;
use super::network::Network;
use super::offset_observer::OffsetObserver;
use super::plan::{GroupPlan, Plan};
use super::producer::Publisher;
use super::stream_client::StreamClient;
use super::trouble::Trouble;
use super::{controller, operator, receiver};
use crate::l1::cluster_env::Services;
use crate::l1::nemesis::Nemesis;
use crate::l1::run_context::RunContext;
use crate::l1::world::World as Cluster;

/// Time limit for producers to complete all outstanding batches once the cluster is healthy.
const SETTLES_WITHIN: Duration = Duration::from_secs(200);
/// How long the groups may make no progress towards consuming and committing all records once the
/// cluster is healthy. The total time is not limited because it depends on the members, some of
/// which process only three records per second.
const READS_WITHIN: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Number of receivers per queue.
const RECEIVERS: usize = 3;
const STREAM_CLIENTS: usize = 6;

/// A cluster and its clients, driven by one seed.
pub(crate) struct World {
    cluster: Cluster,
    broker_env: Arc<BrokerSimEnv>,
    rng: Rng,
}

impl World {
    pub(crate) fn new(seed: u64, context: RunContext) -> Self {
        let mut rng = Rng::seeded(seed ^ 0x12_5EED);
        let plan = Plan::draw(seed, &mut rng);
        context.note(format_args!("seed {seed}: {plan:?}"));
        let broker_env = BrokerSimEnv::new(plan.clone(), &mut rng, context.clone());
        let cluster_rng = Rng::seeded(rng.next_u64());
        let cluster = Cluster::of(
            plan.cluster,
            cluster_rng,
            context,
            Services::Broker(Arc::clone(&broker_env)),
        );
        Self { cluster, broker_env, rng }
    }

    /// Runs to the end, or to the first violation.
    pub(crate) async fn run(mut self) {
        let context = self.cluster.cluster_env.context.clone();
        tokio::select! {
            biased;
            () = context.over() => {}
            () = self.phases() => {}
        }
    }

    fn env(&self) -> ClientEnv {
        ClientEnv {
            cluster_env: self.cluster.cluster_env.clone(),
            broker_env: Arc::clone(&self.broker_env),
            hosts: Arc::clone(&self.cluster.hosts),
        }
    }

    fn draw(&mut self) -> Rng {
        Rng::seeded(self.rng.next_u64())
    }

    async fn phases(&mut self) {
        self.cluster.start();
        self.cluster.wait_until_ready().await;
        self.all_are_open().await;
        let (calm, over) = (CancellationToken::new(), CancellationToken::new());
        self.start_members(&calm, &over);
        if self.broker_env.plan.has_queues() {
            self.start_queues(&calm, &over);
        }
        self.load(&calm).await;
        if self.broker_env.plan.cluster.has_last_blackout {
            self.cluster.blackout();
        }
        self.everything_is_read().await;
        over.cancel();
        self.cluster.agree("at the end of the run").await;
        self.read_all().await;
    }

    /// Waits until every partition is writable.
    async fn all_are_open(&self) {
        let all = [self.broker_env.all_partitions(), self.broker_env.store_partitions()].concat();
        let shards: Vec<_> = self.cluster.cluster_env.shards().collect();
        self.cluster
            .until("all partitions", || {
                let leaders = shards.iter().map(|shard| self.cluster.leader(*shard));
                let hosted: Option<Vec<_>> = leaders.map(|leader| leader?.shard).collect();
                let open: usize = hosted?.iter().map(|shard| shard.partitions().len()).sum();
                (open == all.len()).then_some(())
            })
            .await;
    }

    fn start_members(&mut self, calm: &CancellationToken, over: &CancellationToken) {
        for group in self.broker_env.plan.groups.clone() {
            for number in 1..=group.members {
                let seat = MemberSlot {
                    env: self.env(),
                    group: group.clone(),
                    number,
                    rng: self.draw(),
                    calm: calm.clone(),
                    over: over.clone(),
                };
                self.cluster.cluster_env.spawn("seat", seat.fill());
            }
        }
    }

    fn start_queues(&mut self, calm: &CancellationToken, over: &CancellationToken) {
        let controller = controller::run(self.env(), self.draw(), calm.clone());
        self.cluster.cluster_env.spawn("controller", controller);
        for (name, _) in controller::QUEUES.repeat(RECEIVERS) {
            let receiver = Box::pin(receiver::run(self.env(), name, self.draw(), calm.clone()));
            let receiver = over.clone().run_until_cancelled_owned(receiver);
            self.cluster.cluster_env.spawn("receiver", async { receiver.await.unwrap_or(()) });
        }
    }

    /// Runs the producers while faults are injected, then lets them complete their outstanding
    /// batches.
    async fn load(&mut self, calm: &CancellationToken) {
        let stop = CancellationToken::new();
        self.cluster.hosts.iter().for_each(|host| host.set_calm(false));
        let mut writing = Vec::new();
        for number in 1..=self.broker_env.plan.producers {
            let producer = Publisher { env: self.env(), number, rng: self.draw() };
            writing.push(producer.work(stop.clone()).boxed_local());
        }
        if self.broker_env.plan.has_waits() {
            let producer = Publisher { env: self.env(), number: 0, rng: self.draw() };
            writing.push(producer.publish_waiting(stop.clone()).boxed_local());
            writing.push(operator::run(self.env(), self.draw(), stop.clone()).boxed_local());
        }
        if self.broker_env.plan.has_store() {
            writing
                .push(controller::move_store(self.env(), self.draw(), stop.clone()).boxed_local());
            for _ in 0..STREAM_CLIENTS {
                writing.push(
                    StreamClient::new(self.env(), self.draw()).work(stop.clone()).boxed_local(),
                );
            }
        }
        let cluster_env = self.cluster.cluster_env.clone();
        let hosts = Arc::clone(&self.cluster.hosts);
        let nemesis = Nemesis::new(cluster_env, hosts, self.draw(), stop.clone());
        let trouble = Trouble { env: self.env(), rng: self.draw(), stop: stop.clone() };
        let observer = OffsetObserver { env: self.env(), rng: self.draw(), stop: stop.clone() };
        let (lasts, context) =
            (self.broker_env.plan.cluster.load, self.cluster.cluster_env.context.clone());
        let ends = async {
            tokio::time::sleep(lasts).await;
            context.note(format_args!("all faults are healed"));
            stop.cancel();
            calm.cancel();
            self.cluster.hosts.iter().for_each(|host| host.set_calm(true));
        };
        let work = async {
            let writing = futures::future::join_all(writing);
            futures::join!(writing, nemesis.work(), trouble.work(), observer.work(), ends);
        };
        let within = lasts + SETTLES_WITHIN;
        if tokio::time::timeout(within, Box::pin(work)).await.is_err() {
            context.violated(format!(
                "producers have not finished {SETTLES_WITHIN:?} after all faults were healed"
            ));
        }
    }

    /// Waits until every group has consumed and committed all records, which requires its members
    /// to own all partitions.
    async fn everything_is_read(&self) {
        let (mut behind, mut since) = (self.behind(), Instant::now());
        while let Some(what) = behind.first() {
            if since.elapsed() > READS_WITHIN {
                let context = &self.cluster.cluster_env.context;
                return context.violated(format!(
                    "no progress for {READS_WITHIN:?} after all faults were healed: {what}"
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            let now = self.behind();
            if now != behind {
                (behind, since) = (now, Instant::now());
            }
        }
    }

    /// Describes each partition that still moves, or in which a group or a queue still lags.
    fn behind(&self) -> Vec<String> {
        let checker = self.broker_env.checker();
        let of = |group: &GroupPlan| {
            let (name, partitions) = (group.name, self.broker_env.partitions(&group.topics));
            let behind = partitions.into_iter().filter_map(|id| {
                let (start, end) = (checker.log_start(id), checker.end(id));
                let at = checker.position(name, id);
                let is_behind = checker.next_record(id, at) < end;
                is_behind.then(|| {
                    format!(
                        "group {name} is at position {at} of {id}, which has offsets {start} to \
                         {end}"
                    )
                })
            });
            behind.collect::<Vec<_>>()
        };
        let latest = self.broker_env.latest.image();
        let moving =
            self.broker_env.all_partitions().into_iter().chain(self.broker_env.store_partitions());
        let moving = moving.filter_map(|id| latest.move_of(id).map(|_| format!("{id} is moving")));
        let groups = self.broker_env.plan.groups.iter().flat_map(of);
        moving.chain(groups).chain(checker.unsettled(&latest)).collect()
    }

    /// Reads every partition from its log start to its end.
    async fn read_all(&mut self) {
        let client = Network::new(&self.env(), &mut self.rng).client().await;
        for partition in self.broker_env.all_partitions() {
            let read = Box::pin(self.replay(&client, partition)).await;
            self.cluster.cluster_env.context.expect(read);
        }
    }

    async fn replay(&self, client: &Client, partition: PartitionId) -> Result<(), String> {
        let end = self.broker_env.checker().end(partition);
        let replay =
            client.replay(self.broker_env.topic_of(partition)).partitions([partition.index.get()]);
        // Retention keeps running during the read.
        let replay = replay.on_out_of_range(OutOfRange::Earliest);
        let failed = |error| format!("{partition} cannot be read: {error}");
        let begun = Instant::now();
        let mut reader = loop {
            match replay.clone().open().await {
                // Retry, because even after the faults are healed, the clients' network sometimes
                // stalls for longer than the timeout of a call.
                Err(error) if error.is_unavailable() && begun.elapsed() < READS_WITHIN => {}
                opened => break opened.map_err(failed)?,
            }
        };
        let mut next = 0;
        while let Some(record) = reader.next().await {
            let record = record.map_err(failed)?;
            self.broker_env.checker().read(partition, next..=next, &record)?;
            next = record.offset + 1;
        }
        if self.broker_env.checker().next_record(partition, next) < end {
            return Err(format!(
                "the read of {partition} stops at offset {next}, before the end offset {end}"
            ));
        }
        Ok(())
    }
}
