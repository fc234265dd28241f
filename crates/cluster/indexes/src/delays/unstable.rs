//! The markers behind an open transaction. They are valid whatever its result, but the stored index
//! ends at the last stable offset, so the leader keeps their rows in memory.

use std::collections::BTreeMap;

use quipu_delivery::row_source;
use quipu_partition::PartitionHandle;
use quipu_types::Offset;
use quipu_types::record::BatchHeader;

use super::rows::rows_of_marker;
use crate::error::{IndexError, Result};

/// With more rows, a job waits for the transaction to end.
const ROWS_MAX: usize = 50_000;
const STEP_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(crate) struct UnstableMarkers {
    /// They replace stored rows with the same keys.
    pub(super) rows: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Each marker below this offset is in the stored index, or here.
    pub(super) end: Offset,
}

impl UnstableMarkers {
    /// Drops the rows that the stored index now has.
    pub(crate) fn drop_below(&mut self, stored_end: Offset) {
        self.rows.retain(|_, value| row_source(value) >= Some(stored_end));
    }

    /// Reads some of the log from `stored_end` toward `end`.
    pub(super) fn step(
        &mut self,
        handle: &PartitionHandle,
        stored_end: Offset,
        end: Offset,
    ) -> Result<()> {
        let from = self.end.max(stored_end);
        self.end = from;
        if from >= end || self.rows.len() >= ROWS_MAX {
            return Ok(());
        }

        let batches = handle.read(from, STEP_BYTES).map_err(|it| IndexError::of_log(from, &it))?;
        for stored in batches {
            let header = BatchHeader::decode(&stored).expect("the log has verified it");
            if header.is_queue_marker() {
                self.rows.extend(rows_of_marker(header.base_offset, stored)?);
            }
            self.end = header.end_offset();
        }
        Ok(())
    }
}
