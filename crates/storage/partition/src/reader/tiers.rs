//! Directs each read to the segments or, below the released end, to the archive.

use bytes::Bytes;
use quipu_segment::object::BlockRead;
use quipu_segment::{Extent, ReadError as LogError};
use quipu_types::{Offset, TimestampMs};

use super::PartitionHandle;
use crate::archive::{ColdRead, Entry};
use crate::error::ReadError;

/// The size limit of a read, in bytes.
#[derive(Clone, Copy)]
pub(super) enum Limit {
    /// The first batch may exceed it.
    Soft(usize),
    Hard(usize),
}

impl Limit {
    pub(super) fn block_read(self, from: Offset, until: Offset) -> BlockRead {
        match self {
            Self::Soft(bytes_max) => BlockRead::new(from, until, bytes_max),
            Self::Hard(bytes_max) => BlockRead::within(from, until, bytes_max),
        }
    }
}

impl PartitionHandle {
    /// The checksum of the batch that contains the offset before `from`, by which a reader
    /// recognises the log that it has read so far. `None` if that batch is trimmed, compacted or
    /// unreadable.
    ///
    /// # Errors
    /// Only [`ReadError::Cold`] and [`ReadError::Closed`], which say nothing about the batch.
    pub fn checksum_before(&self, from: Offset) -> Result<Option<u32>, ReadError> {
        let progress = self.progress();
        if from <= progress.log_start() || from > progress.high_watermark() {
            return Ok(None);
        }

        let offset = Offset::new(from.get() - 1);
        let local = self.unless_released(offset, || self.shared.log.header_at(offset));
        match local.unwrap_or_else(|| self.cold_read().header_at(offset)) {
            Ok(header) => Ok((!header.has_gaps()).then_some(header.crc)),
            Err(error @ (ReadError::Cold(_) | ReadError::Closed)) => Err(error),
            Err(_) => Ok(None),
        }
    }

    /// Returns the offset and timestamp of the first record that is not older than `at`, or `None`
    /// if every record is older.
    ///
    /// For a compressed batch that is too large to decompress, returns its first offset and its
    /// largest timestamp.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn offset_for_timestamp(
        &self,
        at: TimestampMs,
    ) -> Result<Option<(Offset, TimestampMs)>, ReadError> {
        loop {
            let mut cold = self.cold_read();
            let progress = self.progress();
            let until = progress.high_watermark();
            let local_start = cold.end().max(progress.log_start());

            let released = progress.log_start()..local_start.min(until);
            if let Some(hit) = cold.offset_for_timestamp(at, &released)? {
                return Ok(Some(hit));
            }

            let search = || self.shared.log.offset_for_timestamp(at, local_start, until);
            if let Some(local) = self.unless_released(local_start, search) {
                return local;
            }
        }
    }

    /// Like [`Self::offset_for_timestamp`], for the largest timestamp of the records before `until`.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn offset_of_max_timestamp(
        &self,
        until: Offset,
    ) -> Result<Option<(Offset, TimestampMs)>, ReadError> {
        loop {
            let mut cold = self.cold_read();
            let progress = self.progress();
            let until = until.min(progress.high_watermark());
            let local_start = cold.end().max(progress.log_start());

            let search = || self.shared.log.offset_of_max_timestamp(local_start, until);
            let Some(local) = self.unless_released(local_start, search) else { continue };
            let local = local?;

            let floor = local.map_or(TimestampMs::new(0), |(_, time)| time);
            let released = progress.log_start()..local_start.min(until);
            return Ok(cold.offset_of_max_timestamp(floor, &released)?.or(local));
        }
    }

    /// The entries of the archived objects that end above the log start, oldest first.
    ///
    /// # Errors
    /// As [`Self::read`]. Only the catalog may have to be loaded.
    pub fn archive_entries(&self) -> Result<Vec<Entry>, ReadError> {
        self.cold_read().retained_entries()
    }

    /// The entry of the archived object that has `offset`.
    ///
    /// # Errors
    /// As [`Self::archive_entries`].
    pub fn archive_entry_at(&self, offset: Offset) -> Result<Option<Entry>, ReadError> {
        self.cold_read().entry_at(offset)
    }

    /// An estimate of the retained bytes that are not archived. It needs no disk access.
    #[must_use]
    pub fn unarchived_bytes(&self) -> u64 {
        let from = self.archive().end().max(self.progress().log_start());
        self.shared.log.extents().iter().map(|extent| bytes_from(extent, from)).sum()
    }

    /// Reads stored batches from the tier that has `from`.
    pub(super) fn read_stored(
        &self,
        from: Offset,
        until: Offset,
        limit: Limit,
    ) -> Result<Vec<Bytes>, ReadError> {
        let local = self.unless_released(from, || self.read_segments(from, until, limit));
        local.unwrap_or_else(|| self.cold_read().batches(limit.block_read(from, until)))
    }

    pub(super) fn read_segments(
        &self,
        from: Offset,
        until: Offset,
        limit: Limit,
    ) -> Result<Vec<Bytes>, LogError> {
        match limit {
            Limit::Soft(bytes_max) => self.shared.log.read(from, until, bytes_max),
            Limit::Hard(bytes_max) => self.shared.log.read_within(from, until, bytes_max),
        }
    }

    /// Runs a read of the segments from `from` on. Returns `None` if that offset was released
    /// before or during the read, which may then have missed a segment.
    pub(super) fn unless_released<T>(
        &self,
        from: Offset,
        read: impl FnOnce() -> Result<T, LogError>,
    ) -> Option<Result<T, ReadError>> {
        if from < self.released_end() {
            return None;
        }

        let result = read().map_err(|error| self.map_read_error(error, from));
        (from >= self.released_end()).then_some(result)
    }

    pub(super) fn cold_read(&self) -> ColdRead<'_> {
        ColdRead::new(&self.shared.cold)
    }
}

/// The bytes of a segment from an offset on, if all its records had the same size.
pub(super) fn bytes_from(extent: &Extent, from: Offset) -> u64 {
    if from <= extent.base {
        return extent.bytes;
    }
    if from >= extent.next {
        return 0;
    }

    let all_count = u128::from(extent.next.get() - extent.base.get());
    let later_count = u128::from(extent.next.get() - from.get());
    let bytes = (u128::from(extent.bytes) * later_count).div_ceil(all_count);
    u64::try_from(bytes).expect("a part is not larger than the segment")
}
