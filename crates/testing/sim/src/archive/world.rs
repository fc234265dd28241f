//! One run: clients work while faults are injected, and the healed cluster must then archive,
//! release, sweep and return everything.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::select_all;
use quipu_archive::Archiver;
use quipu_runtime::Rng;
use quipu_shard::PartitionControl;
use quipu_types::PartitionId;
use quipu_types::health::Problem;
use tokio::time::{Instant, sleep};

use super::client::Client;
use super::env::ArchiveSimEnv;
use super::operator::Operator;
use super::plan::{EVENTS, Plan, REPLICATION, SCRATCH};
use super::route::Target;
use crate::l1::census::Event;
use crate::l1::cluster_env::Services;
use crate::l1::host::Host;
use crate::l1::run_context::RunContext;
use crate::l1::world::World as Cluster;

const CLIENTS: usize = 3;
/// How long a healthy cluster may take for a step.
const SETTLES_WITHIN: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A node sweeps a trimmed partition within this many check intervals.
const PARTITION_SWEEP_INTERVALS: u32 = 15;
/// The same for a deleted topic.
const TOPIC_SWEEP_INTERVALS: u32 = 3;

/// A cluster with an archive, under one seed. Its errors are violations.
pub(crate) struct World {
    cluster: Cluster,
    env: ArchiveSimEnv,
}

impl World {
    pub(crate) fn new(seed: u64, context: RunContext) -> Self {
        let mut rng = Rng::seeded(seed ^ 0x13_5EED);
        let plan = Plan::draw(seed, &mut rng);
        context.note(format_args!("seed {seed}: {plan:?}"));

        let env = ArchiveSimEnv::new(plan, Rng::seeded(rng.next_u64()), context);
        Self::of(env, rng)
    }

    fn of(env: ArchiveSimEnv, rng: Rng) -> Self {
        let services = Services::Archive(env.clone());
        let cluster = Cluster::of(env.plan.cluster.clone(), rng, env.context.clone(), services);
        Self { cluster, env }
    }

    /// Runs to the end, or to the first violation.
    pub(crate) async fn run(mut self) {
        let context = self.env.context.clone();
        tokio::select! {
            biased;
            () = context.over() => {}
            checked = Box::pin(self.phases()) => context.expect(checked),
        }
    }

    async fn phases(&mut self) -> Result<(), String> {
        let mut operator = self.operator();
        self.cluster.start();
        self.cluster.form().await;
        for topic in [EVENTS, SCRATCH] {
            eventually(async || operator.create_topic(topic).await).await?;
        }

        self.load().await;
        eventually(async || operator.delete_topic(SCRATCH).await).await?;
        self.drain("after the load").await?;

        // Otherwise only the weekly sweep would find the writes that arrived very late.
        self.env.bucket.settle().await;
        self.cluster.blackout();
        self.drain("after the last blackout").await?;
        eventually(async || self.env.checker().check_swept()).await?;

        if self.env.plan.has_copy {
            Box::pin(self.run_copy()).await?;
        }
        self.read_all().await
    }

    /// Runs the clients and the operator while faults are injected.
    async fn load(&mut self) {
        let mut work = vec![self.operator().work().boxed_local()];
        for _ in 0..CLIENTS {
            work.push(self.client().work().boxed_local());
        }
        // Only this one ends.
        work.push(self.cluster.load().boxed_local());

        self.env.bucket.set_faults(Some(self.env.plan.fault_one_in));
        drop(select_all(work).await);
        self.env.bucket.set_faults(None);
    }

    /// Waits until the replicas agree, have released every record, and report no problem.
    async fn drain(&mut self, when: &str) -> Result<(), String> {
        let mut operator = self.operator();
        self.cluster.agree(when).await;

        let released = async || -> Result<(), String> {
            let mut result = Ok(());
            for partition in EVENTS.partitions() {
                if let Err(what) = self.check_released(partition) {
                    result = Err(format!("{when}, {what}"));
                    operator.control(PartitionControl::Cut { partition }).await?;
                }
            }
            result
        };
        eventually(released).await?;
        self.wait_for_problems(<[Problem]>::is_empty).await
    }

    fn check_released(&self, partition: PartitionId) -> Result<(), String> {
        let end = self.env.checker().log(partition).end;
        for target in self.replicas(partition)? {
            let local_start = target.handle.local_start();
            if local_start != end {
                let archive_end = target.handle.archive().end();
                return Err(target.describe(&format!(
                    "of {end} offsets, {archive_end} are archived and {local_start} are released"
                )));
            }
        }
        Ok(())
    }

