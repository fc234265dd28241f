//! Appends a partition's cancellations again before a trim, so that they outlast it.

use quipu_delivery::{Command, Renewal};
use quipu_partition::{PartitionHandle, ReadError};
use quipu_runtime::{Deadline, run_blocking};
use quipu_types::record::{BatchHeader, ValidatedBatch};
use quipu_types::{Offset, PartitionId};

use crate::node::Node;

const READ_BYTES: usize = 256 << 10;
/// Number of reads after which a command stores the progress.
const READS_MAX: usize = 1_024;

impl Node {
    /// Prepares a partition that this node leads for a trim up to `to`. A retry continues where an
    /// earlier call has stopped.
    ///
    /// # Errors
    /// The reason why the partition must not be trimmed yet.
    pub async fn renew_cancellations(
        &self,
        partition: PartitionId,
        to: Offset,
        skips_damage: bool,
        deadline: Deadline,
    ) -> Result<(), String> {
        loop {
            let id = self.image().shard_of(partition).ok_or("the partition is unknown")?;
            let shard = self.led_shard(id).map_err(|error| error.to_string())?;
            let handle = shard.partition(partition).ok_or("the partition is not open")?;
            let log = handle.progress();
            if log.high_watermark() < to {
                return Err("this replica is behind".to_owned());
            }

            let now = self.cluster_time();
            let renewal = handle.queues().borrow().renewal(now, log.log_start()..to);
            let Some(renewal) = renewal else { return Ok(()) };
            if deadline.is_past(&self.clock) {
                return Err(format!(
                    "the copy has reached offset {} of {to}",
                    renewal.offsets.start
                ));
            }

            let reading = run_blocking(move || read(&handle, renewal, skips_damage));
            let mut renewal = reading.await.map_err(|_| "the node is stopping")??;
            // It may use the reserve of a full disk, but must not prevent the trim that frees it.
            if self.consensus.disk().admit_entries(renewal.bytes()).is_err() {
                renewal.forget_all();
            }
            if renewal.forgotten > 0 {
                let count = renewal.forgotten;
                tracing::warn!(%partition, count, "no space to keep old cancellations: later copies of their events will be delivered");
            }

            let applying =
                shard.change_queues(partition, Command::Renew(Box::new(renewal)), deadline);
            applying.await.map_err(|error| error.to_string())?.ok_or("the partition is moving")?;
        }
    }
}

fn read(
    handle: &PartitionHandle,
    mut renewal: Renewal,
    skips_damage: bool,
) -> Result<Renewal, String> {
    let mut next = renewal.offsets.start;
    let mut damaged = 0_u64;
    for _ in 0..READS_MAX {
        if next >= renewal.offsets.end {
            break;
        }

        // The damage may be in a later batch than the first.
        let batches = match handle.read(next, READ_BYTES).or_else(|_| handle.read(next, 1)) {
            Ok(batches) => batches,
            Err(ReadError::Corrupt(_)) if skips_damage => {
                damaged += 1;
                next = next.plus(1);
                continue;
            }
            Err(error) => return Err(error.to_string()),
        };
        for stored in batches {
            let header = BatchHeader::decode(&stored).expect("the log has verified it");
            let offset = header.base_offset;
            if header.is_queue_marker() {
                let payload = ValidatedBatch::parse(stored).ok().and_then(|it| it.queue_payload());
                payload
                    .and_then(|payload| renewal.read(offset, header.max_timestamp, &payload).ok())
                    .ok_or_else(|| format!("the marker at offset {offset} is malformed"))?;
            }
            next = header.end_offset();
        }
    }

    if damaged > 0 {
        tracing::warn!(partition = %handle.id(), damaged, "deleting damaged offsets, which may have had cancellations");
    }
    renewal.offsets.end = renewal.offsets.end.min(next);
    Ok(renewal)
}
