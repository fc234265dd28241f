//! Finds the first record at or after a position. Used to compute the age of topics and the lag of
//! consumer groups.

use quipu_partition::PartitionHandle;
use quipu_types::record::BatchHeader;
use quipu_types::{Offset, TimestampMs};

/// Returns the first offset that has a record, at or after `position`, and the time at which that
/// record's batch was written. Without a position, the search begins at the log start. Batches that
/// compaction left empty are skipped. The time is `None` at the end of the log, or if the log
/// cannot be read.
pub fn first_record(
    handle: &PartitionHandle,
    position: Option<Offset>,
) -> (Offset, Option<TimestampMs>) {
    let progress = handle.progress();
    let mut from = progress.log_start().max(position.unwrap_or_default());
    while from < progress.high_watermark() {
        let batches = handle.read(from, 1).unwrap_or_default();
        let Some(header) = batches.first().and_then(|batch| BatchHeader::decode(batch)) else {
            break;
        };
        let last = u64::try_from(header.last_offset_delta).unwrap_or(0);
        let next = header.base_offset.plus(last + 1);
        if !header.is_empty() || next <= from {
            return (from, Some(header.base_timestamp));
        }
        from = next;
    }
    (from, None)
}
