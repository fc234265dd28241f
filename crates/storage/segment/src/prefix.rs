//! Replaces everything up to an offset with another replica's copy. This repairs a damaged log
//! whose replicas were compacted independently (`docs/adr/2026-11-22-compacted-logs-mended.md`).
//!
//! The copy is staged next to the segments that it replaces until it is complete. Readers then
//! switch to the whole copy atomically, and a marker on disk lets the next start finish the
//! replacement after a crash. Readers never see a mix of segments from the two replicas, because
//! such a mix could make a deleted key reappear.

mod names;

use std::ops::Range;
use std::sync::Arc;

use quipu_types::record::{BatchHeader, ValidatedBatch};
use quipu_types::{LeaderEpoch, Offset};

pub(crate) use self::names::{finish_pending_replacement, install_merged, pending_merge, resume};
use crate::compaction::each_batch;
use crate::error::ReadError;
use crate::file_name::{Kind, sibling};
use crate::index_file::remove_if_exists;
use crate::metrics;
use crate::reader::SegmentReader;
use crate::repair::RepairError;
use crate::rewrite::Rewrite;
use crate::sealed::Sealed;

/// Size of each read.
const READ_BYTES: usize = 1 << 20;
const BEFORE_ALL_EPOCHS: LeaderEpoch = LeaderEpoch::new(-1);

/// Whether the local prefix can be replaced now, and if so the copy that replaces it.
pub enum Prefix {
    /// The copy can start.
    Copy(Box<PrefixCopy>),
    /// The copy cannot start yet: the segment with this offset is still active, or no durable
    /// checkpoint covers it.
    Growing(Offset),
}

/// A prefix replacement in progress: the part of the intact copy that has been received so far.
///
/// Every batch was validated when its [`ValidatedBatch`] was created. In addition, each batch must
/// continue the previous batch in offset and leader epoch, and must not cross the boundaries of the
/// segments being replaced. Dropping an unfinished copy deletes its files.
pub struct PrefixCopy {
    reader: SegmentReader,
    /// The segments to replace, oldest first.
    old: Vec<Arc<Sealed>>,
    /// The copied segments that are complete and flushed, but not installed yet.
    staged: Vec<Arc<Sealed>>,
    /// The segment that is being copied.
    current: Option<Rewrite>,
    /// The offset at which the next batch must begin.
    next: Offset,
    /// The leader epoch of the previous batch.
    epoch: LeaderEpoch,
}

impl SegmentReader {
    /// Starts replacing a prefix of the log. The prefix includes the segment that contains `at` and
    /// every segment that compaction may have changed. The data after the prefix is scanned to
    /// check that compaction has removed nothing from it.
    ///
    /// That check is needed for safety. If compaction had removed a tombstone after the prefix, the
    /// copy could still contain the deleted record, and the key would reappear. Segments with
    /// removed records are therefore replaced too. If such a segment is still active, it must be
    /// sealed first.
    ///
    /// Until the copy ends, neither compaction nor another copy may run.
    ///
    /// # Errors
    /// Fails if a file cannot be read or created.
    pub fn copy_prefix(&self, at: Offset) -> Result<Prefix, RepairError> {
        finish_pending_replacement(self)?;
        let view = self.view();
        let durable_end = self.durable_sealed_end();
        let durable_count = view.sealed.partition_point(|sealed| sealed.next <= durable_end);

        let Some(damaged_index) =
            view.sealed[..durable_count].iter().position(|sealed| sealed.contains(at))
        else {
            return Ok(Prefix::Growing(at));
        };
        if let Some(offset) =
            self.first_compacted_or_damaged(view.sealed[durable_count - 1].next)?
        {
            return Ok(Prefix::Growing(offset));
        }

        // After the damaged segment, trailing segments that compaction never changed can stay.
        let mut end = durable_count;
        while end > damaged_index + 1 && is_untouched(&view.sealed[end - 1])? {
            end -= 1;
        }

        let old = view.sealed[..end].to_vec();
        let next = old[0].base;
        let epoch = BEFORE_ALL_EPOCHS;
        let reader = self.clone();
        let staged = Vec::new();
        let copy = PrefixCopy { reader, old, staged, current: None, next, epoch };
        Ok(Prefix::Copy(Box::new(copy)))
    }

    /// The offset of the first batch from `from` on that is damaged, or from which compaction
    /// removed a record.
    fn first_compacted_or_damaged(&self, from: Offset) -> Result<Option<Offset>, ReadError> {
        let mut offset = from;
        let end = self.view().active.read().next;
        while offset < end {
            let batches = match self.read(offset, end, READ_BYTES) {
                Ok(batches) => batches,
                Err(ReadError::Corruption(_)) => return Ok(Some(offset)),
                Err(error) => return Err(error),
            };
            for bytes in batches {
                let header = BatchHeader::decode(&bytes).expect("a stored batch has a header");
                if header.has_gaps() {
                    return Ok(Some(header.base_offset));
                }
                offset = header.end_offset();
            }
        }
        Ok(None)
    }
}

