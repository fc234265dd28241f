//! Decides when a partly trimmed segment is worth a rewrite.
//!
//! A log start that keeps moving soon leaves its segment, which is then deleted at no cost. So a
//! rewrite waits until the log start has come to rest.

use std::time::Duration;

use super::PartlyTrimmed;

/// How long the log start must rest, for each MiB to rewrite.
const REST_SECONDS_PER_MIB: u64 = 30;
/// Trims that are closer than this are a series, which has ended only after a rest of this length.
const SERIES_INTERVAL: Duration = Duration::from_mins(10);
/// How often a segment is rewritten if the log start never rests.
const REWRITE_INTERVAL: Duration = Duration::from_hours(24);

/// The recent trims of one partition, by the monotonic clock.
pub(super) struct Pace {
    segment: PartlyTrimmed,
    trimmed_at: Duration,
    is_series: bool,
    due_at_latest: Duration,
}

impl Pace {
    pub(super) fn new(segment: PartlyTrimmed, now: Duration) -> Self {
        Self { segment, trimmed_at: now, is_series: false, due_at_latest: now + REWRITE_INTERVAL }
    }

    pub(super) fn observe(&mut self, segment: PartlyTrimmed, now: Duration) {
        if segment.log_start != self.segment.log_start {
            self.is_series = now < self.trimmed_at + SERIES_INTERVAL;
            self.trimmed_at = now;
        }
        if segment.base != self.segment.base {
            self.due_at_latest = now + REWRITE_INTERVAL;
        }
        self.segment = segment;
    }

    pub(super) fn record_rewrite(&mut self, now: Duration) {
        self.due_at_latest = now + REWRITE_INTERVAL;
    }

    pub(super) fn is_due(&self, now: Duration) -> bool {
        let by_size = Duration::from_secs((self.segment.bytes >> 20) * REST_SECONDS_PER_MIB);
        let rest = if self.is_series { by_size.max(SERIES_INTERVAL) } else { by_size };
        now >= self.due_at_latest.min(self.trimmed_at + rest)
    }
}

#[cfg(test)]
mod tests {
    use quipu_types::Offset;

    use super::*;

    /// The minutes of two days at which a segment is rewritten, if each of the first has a trim.
    fn rewrites(mib: u64, trims: u64) -> Vec<u64> {
        let segment_at = |minute: u64| PartlyTrimmed {
            log_start: Offset::new(trims.min(minute + 1)),
            base: Offset::ZERO,
            bytes: mib << 20,
            is_sealed: true,
        };
        let mut pace = Pace::new(segment_at(0), Duration::ZERO);
        let mut minutes: Vec<u64> = Vec::new();
        for minute in 0..2_880 {
            let now = Duration::from_mins(minute);
            let segment = segment_at(minute);
            pace.observe(segment, now);
            let is_clean = minutes.last().is_some_and(|last| segment_at(*last) == segment);
            if !is_clean && pace.is_due(now) {
                pace.record_rewrite(now);
                minutes.push(minute);
            }
        }
        minutes
    }

    #[test]
    fn a_rewrite_waits_for_the_last_trim_but_at_most_a_day() {
        assert_eq!(rewrites(0, 1), [0]);
        assert_eq!(rewrites(0, 101), [0, 110]);
        assert_eq!(rewrites(128, 1), [64]);
        assert_eq!(rewrites(128, u64::MAX), [1_440]);
    }
}
