//! Confirms that a batch whose sequence is already stored is a retry.
//!
//! Apply recognises a duplicate by its producer id, epoch and sequence alone. If two producers use
//! one id, the stored batch has other records, and an acknowledgement would lose the new ones.

use std::time::Duration;

use bytes::Bytes;
use quipu_node::ColdReader;
use quipu_partition::ReadError;
use quipu_runtime::{Deadline, run_blocking};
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

/// How long a comparison waits for the archive, and so delays the later responses of its connection.
/// The load continues for the next retry.
const LOAD_TIMEOUT: Duration = Duration::from_millis(250);

/// A batch of an idempotent producer, kept until it is known whether it is a duplicate.
#[derive(Debug)]
pub(super) struct SentBatch {
    pub(super) broker: Broker,
    pub(super) shard: ShardId,
    pub(super) partition: PartitionId,
    pub(super) batch: ValidatedBatch,
    pub(super) deadline: Deadline,
}

impl SentBatch {
    /// Compares the batch with the stored one that has its producer id, epoch and sequence.
    pub(super) async fn confirm(self, duplicate: Appended) -> Result<Appended, ProduceError> {
        let Self { broker, shard, partition, batch, deadline } = self;
        // Only a provisional acknowledgement lacks an offset. It precedes apply, so it never
        // reports a duplicate.
        let offset = duplicate.base_offset.ok_or(UNKNOWN_OUTCOME)?;
        let log = broker
            .node
            .shards
            .get(shard)
            .and_then(|shard| shard.partition(partition))
            .ok_or(UNKNOWN_OUTCOME)?;
        let high_watermark = log.progress().high_watermark();
        if offset >= high_watermark {
            return Err(UNKNOWN_OUTCOME);
        }

        // Read at the batch's last offset, which is still in range if the log start has advanced
        // into the batch. A read returns its first batch even with a limit of 0 bytes.
        let last_offset = offset.plus(u64::from(batch.record_count()) - 1);
        let read = move || log.read(last_offset, 0);

        let mut permit = broker.inner.inspection_permits.acquire().await;
        let mut stored = run_blocking(read.clone()).await.map_err(|_| UNKNOWN_OUTCOME)?;
        if matches!(stored, Err(ReadError::Cold(_))) {
            // Other writes need the permit, and must not wait for the archive.
            drop(permit);
            let reader = ColdReader::random(&format!("producers of {}", partition.topic));
            let deadline = deadline.earlier(Deadline::after(broker.clock(), LOAD_TIMEOUT));
            stored = broker.node.read(&reader, Some(deadline), read).await;
            permit = broker.inner.inspection_permits.acquire().await;
        }

        let comparison = run_blocking(move || check_is_retry(&batch, stored, offset)).await;
        drop(permit);
        comparison.unwrap_or(Err(UNKNOWN_OUTCOME))?;

        // Planted after the comparison, which would keep a wrong offset from reaching the client.
        if quipu_failpoint::is_planted("plant.dedupe.new-offset") {
            return Ok(Appended { base_offset: Some(high_watermark), ..duplicate });
        }
        Ok(duplicate)
    }
}

/// Checks that `sent` has the records of the batch that is stored at `offset`. Blocks.
fn check_is_retry(
    sent: &ValidatedBatch,
    stored: Result<Vec<Bytes>, ReadError>,
    offset: Offset,
) -> Result<(), ProduceError> {
    match stored {
        Ok(batches) => compare_records(sent, batches, offset),
        // All its offsets are trimmed, so the batch would be deleted even if it had been stored.
        Err(ReadError::OffsetOutOfRange { .. }) => Ok(()),
        Err(
            ReadError::Closed
            | ReadError::Corrupt(_)
            | ReadError::Io(_)
            | ReadError::Cold(_)
            | ReadError::Archive(_),
        ) => Err(UNKNOWN_OUTCOME),
    }
}

/// Compares `sent` with the single batch that a read has returned. A missing or malformed batch is
/// no evidence of a retry, so it is an error.
fn compare_records(
    sent: &ValidatedBatch,
    mut stored_batches: Vec<Bytes>,
    offset: Offset,
) -> Result<(), ProduceError> {
    let stored_bytes = stored_batches.pop().ok_or(UNKNOWN_OUTCOME)?;
    let stored = ValidatedBatch::parse(stored_bytes).map_err(|_| UNKNOWN_OUTCOME)?;
    if quipu_compression::is_retry_of(sent, &stored) {
        return Ok(());
    }

    let header = sent.header();
    let producer = header.producer_id;
    let sequence = header.base_sequence;
    Err(ProduceError::SequenceTaken { producer, sequence, offset })
}

#[cfg(test)]
mod tests {
    use quipu_types::TimestampMs;
    use quipu_types::record::{BatchBuilder, Record};

    use super::*;

    #[test]
    fn a_duplicate_is_acknowledged_only_if_the_stored_batch_can_be_compared() {
        let mut builder = BatchBuilder::new(TimestampMs::new(0));
        builder.push(&Record::default()).unwrap();
        let sent = builder.finish_plain();
        let intact = sent.bytes().clone();
        let truncated = intact.slice(..intact.len() - 1);

        assert_eq!(compare_records(&sent, vec![intact], Offset::ZERO), Ok(()));
        assert_eq!(compare_records(&sent, vec![truncated], Offset::ZERO), Err(UNKNOWN_OUTCOME));
        assert_eq!(compare_records(&sent, Vec::new(), Offset::ZERO), Err(UNKNOWN_OUTCOME));
    }
}
