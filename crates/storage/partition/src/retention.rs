//! Retention: a pure decision about which segments of a partition may be deleted.
//!
//! Whole segments are deleted, oldest first. By age, a segment is deleted when its newest record is
//! too old. This includes the active segment, so an idle topic eventually becomes empty. By size, a
//! sealed segment is deleted if the remaining segments still hold at least as many bytes as the
//! limit.
//!
//! Below the archive end, objects take the place of segments.

use quipu_segment::Extent;
use quipu_types::{Offset, OffsetGaps, Progress, TimestampMs};

/// The retention limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// Records older than this are deleted. `None` means no age limit. Unit: milliseconds.
    pub age_ms: Option<u64>,
    /// Data beyond this size is deleted. `None` means no size limit. Unit: bytes.
    pub bytes: Option<u64>,
    /// A timestamp that is further in the future comes from a wrong clock, and says nothing about
    /// the age of its segment. Unit: milliseconds.
    pub ahead_ms: u64,
}

impl Limits {
    /// Whether neither limit is set.
    #[must_use]
    pub const fn is_unlimited(&self) -> bool {
        self.age_ms.is_none() && self.bytes.is_none()
    }
}

/// How retention treats the archived objects that are listed in the catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CatalogUse {
    /// If some may be due, the catalog must be in memory.
    Entries,
    /// They are deleted only all together, which needs no bucket.
    Summary,
}

/// When to seal an active segment that receives no writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SealRule {
    /// Seal the segment if it is larger than this. Unit: bytes.
    pub bytes: u64,
    /// Seal the segment if its newest record is older than this. `None` means that age is ignored.
    /// Unit: milliseconds.
    pub age_ms: Option<u64>,
    /// Unless age is ignored, also seal the segment if a timestamp is further in the future than
    /// this. Unit: milliseconds.
    pub ahead_ms: u64,
}

/// Minimum space to reclaim that justifies copying the retained part of a segment. Unit: bytes.
pub const FREED_BYTES_MIN: u64 = 1 << 20;

/// Why records are deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// By age.
    Age,
    /// By size.
    Size,
}

/// A prefix of the log that may be deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cut {
    /// First offset to keep.
    pub to: Offset,
    /// The number of records deleted because of their age.
    pub records_by_age: u64,
    /// The number of records deleted because of the size limit.
    pub records_by_size: u64,
    /// Bytes deleted because of their age.
    pub bytes_by_age: u64,
    /// Bytes deleted because of the size limit.
    pub bytes_by_size: u64,
}

impl Cut {
    /// The numbers of records deleted by age and by size, without the offsets of gaps.
    #[must_use]
    pub fn records_outside(self, gaps: &OffsetGaps) -> (u64, u64) {
        let aged_end = self.to.get().saturating_sub(self.records_by_size);
        let start = aged_end.saturating_sub(self.records_by_age);
        (gaps.count(start..aged_end), gaps.count(aged_end..self.to.get()))
    }

    /// The part below `floor`, if there is one. The rest has `kept_bytes`.
    #[must_use]
    pub fn below(self, floor: Offset, kept_bytes: u64) -> Option<Self> {
        let kept_records = self.to.get().saturating_sub(floor.get());
        let records = (self.records_by_age + self.records_by_size).saturating_sub(kept_records);
        let bytes = (self.bytes_by_age + self.bytes_by_size).saturating_sub(kept_bytes);
        let rest = Self {
            to: self.to.min(floor),
            records_by_age: self.records_by_age.min(records),
            records_by_size: records.saturating_sub(self.records_by_age),
            bytes_by_age: self.bytes_by_age.min(bytes),
            bytes_by_size: bytes.saturating_sub(self.bytes_by_age),
        };
        (records > 0).then_some(rest)
    }
}

