//! Deletes the rows of erased events, so that the index is as if it had been rebuilt.

use std::ops::Range;

use quipu_node::error::RouteError;
use quipu_partition::PartitionHandle;
use quipu_types::Offset;

use crate::error::StreamsError;
use crate::index::read_batches;
use crate::row;
use crate::streams::Streams;

const READ_BYTES: usize = 1 << 20;

impl Streams {
    /// Durably deletes the rows of the events in `first..=last` that the log no longer has. Blocks,
    /// but calls for the partition's streams continue.
    pub fn forget_erased(
        &self,
        handle: &PartitionHandle,
        (first, last): (Offset, Offset),
    ) -> Result<(), StreamsError> {
        let id = handle.id();
        let log = handle.progress();

        let mut at = first.max(log.log_start());
        let mut erased = Vec::<Range<Offset>>::new();
        while at <= last && at < log.high_watermark() {
            self.check_running()?;
            for (header, _) in read_batches(handle, at, READ_BYTES)? {
                at = header.end_offset();
                // The events of a batch belong to one stream, so all or none of them are erased.
                if header.is_empty() {
                    erased.push(header.base_offset..at);
                }
            }
        }

        let is_erased = |at| {
            erased.get(erased.partition_point(|it| it.end <= at)).is_some_and(|it| it.contains(&at))
        };
        let mut next = Some(row::event_keys(id).start);
        while let Some(from) = next {
            self.check_running()?;
            next = self.database.with(id, |index| index.remove(&from, is_erased))?;
        }
        self.database.flush()
    }

    fn check_running(&self) -> Result<(), RouteError> {
        if self.node.is_stopping() { Err(RouteError::Stopping) } else { Ok(()) }
    }
}
