//! Finds the first record at or after a position. Used to compute the age of topics and the lag of
//! consumer groups.

use std::ops::Range;

use quipu_partition::archive::{CatalogRef, Location};
use quipu_partition::{PartitionHandle, ReadError};
use quipu_types::record::{BatchHeader, TimestampType};
use quipu_types::{Offset, TimestampMs};

/// A read returns at least one batch whatever its limit, so this limit reads exactly one.
const ONE_BATCH: usize = 1;
/// The size of each further read, if the first batch has no records.
const READ_BYTES: usize = 256 << 10;
/// Limits the cost of a search, which is repeated every few seconds. The search therefore stops in
/// the middle of an aborted transaction that is larger than these reads.
const READS_MAX: usize = 256;

/// Returns the first offset that may have a record, at or after `position`, and the time at which
/// its batch was written. Without a position, the search begins at the log start. Markers, aborted
/// batches and batches that compaction left empty are skipped. The time is `None` at the end of the
/// log, or if the log cannot be read.
///
/// The archive is not read. Below the local start nothing is skipped, and the time is an estimate.
pub fn first_record(
    handle: &PartitionHandle,
    position: Option<Offset>,
) -> (Offset, Option<TimestampMs>) {
    let from = handle.progress().log_start().max(position.unwrap_or_default());
    if from < handle.released_end() {
        return (from, estimate_archived_time(handle, from));
    }

    let mut search = RecordSearch::new(from);
    // After an error, the read below tries once more.
    let _ = search.run(handle);

    // If no committed record was found, an open transaction may block readers here. They lag while
    // they wait for it, so its uncommitted batch provides the time.
    let time = search.written_at.or_else(|| time_of_batch_at(handle, search.next));
    (search.next, time)
}

/// A search for the first committed record at or after an offset.
#[derive(Clone, Copy)]
pub(crate) struct RecordSearch {
    /// The first offset that may have a record.
    pub(crate) next: Offset,
    /// The time of the record's batch, if one was found.
    pub(crate) written_at: Option<TimestampMs>,
    reads: usize,
}

impl RecordSearch {
    pub(crate) fn new(from: Offset) -> Self {
        Self { next: from, written_at: None, reads: 0 }
    }

    /// After an error, another call continues the search. Blocks.
    pub(crate) fn run(&mut self, handle: &PartitionHandle) -> Result<(), ReadError> {
        while self.reads < READS_MAX {
            let bytes_max = if self.reads == 0 { ONE_BATCH } else { READ_BYTES };
            let batches = handle.read_committed(self.next, bytes_max)?;
            if batches.is_empty() {
                break;
            }
            self.reads += 1;

            for header in batches.iter().filter_map(|batch| BatchHeader::decode(batch)) {
                if header.has_records() {
                    self.written_at = Some(written_at(&header));
                    return Ok(());
                }
                self.next = header.end_offset();
            }
        }
        Ok(())
    }
}

/// Roughly the time of the newest record in the object that contains `offset`.
fn estimate_archived_time(handle: &PartitionHandle, offset: Offset) -> Option<TimestampMs> {
    match handle.archive().locate(offset)? {
        Location::Object(entry) => Some(entry.retention_time),
        Location::Catalog(catalog) => {
            let CatalogRef { start, end, first_retention_time, max_retention_time, .. } = catalog;
            interpolate(offset, start..end, first_retention_time..max_retention_time)
        }
    }
}

/// The time of `offset`, if `offsets` were written at a constant rate during `times`.
fn interpolate(
    offset: Offset,
    offsets: Range<Offset>,
    times: Range<TimestampMs>,
) -> Option<TimestampMs> {
    let passed = u128::from(offset.get().checked_sub(offsets.start.get())?);
    let count = u128::from(offsets.end.get().checked_sub(offsets.start.get())?);
    let duration_ms = u128::from(times.end.get().abs_diff(times.start.get()));

    let elapsed_ms = u64::try_from((duration_ms * passed).checked_div(count)?).ok()?;
    Some(TimestampMs::new(times.start.get().saturating_add_unsigned(elapsed_ms)))
}

/// The time of the batch at `offset`, whether or not it is committed.
fn time_of_batch_at(handle: &PartitionHandle, offset: Offset) -> Option<TimestampMs> {
    // A concurrent trim or close fails the read, and the next search succeeds. Fetches and the
    // scrub report corruption. In both cases only the time is missing, and the lag in records is
    // shown.
    let batches = handle.read(offset, ONE_BATCH).ok()?;
    let header = BatchHeader::decode(batches.first()?)?;
    Some(written_at(&header))
}

/// The timestamp that readers see for the first record of a batch. With log-append time, the leader
/// sets only `max_timestamp`, and `base_timestamp` still has the producer's time.
const fn written_at(header: &BatchHeader) -> TimestampMs {
    match header.timestamp_type() {
        TimestampType::Create => header.base_timestamp,
        TimestampType::LogAppend => header.max_timestamp,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quipu_disk::{Faults, FaultyDisk};
    use quipu_partition::{Partition, PartitionEnv};
    use quipu_types::record::{BatchBuilder, Record, ValidatedBatch};
    use quipu_types::{LeaderEpoch, PartitionId, PartitionIndex, TopicId};

    use super::*;

    fn batch_created_at(first_ms: i64, last_ms: i64) -> ValidatedBatch {
        let mut builder = BatchBuilder::new(TimestampMs::new(first_ms));
        for timestamp in [first_ms, last_ms].map(TimestampMs::new) {
            builder.push(&Record { timestamp, ..Record::default() }).unwrap();
        }
        builder.finish_plain()
    }

    /// The time that is found in a log that has only this batch.
    fn time_of_first_record(batch: &ValidatedBatch) -> Option<TimestampMs> {
        let disk = Arc::new(FaultyDisk::new(0, Faults::default()));
        let env = PartitionEnv { disk, root_dir: "/partitions".into(), segment: <_>::default() };
        let id = PartitionId::new(TopicId::from_bytes([1; 16]), PartitionIndex::new(0));
        let mut partition = Partition::open(&env, id, <_>::default()).unwrap();
        partition.apply_append(LeaderEpoch::new(1), batch).unwrap().unwrap();
        partition.publish();

        let (_, time) = first_record(&partition.handle(), None);
        time
    }

    #[test]
    fn the_time_of_an_offset_in_a_catalog_is_interpolated_without_overflow() {
        for (first_ms, last_ms, middle_ms) in [(1_000, 3_000, 2_000), (-i64::MAX, i64::MAX, 0)] {
            let offsets = Offset::new(100)..Offset::new(200);
            let times = TimestampMs::new(first_ms)..TimestampMs::new(last_ms);
            let time = interpolate(Offset::new(150), offsets, times);
            assert_eq!(time, Some(TimestampMs::new(middle_ms)));
        }
    }

    #[test]
    fn with_create_time_the_first_record_has_the_producers_time() {
        let batch = batch_created_at(1_000, 2_000);
        assert_eq!(time_of_first_record(&batch), Some(TimestampMs::new(1_000)));
    }

    #[test]
    fn with_log_append_time_the_first_record_has_the_leaders_time() {
        let appended_at = TimestampMs::new(5_000);
        let from_the_past = batch_created_at(1_000, 2_000).with_log_append_time(appended_at);
        let from_the_future = batch_created_at(8_000, 9_000).with_log_append_time(appended_at);

        assert_eq!(time_of_first_record(&from_the_past), Some(appended_at));
        assert_eq!(time_of_first_record(&from_the_future), Some(appended_at));
    }
}
