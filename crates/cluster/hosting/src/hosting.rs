//! Starts the background tasks of a node, and reports their state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use quipu_archive::Archiver;
use quipu_consensus::{Role, StoppedAt};
use quipu_metadata::Image;
use quipu_node::metrics::TopicGauges;
use quipu_node::{Node, ShardDuty, calls};
use quipu_partition::PartitionHandle;
use quipu_runtime::{OnExit, TaskGroup};
use quipu_shard::Shard;
use quipu_types::health::Problem;
use quipu_types::{Offset, PartitionId, ShardId, TimestampMs, TopicId};

use crate::arrivals::{self, Pacing};
use crate::catching_up::{self, CatchingUp};
use crate::damage::{self, Damages};
use crate::erasure::Erasing;
use crate::host::{Host, OpenShard};
use crate::oldest::OldestRecords;
use crate::opening::Opening;
use crate::retention::stores::{FindFloor, StreamFloor};
use crate::{compaction, reconcile, release, replicas, retention, trimmed};

/// What [`Hosting`] needs in addition to the node.
pub struct HostingEnv {
    /// How shards are opened.
    pub opener: Arc<dyn OpenShard>,
    /// Reports the releases that fail.
    pub archiver: Arc<Archiver>,
    /// Interval between checks of the time and size retention limits.
    pub retention_interval: Duration,
    /// Period in which all stored data is read once to detect corruption. Zero disables scrubbing.
    pub scrub_interval: Duration,
    /// The tasks that other crates run for each open shard.
    pub duties: Vec<Arc<dyn ShardDuty>>,
}

/// The state of a node's background tasks. Dropping it does not stop them.
pub struct Hosting {
    pub(crate) local: Arc<Node>,
    opening: Arc<Opening>,
    pub(crate) damages: Arc<Damages>,
    catching_up: Arc<CatchingUp>,
    pacing: Arc<Pacing>,
    oldest: OldestRecords,
    stream_floor: Arc<StreamFloor>,
    /// The steps of an erasure, which `quipu-erasure` runs.
    pub erasing: Erasing,
}

/// Starts only the task that reconciles the shard's Raft membership with the image.
struct MemberDuty(Arc<Node>);

impl ShardDuty for MemberDuty {
    fn start(self: Arc<Self>, shard: &Shard, tasks: &TaskGroup) {
        let members = replicas::run(Arc::clone(&self.0), shard.clone());
        tasks.spawn("replicas", OnExit::StopNode, members);
    }
}

/// Opens, receives, trims and compacts the shard's partitions.
struct PartitionDuty {
    local: Arc<Node>,
    stream_floor: Arc<StreamFloor>,
    damages: Arc<Damages>,
    interval: Duration,
}

impl ShardDuty for PartitionDuty {
    fn start(self: Arc<Self>, shard: &Shard, tasks: &TaskGroup) {
        let local = || Arc::clone(&self.local);
        let damages = Arc::clone(&self.damages);
        for handle in shard.partitions().into_iter().filter_map(|id| shard.partition(id)) {
            for at in handle.damaged_at_open() {
                damages.report(handle.id(), *at);
            }
        }

        tasks.spawn("reconcile", OnExit::StopNode, reconcile::run(local(), shard.clone()));
        let trimmed = trimmed::run(local(), Arc::clone(&damages), shard.clone(), self.interval);
        tasks.spawn("trimmed", OnExit::StopNode, trimmed);
        let compaction = compaction::run(local(), damages, shard.clone(), self.interval);
        tasks.spawn("compaction", OnExit::StopNode, compaction);
        let streams = Arc::clone(&self.stream_floor);
        let retention = retention::run(local(), shard.clone(), streams, self.interval);
        tasks.spawn("retention", OnExit::StopNode, retention);
        tasks.spawn("arrivals", OnExit::StopNode, arrivals::run(local(), shard.clone()));
    }
}