/// Whether compaction never removed anything from a segment. A removed record would have left a
/// gap.
fn is_untouched(sealed: &Sealed) -> Result<bool, ReadError> {
    if sealed.has_compaction_marker()? {
        return Ok(false);
    }

    let mut has_gaps = false;
    let result = each_batch(sealed, |batch| {
        has_gaps |= batch.header().has_gaps();
        Ok(())
    });
    match result {
        Ok(()) => Ok(!has_gaps),
        Err(ReadError::Corruption(_)) => Ok(false),
        Err(error) => Err(error),
    }
}

impl PrefixCopy {
    /// The end offset of the copy, exclusive.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.old.last().map_or(self.next, |last| last.next)
    }

    /// The range of offsets that is still missing; `None` once the copy is complete.
    #[must_use]
    pub fn missing_offsets(&self) -> Option<Range<Offset>> {
        let end = self.end();
        if self.next < end { Some(self.next..end) } else { None }
    }

    /// Adds the next batch of the copy. Batches beyond its end are ignored.
    ///
    /// # Errors
    /// [`RepairError::Gap`] if the batch is not the next one, or extends past the end of a segment.
    pub fn put(&mut self, batch: &ValidatedBatch) -> Result<(), RepairError> {
        if !batch.header().is_empty() {
            return self.put_in_segment(batch);
        }
        let found = batch.header().base_offset;
        if let Some(Range { start: expected, .. }) = self.missing_offsets()
            && found > expected
        {
            return Err(RepairError::Gap { expected, found });
        }

        // The source has no records left at these offsets, so split the empty batch at the local
        // segment boundaries.
        while let Some(Range { start: expected, .. }) = self.missing_offsets() {
            let end = self.old[self.staged.len()].next;
            let Some(part) = batch.cut_to(expected, end) else { break };
            self.put_in_segment(&part)?;
        }
        Ok(())
    }

    fn put_in_segment(&mut self, batch: &ValidatedBatch) -> Result<(), RepairError> {
        let Some(Range { start: expected, .. }) = self.missing_offsets() else { return Ok(()) };

        let segment_index = self.staged.len();
        let found = batch.header().base_offset;
        let epoch = batch.header().leader_epoch;
        let next = found.plus(batch.record_count().into());
        let segment_end = self.old[segment_index].next;
        if found != expected || next > segment_end {
            return Err(RepairError::Gap { expected, found });
        }
        if epoch < self.epoch {
            return Err(RepairError::Epoch { at: found, before: self.epoch, found: epoch });
        }

        let mut current = match self.current.take() {
            Some(current) => current,
            None => Rewrite::begin_as(Arc::clone(&self.old[segment_index]), Kind::Copied)?,
        };
        current.put(batch)?;
        self.next = next;
        self.epoch = epoch;

        if next == segment_end {
            self.staged.push(Arc::new(current.stage()?));
        } else {
            self.current = Some(current);
        }
        Ok(())
    }

    /// Fills the copy from the local log up to `until`, which must be a batch boundary. This is
    /// needed when the peer's files begin at a later offset than the local files. That offset is
    /// still before the log start.
    ///
    /// # Errors
    /// As [`Self::put`], and if the local data is damaged.
    pub fn put_own(&mut self, until: Offset) -> Result<(), RepairError> {
        while let Some(Range { start: from, .. }) = self.missing_offsets()
            && from < until
        {
            for bytes in self.reader.read(from, until, READ_BYTES)? {
                let batch =
                    ValidatedBatch::parse(bytes).expect("the batch was verified when it was read");
                self.put(&batch)?;
            }
        }
        Ok(())
    }

    /// Replaces the old segments with the copy, except those that were trimmed in the meantime.
    ///
    /// # Errors
    /// [`RepairError`]. After a crash, either all segments are replaced or none.
    pub fn finish(mut self) -> Result<(), RepairError> {
        if let Some(missing) = self.missing_offsets() {
            return Err(RepairError::Gap { expected: missing.start, found: missing.end });
        }

        let staged = std::mem::take(&mut self.staged);
        let old = std::mem::take(&mut self.old);
        let replaced = names::install(&self.reader, old.into_iter().zip(staged).collect())?;
        metrics::count_repaired(replaced);
        Ok(())
    }
}

impl Drop for PrefixCopy {
    fn drop(&mut self) {
        let copies = self.old.iter().take(self.staged.len() + 1);
        for old in copies {
            // A file that cannot be removed now is removed by the next copy or the next start.
            let path = sibling(old.file.path(), Kind::Copied);
            let _ = remove_if_exists(old.file.disk(), &path);
        }
    }
}
