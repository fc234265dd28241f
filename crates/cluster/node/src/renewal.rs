//! Appends a partition's cancellations again before a trim, so that they outlast it.

use quipu_bucket::Reader;
use quipu_delivery::{Command, Renewal};
use quipu_partition::{ArchiveError, PartitionHandle, ReadError};
use quipu_runtime::Deadline;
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

            let mut renewal =
                Box::pin(self.read_markers(&handle, renewal, skips_damage, deadline)).await?;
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

    async fn read_markers(
        &self,
        handle: &PartitionHandle,
        mut renewal: Renewal,
        skips_damage: bool,
        deadline: Deadline,
    ) -> Result<Renewal, String> {
        let log = handle.clone();
        let unread = renewal.clone();
        let job = move || read(&log, unread.clone(), skips_damage);
        let reader = Reader::sequential("renewal");

        match self.read(&reader, Some(deadline), job).await {
            Ok(result) => result,
            Err(ReadError::Archive(error @ ArchiveError::Damaged { .. })) if skips_damage => {
                let end =
                    self.end_of_damage(handle, renewal.offsets.start, &reader, deadline).await?;
                tracing::warn!(partition = %handle.id(), %error, "deleting a damaged object, which may have had cancellations");
                renewal.offsets.end = renewal.offsets.end.min(end);
                Ok(renewal)
            }
            Err(error) => Err(error.to_string()),
        }
    }

    /// The end of the object that has `offset`, or that of the catalog if the damage is there.
    async fn end_of_damage(
        &self,
        handle: &PartitionHandle,
        offset: Offset,
        reader: &Reader,
        deadline: Deadline,
    ) -> Result<Offset, String> {
        let log = handle.clone();
        let find = move || log.archive_entry_at(offset);
        let end = match self.read(reader, Some(deadline), find).await {
            Ok(entry) => entry.map(|entry| entry.end),
            Err(ReadError::Archive(ArchiveError::Damaged { .. })) => {
                handle.archive().catalog().map(|catalog| catalog.end)
            }
            Err(error) => return Err(error.to_string()),
        };
        end.ok_or_else(|| "the log was trimmed meanwhile".to_owned())
    }
}

/// Reads the markers at the start of a renewal's offsets. The inner error is a malformed marker.
fn read(
    handle: &PartitionHandle,
    mut renewal: Renewal,
    skips_damage: bool,
) -> Result<Result<Renewal, String>, ReadError> {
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
            // The progress is stored before a wait for the archive.
            Err(ReadError::Cold(_)) if next > renewal.offsets.start => break,
            Err(error) => return Err(error),
        };
        for stored in batches {
            let header = BatchHeader::decode(&stored).expect("the log has verified it");
            let offset = header.base_offset;
            if header.is_queue_marker() {
                let payload = ValidatedBatch::parse(stored).ok().and_then(|it| it.queue_payload());
                let is_valid = payload
                    .is_some_and(|it| renewal.read(offset, header.max_timestamp, &it).is_ok());
                if !is_valid {
                    return Ok(Err(format!("the marker at offset {offset} is malformed")));
                }
            }
            next = header.end_offset();
        }
    }

    if damaged > 0 {
        tracing::warn!(partition = %handle.id(), damaged, "deleting damaged offsets, which may have had cancellations");
    }
    renewal.offsets.end = renewal.offsets.end.min(next);
    Ok(Ok(renewal))
}