impl Hosting {
    /// Starts the tasks, which open the shards that the image assigns to this node.
    #[must_use]
    pub fn start(node: &Arc<Node>, env: HostingEnv) -> Self {
        let HostingEnv {
            opener,
            archiver,
            retention_interval: interval,
            scrub_interval,
            mut duties,
        } = env;
        let local = || Arc::clone(node);
        let opening = Arc::<Opening>::default();
        let damages = Arc::<Damages>::default();
        let catching_up = Arc::<CatchingUp>::default();
        let pacing = Arc::<Pacing>::default();
        let stream_floor = Arc::<StreamFloor>::default();

        arrivals::serve(node, Arc::clone(&damages), Arc::clone(&pacing));
        crate::backup::serve(node, Arc::clone(&damages));
        node.on_call(calls::SHARD_APPLIED, |local, payload| {
            std::future::ready(catching_up::serve_applied(&local, payload))
        });
        damage::start(node, &damages, scrub_interval);
        if node.bucket.is_some() {
            let release = release::run(local(), Arc::clone(&damages), archiver, interval);
            node.tasks.spawn("release", OnExit::StopNode, release);
        }

        duties.push(Arc::new(MemberDuty(local())));
        duties.push(Arc::new(PartitionDuty {
            local: local(),
            damages: Arc::clone(&damages),
            stream_floor: Arc::clone(&stream_floor),
            interval,
        }));

        let erasing = Erasing {
            local: local(),
            damages: Arc::clone(&damages),
            opener: Arc::downgrade(&opener),
            status: <_>::default(),
        };

        let host = Host::new(local(), opener, duties, Arc::clone(&opening));
        node.tasks.spawn("host", OnExit::StopNode, host.run());
        node.tasks.spawn("clocks", OnExit::StopNode, local().compare_clocks());
        let catch_up = catching_up::run(local(), Arc::clone(&opening), Arc::clone(&catching_up));
        node.tasks.spawn("catching-up", OnExit::Log, catch_up);

        Self {
            local: local(),
            opening,
            damages,
            catching_up,
            pacing,
            oldest: OldestRecords::default(),
            stream_floor,
            erasing,
        }
    }

    /// Starts only the tasks that open, move and close the replicas in the image. The only
    /// proposals to a shard are membership changes.
    #[cfg(feature = "sim")]
    pub fn start_moving(node: &Arc<Node>, opener: Arc<dyn OpenShard>) {
        let members = Arc::new(MemberDuty(Arc::clone(node)));
        let host = Host::new(Arc::clone(node), opener, vec![members], Arc::default());
        node.tasks.spawn("host", OnExit::StopNode, host.run());
    }

