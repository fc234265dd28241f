//! All metrics of this crate. They are labelled by shard, never by anything whose cardinality grows
//! with user data.

use std::time::Duration;

use metrics::{Counter, Gauge, Histogram, counter, gauge, histogram};
use quipu_types::ShardId;

use crate::snapshot_progress::SnapshotProgressTracker;

const QUEUE_BYTES: &str = "quipu_shard_queue_bytes";
const BUNDLE_COMMANDS: &str = "quipu_shard_bundle_commands";
const BUNDLE_BYTES: &str = "quipu_shard_bundle_bytes";
const BUNDLES: &str = "quipu_shard_bundles_total";
const REFUSED: &str = "quipu_shard_refused_total";
const CHECKPOINT_SECONDS: &str = "quipu_shard_checkpoint_seconds";
const CHECKPOINT_PARTITIONS: &str = "quipu_shard_checkpoint_partitions";
const CHECKPOINT_DEBT: &str = "quipu_shard_checkpoint_debt_bytes";
const SNAPSHOTS_INSTALLED: &str = "quipu_shard_snapshots_installed_total";
const SNAPSHOT_MISSING: &str = "quipu_shard_snapshot_records_missing";
const PARTITIONS: &str = "quipu_shard_partitions";
const REQUEST_PHASE: &str = "quipu_request_phase_seconds";

/// Registers descriptions; call once after the recorder is installed.
pub fn describe() {
    use metrics::{Unit, describe_counter, describe_gauge, describe_histogram};
    describe_gauge!(QUEUE_BYTES, Unit::Bytes, "Bytes waiting to be bundled, by shard.");
    describe_histogram!(BUNDLE_COMMANDS, Unit::Count, "Commands of a proposed bundle, by shard.");
    describe_histogram!(BUNDLE_BYTES, Unit::Bytes, "Bytes of a proposed bundle, by shard.");
    describe_counter!(BUNDLES, Unit::Count, "Bundles proposed, by shard.");
    describe_counter!(
        REFUSED,
        Unit::Count,
        "Commands refused before they were proposed, by shard."
    );
    describe_histogram!(
        CHECKPOINT_SECONDS,
        Unit::Seconds,
        "Time to make a checkpoint durable, by shard."
    );
    describe_histogram!(
        CHECKPOINT_PARTITIONS,
        Unit::Count,
        "Partitions a checkpoint flushed, by shard."
    );
    describe_gauge!(
        CHECKPOINT_DEBT,
        Unit::Bytes,
        "Bytes applied since the last checkpoint, by shard."
    );
    describe_counter!(SNAPSHOTS_INSTALLED, Unit::Count, "Snapshots installed, by shard.");
    describe_gauge!(
        SNAPSHOT_MISSING,
        Unit::Count,
        "Records that the snapshot being received has yet to transfer, by shard."
    );
    describe_gauge!(PARTITIONS, Unit::Count, "Partitions a replica hosts, by shard.");
    describe_histogram!(
        REQUEST_PHASE,
        Unit::Seconds,
        "Request latency by api and phase. queue: until there was capacity and the batch was \
         proposed, or the fetch began. append: until the leader flushed it. replicate: until a \
         quorum had it and it was applied; 0 if followers were faster than the leader. respond: \
         until the client read the response."
    );
}

/// A phase of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The request waits in the queue.
    Queue,
    /// The leader writes it to disk.
    Append,
    /// It is replicated to a quorum.
    Replicate,
    /// The client reads the response.
    Respond,
}

impl Phase {
    const fn name(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Append => "append",
            Self::Replicate => "replicate",
            Self::Respond => "respond",
        }
    }
}

/// The latency histogram of one phase of one API.
#[derive(Clone, Debug)]
pub struct PhaseMetric(Histogram);

impl PhaseMetric {
    /// Looks up the series.
    #[must_use]
    pub fn new(api: &'static str, phase: Phase) -> Self {
        Self(histogram!(REQUEST_PHASE, "api" => api, "phase" => phase.name()))
    }

    /// Records the latency of one request, or of one of its batches.
    pub fn record(&self, latency: Duration) {
        self.0.record(latency.as_secs_f64());
    }

    pub(crate) fn record_many(&self, latency: Duration, count: usize) {
        self.0.record_many(latency.as_secs_f64(), count);
    }
}

/// The phases of an append that shards measure.
#[derive(Clone, Debug)]
pub(crate) struct AppendPhases {
    pub(crate) queue: PhaseMetric,
    pub(crate) append: PhaseMetric,
    pub(crate) replicate: PhaseMetric,
}

impl AppendPhases {
    fn new() -> Self {
        let metric = |phase| PhaseMetric::new("produce", phase);
        Self {
            queue: metric(Phase::Queue),
            append: metric(Phase::Append),
            replicate: metric(Phase::Replicate),
        }
    }
}

/// One shard's instruments, looked up once.
#[derive(Clone, Debug)]
pub(crate) struct ShardMetrics {
    queue_bytes: Gauge,
    pub(crate) bundle_commands: Histogram,
    pub(crate) bundle_bytes: Histogram,
    pub(crate) bundles: Counter,
    pub(crate) refused: Counter,
    pub(crate) checkpoint_seconds: Histogram,
    pub(crate) checkpoint_partitions: Histogram,
    checkpoint_debt: Gauge,
    pub(crate) snapshots_installed: Counter,
    pub(crate) progress_tracker: SnapshotProgressTracker,
    pub(crate) partitions: Gauge,
    /// Shared by all shards.
    pub(crate) phases: AppendPhases,
}

impl ShardMetrics {
    /// The instruments of one shard.
    pub(crate) fn new(shard: ShardId) -> Self {
        let shard = shard.to_string();
        Self {
            queue_bytes: gauge!(QUEUE_BYTES, "shard" => shard.clone()),
            bundle_commands: histogram!(BUNDLE_COMMANDS, "shard" => shard.clone()),
            bundle_bytes: histogram!(BUNDLE_BYTES, "shard" => shard.clone()),
            bundles: counter!(BUNDLES, "shard" => shard.clone()),
            refused: counter!(REFUSED, "shard" => shard.clone()),
            checkpoint_seconds: histogram!(CHECKPOINT_SECONDS, "shard" => shard.clone()),
            checkpoint_partitions: histogram!(CHECKPOINT_PARTITIONS, "shard" => shard.clone()),
            checkpoint_debt: gauge!(CHECKPOINT_DEBT, "shard" => shard.clone()),
            snapshots_installed: counter!(SNAPSHOTS_INSTALLED, "shard" => shard.clone()),
            progress_tracker: SnapshotProgressTracker::new(
                gauge!(SNAPSHOT_MISSING, "shard" => shard.clone()),
            ),
            partitions: gauge!(PARTITIONS, "shard" => shard),
            phases: AppendPhases::new(),
        }
    }

    /// Sets the bytes that wait for a bundle, and those that wait for a checkpoint.
    pub(crate) fn set_backlog(&self, queue_bytes: usize, debt_bytes: u64) {
        self.queue_bytes.set(queue_bytes as f64);
        self.checkpoint_debt.set(debt_bytes as f64);
    }
}
