//! Releases archived segments: deletes them from this node's disk, so that readers use the archive.
//!
//! Each replica decides alone (`plan.rs`). It first checks with its own credentials that the objects
//! exist, so a node with a wrong location keeps its data. A release ignores the partition's floor,
//! because it deletes no record.

mod plan;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quipu_archive::{Archiver, ArchiverError, confirm_stored};
use quipu_metadata::{Image, TopicRecord};
use quipu_node::Node;
use quipu_partition::PartitionHandle;
use quipu_partition::retention::Limits;
use quipu_runtime::{Deadline, grid, run_blocking};
use quipu_shard::{Outcome, PartitionControl, Shard};
use quipu_types::{Offset, PartitionId, ShardId, TimestampMs};

use self::plan::{LocalLog, Plan, Pressure};
use crate::damage::Damages;
use crate::erasure::SEALS_MAX;

/// The time between passes while the disk is under pressure.
const PRESSURE_INTERVAL: Duration = Duration::from_millis(500);
/// After a failure, a partition is omitted for this long, so that others are released in its place.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// How long the commands that seal segments are awaited. The next releases wait meanwhile.
const SEAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of partitions whose objects are checked concurrently.
const CHECKS_MAX: usize = 16;

/// This node's replica of a partition that is or was archived.
#[derive(Clone)]
struct Replica {
    shard: Shard,
    handle: PartitionHandle,
    limits: Limits,
    may_seal: bool,
    /// Damage that no other replica could repair. After its release, the archive's copy is read.
    damaged_at: Option<Offset>,
}

impl Replica {
    fn is_wholly_held(&self) -> bool {
        self.handle.is_held_below(self.handle.local_start().plus(1))
    }

    fn local_log(&self, now: TimestampMs) -> LocalLog {
        let handle = &self.handle;
        let local_start = handle.local_start();
        let mut segments = handle.dated_segments(now, self.limits.ahead_ms);
        segments.retain(|segment| segment.next > local_start);
        let releasable_end = handle.releasable_end();

        LocalLog {
            segments,
            archive_end: handle.held_start().unwrap_or(releasable_end).min(releasable_end),
            limits: self.limits,
            may_seal: self.may_seal,
            damaged_at: self.damaged_at,
        }
    }
}

struct Task {
    local: Arc<Node>,
    damages: Arc<Damages>,
    archiver: Arc<Archiver>,
    /// When each failed release is retried, on the monotonic clock.
    retry_at: BTreeMap<PartitionId, Duration>,
    /// Where this node last had each partition sealed. A replica that lags still sees that segment
    /// as active, and must not repeat the request.
    sealed_at: BTreeMap<PartitionId, Offset>,
}

/// Releases the segments of all shards until cancelled.
pub(crate) async fn run(
    local: Arc<Node>,
    damages: Arc<Damages>,
    archiver: Arc<Archiver>,
    interval: Duration,
) {
    let mut task =
        Task { local, damages, archiver, retry_at: BTreeMap::new(), sealed_at: BTreeMap::new() };
    let mut due_at = Duration::ZERO;
    let pause = interval.min(PRESSURE_INTERVAL);
    loop {
        grid::sleep(pause).await;
        let now = task.local.clock.monotonic();
        let pressure = task.local.consensus.disk().data_usage().and_then(Pressure::of);
        if now < due_at && pressure.is_none() {
            continue;
        }

        // A poll may be slightly early, which must not postpone the pass to the next.
        due_at = now + interval - pause / 2;
        Box::pin(task.pass(pressure, now)).await;
        task.forget_failures(now);
    }
}

impl Task {
    async fn pass(&mut self, pressure: Option<Pressure>, started_at: Duration) {
        let mut replicas = self.replicas();
        self.sealed_at.retain(|partition, _| replicas.contains_key(partition));
        if pressure.is_some() {
            self.free_from_backups(&replicas);
        }

        replicas.retain(|id, _| self.retry_at.get(id).is_none_or(|at| *at <= started_at));
        replicas.retain(|_, replica| !replica.is_wholly_held());
        if replicas.is_empty() {
            return;
        }

        let now = self.local.cluster_time();
        let planned = replicas.clone();
        let job = run_blocking(move || {
            let logs: BTreeMap<_, _> =
                planned.iter().map(|(id, replica)| (*id, replica.local_log(now))).collect();
            Plan::make(&logs, pressure, now)
        });
        let Ok(plan) = job.await else { return };

        self.release(&replicas, plan.releases).await;
        self.seal(&replicas, &plan.seals).await;
    }

    /// A release that was due for a retry, and has not failed again, is done or no longer needed.
    fn forget_failures(&mut self, pass_started_at: Duration) {
        for (&partition, &at) in &self.retry_at {
            if at <= pass_started_at {
                self.archiver.report_release(partition, &Ok(()));
            }
        }
        self.retry_at.retain(|_, at| *at > pass_started_at);
    }