/// Returns the prefix that may be deleted, given the segments oldest first. `aged_segments_max`
/// limits how many segments one call deletes by age, so that a clock jump does not empty a log in
/// one step.
#[must_use]
pub fn cut(
    segments: &[Extent],
    progress: Progress,
    limits: Limits,
    now: TimestampMs,
    aged_segments_max: usize,
) -> Option<Cut> {
    let log_start = progress.log_start();
    // Segments below the log start are already due for deletion at the next checkpoint.
    let first = segments.partition_point(|segment| segment.next <= log_start);
    let segments = &segments[first..];

    let aged_count = segments
        .iter()
        .take_while(|segment| is_aged(segment, limits.age_ms, now))
        .take(aged_segments_max)
        .count();
    let deleted_count = aged_count + deletable_by_size(&segments[aged_count..], limits.bytes);
    debug_assert!(
        segments[aged_count..deleted_count].iter().all(|segment| segment.is_sealed),
        "the active segment is never deleted by size"
    );

    let to = segments[..deleted_count].last()?.next.min(progress.high_watermark());
    if to <= log_start {
        return None;
    }

    let aged_to = segments[..aged_count].last().map_or(log_start, |last| last.next.min(to));
    Some(Cut {
        to,
        records_by_age: aged_to.get() - log_start.get(),
        records_by_size: to.get() - aged_to.get(),
        bytes_by_age: total_bytes(&segments[..aged_count]),
        bytes_by_size: total_bytes(&segments[aged_count..deleted_count]),
    })
}

/// Corrects the largest timestamp of each segment in which that timestamp is more than `ahead_ms`
/// in the future. The replacement is the first of these that is available:
/// 1. The modification time of the segment's file, unless that is also in the future.
/// 2. The earliest of `idle_since` and the valid timestamps of later segments, because the segment
///    was written before those times. `idle_since` is the time since which the partition has
///    received no writes.
///
/// The timestamp of an earlier segment is never used, because events from last year may have been
/// stored today.
pub fn correct_future_timestamps(
    segments: &mut [Extent],
    now: TimestampMs,
    ahead_ms: u64,
    idle_since: Option<TimestampMs>,
    modified_at: impl Fn(&Extent) -> Option<TimestampMs>,
) {
    let mut upper_bound = idle_since;
    for segment in segments.iter_mut().rev() {
        let Some(timestamp) = segment.max_timestamp else { continue };
        if is_ahead(timestamp, now, ahead_ms) {
            let modified = modified_at(segment).filter(|at| !is_ahead(*at, now, ahead_ms));
            segment.max_timestamp = modified.or(upper_bound);
        } else {
            upper_bound =
                Some(upper_bound.map_or(timestamp, |upper_bound| upper_bound.min(timestamp)));
        }
    }
}

pub(crate) fn is_ahead(timestamp: TimestampMs, now: TimestampMs, ahead_ms: u64) -> bool {
    timestamp.get() > now.get().saturating_add_unsigned(ahead_ms)
}

/// Whether the active segment should be sealed now. Only a sealed segment can be deleted by size or
/// compacted. A segment with timestamps from a wrong clock is also sealed, so that later records go
/// into a segment whose age is known.
#[must_use]
pub fn wants_seal(active: &Extent, log_start: Offset, rule: SealRule, now: TimestampMs) -> bool {
    if active.is_sealed {
        return false;
    }

    let is_too_large = active.bytes > rule.bytes;
    let is_too_old = is_aged(active, rule.age_ms, now);
    let has_wrong_clock = rule.age_ms.is_some()
        && active.max_timestamp.is_some_and(|timestamp| is_ahead(timestamp, now, rule.ahead_ms));

    // Only a sealed segment can be shortened, which frees the space of its trimmed records.
    let records = active.next.get() - active.base.get();
    let trimmed_records = log_start.get().saturating_sub(active.base.get());
    let is_half_trimmed = trimmed_records > 0 && trimmed_records * 2 >= records;
    let is_worth_shortening = is_half_trimmed && active.bytes >= 2 * FREED_BYTES_MIN;

    is_too_large || is_too_old || has_wrong_clock || is_worth_shortening
}

/// Whether the newest record of a segment is too old. A damaged segment has no known age.
pub(crate) fn is_aged(segment: &Extent, age_ms: Option<u64>, now: TimestampMs) -> bool {
    let (Some(age_ms), Some(max_timestamp)) = (age_ms, segment.max_timestamp) else { return false };
    let age_ms = i64::try_from(age_ms).unwrap_or(i64::MAX);
    max_timestamp.get().saturating_add(age_ms) <= now.get()
}

