//! The checksum by which replicas are compared.

use quipu_segment::without_trimmed;
use quipu_types::Progress;
use quipu_types::record::BatchHeader;

use super::PartitionHandle;
use crate::error::ReadError;

/// Bytes per read.
const STEP_BYTES: usize = 1 << 20;

impl PartitionHandle {
    /// CRC32C of everything that a reader can see. Replicas with equal progress have equal
    /// checksums, whatever they have released.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn checksum(&self) -> Result<(Progress, u32), ReadError> {
        self.clone().into_checksum()()
    }

    /// [`Self::checksum`] as a job. After [`ReadError::Cold`], its next call continues there.
    pub fn into_checksum(self) -> impl FnMut() -> Result<(Progress, u32), ReadError> + Send {
        let progress = self.progress();
        let end = progress.high_watermark();
        let mut next = progress.log_start();
        let mut crc = 0;

        move || {
            while next < end {
                let batches = self.copy_range(next, end, STEP_BYTES)?;
                let last = batches.last().and_then(|batch| BatchHeader::decode(batch));
                next = last.map_or(end, |header| header.end_offset());

                for batch in batches {
                    crc = crc32c::crc32c_append(crc, &without_trimmed(batch, progress.log_start()));
                }
            }
            Ok((progress, crc))
        }
    }
}