    /// Includes partitions that are being restored, so that the disk need not hold their history.
    fn replicas(&self) -> BTreeMap<PartitionId, Replica> {
        let image = self.local.image();
        let mut replicas = BTreeMap::new();
        if image.archive.is_none() {
            return replicas;
        }

        for shard in self.local.shards.all() {
            for (partition, topic) in image.partitions_of(shard.id()) {
                if topic.was_archived
                    && let Some(hosted) = shard.hosted_partition(partition)
                    && (hosted.ownership.is_open() || topic.restoring.is_some())
                {
                    let replica = self.replica(&image, topic, &shard, hosted.handle);
                    replicas.insert(partition, replica);
                }
            }
        }
        replicas
    }

    fn replica(
        &self,
        image: &Image,
        topic: &TopicRecord,
        shard: &Shard,
        handle: PartitionHandle,
    ) -> Replica {
        let partition = handle.id();
        let config = image.effective(topic);
        let limits = Limits {
            age_ms: config.local_retention_ms,
            bytes: config.local_retention_bytes,
            // A record that is dated next year must not occupy the disk until then.
            ahead_ms: 0,
        };

        // A move determines where the partition's files end.
        let is_moving = topic.moves.contains_key(&partition.index);
        let end = handle.progress().high_watermark();
        let awaits_seal = self.sealed_at.get(&partition).is_some_and(|at| end <= *at);
        let may_seal = topic.config.is_archived && !is_moving && !awaits_seal;

        let damaged_at = self.damages.first_unrepaired(partition);
        Replica { shard: shard.clone(), handle, limits, may_seal, damaged_at }
    }

    /// A backup can take longer than the disk lasts, so it must read from the archive instead.
    fn free_from_backups(&self, replicas: &BTreeMap<PartitionId, Replica>) {
        for (partition, replica) in replicas {
            if replica.handle.local_start() < replica.handle.releasable_end() {
                self.damages.views.unhold_segments(replica.shard.id(), *partition);
            }
        }
    }

    async fn release(
        &mut self,
        replicas: &BTreeMap<PartitionId, Replica>,
        releases: BTreeMap<PartitionId, Offset>,
    ) {
        let releases = Vec::from_iter(releases);
        let mut changed_shards: BTreeMap<ShardId, &Shard> = BTreeMap::new();
        for part in releases.chunks(CHECKS_MAX) {
            let mut requests = Vec::new();
            for (partition, to) in part {
                requests.push(self.request(&replicas[partition].handle, *to));
            }
            let results = join_all(requests).await;

            for (&(partition, _), result) in part.iter().zip(results) {
                if result.is_err() {
                    self.archiver.report_release(partition, &result);
                    self.retry_at.insert(partition, self.local.clock.monotonic() + RETRY_PAUSE);
                }

                let Replica { shard, handle, .. } = &replicas[&partition];
                if handle.is_releasing() {
                    changed_shards.insert(shard.id(), shard);
                }
            }
        }

        for shard in changed_shards.into_values() {
            reclaim(&self.local, shard).await;
        }
    }

    /// Requests the release of the segments below `to`, as far as their objects exist.
    async fn request(&self, handle: &PartitionHandle, to: Offset) -> Result<(), ArchiverError> {
        if quipu_failpoint::is_planted("plant.archive.release-early") {
            handle.release(to);
            return Ok(());
        }

        let mut from = handle.local_start();
        while from < to {
            let confirmed_end = confirm_stored(&self.local, handle, from..to).await?;
            if confirmed_end <= from {
                // The rest was trimmed in the meantime.
                break;
            }
            handle.release(confirmed_end);
            from = confirmed_end;
        }
        Ok(())
    }

    /// Seals active segments, which makes their leaders upload them.
    async fn seal(
        &mut self,
        replicas: &BTreeMap<PartitionId, Replica>,
        partitions: &[PartitionId],
    ) {
        let deadline = Deadline::after(&self.local.clock, SEAL_TIMEOUT);
        let mut seals = Vec::new();
        for &partition in partitions.iter().take(SEALS_MAX) {
            let cut = PartitionControl::Cut { partition };
            seals.push(replicas[&partition].shard.control(cut, deadline));
        }
        let results = join_all(seals).await;

        for (&partition, result) in partitions.iter().zip(results) {
            if let Ok(Outcome::Cut(progress)) = result {
                self.sealed_at.insert(partition, progress.high_watermark());
            } else {
                tracing::debug!(%partition, ?result, "a segment is not sealed for its upload yet");
            }
        }
    }
}

/// Deletes the released segments of a shard now, even if it is idle.
async fn reclaim(local: &Node, shard: &Shard) {
    // An installation of a snapshot can take long, and other shards must not wait for it.
    if !shard.group().can_checkpoint() {
        return;
    }
    if let Err(error) = shard.reclaim(local.commit_deadline()).await {
        tracing::debug!(shard = %shard.id(), %error, "segments stay until the next checkpoint");
    }
}
