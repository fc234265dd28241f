//! Deletes the rows of erased records, so that the index is as if it had been rebuilt.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quipu_node::ColdReader;
use quipu_node::error::RouteError;
use quipu_partition::PartitionHandle;
use quipu_partition::archive::Entry;
use quipu_types::erasure::Erasure;
use quipu_types::record::{BatchHeader, RecordsIter};
use quipu_types::{Offset, PartitionId};

use crate::delays::rows::decompress;
use crate::error::{IndexError, Result};
use crate::indexes::Indexes;
use crate::kind::Kind;
use crate::streams::rows::read_batches;

const READ_BYTES: usize = 1 << 20;
/// The number of erased ranges after which their rows are deleted. It bounds the memory to 32 MB.
const RANGES_MAX: usize = 1_000_000;

impl Indexes {
    /// Durably deletes the rows of the records that an erasure has removed from the segments and from
    /// the archive. Calls for the partition continue meanwhile.
    pub async fn forget_erased(
        self: &Arc<Self>,
        kind: Kind,
        handle: &PartitionHandle,
        erasure: &Erasure,
    ) -> Result<()> {
        let id = handle.id();
        let Some((first, last)) = erasure.range(id) else { return Ok(()) };
        // Rows that are derived from now on do not include the erased records.
        let is_stored =
            move |indexes: &Self| indexes.database.with(kind, id, |index| index.is_stored());
        if !self.run_for_erasure(is_stored).await? {
            return Ok(());
        }

        let log = handle.clone();
        let list =
            move |_: &Self| log.archive_entries().map_err(|it| IndexError::of_log(first, &it));
        let entries = self.run_for_erasure(list).await?;
        let offsets = first..last.plus(1).min(handle.progress().high_watermark());
        let changed = changed_offsets(offsets, &entries, erasure.id, erasure.archive_end(id));

        let mut erased_ranges = Vec::new();
        for mut unread in changed {
            while !unread.is_empty() {
                let log = handle.clone();
                let from = unread.start;
                let (found, next) = self.run_for_erasure(move |_| read_gaps(&log, from)).await?;
                unread.start = next.min(unread.end);

                erased_ranges.extend(found.into_iter().filter(|gap| gap.start < unread.end));
                if erased_ranges.len() >= RANGES_MAX {
                    let ranges = std::mem::take(&mut erased_ranges);
                    self.run_for_erasure(move |it| it.remove_rows(kind, id, &ranges)).await?;
                }
            }
        }

        self.run_for_erasure(move |it| it.remove_rows(kind, id, &erased_ranges)).await?;
        self.run_for_erasure(|indexes| indexes.database.flush()).await
    }

    async fn run_for_erasure<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl Fn(&Self) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        self.run_cold_job(&ColdReader::sequential("erasure"), None, job).await
    }

    fn remove_rows(
        &self,
        kind: Kind,
        id: PartitionId,
        erased_ranges: &[Range<Offset>],
    ) -> Result<()> {
        let is_erased = |offset: Offset| {
            let candidate = erased_ranges.partition_point(|range| range.end <= offset);
            erased_ranges.get(candidate).is_some_and(|range| range.contains(&offset))
        };
        let mut next_key = Some(kind.keys().all_rows(id).start);
        while let Some(from_key) = next_key {
            self.check_running()?;
            next_key = self.database.with(kind, id, |index| index.remove(&from_key, is_erased))?;
        }
        Ok(())
    }

    fn check_running(&self) -> Result<(), RouteError> {
        if self.node.is_stopping() { Err(RouteError::Stopping) } else { Ok(()) }
    }
}

/// The parts of `offsets` in which an erasure may have removed records, in order. An object above
/// `archive_end`, where the archive ended at the erasure's start, may come from an erased segment.
fn changed_offsets(
    mut offsets: Range<Offset>,
    entries: &[Entry],
    erasure: u64,
    archive_end: Offset,
) -> Vec<Range<Offset>> {
    let mut changed = Vec::new();
    for entry in entries {
        let is_unchanged = entry.erasure != erasure && entry.end <= archive_end;
        if is_unchanged {
            changed.push(offsets.start..entry.start.min(offsets.end));
            offsets.start = offsets.start.max(entry.end);
        }
    }

    changed.push(offsets);
    changed.retain(|part| !part.is_empty());
    changed
}

/// The gaps in some batches from `from` on, and the offset at which to continue.
fn read_gaps(handle: &PartitionHandle, from: Offset) -> Result<(Vec<Range<Offset>>, Offset)> {
    let mut found = Vec::new();
    let mut next = from.max(handle.progress().log_start());
    for (header, stream) in read_batches(handle, next, READ_BYTES)? {
        next = header.end_offset();
        found.extend(gaps(header, &stream));
        if found.len() >= RANGES_MAX {
            break;
        }
    }
    Ok((found, next))
}

/// The offsets of a batch whose records were removed.
fn gaps(header: BatchHeader, stream: &Bytes) -> Vec<Range<Offset>> {
    let mut gaps = Vec::new();
    if !header.has_gaps() {
        return gaps;
    }

    let mut next = header.base_offset;
    for (offset, _) in RecordsIter::new(header, decompress(&header, stream)).flatten() {
        gaps.push(next..offset);
        next = offset.plus(1);
    }
    gaps.push(next..header.end_offset());
    gaps.retain(|gap| !gap.is_empty());
    gaps
}

#[cfg(test)]
mod tests {
    use quipu_types::record::{BatchBuilder, HEADER_BYTES, Record};

    use super::*;

    #[test]
    fn only_objects_that_an_erasure_has_rewritten_or_that_follow_its_start_are_read() {
        let range = |start, end| Offset::new(start)..Offset::new(end);
        let entries = [(0, 0), (10, 7), (20, 6), (30, 0), (40, 0)].map(|(start, erasure)| {
            let start = Offset::new(start);
            Entry { start, end: start.plus(10), erasure, ..Entry::default() }
        });
        let changed = |offsets| changed_offsets(offsets, &entries, 7, Offset::new(40));

        assert_eq!(changed(range(5, 60)), [range(10, 20), range(40, 60)]);
        assert_eq!(changed(range(12, 13)), [range(12, 13)]);
        assert!(changed(range(25, 35)).is_empty());
    }

    #[test]
    fn the_gaps_of_a_batch_are_its_erased_records() {
        let record = Record::default();
        let mut builder = BatchBuilder::new(record.timestamp);
        for _ in 0..4 {
            builder.push(&record).unwrap();
        }
        let batch = builder.finish_plain();
        let section = batch.bytes().slice(HEADER_BYTES..);

        for erased in [vec![1], vec![0, 2, 3], vec![0, 1, 2, 3]] {
            let rest = batch.with_gaps(&section, |offset, _| !erased.contains(&offset.get()));
            let rest = rest.unwrap().unwrap();
            let ranges = gaps(*rest.header(), &rest.bytes().slice(HEADER_BYTES..));
            let found: Vec<u64> =
                ranges.iter().flat_map(|gap| gap.start.get()..gap.end.get()).collect();
            assert_eq!(found, erased);
        }
    }
}
