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
//! segment up to the last segment that it read. A marker file next to each segment ([`Cleaned`])
//! records that the segment is compacted. Losing a marker only costs another round.

mod cleaned;
mod join;
mod keys;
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
use cleaned::{Cleaned, RemainingContents};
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
    cleaned: Option<Cleaned>,
    /// When the segment's newest record was written; `None` if the segment is too damaged to
    /// determine that.
    youngest: Option<TimestampMs>,
}

impl Candidate {
    fn is_old(&self, age_ms: u64, now: TimestampMs) -> bool {
        self.youngest.is_some_and(|youngest| has_passed(youngest, age_ms, now))
    }

    fn note(&mut self, cleaned: Cleaned) -> Result<(), ReadError> {
        cleaned.write(&self.sealed)?;
        self.cleaned = Some(cleaned);
        Ok(())
    }

    /// Whether the segment's tombstones have been kept long enough.
    fn may_drop_tombstones(&self, rule: &CompactionRule) -> bool {
        self.cleaned.is_some_and(|cleaned| has_passed(cleaned.at, rule.tombstone_ms, rule.now))
    }
}

fn has_passed(since: TimestampMs, ms: u64, now: TimestampMs) -> bool {
    let ms = i64::try_from(ms).unwrap_or(i64::MAX);
    since.get().saturating_add(ms) <= now.get()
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
        let dirty = candidates.iter().position(|it| it.cleaned.is_none());
        match dirty.filter(|dirty| is_worth_it(&candidates, *dirty, rule)) {
            Some(dirty) => self.round(&mut candidates, dirty, rule, is_aborted, &mut report)?,
            None => self.drop_tombstones(&mut candidates, rule, is_aborted, &mut report)?,
        }

        if rule.joins {
            self.join_small(&mut candidates)?;
        }
        Ok(report)
    }

    /// The segments that may be compacted now, oldest first.
    fn candidates(&self, rule: &CompactionRule) -> Result<Vec<Candidate>, ReadError> {
        let view = self.view();
        let settled = self.settled();
        let mut candidates = Vec::new();
        let end = settled.min(rule.until);
        for sealed in view.sealed.iter().take_while(|sealed| sealed.next <= end) {
            let cleaned = Cleaned::read(sealed)?;
            let youngest = self.youngest(sealed, cleaned, rule.now);
            let candidate = Candidate { sealed: Arc::clone(sealed), cleaned, youngest };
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
    fn youngest(
        &self,
        sealed: &Sealed,
        cleaned: Option<Cleaned>,
        now: TimestampMs,
    ) -> Option<TimestampMs> {
        let stamp = sealed.max_timestamp?;
        if stamp <= now {
            return Some(stamp);
        }
        let known = cleaned.map(|cleaned| cleaned.at).or_else(|| self.written_at(sealed.base));
        Some(known.map_or(now, |at| at.min(now)))
    }

    /// Collects keys from segment `dirty` onward, as far as they fit in memory, then compacts all
    /// segments up to that point.
    fn round(
        &self,
        candidates: &mut [Candidate],
        dirty: usize,
        rule: &CompactionRule,
        is_aborted: IsAborted<'_>,
        report: &mut CompactionReport,
    ) -> Result<(), ReadError> {
        let hasher = KeyHasher::default();
        let mut last = LastOffsets::new(&hasher, 0, 1, rule.keys_max);
        let mut end = dirty;
        let mut bytes = 0;
        while bytes < ROUND_BYTES_MAX
            && let Some(next) = candidates.get(end)
        {
            // If a segment's keys do not all fit, the round ends before that segment. The keys
            // already recorded from it are still valid for compacting the earlier segments.
            if !note_keys(&mut last, &next.sealed, is_aborted)? {
                break;
            }
            bytes += next.sealed.bytes;
            end += 1;
        }

        // A single segment may have more keys than fit in memory. In that case, process it in
        // several passes.
        let passes = if end == dirty { last.parts() } else { 1 };
        end = end.max(dirty + 1);
        report.has_more = end < candidates.len();

        let opaque = opaque_from(candidates);
        let mut kept = vec![RemainingContents::default(); end - dirty];
        for pass in 0..passes {
            if passes > 1 {
                last = LastOffsets::new(&hasher, pass, passes, usize::MAX);
                note_keys(&mut last, &candidates[dirty].sealed, is_aborted)?;
            }
            for (at, candidate) in candidates[..end].iter_mut().enumerate() {
                let is_behind = at >= dirty.min(opaque);
                let drops = !is_behind && candidate.may_drop_tombstones(rule);
                let is_kept = |offset, record: &Record| {
                    let Some(key) = &record.key else { return true };
                    let is_newest = last.of(key).is_none_or(|newest| newest <= offset);
                    is_newest && !(drops && record.value.is_none())
                };
                let left =
                    self.compact_segment(&mut candidate.sealed, report, is_aborted, is_kept)?;
                match at.checked_sub(dirty) {
                    Some(place) => kept[place] = left,
                    None => {
                        let at = candidate
                            .cleaned
                            .expect("segments before the first dirty one have a marker")
                            .at;
                        candidate.note(Cleaned { at, left })?;
                    }
                }
            }
        }

        for (candidate, left) in candidates[dirty..end].iter_mut().zip(kept) {
            metrics::count_opaque(left.opaque);
            candidate.note(Cleaned { at: rule.now, left })?;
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
        let end = opaque_from(candidates);
        for candidate in &mut candidates[..end] {
            let Some(cleaned) = candidate.cleaned else { break };
            if cleaned.left.tombstones > 0 && candidate.may_drop_tombstones(rule) {
                let is_kept = |_, record: &Record| record.key.is_none() || record.value.is_some();
                let left =
                    self.compact_segment(&mut candidate.sealed, report, is_aborted, is_kept)?;
                candidate.note(Cleaned { left, ..cleaned })?;
            }
        }
        Ok(())
    }

    /// CRC32C over the newest record of each key in `[from, until)`, excluding tombstones, in
    /// offset order. Replicas with equal bounds have equal checksums, regardless of how far each
    /// replica has compacted.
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
fn is_worth_it(candidates: &[Candidate], dirty: usize, rule: &CompactionRule) -> bool {
    let bytes = |of: &[Candidate]| of.iter().map(|it| it.sealed.bytes).sum::<u64>();
    let is_late = candidates[dirty..].iter().any(|it| it.is_old(rule.lag_max_ms, rule.now));
    is_late || bytes(&candidates[dirty..]) * 2 >= bytes(candidates)
}

/// Iterates over the batches of a sealed segment, validating each one.
pub(crate) fn each_batch(
    sealed: &Sealed,
    mut take: impl FnMut(&ValidatedBatch) -> Result<(), ReadError>,
) -> Result<(), ReadError> {
    let (open, index) = sealed.open()?;
    let path = sealed.file.path();
    let mut window = Window::new(&*open.file, path, sealed.bytes, READ_AHEAD_BYTES);

    let mut position = 0;
    let mut offset = sealed.base;
    while position < sealed.bytes {
        let found = scan::find(&mut window, position, offset)?;
        let batch = scan::read_validated(&mut window, &found, &index)?;
        take(&batch)?;
        position = found.end();
        offset = found.next;
    }
    Ok(())
}

/// Records the last offset of each key in a segment. Returns false if the keys do not all fit in
/// memory.
fn note_keys(
    last: &mut LastOffsets<'_>,
    sealed: &Sealed,
    is_aborted: IsAborted<'_>,
) -> Result<bool, ReadError> {
    each_batch(sealed, |batch| {
        if !has_keys(batch, is_aborted)? {
            return Ok(());
        }
        let note = |offset, record: &Record| {
            if let Some(key) = &record.key {
                last.note(key, offset);
            }
        };
        each_record(batch, sealed, note).map(drop)
    })?;
    Ok(last.has_all())
}

/// Whether the records of a batch count: it is neither a marker nor aborted.
fn has_keys(batch: &ValidatedBatch, is_aborted: IsAborted<'_>) -> Result<bool, ReadError> {
    Ok(!batch.header().is_control() && !is_aborted(batch.header())?)
}

/// The index of the first segment with an opaque batch, or the number of candidates if there is
/// none.
fn opaque_from(candidates: &[Candidate]) -> usize {
    let is_opaque = |it: &Candidate| it.cleaned.is_some_and(|cleaned| cleaned.left.opaque > 0);
    candidates.iter().position(is_opaque).unwrap_or(candidates.len())
}

/// Iterates over the records of a batch. Returns false if the batch is opaque, in which case it is
/// left unchanged.
fn each_record(
    batch: &ValidatedBatch,
    sealed: &Sealed,
    mut take: impl FnMut(Offset, &Record),
) -> Result<bool, ReadError> {
    let Some(section) = contents::plain(batch) else { return Ok(false) };
    for record in batch.records_of(section) {
        let (offset, record) = record.map_err(|error| invalid_records(sealed, batch, error))?;
        take(offset, &record);
    }
    Ok(true)
}

fn invalid_records(sealed: &Sealed, batch: &ValidatedBatch, error: RecordError) -> Corruption {
    Corruption::at_offset(sealed.file.path(), batch.header().base_offset, Defect::Records(error))
}