    /// Sets how retention finds the first offset of a held stream below an offset. Only the first
    /// call has an effect.
    pub fn before_trimming_stores<F>(
        &self,
        find_floor: impl Fn(PartitionId, Offset) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = Result<Option<Offset>, String>> + Send + 'static,
    {
        let find_floor: FindFloor =
            Box::new(move |partition, to| find_floor(partition, to).boxed());
        let _ = self.stream_floor.set(find_floor);
    }

    /// Delays an append while its partition is written too fast for its move out of `shard` to end.
    pub async fn pace_append(&self, shard: ShardId, partition: PartitionId, bytes: usize) {
        let local = &self.local;
        let Some(moving) = local.image().move_of(partition) else { return };
        let is_copying = || {
            let ownership = local.led_shard(shard).ok().and_then(|led| led.ownership(partition));
            ownership.is_some_and(|ownership| ownership.is_open())
                && local.image().move_of(partition) == Some(moving)
        };
        self.pacing.admit(&local.clock, (partition, moving.id), bytes, is_copying).await;
    }

    /// Queues a damaged offset for repair. Returns whether another node has a replica to repair it
    /// from.
    pub fn note_damage(&self, image: &Image, partition: PartitionId, at: Offset) -> bool {
        self.damages.report(partition, at);
        image.shard_of(partition).is_some_and(|shard| image.replica_nodes(shard).len() > 1)
    }

    /// Corruption on this node that could not be repaired.
    #[must_use]
    pub fn unrepaired(&self, image: &Image) -> Vec<Problem> {
        self.damages.unrepaired(image)
    }

    /// Shards this node could not open, with the reason.
    #[must_use]
    pub fn unopened(&self) -> BTreeMap<ShardId, String> {
        self.opening.failures()
    }

    /// Shards that stopped on this node at an entry that cannot be applied.
    #[must_use]
    pub fn ended(&self) -> Vec<Problem> {
        self.opening.stopped_shards(&self.local).values().map(StoppedAt::problem).collect()
    }

    /// The reasons why this node should not currently receive clients.
    ///
    /// Problems of other nodes are excluded, because a readiness probe must not take this node out
    /// of service for them.
    #[must_use]
    pub fn ready_problems(&self) -> Vec<Problem> {
        let mut problems = self.opening.startup_problems(&self.local);
        if problems.is_empty() {
            problems = self.catching_up.problems();
        }
        if self.local.is_stopping() {
            problems.push(Problem::ShuttingDown);
        }

        for shard in self.local.shards.all() {
            let group = shard.group();
            if group.status().borrow().role == Role::Stopped && group.stopped_at().is_none() {
                problems.push(Problem::RaftGroupStopped { shard: shard.id() });
            }
        }
        for (shard, reason) in self.opening.failures() {
            problems.push(Problem::OpenFailed { shard, reason });
        }
        problems
    }

    /// Updates the gauges of every topic. Call it before each metrics scrape. `topics_with_lag` has
    /// the names of the topics in which this node exports the lag of a group.
    pub async fn refresh_topics(&self, image: &Image, topics_with_lag: &BTreeSet<String>) {
        crate::metrics::set_last_backup(image.last_backup_ms);

        let led_here = self.led_partitions();
        let mut bytes_by_topic: BTreeMap<TopicId, u64> = BTreeMap::new();
        for handle in &led_here {
            *bytes_by_topic.entry(handle.id().topic).or_default() += handle.size_bytes();
        }

        let oldest_by_partition = self.oldest.refresh(led_here, self.local.clock.monotonic()).await;
        let mut oldest_by_topic: BTreeMap<TopicId, TimestampMs> = BTreeMap::new();
        for (partition, written_at) in oldest_by_partition {
            let oldest = oldest_by_topic.entry(partition.topic).or_insert(written_at);
            *oldest = written_at.min(*oldest);
        }

        let now = self.local.cluster_time();
        for (_, topic) in &image.topics {
            let config = image.effective(topic);
            let retention_ms = if config.cleanup.is_deleted() { config.retention_ms } else { None };
            let gauges = TopicGauges {
                bytes_led: bytes_by_topic.get(&topic.id).map_or(0.0, |bytes| to_f64(*bytes)),
                partitions: to_f64(topic.partitions.len() as u64),
                retention_seconds: retention_ms.map_or(f64::INFINITY, |ms| to_f64(ms) / 1e3),
                oldest_age_seconds: oldest_by_topic
                    .get(&topic.id)
                    .map_or(0.0, |at| age_seconds(*at, now)),
                has_group: topics_with_lag.contains(topic.name.as_str()),
                topics_in_cluster: image.topics.len(),
            };
            self.local.metrics.show(topic, &gauges);
        }
    }

    /// Every open partition that this node leads.
    fn led_partitions(&self) -> Vec<PartitionHandle> {
        let shards = self.local.shards.all();
        let led_here = shards.iter().filter(|shard| shard.is_ready_leader());
        led_here
            .flat_map(|shard| shard.partitions().into_iter().filter_map(|id| shard.partition(id)))
            .collect()
    }
}

/// The age in seconds of a record written at `written_at`. It is clamped at zero, because a
/// producer's clock may be ahead.
fn age_seconds(written_at: TimestampMs, now: TimestampMs) -> f64 {
    to_f64(u64::try_from(now.get().saturating_sub(written_at.get())).unwrap_or(0)) / 1e3
}

#[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
const fn to_f64(value: u64) -> f64 {
    value as f64
}
