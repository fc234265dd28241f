//! Compaction by key: the newest record of each key is kept at its original offset.
//!
//! - A removed record leaves a gap (`quipu_types::record`). Offsets and order are unchanged, so
//!   code that counts offsets is unaffected. Batches with no records left collapse into one header,
//!   and nearly empty adjacent segments are merged. A log's size therefore depends on its number of
//!   keys and not on the number of updates.
//! - Each replica compacts independently, on its own schedule. Replicas may differ in which
//!   superseded records they still hold, but never in the newest record of a key, which is what
//!   [`SegmentReader::key_checksum`] compares. A replica removes a tombstone only after it has
//!   removed every older record of that key, so a deleted key never reappears, whatever the other
//!   replicas do.
//! - Only segments that were sealed as of a durable checkpoint are rewritten. Data that a restart
//!   would truncate or append again is never touched.
//! - Compressed batches are decompressed one at a time and recompressed with their codec. A batch
//!   that was written before compaction was enabled for its topic may be impossible to decode. Such
//!   a batch is called *opaque* and is kept whole. Its records do not supersede other records.
//!   Tombstones after an opaque batch are never removed, because the batch may contain their keys.
//! - The records of aborted transactions supersede nothing, and are removed. So are the markers of
//!   transactions, except those that hold a page of aborted ranges.
//!
//! A round of compaction reads the oldest uncompacted segments and records the last offset of each
//! key. It reads as many segments as it can while their keys fit in memory. It then rewrites every
//! segment up to the last segment that it read. A marker file next to each segment
//! ([`CompactionMarker`]) records that the segment is compacted. Losing a marker only costs another
//! round.

mod cleaned;
mod keys;
mod merge;
mod rewrite;

use std::sync::Arc;

use quipu_types::record::{BatchHeader, Record, RecordError, ValidatedBatch};
use quipu_types::{Offset, TimestampMs};

use crate::contents;
use crate::error::{Corruption, Defect, ReadError};
use crate::metrics;
use crate::prefix::finish_pending_replacement;
use crate::reader::SegmentReader;
use crate::scan;
use crate::sealed::Sealed;
use crate::window::{READ_AHEAD_BYTES, Window};
use cleaned::{CompactionMarker, RemainingContents};
use keys::{KeyHasher, LastOffsets};

/// A round processes at most this much uncompacted data, plus one segment, because other partitions
/// wait meanwhile. Unit: bytes.
const ROUND_BYTES_MAX: u64 = 4 << 30;

/// Whether a batch belongs to an aborted transaction.
pub type IsAborted<'a> = &'a dyn Fn(&BatchHeader) -> Result<bool, ReadError>;

/// Which records compaction may remove, and when.
#[derive(Clone, Copy, Debug)]
pub struct CompactionRule {
    /// Only records below this offset are compacted. No transaction may be open below it.
    pub until: Offset,
    /// The current time.
    pub now: TimestampMs,
    /// Segments whose newest record is younger than this are not compacted. Unit: milliseconds.
    pub lag_min_ms: u64,
    /// A segment whose newest record is this old is compacted even if little space is gained. Unit:
    /// milliseconds.
    pub lag_max_ms: u64,
    /// Tombstones stay at least this long after their segment was first compacted. Unit:
    /// milliseconds.
    pub tombstone_ms: u64,
    /// Maximum number of keys held in memory, at 48 bytes each.
    pub keys_max: usize,
    /// Whether small adjacent segments may be merged. This must be off if segments are deleted by
    /// age, because the oldest record of a merged segment would be kept as long as its newest
    /// record.
    pub joins: bool,
}

/// What a round did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionReport {
    /// Segments replaced.
    pub segments: u64,
    /// Records removed.
    pub records: u64,
    /// Bytes freed.
    pub bytes: u64,
    /// Whether more data remains than one round could process. If so, the next round should follow
    /// immediately.
    pub has_more: bool,
}

