//! The checksum by which replicas are compared.

use quipu_segment::without_trimmed;
use quipu_types::record::BatchHeader;
use quipu_types::{Offset, Progress};

use super::PartitionHandle;
use crate::error::ReadError;

/// Bytes per read.
const STEP_BYTES: usize = 1 << 20;

impl PartitionHandle {
    /// The bounds and the CRC32C of the records that are not archived. Replicas with equal bounds
    /// have equal checksums, whatever they have released. Archived records that are still on the
    /// disk are read too, so that their damage is reported.
    ///
    /// # Errors
    /// As [`Self::read`]. [`ReadError::Cold`] needs a concurrent release.
    pub fn checksum(&self) -> Result<(Progress, u32), ReadError> {
        let local_start = self.local_start();
        let progress = self.progress();
        let end = progress.high_watermark();
        let start = self.archive().end().clamp(progress.log_start(), end);

        self.checksum_between(local_start.max(progress.log_start()), start)?;
        let crc = self.checksum_between(start, end)?;
        Ok((Progress::new(start, end), crc))
    }

    fn checksum_between(&self, start: Offset, end: Offset) -> Result<u32, ReadError> {
        let mut next = start;
        let mut crc = 0;
        while next < end {
            let batches = self.copy_range(next, end, STEP_BYTES)?;
            let last = batches.last().and_then(|batch| BatchHeader::decode(batch));
            next = last.map_or(end, |header| header.end_offset());

            for batch in batches {
                crc = crc32c::crc32c_append(crc, &without_trimmed(batch, start));
            }
        }
        Ok(crc)
    }
}
