//! Periodically reads all data stored on this node, to find corruption before a reader does.

use std::sync::Arc;
use std::time::Duration;

use quipu_node::Node;
use quipu_partition::{PartitionHandle, ReadError};
use quipu_runtime::run_blocking;
use quipu_types::record::BatchHeader;
use quipu_types::{Offset, Progress};

use super::Damages;
use crate::metrics;

/// Bytes per read.
const STEP_BYTES: usize = 1 << 20;
/// A pass aims to take `interval / PART_OF_INTERVAL`. The rest of the interval is slack for data
/// that is written in the meantime.
const PART_OF_INTERVAL: u32 = 2;
/// Shorter pauses are accumulated until they reach this length.
const PAUSE_MIN: Duration = Duration::from_millis(10);

/// Spreads the reads of a pass evenly over its duration.
struct Pacer {
    /// Time per byte. Unit: nanoseconds.
    per_byte: f64,
    owed: Duration,
}

impl Pacer {
    fn new(bytes: u64, time: Duration) -> Self {
        let bytes = u32::try_from(bytes >> 10).unwrap_or(u32::MAX).max(1);
        let per_byte = time.as_secs_f64() * 1e9 / (f64::from(bytes) * 1024.0);
        Self { per_byte, owed: Duration::ZERO }
    }

    async fn pass(&mut self, bytes: usize) {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        // Enforce a minimum read rate, so that a small log is not stretched over the whole
        // interval.
        let slowest = Duration::from_secs_f64(f64::from(bytes) / (4.0 * 1024.0 * 1024.0));
        let due = Duration::from_secs_f64(f64::from(bytes) * self.per_byte / 1e9);

        self.owed += due.min(slowest);
        if self.owed >= PAUSE_MIN {
            tokio::time::sleep(std::mem::take(&mut self.owed)).await;
        }
    }
}

/// Runs a pass every `interval` until cancelled. The first pass starts after a small fraction of
/// the interval, so that nodes that restart often are scrubbed too.
pub(super) async fn run(local: Arc<Node>, damages: Arc<Damages>, interval: Duration) {
    tokio::time::sleep(interval / 24).await;
    loop {
        let begun = tokio::time::Instant::now();
        pass(&local, &damages, interval).await;
        tokio::time::sleep_until(begun + interval).await;
    }
}

async fn pass(local: &Node, damages: &Damages, interval: Duration) {
    let handles = || {
        let shards = local.shards.all().into_iter();
        shards.flat_map(|shard| {
            let partitions = shard.partitions().into_iter();
            partitions.filter_map(move |partition| shard.partition(partition))
        })
    };

    let bytes: u64 = handles().map(|handle| handle.size_bytes()).sum();
    let mut pacer = Pacer::new(bytes, interval / PART_OF_INTERVAL);

    let handles: Vec<PartitionHandle> = handles().filter(|it| it.size_bytes() > 0).collect();
    for handle in handles {
        walk(damages, handle, &mut pacer).await;
    }
    metrics::scrubbed();
}

/// Reads one partition from start to end, and continues after a corrupt segment.
async fn walk(damages: &Damages, handle: PartitionHandle, pacer: &mut Pacer) {
    let mut at = handle.progress().log_start();
    loop {
        let progress = handle.progress();
        at = at.max(progress.log_start());
        if at >= progress.high_watermark() {
            return;
        }

        let reader = handle.clone();
        let read = run_blocking(move || step(&reader, at, progress)).await;
        match read.expect("a scrub read does not panic") {
            Ok((next, bytes)) => {
                at = next;
                pacer.pass(bytes).await;
            }
            Err(ReadError::Corrupt(damage)) => {
                let partition = handle.id();
                tracing::error!(%partition, offset = %at, %damage, "stored batches are damaged");
                damages.note(partition, at);
                let Some(extent) = handle.extent_of(at).filter(|extent| extent.is_sealed) else {
                    return;
                };
                at = extent.next;
            }
            // The log was trimmed in the meantime. The next iteration continues at the new log
            // start.
            Err(ReadError::OffsetOutOfRange { .. }) if handle.progress().log_start() > at => {}
            Err(error) => {
                tracing::warn!(partition = %handle.id(), %error, "cannot scrub the partition");
                return;
            }
        }
    }
}

/// Reads and verifies some batches. Returns their end offset and their size in bytes.
fn step(
    handle: &PartitionHandle,
    at: Offset,
    progress: Progress,
) -> Result<(Offset, usize), ReadError> {
    let batches = handle.read(at, STEP_BYTES)?;
    let bytes = batches.iter().map(bytes::Bytes::len).sum();
    let last = batches.last().and_then(|last| BatchHeader::decode(last));
    let end = match last {
        Some(last) => last.base_offset.plus(u64::try_from(last.record_count).unwrap_or(0)),
        None => progress.high_watermark(),
    };
    Ok((end, bytes))
}
