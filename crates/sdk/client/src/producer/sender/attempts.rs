//! Retry timing for a partition.

use std::time::Duration;

use crate::backoff::{self, IMMEDIATE_REDIRECTS_MAX};

/// Maximum number of retries without backoff after `PARTITION_NOT_READY`.
const NOT_READY_RETRIES_MAX: u32 = 50;

/// Retry state since the last success.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    /// Number of failed attempts.
    pub(super) failures: u32,
    /// Number of attempts that failed with `PARTITION_NOT_READY`.
    not_ready_retries: u32,
    /// Earliest time of the next attempt.
    pub(super) not_before: Duration,
}

impl Attempts {
    /// Records a failure and backs off for at least the delay that the server requested. Batches
    /// that were in flight together fail together and count as one attempt.
    pub(super) fn record_failure(&mut self, now: Duration, at_least: Duration) {
        if now < self.not_before {
            self.not_before = self.not_before.max(now + at_least);
            return;
        }
        self.failures += 1;
        self.not_before = now + backoff::pause(self.failures, at_least);
    }

    /// Records a `PARTITION_NOT_READY` error: the partition will soon be ready, on this node or
    /// another. For a limited number of attempts, the delay is the one that the server requested,
    /// without backoff.
    pub(super) fn record_not_ready(&mut self, now: Duration, pause: Duration) {
        if self.not_ready_retries >= NOT_READY_RETRIES_MAX {
            self.record_failure(now, pause);
        } else if now >= self.not_before {
            self.not_ready_retries += 1;
            self.not_before = now + backoff::with_jitter(pause);
        }
    }

    /// Records a redirect to another node. The first redirects are followed immediately.
    pub(super) fn record_redirect(&mut self, now: Duration) {
        if self.failures < IMMEDIATE_REDIRECTS_MAX {
            self.failures += 1;
        } else {
            self.record_failure(now, Duration::ZERO);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn batches_that_fail_together_count_as_one_failure() {
        let mut attempts = Attempts::default();
        for _ in 0..5 {
            attempts.record_failure(at(1_000), Duration::ZERO);
        }
        assert_eq!(attempts.failures, 1);
        assert!(attempts.not_before <= at(1_024), "{attempts:?}");
        attempts.record_failure(at(1_010), at(100));
        assert_eq!((attempts.failures, attempts.not_before), (1, at(1_110)));
        attempts.record_failure(at(1_110), Duration::ZERO);
        assert_eq!(attempts.failures, 2, "a failure after the backoff counts as another attempt");
    }

    #[test]
    fn a_partition_that_is_not_ready_is_retried_without_backoff_up_to_a_limit() {
        let mut attempts = Attempts::default();
        let mut now = Duration::ZERO;
        for _ in 0..NOT_READY_RETRIES_MAX {
            attempts.record_not_ready(now, at(20));
            attempts.record_not_ready(now, at(20));
            let pause = attempts.not_before.saturating_sub(now);
            assert!((16..=24).contains(&pause.as_millis()), "{pause:?}");
            now = attempts.not_before;
        }
        assert_eq!(attempts.failures, 0);
        for _ in 0..6 {
            attempts.record_not_ready(now, at(20));
            now = attempts.not_before;
        }
        assert_eq!(attempts.failures, 6);
        attempts.record_not_ready(now, at(20));
        assert!(attempts.not_before - now >= at(400), "the pauses eventually grow");
    }

    #[test]
    fn the_first_redirects_are_followed_at_once() {
        let mut attempts = Attempts::default();
        attempts.record_redirect(at(5));
        attempts.record_redirect(at(5));
        assert_eq!(attempts.not_before, Duration::ZERO);
        attempts.record_redirect(at(5));
        assert!(attempts.not_before > at(5), "repeated redirects cause a backoff");
    }
}