/// A segment that may be compacted.
struct Candidate {
    sealed: Arc<Sealed>,
    /// `None` if the segment is *dirty*: it has not been compacted yet.
    marker: Option<CompactionMarker>,
    /// When the segment's newest record was written; `None` if the segment is too damaged to
    /// determine that.
    newest_record_at: Option<TimestampMs>,
}

impl Candidate {
    fn is_old(&self, age_ms: u64, now: TimestampMs) -> bool {
        self.newest_record_at.is_some_and(|time| has_passed(time, age_ms, now))
    }

    fn has_opaque_batches(&self) -> bool {
        self.marker.is_some_and(|marker| marker.remaining.opaque > 0)
    }

    fn write_marker(&mut self, marker: CompactionMarker) -> Result<(), ReadError> {
        marker.write(&self.sealed)?;
        self.marker = Some(marker);
        Ok(())
    }

    /// Whether the segment's tombstones have been kept long enough.
    fn may_drop_tombstones(&self, rule: &CompactionRule) -> bool {
        self.marker
            .is_some_and(|marker| has_passed(marker.compacted_at, rule.tombstone_ms, rule.now))
    }
}

fn has_passed(since: TimestampMs, duration_ms: u64, now: TimestampMs) -> bool {
    let duration_ms = i64::try_from(duration_ms).unwrap_or(i64::MAX);
    since.get().saturating_add(duration_ms) <= now.get()
}

impl SegmentReader {
    /// Runs one round of compaction if one is due. Blocks on the disk. Calls must not overlap.
    ///
    /// A crash at any point leaves each segment in either its old or its new state.
    ///
    /// # Errors
    /// [`ReadError`]: corruption is left in place for readers to report. A failed write leaves the
    /// segment unchanged.
    pub fn compact(
        &self,
        rule: &CompactionRule,
        is_aborted: IsAborted<'_>,
    ) -> Result<CompactionReport, ReadError> {
        // Keep all tombstones while another replica is copying this log. That replica may already
        // have copied the record that a tombstone deletes, so it needs the tombstone too.
        let tombstone_ms = if self.is_held() { u64::MAX } else { rule.tombstone_ms };
        let rule = &CompactionRule { tombstone_ms, ..*rule };

        finish_pending_replacement(self)?;
        let mut candidates = self.candidates(rule)?;

        let mut report = CompactionReport::default();
        let first_dirty = candidates.iter().position(|candidate| candidate.marker.is_none());
        if let Some(first_dirty) = first_dirty
            && is_round_due(&candidates, first_dirty, rule)
        {
            self.run_round(&mut candidates, first_dirty, rule, is_aborted, &mut report)?;
        } else {
            self.drop_tombstones(&mut candidates, rule, is_aborted, &mut report)?;
        }

        if rule.joins {
            self.merge_small(&mut candidates)?;
        }
        Ok(report)
    }

    /// The segments that may be compacted now, oldest first.
    fn candidates(&self, rule: &CompactionRule) -> Result<Vec<Candidate>, ReadError> {
        let view = self.view();
        let end = self.durable_sealed_end().min(rule.until);

        let mut candidates = Vec::new();
        for sealed in view.sealed.iter().take_while(|sealed| sealed.next <= end) {
            let marker = CompactionMarker::read(sealed)?;
            let newest_record_at = self.newest_record_at(sealed, marker, rule.now);
            let candidate = Candidate { sealed: Arc::clone(sealed), marker, newest_record_at };
            if !candidate.is_old(rule.lag_min_ms, rule.now) {
                break;
            }
            candidates.push(candidate);
        }
        Ok(candidates)
    }

    /// When the newest record of a segment was written. A timestamp in the future would block
    /// compaction of all later segments. Such a timestamp is therefore replaced by the time of the
    /// segment's first compaction, or by the modification time of the segment's file.
    fn newest_record_at(
        &self,
        sealed: &Sealed,
        marker: Option<CompactionMarker>,
        now: TimestampMs,
    ) -> Option<TimestampMs> {
        let timestamp = sealed.max_timestamp?;
        if timestamp <= now {
            return Some(timestamp);
        }
        let estimate =
            marker.map(|marker| marker.compacted_at).or_else(|| self.written_at(sealed.base));
        Some(estimate.map_or(now, |time| time.min(now)))
    }