    /// Fails unless the partition has all its replicas, and is not moving.
    fn replicas(&self, partition: PartitionId) -> Result<Vec<Target>, String> {
        let targets = Target::all(&self.cluster.hosts, partition);
        if targets.len() != usize::from(REPLICATION) {
            return Err(format!("{} nodes serve partition {partition}", targets.len()));
        }
        if targets.iter().any(|target| target.node.image().move_of(partition).is_some()) {
            return Err(format!("partition {partition} is moving"));
        }
        Ok(targets)
    }

    async fn read_all(&mut self) -> Result<(), String> {
        let mut client = self.client();
        for partition in EVENTS.partitions() {
            for target in self.replicas(partition)? {
                client.read_all(&target).await?;
            }
        }
        Ok(())
    }

    /// Starts a copy of the disks, which discards all records. The bucket reports its deletions.
    async fn run_copy(&mut self) -> Result<(), String> {
        let bucket_rng = self.draw();
        let mut copy = Self::of(self.env.for_copy(bucket_rng), self.draw());
        copy.cluster.copy_from(&self.cluster);
        self.wait_for_new_tokens().await?;

        self.env.context.note(format_args!("a copy of the disks starts"));
        copy.cluster.start();
        copy.discard_records().await?;

        copy.wait_for_problems(has_conflict).await?;
        self.wait_for_problems(has_conflict).await?;
        self.env.context.count(Event::CopyDetected, format_args!("all nodes report the conflict"));

        copy.env.bucket.disconnect();
        eventually(async || self.claim().await).await?;
        self.wait_for_problems(<[Problem]>::is_empty).await
    }

    /// A copy can only detect an original that renews its tokens. It may know the first new one.
    async fn wait_for_new_tokens(&self) -> Result<(), String> {
        let bucket = &self.env.bucket;
        let old = bucket.tokens();
        eventually(async || match bucket.tokens().difference(&old).count() {
            0 | 1 => Err("the owner tokens are not renewed".to_owned()),
            _ => Ok(()),
        })
        .await
    }

    /// Trims all partitions and deletes their topic, and leaves time for a sweep after each.
    async fn discard_records(&mut self) -> Result<(), String> {
        let mut operator = self.operator();
        let interval = self.env.plan.check_interval;

        for partition in EVENTS.partitions() {
            let to = self.env.checker().log(partition).end;
            let trim = PartitionControl::Trim { partition, to };
            eventually(async || operator.control(trim.clone()).await).await?;
        }
        sleep(interval * PARTITION_SWEEP_INTERVALS).await;

        eventually(async || operator.delete_topic(EVENTS).await).await?;
        sleep(interval * TOPIC_SWEEP_INTERVALS).await;
        Ok(())
    }

    async fn claim(&self) -> Result<(), String> {
        let archiver = archiver_of(&self.cluster.hosts[0])?;
        let claimed = Box::pin(archiver.claim()).await;
        claimed.map(drop).map_err(|error| format!("cannot claim the archive: {error}"))
    }

    async fn wait_for_problems(&self, are_expected: fn(&[Problem]) -> bool) -> Result<(), String> {
        eventually(async || -> Result<(), String> {
            for host in self.cluster.hosts.iter() {
                let problems = archiver_of(host)?.problems();
                if !are_expected(&problems) {
                    return Err(format!("node {} reports the problems {problems:?}", host.id()));
                }
            }
            Ok(())
        })
        .await
    }

    fn client(&mut self) -> Client {
        Client { env: self.env.clone(), hosts: Arc::clone(&self.cluster.hosts), rng: self.draw() }
    }

    fn operator(&mut self) -> Operator {
        Operator { env: self.env.clone(), hosts: Arc::clone(&self.cluster.hosts), rng: self.draw() }
    }

    fn draw(&mut self) -> Rng {
        Rng::seeded(self.cluster.rng.next_u64())
    }
}

fn archiver_of(host: &Host) -> Result<Arc<Archiver>, String> {
    let archiving = host.process().and_then(|process| process.archiving());
    archiving.map(|it| it.archiver).ok_or_else(|| format!("node {} has not started", host.id()))
}

fn has_conflict(problems: &[Problem]) -> bool {
    problems.iter().any(|problem| matches!(problem, Problem::ArchiveConflict { .. }))
}

/// Repeats an attempt until it succeeds, or returns its last error.
async fn eventually(mut attempt: impl AsyncFnMut() -> Result<(), String>) -> Result<(), String> {
    let begun = Instant::now();
    while let Err(what) = attempt().await {
        if begun.elapsed() > SETTLES_WITHIN {
            return Err(format!("for {SETTLES_WITHIN:?} without faults: {what}"));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
