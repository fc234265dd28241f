//! Wall time for decisions that delete data. It does not immediately follow a jump of the machine's
//! clock.

use std::time::Duration;

use quipu_types::TimestampMs;

/// How far the wall clock may deviate from the monotonic clock. Slewing and leap seconds stay far
/// below this.
pub(crate) const DRIFT_MAX: Duration = Duration::from_secs(60);
/// A wall clock that jumped is trusted after this long. By then, either the jump was intended, or
/// the operator has had time to notice the wrong clock.
pub(crate) const JUMP_TRUSTED_AFTER: Duration = Duration::from_secs(86_400);

/// A clock that normally follows the wall clock. While the wall clock deviates from the monotonic
/// clock, it advances with the monotonic clock instead.
#[derive(Debug, Default)]
pub(crate) struct SteadyClock {
    /// A monotonic instant and the trusted wall time at that instant.
    anchor: Option<(Duration, i64)>,
    /// When the wall clock began to deviate, on the monotonic clock.
    deviating_since: Option<Duration>,
}

impl SteadyClock {
    /// Creates a clock that trusts `wall_ms` at the given monotonic instant.
    pub(crate) const fn starting(monotonic: Duration, wall_ms: i64) -> Self {
        Self { anchor: Some((monotonic, wall_ms)), deviating_since: None }
    }

    /// Returns the trusted time, given the current reading of the wall clock.
    pub(crate) fn trusted_now(&mut self, monotonic: Duration, wall_ms: i64) -> TimestampMs {
        let (anchored_at, trusted_ms) = *self.anchor.get_or_insert((monotonic, wall_ms));
        let expected_ms = trusted_ms.saturating_add(millis(monotonic.saturating_sub(anchored_at)));
        let is_deviating = u128::from(wall_ms.abs_diff(expected_ms)) > DRIFT_MAX.as_millis();

        let deviating_since = *self.deviating_since.get_or_insert(monotonic);
        if is_deviating && monotonic.saturating_sub(deviating_since) < JUMP_TRUSTED_AFTER {
            if deviating_since == monotonic {
                let seconds = (wall_ms - expected_ms) / 1_000;
                tracing::warn!(seconds, "the wall clock jumped; retention does not follow it yet");
            }
            return TimestampMs::new(expected_ms);
        }

        self.deviating_since = None;
        self.anchor = Some((monotonic, wall_ms));
        TimestampMs::new(wall_ms)
    }
}

pub(crate) fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const YEAR_MS: i64 = 365 * 86_400_000;

    fn at(clock: &mut SteadyClock, seconds: u64, wall_ms: i64) -> i64 {
        clock.trusted_now(Duration::from_secs(seconds), wall_ms).get()
    }

    #[test]
    fn a_clock_that_runs_is_followed() {
        let mut clock = SteadyClock::default();
        assert_eq!(at(&mut clock, 0, 1_000_000), 1_000_000);
        assert_eq!(at(&mut clock, 30, 1_030_500), 1_030_500, "half a second off");
        assert_eq!(at(&mut clock, 60, 1_000_500), 1_000_500, "slewed, a minute at most");
    }

    #[test]
    fn a_jump_in_either_direction_is_trusted_only_if_it_lasts() {
        for jump in [YEAR_MS, -YEAR_MS] {
            let mut clock = SteadyClock::default();
            at(&mut clock, 0, 1_000_000);
            assert_eq!(at(&mut clock, 30, 1_030_000 + jump), 1_030_000);
            assert_eq!(at(&mut clock, 86_400, 87_400_000 + jump), 87_400_000);
            assert_eq!(at(&mut clock, 86_430, 87_430_000 + jump), 87_430_000 + jump);
            assert_eq!(at(&mut clock, 86_460, 87_460_000 + jump), 87_460_000 + jump);
        }
    }

    #[test]
    fn a_corrected_clock_resets_the_wait() {
        let mut clock = SteadyClock::default();
        at(&mut clock, 0, 0);
        at(&mut clock, 100, YEAR_MS);
        assert_eq!(at(&mut clock, 200, 200_000), 200_000);
        assert_eq!(
            at(&mut clock, 86_450, YEAR_MS),
            86_450_000,
            "the one-day wait restarts at this jump"
        );
    }
}