    /// Collects keys from segment `first_dirty` onward, as far as they fit in memory, then compacts
    /// all segments up to that point.
    fn run_round(
        &self,
        candidates: &mut [Candidate],
        first_dirty: usize,
        rule: &CompactionRule,
        is_aborted: IsAborted<'_>,
        report: &mut CompactionReport,
    ) -> Result<(), ReadError> {
        let hasher = KeyHasher::default();
        let mut last_offsets = LastOffsets::bounded(&hasher, rule.keys_max);
        let mut end = first_dirty;
        let mut dirty_bytes = 0;
        while dirty_bytes < ROUND_BYTES_MAX
            && let Some(next) = candidates.get(end)
        {
            // If a segment's keys do not all fit, the round ends before that segment. The keys
            // already recorded from it are still valid for compacting the earlier segments.
            collect_keys(&mut last_offsets, &next.sealed, is_aborted)?;
            if !last_offsets.has_all() {
                break;
            }
            dirty_bytes += next.sealed.bytes;
            end += 1;
        }

        // A single segment may have more keys than fit in memory. In that case, process it in
        // several passes.
        let passes = if end == first_dirty { last_offsets.parts() } else { 1 };
        end = end.max(first_dirty + 1);
        report.has_more = end < candidates.len();

        let first_opaque = first_opaque_segment(candidates);
        let mut remaining_in_dirty = vec![RemainingContents::default(); end - first_dirty];
        for pass in 0..passes {
            if passes > 1 {
                last_offsets = LastOffsets::for_part(&hasher, pass, passes);
                collect_keys(&mut last_offsets, &candidates[first_dirty].sealed, is_aborted)?;
            }
            for (index, candidate) in candidates[..end].iter_mut().enumerate() {
                // A tombstone stays while an older record of its key may remain, either in a dirty
                // segment or in an opaque batch.
                let drops_tombstones =
                    index < first_dirty.min(first_opaque) && candidate.may_drop_tombstones(rule);
                let is_kept = |offset, record: &Record| {
                    let Some(key) = &record.key else { return true };
                    let is_newest = last_offsets.get(key).is_none_or(|newest| newest <= offset);
                    is_newest && !(drops_tombstones && record.value.is_none())
                };
                let remaining =
                    self.compact_segment(&mut candidate.sealed, report, is_aborted, is_kept)?;

                if index < first_dirty {
                    let marker = candidate
                        .marker
                        .expect("segments before the first dirty one have a marker");
                    candidate.write_marker(CompactionMarker { remaining, ..marker })?;
                } else {
                    remaining_in_dirty[index - first_dirty] = remaining;
                }
            }
        }

        // A dirty segment is marked as compacted only after all passes.
        for (candidate, remaining) in
            candidates[first_dirty..end].iter_mut().zip(remaining_in_dirty)
        {
            metrics::count_opaque(remaining.opaque);
            candidate.write_marker(CompactionMarker { compacted_at: rule.now, remaining })?;
        }
        Ok(())
    }

    /// Removes tombstones that have been kept long enough. The records that they superseded were
    /// removed in the round that first recorded the tombstones.
    fn drop_tombstones(
        &self,
        candidates: &mut [Candidate],
        rule: &CompactionRule,
        is_aborted: IsAborted<'_>,
        report: &mut CompactionReport,
    ) -> Result<(), ReadError> {
        let end = first_opaque_segment(candidates);
        for candidate in &mut candidates[..end] {
            let Some(marker) = candidate.marker else { break };
            if marker.remaining.tombstones > 0 && candidate.may_drop_tombstones(rule) {
                let is_kept = |_, record: &Record| record.key.is_none() || record.value.is_some();
                let remaining =
                    self.compact_segment(&mut candidate.sealed, report, is_aborted, is_kept)?;
                candidate.write_marker(CompactionMarker { remaining, ..marker })?;
            }
        }
        Ok(())
    }

