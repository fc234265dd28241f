//! Finds the first record at or after a position. Used to compute the age of topics and the lag of
//! consumer groups.

use quipu_partition::PartitionHandle;
use quipu_types::record::BatchHeader;
use quipu_types::{Offset, TimestampMs};

/// The size of each read after the first, which takes one batch.
const READ_BYTES: usize = 256 << 10;
/// The search is repeated every few seconds, so it does not pass a very large aborted transaction.
const READS_MAX: usize = 256;

/// Returns the first offset that may have a record, at or after `position`, and the time at which
/// its batch was written. Without a position, the search begins at the log start. Markers, aborted
/// batches and those that compaction left empty are skipped. The time is `None` at the end of the
/// log, or if the log cannot be read.
pub fn first_record(
    handle: &PartitionHandle,
    position: Option<Offset>,
) -> (Offset, Option<TimestampMs>) {
    let mut from = handle.progress().log_start().max(position.unwrap_or_default());
    for reads in 0..READS_MAX {
        let batches = handle.read_committed(from, if reads == 0 { 1 } else { READ_BYTES });
        let Some(batches) = batches.ok().filter(|it| !it.is_empty()) else { break };
        for header in batches.iter().filter_map(|batch| BatchHeader::decode(batch)) {
            if header.has_records() {
                return (from, Some(header.base_timestamp));
            }
            from = header.end_offset();
        }
    }

    // Readers that wait for an open transaction fall behind like any others.
    let waiting = handle.read(from, 1).unwrap_or_default();
    (from, waiting.first().and_then(|it| BatchHeader::decode(it)).map(|it| it.base_timestamp))
}
