//! The timer grid: evenly spaced instants, called *lines*, at which periodic timers fire together.
//!
//! Waking a thread costs more than the work of most periodic tasks, so an idle node uses far less
//! CPU time if its timers share their wake-ups. Until [`enable`] is called, every timer is exact.
//! Simulators and tests with a paused clock must not call it, because the grid belongs to the
//! process and has a random phase.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, Sleep};

use crate::Rng;

/// The longest distance between two lines. The intervals of the usual polls are multiples of it.
const STEP_MAX: Duration = Duration::from_millis(50);

static GRID: OnceLock<Grid> = OnceLock::new();

/// The distance between two lines on a node with this heartbeat interval.
#[must_use]
pub fn step(heartbeat: Duration) -> Duration {
    (heartbeat / 6).clamp(Duration::from_millis(1), STEP_MAX)
}

/// Enables the grid for this process, with the [`step`] of this heartbeat interval. Later calls
/// have no effect.
pub fn enable(heartbeat: Duration) {
    let step = step(heartbeat);
    // Nodes that start together must not share their lines, or their elections would collide.
    let phase = Rng::from_entropy().jitter(step / 2, 1.0);
    GRID.get_or_init(|| Grid { origin: Instant::now(), phase, step });
}

/// Lengthens or shortens `interval` by at most half a step, so that it ends on a line.
#[must_use]
pub fn round(interval: Duration) -> Duration {
    GRID.get().map_or(interval, |grid| grid.round(Instant::now(), interval))
}

/// The time from the end of `wait` to the next line. It is less than one step.
#[must_use]
pub fn delay_after(wait: Duration) -> Duration {
    GRID.get().map_or(Duration::ZERO, |grid| grid.delay_after(Instant::now(), wait))
}

/// The pause of a periodic task. It may end early, so it must not be used for a timeout or a lease.
pub fn sleep(interval: Duration) -> Sleep {
    tokio::time::sleep(round(interval))
}

/// Ticks immediately, and then on lines if `period` is a multiple of the step.
///
/// # Panics
/// If `period` is zero.
#[must_use]
pub fn interval(period: Duration) -> Interval {
    let now = Instant::now();
    let past_line = GRID.get().map_or(Duration::ZERO, |grid| grid.past_line(now, Duration::ZERO));
    let mut ticks = tokio::time::interval_at(now - past_line, period);
    // A late tick must not move the later ticks off the grid.
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

struct Grid {
    origin: Instant,
    /// How far `origin` is past a line.
    phase: Duration,
    step: Duration,
}

impl Grid {
    /// How far the end of `wait` is past the last line.
    fn past_line(&self, now: Instant, wait: Duration) -> Duration {
        let end = (now.saturating_duration_since(self.origin) + self.phase).saturating_add(wait);
        let nanos = end.as_nanos() % self.step.as_nanos();
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(0))
    }

    fn delay_after(&self, now: Instant, wait: Duration) -> Duration {
        let past_line = self.past_line(now, wait);
        if past_line.is_zero() { Duration::ZERO } else { self.step - past_line }
    }

    fn round(&self, now: Instant, interval: Duration) -> Duration {
        // A shorter interval could be rounded to zero, and its task would spin.
        if interval < self.step {
            return interval;
        }

        // A task wakes slightly after a line, so rounding up would add a step to every interval.
        let half_step = self.step / 2;
        let longest = interval.saturating_add(half_step);
        longest - self.past_line(now, longest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// A grid with lines 40 ms, 90 ms, 140 ms and so on after its origin.
    fn grid() -> Grid {
        Grid { origin: Instant::now(), phase: ms(10), step: ms(50) }
    }

    #[test]
    fn an_interval_ends_on_the_nearest_line() {
        let grid = grid();
        assert_eq!(grid.round(grid.origin + ms(40), ms(250)), ms(250));
        assert_eq!(grid.round(grid.origin + ms(42), ms(250)), ms(248));
        assert_eq!(grid.round(grid.origin + ms(80), ms(250)), ms(260));
    }

    #[test]
    fn an_interval_below_the_step_is_exact() {
        let grid = grid();
        assert_eq!(grid.round(grid.origin + ms(42), ms(5)), ms(5));
    }

    #[test]
    fn a_delay_ends_on_the_next_line() {
        let grid = grid();
        assert_eq!(grid.delay_after(grid.origin, ms(40)), Duration::ZERO);
        assert_eq!(grid.delay_after(grid.origin, ms(41)), ms(49));
        assert_eq!(grid.delay_after(grid.origin + ms(29), ms(60)), ms(1));
    }

    #[tokio::test(start_paused = true)]
    async fn timers_are_exact_without_a_grid() {
        let start = Instant::now();
        let mut ticks = interval(ms(70));
        assert_eq!(ticks.tick().await, start);
        assert_eq!(ticks.tick().await, start + ms(70));
        assert_eq!(round(ms(70)), ms(70));
        assert_eq!(delay_after(ms(70)), Duration::ZERO);
    }
}