/// How many sealed segments can be deleted while at least `limit` bytes remain.
fn deletable_by_size(segments: &[Extent], limit: Option<u64>) -> usize {
    let Some(limit) = limit else { return 0 };

    let mut remaining_bytes = total_bytes(segments);
    let mut count = 0;
    for segment in segments {
        remaining_bytes -= segment.bytes;
        if !segment.is_sealed || remaining_bytes < limit {
            break;
        }
        count += 1;
    }
    count
}

pub(crate) fn total_bytes(segments: &[Extent]) -> u64 {
    segments.iter().map(|segment| segment.bytes).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    /// Segments of ten records and 100 bytes each. The n-th has a timestamp of `n` seconds, and the
    /// last one is active.
    fn segments(count: u64) -> Vec<Extent> {
        let of = |n: u64| Extent {
            base: Offset::new(n * 10),
            next: Offset::new(n * 10 + 10),
            bytes: 100,
            max_timestamp: Some(seconds(n)),
            is_sealed: n + 1 < count,
        };
        (0..count).map(of).collect()
    }

    fn seconds(count: u64) -> TimestampMs {
        TimestampMs::new(i64::try_from(count * 1_000).unwrap())
    }

    fn progress(log_start: u64, high_watermark: u64) -> Progress {
        Progress::new(Offset::new(log_start), Offset::new(high_watermark))
    }

    fn kept_from(log_start: u64, limits: Limits, now: u64) -> Option<u64> {
        let cut = cut(&segments(5), progress(log_start, 50), limits, seconds(now), 100);
        cut.map(|cut| cut.to.get())
    }

    fn age(seconds: u64) -> Limits {
        Limits { age_ms: Some(seconds * 1_000), ..Limits::default() }
    }

    fn size(bytes: u64) -> Limits {
        Limits { bytes: Some(bytes), ..Limits::default() }
    }

    #[test]
    fn a_segment_is_deleted_when_its_newest_record_is_too_old() {
        assert_eq!(kept_from(0, age(10), 9), None);
        assert_eq!(kept_from(0, age(10), 10), Some(10));
        assert_eq!(kept_from(0, age(10), 12), Some(30));
        assert_eq!(kept_from(30, age(10), 12), None, "those segments are already deleted");
        assert_eq!(kept_from(15, age(10), 12), Some(30), "a start in the middle of a segment");
        assert_eq!(kept_from(0, age(10), 1_000), Some(50), "the active segment is deleted too");
    }

    #[test]
    fn deletion_by_size_keeps_at_least_the_limit_and_the_active_segment() {
        assert_eq!(kept_from(0, size(500), 0), None);
        assert_eq!(kept_from(0, size(401), 0), None);
        assert_eq!(kept_from(0, size(400), 0), Some(10));
        assert_eq!(kept_from(0, size(250), 0), Some(20));
        assert_eq!(kept_from(20, size(250), 0), None);
        assert_eq!(kept_from(0, size(0), 0), Some(40));
    }

    #[test]
    fn both_limits_act_and_each_is_counted() {
        let limits = Limits { bytes: Some(150), ..age(10) };
        let cut = cut(&segments(5), progress(5, 50), limits, seconds(11), 100).unwrap();
        assert_eq!(cut.to, Offset::new(30));
        assert_eq!((cut.records_by_age, cut.bytes_by_age), (15, 200));
        assert_eq!((cut.records_by_size, cut.bytes_by_size), (10, 100));
    }

    #[test]
    fn a_jump_of_the_clock_takes_a_few_segments_at_a_time() {
        let cut = |max| cut(&segments(5), progress(0, 50), age(1), seconds(1_000_000), max);
        assert_eq!(cut(2).unwrap().to, Offset::new(20));
        assert_eq!(cut(0), None);
    }

    #[test]
    fn a_segment_of_unknown_age_is_kept_with_all_later_segments() {
        let mut segments = segments(5);
        segments[1].max_timestamp = None;
        let cut = cut(&segments, progress(0, 50), age(1), seconds(1_000), 100).unwrap();
        assert_eq!(cut.to, Offset::new(10));
    }

    #[test]
    fn one_future_timestamp_does_not_block_retention() {
        let mut log = segments(5);
        log[1].max_timestamp = Some(seconds(30 * 86_400));
        log[4].max_timestamp = Some(seconds(30 * 86_400));
        let to = |log: &[Extent], now| {
            cut(log, progress(0, 50), age(10), seconds(now), 100).map(|cut| cut.to.get())
        };
        assert_eq!(to(&log, 1_000), Some(10), "without the correction");
        let mut doubted = log.clone();
        correct_future_timestamps(&mut doubted, seconds(1_000), HOUR_MS, None, |_| None);
        assert_eq!(to(&doubted, 1_000), Some(40), "the second-to-last segment bounds the age");
        let mut doubted = log.clone();
        correct_future_timestamps(
            &mut doubted,
            seconds(1_000),
            HOUR_MS,
            Some(seconds(995)),
            |_| None,
        );
        assert_eq!(to(&doubted, 1_000), Some(40), "the last write was five seconds ago");
        correct_future_timestamps(&mut log, seconds(1_000), HOUR_MS, Some(seconds(900)), |_| None);
        assert_eq!(to(&log, 1_000), Some(50));
    }

    /// An import of old events must not make retention delete events that were just stored.
    #[test]
    fn a_future_timestamp_that_the_topic_allows_counts_like_any_other() {
        let ahead_ms = 48 * HOUR_MS;
        let due = 86_400;
        let mut log = segments(1);
        log[0].max_timestamp = Some(seconds(due));
        correct_future_timestamps(&mut log, seconds(1_000), ahead_ms, None, |_| Some(seconds(0)));
        let is_cut = |now| cut(&log, progress(0, 10), age(10), seconds(now), 100).is_some();
        assert_eq!([1_000, due + 9, due + 10].map(is_cut), [false, false, true]);
        let rule = SealRule { bytes: 100, age_ms: Some(10_000), ahead_ms };
        assert!(!wants_seal(&log[0], Offset::new(0), rule, seconds(1_000)));
    }

    #[test]
    fn old_event_timestamps_do_not_age_an_earlier_segment() {
        let mut log = segments(2);
        log[0].max_timestamp = Some(seconds(30 * 86_400));
        log[1].max_timestamp = Some(seconds(1));
        let now = seconds(1_000);
        correct_future_timestamps(&mut log, now, HOUR_MS, None, |_| Some(seconds(995)));
        assert_eq!(
            cut(&log, progress(0, 20), age(10), now, 100),
            None,
            "the segment was written just now"
        );
        let later = seconds(1_005);
        assert_eq!(cut(&log, progress(0, 20), age(10), later, 100).unwrap().to, Offset::new(20));
    }

    #[test]
    fn an_idle_active_segment_is_sealed_when_retention_or_compaction_needs_it() {
        let active = segments(1)[0];
        let rule = |bytes, age: Option<u64>| SealRule {
            bytes,
            age_ms: age.map(|age| age * 1_000),
            ahead_ms: HOUR_MS,
        };
        let start = Offset::new(0);
        let wants = |rule, now| wants_seal(&active, start, rule, seconds(now));
        assert!(wants(rule(99, None), 0), "the segment exceeds the new size limit");
        assert!(!wants(rule(100, None), 1_000));
        assert!(!wants(rule(100, Some(10)), 9));
        assert!(wants(rule(100, Some(10)), 10));
        let ahead = Extent { max_timestamp: Some(seconds(86_400)), ..active };
        assert!(wants_seal(&ahead, start, rule(100, Some(10)), seconds(1)));
        let large = Extent { bytes: 4 << 20, ..active };
        let trimmed = |to| wants_seal(&large, Offset::new(to), rule(8 << 20, None), seconds(1));
        assert_eq!(
            [0, 4, 5, 9].map(trimmed),
            [false, false, true, true],
            "sealed once half of the segment is trimmed"
        );
        let sealed = Extent { is_sealed: true, ..active };
        assert!(!wants_seal(&sealed, start, rule(0, Some(0)), seconds(1_000)));
    }

    #[test]
    fn nothing_above_the_high_watermark_is_deleted() {
        let cut = cut(&segments(5), progress(0, 45), age(1), seconds(1_000), 100).unwrap();
        assert_eq!(cut.to, Offset::new(45));
    }

    #[test]
    fn a_log_without_limits_or_segments_keeps_everything() {
        assert_eq!(kept_from(0, Limits::default(), 1_000_000), None);
        assert!(Limits::default().is_unlimited() && !age(1).is_unlimited());
        assert_eq!(cut(&[], progress(0, 0), age(0), seconds(1), 100), None);
    }
}
