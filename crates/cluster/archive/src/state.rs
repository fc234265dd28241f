//! What a node remembers about its work on the archive. All times are monotonic.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_types::Offset;

use crate::error::Result;

/// The pause after a failed attempt is as long as the failure has lasted, up to this bound.
const RETRY_MAX: Duration = Duration::from_secs(30);
/// Check intervals between the sweeps of a partition that may have garbage: an hour by default.
const DIRTY_SWEEP_INTERVALS: u32 = 12;
/// Check intervals between other sweeps, which find writes that arrived late: a week by default.
const CLEAN_SWEEP_INTERVALS: u32 = 7 * 24 * DIRTY_SWEEP_INTERVALS;

/// Work that is repeated until it succeeds.
#[derive(Default)]
pub(crate) struct Attempts {
    is_running: bool,
    failure: Option<Failure>,
}

struct Failure {
    first_at: Duration,
    last_at: Duration,
    reason: String,
}

impl Attempts {
    /// Starts an attempt, unless one is running or has just failed.
    pub(crate) fn try_start(&mut self, now: Duration, check_interval: Duration) -> bool {
        let is_paused = self.failure.as_ref().is_some_and(|failure| {
            let lasted = failure.last_at - failure.first_at;
            now < failure.last_at + lasted.min(RETRY_MAX).min(check_interval)
        });
        if self.is_running || is_paused {
            return false;
        }
        self.is_running = true;
        true
    }

    pub(crate) fn finish(&mut self, now: Duration, result: &Result<()>) {
        self.is_running = false;

        let first_at = self.failure.take().map_or(now, |failure| failure.first_at);
        if let Err(error) = result {
            self.failure = Some(Failure { first_at, last_at: now, reason: error.to_string() });
        }
    }

    pub(crate) fn forget_failure(&mut self) {
        self.failure = None;
    }

    /// Why the last attempt failed, if all attempts have failed for `period`.
    pub(crate) fn stalled_for(&self, period: Duration) -> Option<String> {
        let failure = self.failure.as_ref()?;
        (failure.last_at - failure.first_at >= period).then(|| failure.reason.clone())
    }
}

/// How far a partition is trimmed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Trimmed {
    pub(crate) log_start: Offset,
    /// The end of the users' trims. It rises after the log start, and a sweep may run in between.
    pub(crate) requested_end: Offset,
}

/// When a partition is swept.
pub(crate) struct LastSweep {
    pub(crate) at: Duration,
    /// The state at that time. `None` if a write may have failed since, on any node.
    pub(crate) trimmed: Option<Trimmed>,
}

impl LastSweep {
    pub(crate) fn is_due(&self, now: Duration, interval: Duration, trimmed: Trimmed) -> bool {
        let is_clean = self.trimmed == Some(trimmed);
        let intervals = if is_clean { CLEAN_SWEEP_INTERVALS } else { DIRTY_SWEEP_INTERVALS };
        now.saturating_sub(self.at) >= interval.saturating_mul(intervals)
    }
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Damage {
    pub(crate) url: String,
    pub(crate) end: Offset,
    /// If so, a check of the sizes does not show that it is repaired.
    pub(crate) was_thorough: bool,
}

/// The work on one partition.
pub(crate) struct PartitionState {
    /// Held from before an object's batches are read until its proposal has ended.
    pub(crate) writer: Arc<tokio::sync::Mutex<()>>,
    pub(crate) uploads: Mutex<Attempts>,
    pub(crate) sweeps: Mutex<Attempts>,
    pub(crate) releases: Mutex<Attempts>,
    pub(crate) last_sweep: Mutex<LastSweep>,
    /// Until then, a write that has failed is expected to arrive in the bucket.
    pub(crate) unsettled_until: Mutex<Duration>,
    /// The last damaged object that a verification or a sweep has found.
    pub(crate) damage: Mutex<Option<Damage>>,
}

impl PartitionState {
    pub(crate) fn new(now: Duration, unsettled_until: Duration) -> Self {
        Self {
            writer: Arc::default(),
            uploads: Mutex::default(),
            sweeps: Mutex::default(),
            releases: Mutex::default(),
            last_sweep: Mutex::new(LastSweep { at: now, trimmed: None }),
            unsettled_until: Mutex::new(unsettled_until),
            damage: Mutex::default(),
        }
    }

    /// Records a sweep's finding, unless that would hide damage that no sweep can find again.
    pub(crate) fn report_missing(&self, url: String, end: Offset, log_start: Offset) {
        let mut damage = self.damage.lock();
        let is_kept = damage.as_ref().is_some_and(|it| it.was_thorough && log_start < it.end);
        if !is_kept {
            *damage = Some(Damage { url, end, was_thorough: false });
        }
    }

    pub(crate) fn expect_garbage(&self) {
        self.last_sweep.lock().trimmed = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ArchiverError;

    const INTERVAL: Duration = Duration::from_secs(300);

    #[test]
    fn failed_attempts_back_off_and_are_reported_until_one_succeeds() {
        let mut attempts = Attempts::default();
        let mut started = Vec::new();
        for now in (0..100).map(Duration::from_secs) {
            if attempts.try_start(now, INTERVAL) {
                assert!(!attempts.try_start(now, INTERVAL), "one attempt runs at a time");
                attempts.finish(now, &Err(ArchiverError::Unconfirmed));
                started.push(now.as_secs());
            }
        }
        assert_eq!(started, [0, 1, 2, 4, 8, 16, 32, 62, 92]);
        assert!(attempts.stalled_for(Duration::from_secs(92)).is_some());
        assert!(attempts.stalled_for(Duration::from_secs(93)).is_none());

        attempts.finish(INTERVAL, &Ok(()));
        assert!(attempts.stalled_for(Duration::ZERO).is_none());
    }

    #[test]
    fn a_partition_is_swept_hourly_after_trims_or_failures_and_otherwise_weekly() {
        let current = Trimmed { log_start: Offset::new(5), requested_end: Offset::new(3) };
        for (trimmed, expected_hours) in [
            (None, 1),
            (Some(Trimmed { log_start: Offset::new(4), ..current }), 1),
            (Some(Trimmed { requested_end: Offset::ZERO, ..current }), 1),
            (Some(current), 168),
        ] {
            let last = LastSweep { at: Duration::ZERO, trimmed };
            let is_due =
                |hours: &u64| last.is_due(Duration::from_secs(hours * 3_600), INTERVAL, current);
            assert_eq!((0..200).find(is_due), Some(expected_hours));
        }
    }
}
