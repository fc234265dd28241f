//! Copies a partition's next batches into an object.
//!
//! An upload is due when the batches fill an object, or when their segment is sealed. A replica
//! that needs disk space therefore only has to seal the active segment.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use quipu_partition::{Extent, PartitionHandle, ReadError};
use quipu_runtime::run_blocking;
use quipu_types::record::BatchHeader;
use quipu_types::{Offset, PartitionId, TimestampMs};

use crate::archiver::{Archiver, Led};
use crate::error::{ArchiverError, Result};

/// An object is read in pieces of this size, so that it shares the rate limit with other transfers.
const PIECE_BYTES: usize = 1 << 20;

impl Archiver {
    pub(crate) fn is_upload_due(&self, led: &Led) -> bool {
        let handle = &led.hosted.handle;
        let pending = unarchived(handle);
        if !led.topic.config.is_archived || pending.is_empty() {
            return false;
        }

        let is_sealed = handle.extent_of(pending.start).is_some_and(|segment| segment.is_sealed);
        is_sealed || handle.unarchived_bytes() >= self.object_bytes as u64
    }

    /// Uploads one object, if one is due. Returns whether another is due.
    pub(crate) async fn upload(&self, partition: PartitionId) -> Result<bool> {
        let mut owned = self.own(partition).await?;
        let _slot = self.object_slot().await;
        owned.refresh()?;
        // During an outage, this fails before the disk is read.
        self.check_location(&owned.folder.root).await?;

        if owned.retained_section().entries().len() >= self.section_entries {
            owned.spill().await?;
        }
        if !self.is_upload_due(&owned.led) {
            return Ok(false);
        }

        let config = self.node.image().effective(&owned.led.topic);
        let range =
            object_range(unarchived(&owned.handle), &owned.handle.extents(), config.segment_ms);
        let batches = self.read_batches(&owned.handle, range).await?;
        let Some(newest) = batches.iter().map(|batch| header(batch).max_timestamp).max() else {
            return Ok(false);
        };
        let retention_time = self.retention_time(newest, config.timestamp_ahead_max_ms)?;

        tracing::debug!(%partition, batches = batches.len(), "uploading an object");
        quipu_failpoint::hold("archive.upload.put.before");
        let mut entry = owned.write_object(batches).await?;
        entry.retention_time = retention_time;

        let mut section = owned.retained_section();
        section.append(entry, owned.handle.progress().log_start())?;
        owned.commit(section).await?;
        Ok(self.is_upload_due(&owned.led))
    }

    /// Reads as many batches as fit into an object. Returns none if retention has overtaken it.
    async fn read_batches(
        &self,
        handle: &PartitionHandle,
        mut range: Range<Offset>,
    ) -> Result<Vec<Bytes>> {
        let mut batches = Vec::new();
        let mut bytes = 0;
        while !range.is_empty() {
            let piece = self.read_piece(handle, range.clone()).await?;
            if piece.is_empty() {
                return Ok(Vec::new());
            }
            let piece_bytes = piece.iter().map(Bytes::len).sum();
            self.node.consensus.admit_bulk(piece_bytes, Duration::MAX).await;

            for batch in piece {
                bytes += batch.len();
                if bytes > self.object_bytes && !batches.is_empty() {
                    return Ok(batches);
                }
                range.start = header(&batch).end_offset();
                batches.push(batch);
            }
        }
        Ok(batches)
    }

    async fn read_piece(
        &self,
        handle: &PartitionHandle,
        range: Range<Offset>,
    ) -> Result<Vec<Bytes>> {
        let Range { start, end } = range;
        let bytes_max = PIECE_BYTES.min(self.object_bytes);
        let reader = handle.clone();
        let result = run_blocking(move || reader.copy_range(start, end, bytes_max)).await?;

        if result.is_err() && start < handle.progress().log_start() {
            return Ok(Vec::new());
        }
        if let Err(ReadError::Corrupt(_)) = &result
            && let Some(repair) = self.repair.get()
        {
            repair(handle.id(), start);
        }
        Ok(result?)
    }

    /// A timestamp from a wrong clock would keep the object, and all later ones, from retention.
    /// Such an object ages from now on.
    fn retention_time(&self, newest: TimestampMs, ahead_ms: u64) -> Result<TimestampMs> {
        let now = self.node.cluster_time();
        if newest.get() <= now.get().saturating_add_unsigned(ahead_ms) {
            return Ok(newest);
        }
        if self.node.is_clock_trusted() { Ok(now) } else { Err(ArchiverError::UntrustedClock) }
    }
}

fn unarchived(handle: &PartitionHandle) -> Range<Offset> {
    let archive_end = handle.archive().end();
    let progress = handle.progress();
    archive_end.max(progress.log_start())..progress.high_watermark()
}

/// The part of `pending` that the next object may have.
///
/// Retention deletes whole objects. An object therefore continues in later segments only while
/// they are at most `span_ms` newer than its first one.
fn object_range(pending: Range<Offset>, segments: &[Extent], span_ms: u64) -> Range<Offset> {
    let mut rest = segments.iter().skip_while(|segment| segment.next <= pending.start);
    let Some(first) = rest.next() else { return pending };

    let is_close = |segment: &&Extent| match (first.max_timestamp, segment.max_timestamp) {
        (Some(old), Some(new)) => new.get() <= old.get().saturating_add_unsigned(span_ms),
        _ => false,
    };
    let last = rest.take_while(is_close).last().unwrap_or(first);
    pending.start..pending.end.min(last.next)
}

fn header(batch: &[u8]) -> BatchHeader {
    BatchHeader::decode(batch).expect("a read verifies its batches")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_joins_only_segments_of_a_similar_age() {
        let segment = |base, timestamp: Option<i64>| Extent {
            base: Offset::new(base),
            next: Offset::new(base + 10),
            bytes: 1,
            max_timestamp: timestamp.map(TimestampMs::new),
            is_sealed: true,
        };
        let segments =
            [segment(0, Some(0)), segment(10, Some(50)), segment(20, Some(51)), segment(30, None)];

        for (start, expected_end) in [(0, 20), (9, 20), (10, 30), (30, 35)] {
            let range = object_range(Offset::new(start)..Offset::new(35), &segments, 50);
            assert_eq!(range, Offset::new(start)..Offset::new(expected_end));
        }
    }
}
