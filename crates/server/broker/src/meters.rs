//! The state from which a summary computes current rates.

use std::collections::HashMap;
use std::time::Duration;

use quipu_types::{PartitionIndex, TopicId};

/// The length of a measurement window. The current rate is the average since the start of the
/// previous window, and so covers one to two windows.
const RATE_WINDOW: Duration = Duration::from_secs(4);
/// A reading that follows another sooner than this is ignored, because its rate would be noise.
const READING_INTERVAL_MIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Meters {
    pub(crate) topics: HashMap<TopicId, TopicMeter>,
    pub(crate) traffic: Option<TrafficMeters>,
}

pub(crate) struct TopicMeter {
    /// The partitions that this node leads.
    pub(crate) led_indexes: Vec<PartitionIndex>,
    /// The write rate, measured from the sum of the high watermarks of `led_indexes`.
    pub(crate) written_records: RateMeter,
}

pub(crate) struct TrafficMeters {
    pub(crate) bytes_in: RateMeter,
    pub(crate) bytes_out: RateMeter,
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
pub(crate) struct RateMeter {
    last: Reading,
    /// The start of the previous [`RATE_WINDOW`].
    previous_window_start: Reading,
    window_start: Reading,
}

impl RateMeter {
    /// Starts with a reading at a monotonic time.
    pub(crate) fn new(at: Duration, total: u64) -> Self {
        let last = Reading { at, total };
        Self { last, previous_window_start: last, window_start: last }
    }

    /// Adds a reading.
    pub(crate) fn observe(&mut self, at: Duration, total: u64) {
        if at < self.last.at + READING_INTERVAL_MIN {
            return;
        }

        self.last = Reading { at, total };
        if at >= self.window_start.at + RATE_WINDOW {
            self.previous_window_start = self.window_start;
            self.window_start = self.last;
        }
    }

    /// The rate of the last few seconds. `None` before the second reading.
    pub(crate) fn current(&self) -> Option<f32> {
        self.last.rate_since(self.previous_window_start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_current_rate_follows_within_seconds() {
        let mut meter = RateMeter::new(Duration::ZERO, 1_000);
        meter.observe(Duration::from_millis(1), 1_001);
        assert_eq!(meter.current(), None);
        let rates = (1..45_u32).map(|second| {
            let total = 1_000 + 10 * second.min(20);
            meter.observe(Duration::from_secs(second.into()), total.into());
            meter.current()
        });
        let rates: Vec<_> = rates.collect();
        assert_eq!([rates[0], rates[19], rates[24]], [Some(10.0), Some(10.0), Some(0.0)]);
    }
}