    /// CRC32C over the newest record of each key in `[from, until)`, excluding tombstones. Replicas
    /// with equal bounds have equal checksums, regardless of how far each replica has compacted.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn key_checksum(
        &self,
        from: Offset,
        until: Offset,
        keys_max: usize,
        is_aborted: IsAborted<'_>,
    ) -> Result<u32, ReadError> {
        keys::checksum(self, from, until, keys_max, is_aborted)
    }
}

/// Whether a round is worthwhile: at least half of the data is uncompacted, or some of it has
/// reached the maximum lag.
fn is_round_due(candidates: &[Candidate], first_dirty: usize, rule: &CompactionRule) -> bool {
    let dirty = &candidates[first_dirty..];
    let is_overdue = dirty.iter().any(|candidate| candidate.is_old(rule.lag_max_ms, rule.now));
    is_overdue || total_bytes(dirty) * 2 >= total_bytes(candidates)
}

fn total_bytes(candidates: &[Candidate]) -> u64 {
    candidates.iter().map(|candidate| candidate.sealed.bytes).sum()
}

/// Iterates over the batches of a sealed segment, validating each one.
pub(crate) fn each_batch(
    sealed: &Sealed,
    mut visit: impl FnMut(&ValidatedBatch) -> Result<(), ReadError>,
) -> Result<(), ReadError> {
    let (open, index) = sealed.open()?;
    let path = sealed.file.path();
    let mut window = Window::new(&*open.file, path, sealed.bytes, READ_AHEAD_BYTES);

    let mut position = 0;
    let mut offset = sealed.base;
    while position < sealed.bytes {
        let found = scan::find(&mut window, position, offset)?;
        let batch = scan::read_validated(&mut window, &found, &index)?;
        visit(&batch)?;
        position = found.end();
        offset = found.next;
    }
    Ok(())
}

/// Records the last offset of each key in a segment, as far as the keys fit in memory.
fn collect_keys(
    last_offsets: &mut LastOffsets<'_>,
    sealed: &Sealed,
    is_aborted: IsAborted<'_>,
) -> Result<(), ReadError> {
    each_batch(sealed, |batch| {
        if has_keys(batch, is_aborted)? {
            each_record(batch, sealed, |offset, record| {
                if let Some(key) = &record.key {
                    last_offsets.insert(key, offset);
                }
            })?;
        }
        Ok(())
    })
}

/// Whether the records of a batch count: it is neither a marker nor aborted.
fn has_keys(batch: &ValidatedBatch, is_aborted: IsAborted<'_>) -> Result<bool, ReadError> {
    Ok(!batch.header().is_control() && !is_aborted(batch.header())?)
}

/// The index of the first segment with an opaque batch, or the number of candidates if there is
/// none.
fn first_opaque_segment(candidates: &[Candidate]) -> usize {
    candidates.iter().position(Candidate::has_opaque_batches).unwrap_or(candidates.len())
}

/// Iterates over the records of a batch. Returns false if the batch is opaque, in which case no
/// record is visited.
fn each_record(
    batch: &ValidatedBatch,
    sealed: &Sealed,
    mut visit: impl FnMut(Offset, &Record),
) -> Result<bool, ReadError> {
    let Some(section) = contents::plain(batch) else { return Ok(false) };
    for record in batch.records_of(section) {
        let (offset, record) = record.map_err(|error| invalid_records(sealed, batch, error))?;
        visit(offset, &record);
    }
    Ok(true)
}

fn invalid_records(sealed: &Sealed, batch: &ValidatedBatch, error: RecordError) -> Corruption {
    Corruption::at_offset(sealed.file.path(), batch.header().base_offset, Defect::Records(error))
}
