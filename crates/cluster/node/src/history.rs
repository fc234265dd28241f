//! The recent values of a figure, for the charts of `Cluster.Summary`. Time is divided into steps,
//! which are numbered from 1970 so that the series of different nodes can be added.

use std::time::Duration;

use quipu_types::TimestampMs;
use quipu_types::limits::{SUMMARY_POINTS, SUMMARY_STEP_MS};

/// The length of a measurement window. The current rate is the average since the start of the
/// previous window, and so covers one to two windows.
const RATE_WINDOW: Duration = Duration::from_secs(4);
/// A reading that follows another sooner than this is ignored, because its rate would be noise.
const READING_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The number of the step that contains a time.
#[must_use]
pub fn step_at(time: TimestampMs) -> u32 {
    u32::try_from(time.get() / SUMMARY_STEP_MS).unwrap_or(0)
}

/// One value per step, or NaN for a gap. Only changes are stored, so a constant figure needs one
/// entry, and no figure more than about 500 bytes.
#[derive(Clone, Debug, Default)]
pub struct History {
    changes: Vec<Change>,
    last_step: u32,
}

/// A value that holds from a step until the next change.
#[derive(Clone, Copy, Debug)]
struct Change {
    first_step: u32,
    value: f32,
}

impl History {
    /// Sets the value of a step. Later steps, which exist if the clock was set back, are removed.
    pub fn record(&mut self, step: u32, value: f32) {
        let changes = &mut self.changes;
        changes.truncate(changes.partition_point(|change| change.first_step < step));

        // Of the changes that are older than the series, the newest still provides its first
        // values.
        let old_count =
            changes.partition_point(|change| (step - change.first_step) as usize >= SUMMARY_POINTS);
        changes.drain(..old_count.saturating_sub(1));

        if !changes.is_empty() && step.saturating_sub(self.last_step) > 1 {
            changes.push(Change { first_step: self.last_step + 1, value: f32::NAN });
        }
        if changes.last().is_none_or(|last| last.value.to_bits() != value.to_bits()) {
            changes.push(Change { first_step: step, value });
        }
        self.last_step = step;
    }

    /// The values of the steps before `end`, oldest first.
    #[must_use]
    pub fn series(&self, end: u32) -> Vec<f32> {
        let mut series = vec![f32::NAN; SUMMARY_POINTS];
        for (value, step) in series.iter_mut().rev().zip((0..end).rev()) {
            if step <= self.last_step
                && let Some(change) = self.changes.iter().rfind(|change| change.first_step <= step)
            {
                *value = change.value;
            }
        }
        series
    }
}

/// The value of a counter at a monotonic time.
#[derive(Clone, Copy, Debug)]
struct Reading {
    at: Duration,
    total: u64,
}

impl Reading {
    fn rate_since(self, earlier: Self) -> Option<f32> {
        let seconds = self.at.saturating_sub(earlier.at).as_secs_f32();
        let increase = self.total.checked_sub(earlier.total)?;
        (seconds > 0.0).then(|| increase as f32 / seconds)
    }
}

/// Derives the increase per second from readings of a counter.
#[derive(Debug)]
pub struct RateMeter {
    last: Reading,
    /// The start of the previous [`RATE_WINDOW`].
    previous_window_start: Reading,
    window_start: Reading,
    step_start: Reading,
    history: History,
}

impl RateMeter {
    /// Starts with a reading at a monotonic time.
    #[must_use]
    pub fn new(at: Duration, total: u64) -> Self {
        let last = Reading { at, total };
        Self {
            last,
            previous_window_start: last,
            window_start: last,
            step_start: last,
            history: History::default(),
        }
    }

    /// Adds a reading. A step without one is a gap.
    pub fn observe(&mut self, at: Duration, step: u32, total: u64) {
        if at < self.last.at + READING_INTERVAL_MIN {
            return;
        }

        if step != self.history.last_step {
            self.step_start = self.last;
        }
        self.last = Reading { at, total };
        if at >= self.window_start.at + RATE_WINDOW {
            self.previous_window_start = self.window_start;
            self.window_start = self.last;
        }

        self.history.record(step, self.last.rate_since(self.step_start).unwrap_or(f32::NAN));
    }

    /// The rate of the last few seconds. `None` before the second reading.
    #[must_use]
    pub fn current(&self) -> Option<f32> {
        self.last.rate_since(self.previous_window_start)
    }

    /// The average rate in each step.
    #[must_use]
    pub const fn history(&self) -> &History {
        &self.history
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn newest(history: &History, end: u32) -> String {
        format!("{:?}", &history.series(end)[SUMMARY_POINTS - 6..])
    }

    #[test]
    fn a_step_has_its_last_value_or_is_a_gap() {
        let mut history = History::default();
        for (step, value) in [(101, 9.0), (101, 1.0), (102, 1.0), (104, 2.0)] {
            history.record(step, value);
        }
        assert_eq!(newest(&history, 106), "[NaN, 1.0, 1.0, NaN, 2.0, NaN]");
        history.record(102, 3.0);
        assert_eq!(newest(&history, 106), "[NaN, 1.0, 3.0, NaN, NaN, NaN]", "the clock went back");
    }

    #[test]
    fn a_history_is_bounded_and_a_constant_needs_one_entry() {
        let mut history = History::default();
        (0..=500).for_each(|step| history.record(step, step as f32));
        assert_eq!((history.changes.len(), history.series(500)[0]), (SUMMARY_POINTS + 1, 440.0));
        (501..=600).for_each(|step| history.record(step, 0.0));
        assert_eq!((history.changes.len(), history.series(600)), (1, vec![0.0; SUMMARY_POINTS]));
    }

    #[test]
    fn the_current_rate_follows_within_seconds_and_a_step_has_its_average() {
        let mut meter = RateMeter::new(Duration::ZERO, 1_000);
        meter.observe(Duration::from_millis(1), 0, 1_001);
        assert_eq!(meter.current(), None);
        let rates = (1..45_u32).map(|second| {
            let total = 1_000 + 10 * second.min(20);
            meter.observe(Duration::from_secs(second.into()), second / 15, total.into());
            meter.current()
        });
        let rates: Vec<_> = rates.collect();
        assert_eq!([rates[0], rates[19], rates[24]], [Some(10.0), Some(10.0), Some(0.0)]);
        assert_eq!(newest(meter.history(), 3), "[NaN, NaN, NaN, 10.0, 4.0, 0.0]");
    }
}
