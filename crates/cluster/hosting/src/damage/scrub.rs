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
/// A pass aims to take `interval / PASS_DURATION_DIVISOR`. The rest of the interval is slack for
/// data that is written in the meantime.
const PASS_DURATION_DIVISOR: u32 = 2;
/// The first pass starts after `interval / FIRST_DELAY_DIVISOR`.
const FIRST_DELAY_DIVISOR: u32 = 24;
/// The lowest read rate.
const BYTES_PER_SECOND_MIN: f64 = 4.0 * 1024.0 * 1024.0;
/// Shorter pauses are accumulated until they reach this length.
const PAUSE_MIN: Duration = Duration::from_millis(10);

/// Spreads the reads of a pass evenly over its duration.
struct Pacer {
    nanos_per_byte: f64,
    /// The sum of the pauses that were too short to take.
    pending_pause: Duration,
}

impl Pacer {
    fn new(bytes: u64, time: Duration) -> Self {
        let kibibytes = u32::try_from(bytes >> 10).unwrap_or(u32::MAX).max(1);
        let nanos_per_byte = time.as_secs_f64() * 1e9 / (f64::from(kibibytes) * 1024.0);
        Self { nanos_per_byte, pending_pause: Duration::ZERO }
    }

    async fn pause_after(&mut self, bytes: usize) {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        // Enforce a minimum read rate, so that a small log is not stretched over the whole
        // interval.
        let pause_max = Duration::from_secs_f64(f64::from(bytes) / BYTES_PER_SECOND_MIN);
        let pause = Duration::from_secs_f64(f64::from(bytes) * self.nanos_per_byte / 1e9);

        self.pending_pause += pause.min(pause_max);
        if self.pending_pause >= PAUSE_MIN {
            tokio::time::sleep(std::mem::take(&mut self.pending_pause)).await;
        }
    }
}

/// Runs a pass every `interval` until cancelled. The first pass starts after a small fraction of
/// the interval, so that nodes that restart often are scrubbed too.
pub(super) async fn run(local: Arc<Node>, damages: Arc<Damages>, interval: Duration) {
    tokio::time::sleep(interval / FIRST_DELAY_DIVISOR).await;
    loop {
        let started_at = tokio::time::Instant::now();
        scrub_all(&local, &damages, interval).await;
        tokio::time::sleep_until(started_at + interval).await;
    }
}

async fn scrub_all(local: &Node, damages: &Damages, interval: Duration) {
    let mut handles: Vec<PartitionHandle> = Vec::new();
    for shard in local.shards.all() {
        handles.extend(shard.partitions().into_iter().filter_map(|id| shard.partition(id)));
    }
    handles.retain(|handle| handle.size_bytes() > 0);

    let bytes: u64 = handles.iter().map(|handle| handle.size_bytes()).sum();
    let mut pacer = Pacer::new(bytes, interval / PASS_DURATION_DIVISOR);

    for handle in handles {
        scrub_partition(damages, handle, &mut pacer).await;
    }
    metrics::count_scrub();
}

/// Reads the segments of one partition, and continues after a corrupt segment.
async fn scrub_partition(damages: &Damages, handle: PartitionHandle, pacer: &mut Pacer) {
    let mut at = Offset::ZERO;
    loop {
        let progress = handle.progress();
        at = at.max(handle.local_start());
        if at >= progress.high_watermark() {
            return;
        }

        let reader = handle.clone();
        let read = run_blocking(move || verify_batches(&reader, at, progress)).await;
        match read.expect("a scrub read does not panic") {
            Ok((next, bytes)) => {
                at = next;
                pacer.pause_after(bytes).await;
            }
            Err(ReadError::Corrupt(damage)) => {
                let partition = handle.id();
                tracing::error!(%partition, offset = %at, %damage, "stored batches are damaged");
                damages.report(partition, at);
                let Some(extent) = handle.extent_of(at).filter(|extent| extent.is_sealed) else {
                    return;
                };
                at = extent.next;
            }
            // The segment was trimmed or released in the meantime. The next iteration continues at
            // the new local start.
            Err(_) if handle.local_start() > at => {}
            Err(error) => {
                tracing::warn!(partition = %handle.id(), %error, "cannot scrub the partition");
                return;
            }
        }
    }
}

/// Reads and verifies some batches. Returns their end offset and their size in bytes.
fn verify_batches(
    handle: &PartitionHandle,
    at: Offset,
    progress: Progress,
) -> Result<(Offset, usize), ReadError> {
    let batches = handle.read(at, STEP_BYTES)?;
    let bytes = batches.iter().map(bytes::Bytes::len).sum();
    let last = batches.last().and_then(|last| BatchHeader::decode(last));
    let end = match last {
        Some(last) => last.end_offset(),
        None => progress.high_watermark(),
    };
    Ok((end, bytes))
}
