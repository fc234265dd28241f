//! Deletes the rows of erased events, so that the index is as if it had been rebuilt.

use std::ops::Range;

use quipu_node::error::RouteError;
use quipu_partition::PartitionHandle;
use quipu_types::Offset;

use crate::error::Result;
use crate::indexes::Indexes;
use crate::kind::Kind;
use crate::streams::rows::read_batches;

const READ_BYTES: usize = 1 << 20;

impl Indexes {
    /// Durably deletes the rows of the events in `first..=last` that the log no longer has. Blocks,
    /// but calls for the partition continue.
    pub fn forget_erased(
        &self,
        kind: Kind,
        handle: &PartitionHandle,
        (first, last): (Offset, Offset),
    ) -> Result<()> {
        let id = handle.id();
        let log = handle.progress();

        let mut next_offset = first.max(log.log_start());
        let mut erased_ranges = Vec::<Range<Offset>>::new();
        while next_offset <= last && next_offset < log.high_watermark() {
            self.check_running()?;
            for (header, _) in read_batches(handle, next_offset, READ_BYTES)? {
                next_offset = header.end_offset();
                // The events of a batch belong to one stream, so all or none of them are erased.
                if header.is_empty() {
                    erased_ranges.push(header.base_offset..next_offset);
                }
            }
        }

        let is_erased = |offset: Offset| {
            let candidate = erased_ranges.partition_point(|range| range.end <= offset);
            erased_ranges.get(candidate).is_some_and(|range| range.contains(&offset))
        };
        let mut next_key = Some(kind.keys().all_rows(id).start);
        while let Some(from_key) = next_key {
            self.check_running()?;
            next_key = self.database.with(kind, id, |index| index.remove(&from_key, is_erased))?;
        }
        self.database.flush()
    }

    fn check_running(&self) -> Result<(), RouteError> {
        if self.node.is_stopping() { Err(RouteError::Stopping) } else { Ok(()) }
    }
}
