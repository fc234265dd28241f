//! Confirms that a batch whose sequence is already stored is a retry.
//!
//! Apply recognises a duplicate by its producer id, epoch and sequence alone. If two producers use
//! one id, the stored batch has other records, and an acknowledgement would lose the new ones.

use quipu_partition::{PartitionHandle, ReadError};
use quipu_runtime::run_blocking;
use quipu_shard::{AppendError, Appended};
use quipu_types::record::ValidatedBatch;
use quipu_types::{Offset, PartitionId, ShardId};

use super::ProduceError;
use crate::Broker;

/// The error for every case in which the stored batch cannot be compared: the partition was closed
/// or moved, the read failed, or the blocking job was lost.
///
/// The leadership need not have changed. `LeadershipLost` is used for its meaning to clients: the
/// batch may be stored, and they should retry. The retry finds the partition's new leader or its
/// repaired segment.
const UNKNOWN_OUTCOME: ProduceError = ProduceError::Append(AppendError::LeadershipLost);

/// A batch of an idempotent producer, kept until it is known whether it is a duplicate.
#[derive(Debug)]
pub(super) struct SentBatch {
    pub(super) broker: Broker,
    pub(super) shard: ShardId,
    pub(super) partition: PartitionId,
    pub(super) batch: ValidatedBatch,
}

impl SentBatch {
    /// Compares the batch with the stored one that has its producer id, epoch and sequence.
    pub(super) async fn confirm(self, duplicate: Appended) -> Result<Appended, ProduceError> {
        let Self { broker, shard, partition, batch } = self;
        let Some(offset) = duplicate.base_offset else { return Ok(duplicate) };
        let log = broker
            .node
            .shards
            .get(shard)
            .and_then(|shard| shard.partition(partition))
            .ok_or(UNKNOWN_OUTCOME)?;
        let _permit = broker.inner.inspection_permits.acquire().await;
        run_blocking(move || compare(&log, &batch, offset))
            .await
            .unwrap_or(Err(UNKNOWN_OUTCOME))?;
        Ok(duplicate)
    }
}

fn compare(
    log: &PartitionHandle,
    sent: &ValidatedBatch,
    offset: Offset,
) -> Result<(), ProduceError> {
    let progress = log.progress();
    if offset >= progress.high_watermark() {
        return Err(UNKNOWN_OUTCOME);
    }

    let last_offset = offset.plus(u64::from(sent.record_count()) - 1);
    // A read returns its first batch even with a limit of 0 bytes.
    let stored = match log.read(last_offset, 0) {
        Ok(mut batches) => batches.pop().and_then(|bytes| ValidatedBatch::parse(bytes).ok()),
        Err(ReadError::Closed | ReadError::Corrupt(_) | ReadError::Io(_)) => {
            return Err(UNKNOWN_OUTCOME);
        }
        // These offsets are trimmed, so the batch would be deleted even if it had been stored.
        Err(ReadError::OffsetOutOfRange { .. }) => None,
    };
    if stored.is_none_or(|stored| quipu_compression::is_retry_of(sent, &stored)) {
        return Ok(());
    }

    let header = sent.header();
    let producer = header.producer_id;
    let sequence = header.base_sequence;
    Err(ProduceError::SequenceTaken { producer, sequence, offset })
}
