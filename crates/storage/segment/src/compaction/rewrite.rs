//! Replaces a segment with its compacted version.

use std::sync::Arc;

use bytes::Bytes;
use quipu_types::Offset;
use quipu_types::record::{Record, RecordError, ValidatedBatch};

use super::cleaned::RemainingContents;
use super::{CompactionReport, IsAborted, each_batch, each_record, has_keys, invalid_records};
use crate::contents;
use crate::error::{FileFailure, ReadError};
use crate::metrics;
use crate::reader::SegmentReader;
use crate::rewrite::Rewrite;
use crate::sealed::Sealed;

/// What a rewrite of a segment would remove and leave.
struct Survey {
    removable_records: u64,
    remaining: RemainingContents,
}

/// The segment that a rewrite has produced.
struct Replacement {
    bytes: u64,
    opaque_batches: u64,
}

impl SegmentReader {
    /// Rewrites a segment without the records that `is_kept` rejects, if there are any. Points
    /// `segment` at the new segment, because the old file occupies disk space as long as it is
    /// referenced. Returns the number of tombstones and opaque batches that remain.
    pub(super) fn compact_segment(
        &self,
        segment: &mut Arc<Sealed>,
        report: &mut CompactionReport,
        is_aborted: IsAborted<'_>,
        mut is_kept: impl FnMut(Offset, &Record) -> bool,
    ) -> Result<RemainingContents, ReadError> {
        // The segment may have been replaced by an earlier pass of this round, or trimmed.
        let Some(sealed) = self.current(segment) else { return Ok(RemainingContents::default()) };

        let Survey { removable_records, mut remaining } =
            survey(&sealed, is_aborted, &mut is_kept)?;
        if removable_records == 0 {
            return Ok(remaining);
        }

        let replacement = self.replace(&sealed, is_aborted, is_kept)?;
        remaining.opaque = remaining.opaque.max(replacement.opaque_batches);

        let freed_bytes = sealed.bytes.saturating_sub(replacement.bytes);
        report.segments += 1;
        report.records += removable_records;
        report.bytes += freed_bytes;
        metrics::count_compacted(removable_records, freed_bytes);

        if let Some(new_segment) = self.current(&sealed) {
            *segment = new_segment;
        }
        Ok(remaining)
    }

    /// The current segment that covers the same offset range as `sealed`.
    fn current(&self, sealed: &Arc<Sealed>) -> Option<Arc<Sealed>> {
        self.view().sealed_with_range(sealed.base..sealed.next)
    }

    /// Rewrites a segment with only the records that `is_kept` accepts.
    fn replace(
        &self,
        old: &Arc<Sealed>,
        is_aborted: IsAborted<'_>,
        mut is_kept: impl FnMut(Offset, &Record) -> bool,
    ) -> Result<Replacement, ReadError> {
        let mut output = CoalescingRewrite::new(Rewrite::begin(Arc::clone(old))?);
        let mut opaque_batches = 0;

        each_batch(old, |batch| {
            let rewritten = if !has_keys(batch, is_aborted)? {
                if is_needed_marker(batch) {
                    None
                } else {
                    Some(ValidatedBatch::emptied(batch.header()))
                }
            } else if let Some(section) = contents::plain(batch) {
                retain_records(batch, &section, &mut is_kept)
                    .map_err(|error| invalid_records(old, batch, error))?
            } else {
                opaque_batches += 1;
                None
            };
            Ok(output.put(rewritten.as_ref().unwrap_or(batch))?)
        })?;

        let rewrite = output.finish()?;
        let bytes = rewrite.bytes();
        rewrite.install(self)?;
        Ok(Replacement { bytes, opaque_batches })
    }
}

/// Reads a segment without changing it, to find out whether a rewrite is needed.
fn survey(
    sealed: &Sealed,
    is_aborted: IsAborted<'_>,
    mut is_kept: impl FnMut(Offset, &Record) -> bool,
) -> Result<Survey, ReadError> {
    let mut removable_records = 0_u64;
    let mut remaining = RemainingContents::default();

    each_batch(sealed, |batch| {
        if !has_keys(batch, is_aborted)? {
            if !is_needed_marker(batch) {
                removable_records += u64::from(batch.record_count());
            }
            return Ok(());
        }

        let is_decodable = each_record(batch, sealed, |offset, record| {
            if !is_kept(offset, record) {
                removable_records += 1;
            } else if is_tombstone(record) {
                remaining.tombstones += 1;
            }
        })?;
        if !is_decodable {
            remaining.opaque += 1;
        }
        Ok(())
    })?;
    Ok(Survey { removable_records, remaining })
}

/// Writes a segment, merging consecutive empty batches into one.
pub(super) struct CoalescingRewrite {
    rewrite: Rewrite,
    /// An empty batch that is not written yet, because the next batch may extend it.
    pending_empty: Option<ValidatedBatch>,
}

impl CoalescingRewrite {
    pub(super) fn new(rewrite: Rewrite) -> Self {
        Self { rewrite, pending_empty: None }
    }

    pub(super) fn put(&mut self, batch: &ValidatedBatch) -> Result<(), FileFailure> {
        if let Some(previous) = self.pending_empty.take() {
            if let Some(merged) = previous.joined(batch) {
                self.pending_empty = Some(merged);
                return Ok(());
            }
            self.rewrite.put(&previous)?;
        }

        if batch.header().is_empty() {
            self.pending_empty = Some(batch.clone());
            return Ok(());
        }
        self.rewrite.put(batch)
    }

    pub(super) fn finish(mut self) -> Result<Rewrite, FileFailure> {
        if let Some(last) = self.pending_empty.take() {
            self.rewrite.put(&last)?;
        }
        Ok(self.rewrite)
    }
}

/// Returns the batch without the records that `is_kept` rejects, using the same codec. `None` if
/// all records are kept.
fn retain_records(
    batch: &ValidatedBatch,
    section: &Bytes,
    is_kept: impl FnMut(Offset, &Record) -> bool,
) -> Result<Option<ValidatedBatch>, RecordError> {
    let Some(plain) = batch.with_gaps(section, is_kept)? else { return Ok(None) };
    if plain.header().is_empty() {
        return Ok(Some(plain));
    }
    Ok(Some(contents::compressed(plain, batch.codec())))
}

/// Whether a marker may say that a remaining record is aborted, withdrawn or postponed. Compaction
/// removes all other markers.
fn is_needed_marker(batch: &ValidatedBatch) -> bool {
    batch.header().is_queue_marker() || batch.page().is_some()
}

fn is_tombstone(record: &Record) -> bool {
    record.key.is_some() && record.value.is_none()
}
