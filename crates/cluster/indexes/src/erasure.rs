//! Deletes the rows of erased records, so that the index is as if it had been rebuilt.

use std::ops::Range;

use bytes::Bytes;
use quipu_node::error::RouteError;
use quipu_partition::PartitionHandle;
use quipu_types::record::{BatchHeader, RecordsIter};
use quipu_types::{Offset, PartitionId};

use crate::delays::rows::decompress;
use crate::error::Result;
use crate::indexes::Indexes;
use crate::kind::Kind;
use crate::streams::rows::read_batches;

const READ_BYTES: usize = 1 << 20;
/// The number of erased ranges after which their rows are deleted. It bounds the memory to 16 MB.
const RANGES_MAX: usize = 1_000_000;

impl Indexes {
    /// Durably deletes the rows of the records in `first..=last` that the log no longer has. Blocks,
    /// but calls for the partition continue.
    pub fn forget_erased(
        &self,
        kind: Kind,
        handle: &PartitionHandle,
        (first, last): (Offset, Offset),
    ) -> Result<()> {
        let id = handle.id();
        // Rows that are derived from now on do not include the erased records.
        if !self.database.with(kind, id, |index| index.is_stored())? {
            return Ok(());
        }

        let log = handle.progress();
        let mut next_offset = first.max(log.log_start());
        let mut erased_ranges = Vec::new();
        while next_offset <= last && next_offset < log.high_watermark() {
            self.check_running()?;
            for (header, stream) in read_batches(handle, next_offset, READ_BYTES)? {
                next_offset = header.end_offset();
                erased_ranges.extend(gaps(header, &stream));
                if erased_ranges.len() >= RANGES_MAX {
                    self.remove_rows(kind, id, &erased_ranges)?;
                    erased_ranges.clear();
                }
            }
        }

        self.remove_rows(kind, id, &erased_ranges)?;
        self.database.flush()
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
