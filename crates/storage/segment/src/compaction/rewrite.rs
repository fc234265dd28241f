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

impl SegmentReader {
    /// Rewrites a segment without the records that `is_kept` rejects, if there are any. Points
    /// `known` at the new segment, because the old file occupies disk space as long as it is
    /// referenced. Returns the number of tombstones and opaque batches that remain.
    pub(super) fn compact_segment(
        &self,
        known: &mut Arc<Sealed>,
        report: &mut CompactionReport,
        is_aborted: IsAborted<'_>,
        mut is_kept: impl FnMut(Offset, &Record) -> bool,
    ) -> Result<RemainingContents, ReadError> {
        // The segment may have been replaced by an earlier pass of this round, or trimmed.
        let Some(sealed) = self.current(known) else { return Ok(RemainingContents::default()) };

        let mut removed = 0_u64;
        let mut left = RemainingContents::default();
        let mut has_legacy_empty_batches = false;
        each_batch(&sealed, |batch| {
            if !has_keys(batch, is_aborted)? {
                if batch.page().is_none() {
                    removed += u64::from(batch.record_count());
                }
                return Ok(());
            }

            let mut records = 0_u64;
            let is_open = each_record(batch, &sealed, |offset, record| {
                records += 1;
                if is_kept(offset, record) {
                    left.tombstones += u64::from(is_tombstone(record));
                } else {
                    removed += 1;
                }
            })?;
            if !is_open {
                left.opaque += 1;
            }
            // Detect the older format of a fully compacted batch, which has one gap for each
            // removed record. It is rewritten as an empty batch.
            has_legacy_empty_batches |= is_open && records == 0 && !batch.header().is_empty();
            Ok(())
        })?;

        if removed > 0 || has_legacy_empty_batches {
            let (bytes, opaque) = self.replace(&sealed, is_aborted, is_kept)?;
            left.opaque = left.opaque.max(opaque);
            report.segments += 1;
            report.records += removed;
            report.bytes += sealed.bytes.saturating_sub(bytes);
            metrics::count_compacted(removed, sealed.bytes.saturating_sub(bytes));
            if let Some(new) = self.current(&sealed) {
                *known = new;
            }
        }
        Ok(left)
    }

    /// The current segment that covers the same offset range as `sealed`.
    fn current(&self, sealed: &Arc<Sealed>) -> Option<Arc<Sealed>> {
        let view = self.view();
        view.sealed.iter().find(|it| (it.base, it.next) == (sealed.base, sealed.next)).cloned()
    }

    /// Rewrites a segment with only the records that `is_kept` accepts. Returns the size of the new
    /// segment and its number of opaque batches.
    fn replace(
        &self,
        old: &Arc<Sealed>,
        is_aborted: IsAborted<'_>,
        mut is_kept: impl FnMut(Offset, &Record) -> bool,
    ) -> Result<(u64, u64), ReadError> {
        let mut thinned = Joining::new(Rewrite::begin(Arc::clone(old))?);
        let mut opaque = 0;

        each_batch(old, |batch| {
            let rewritten = match contents::plain(batch) {
                _ if !has_keys(batch, is_aborted)? => {
                    batch.page().is_none().then(|| ValidatedBatch::emptied(batch.header()))
                }
                Some(section) => without(batch, &section, &mut is_kept)
                    .map_err(|error| invalid_records(old, batch, error))?,
                None => {
                    opaque += 1;
                    None
                }
            };
            Ok(thinned.put(rewritten.as_ref().unwrap_or(batch))?)
        })?;

        let thinned = thinned.finish()?;
        let bytes = thinned.bytes();
        thinned.install(self)?;
        Ok((bytes, opaque))
    }
}

/// Writes a segment, merging consecutive empty batches into one.
pub(super) struct Joining {
    rewrite: Rewrite,
    empty: Option<ValidatedBatch>,
}

impl Joining {
    pub(super) fn new(rewrite: Rewrite) -> Self {
        Self { rewrite, empty: None }
    }

    pub(super) fn put(&mut self, batch: &ValidatedBatch) -> Result<(), FileFailure> {
        let before = self.empty.take();
        if let Some(joined) = before.as_ref().and_then(|before| before.joined(batch)) {
            self.empty = Some(joined);
            return Ok(());
        }

        if let Some(before) = before {
            self.rewrite.put(&before)?;
        }
        if batch.header().is_empty() {
            self.empty = Some(batch.clone());
            return Ok(());
        }
        self.rewrite.put(batch)
    }

    pub(super) fn finish(mut self) -> Result<Rewrite, FileFailure> {
        if let Some(last) = self.empty.take() {
            self.rewrite.put(&last)?;
        }
        Ok(self.rewrite)
    }
}

/// Returns the batch without the records that `is_kept` rejects, using the same codec. `None` if
/// all records are kept.
fn without(
    batch: &ValidatedBatch,
    section: &Bytes,
    is_kept: impl FnMut(Offset, &Record) -> bool,
) -> Result<Option<ValidatedBatch>, RecordError> {
    let plain = batch.with_gaps(section, is_kept)?;
    Ok(plain.map(|plain| {
        if plain.header().is_empty() { plain } else { contents::compressed(plain, batch.codec()) }
    }))
}

fn is_tombstone(record: &Record) -> bool {
    record.key.is_some() && record.value.is_none()
}
