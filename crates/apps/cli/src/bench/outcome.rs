//! What a run measures, and which records count.

use std::time::Duration;

use anyhow::Context;
use hdrhistogram::Histogram;
use indicatif::HumanCount;
use quipu_client::Error;
use tokio::time::Instant;

/// The highest latency that is recorded, in µs: one day. Under overload, latencies grow with the
/// duration of the run.
const LATENCY_US_MAX: u64 = 86_400_000_000;
/// The share of the due records that a cluster must acknowledge in the window to have kept up.
/// It is below 100, because the number of records in flight varies.
const KEPT_UP_PERCENT: u64 = 98;

/// The measurement window, which follows the warm-up.
#[derive(Clone, Copy, Debug)]
pub(super) struct Window {
    /// The start of the warm-up.
    pub(super) run_start: Instant,
    pub(super) start: Instant,
    pub(super) end: Instant,
}

impl Window {
    pub(super) fn new(run_start: Instant, warmup: Duration, duration: Duration) -> Self {
        Self { run_start, start: run_start + warmup, end: run_start + warmup + duration }
    }

    pub(super) fn duration(self) -> Duration {
        self.end - self.start
    }

    pub(super) fn contains(self, time: Instant) -> bool {
        (self.start..self.end).contains(&time)
    }
}

/// The results of the measurement window.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) window: Window,
    /// The acknowledgements that arrived in the window, which give the throughput.
    pub(super) acked: u64,
    /// The records that failed after the warm-up.
    pub(super) failed: u64,
    /// Why one of them failed.
    pub(super) publish_error: Option<Error>,
    /// The latency of every record that was due in the window, however late its result arrived.
    /// A failed or unsent record counts with the time that it waited, which is a lower bound.
    pub(super) latency_us: Histogram<u64>,
    /// How late records were sent, relative to the schedule.
    pub(super) lag_us: Histogram<u64>,
    /// How long the unsent records waited.
    pub(super) unsent_us: Histogram<u64>,
    /// The time until a reader had each record, if the records were read. It includes `unsent_us`.
    pub(super) end_to_end_us: Option<Histogram<u64>>,
    /// Why the records could not be read.
    pub(super) read_error: Option<anyhow::Error>,
}

impl Outcome {
    pub(super) fn new(window: Window) -> anyhow::Result<Self> {
        Ok(Self {
            window,
            acked: 0,
            failed: 0,
            publish_error: None,
            latency_us: new_histogram()?,
            lag_us: new_histogram()?,
            unsent_us: new_histogram()?,
            end_to_end_us: None,
            read_error: None,
        })
    }

    /// The number of records that were due in the window.
    pub(super) fn due(&self) -> u64 {
        self.latency_us.len()
    }

    /// The number of records that were due in the window, but never sent.
    pub(super) fn unsent(&self) -> u64 {
        self.unsent_us.len()
    }

    /// The number of records of the window that a reader can expect. It is a lower bound, because a
    /// failed record may be stored, or may belong to the warm-up.
    pub(super) fn readable(&self) -> u64 {
        self.due().saturating_sub(self.unsent() + self.failed)
    }

    /// Whether the cluster sustained the requested rate.
    pub(super) fn has_kept_up(&self) -> bool {
        // At a low rate, the last record alone can exceed the tolerance.
        let tolerated = self.acked + 1;
        self.unsent() == 0 && self.failed == 0 && tolerated * 100 >= self.due() * KEPT_UP_PERCENT
    }

    pub(super) fn record_sent(&mut self, intended: Instant, now: Instant) {
        if self.window.contains(intended) {
            self.lag_us.saturating_record(micros(now - intended));
        }
    }

    pub(super) fn record_result(&mut self, intended: Instant, now: Instant, error: Option<Error>) {
        match error {
            None => self.acked += u64::from(self.window.contains(now)),
            Some(_) if now < self.window.start => {}
            Some(error) => {
                self.failed += 1;
                self.publish_error.get_or_insert(error);
            }
        }
        if self.window.contains(intended) {
            self.latency_us.saturating_record(micros(now - intended));
        }
    }

    pub(super) fn record_unsent(&mut self, count: u64, waited: Duration) {
        for histogram in [&mut self.latency_us, &mut self.lag_us, &mut self.unsent_us] {
            histogram.saturating_record_n(micros(waited), count);
        }
    }

    /// Fails if a record failed, or if the records could not be read.
    pub(super) fn check(self) -> anyhow::Result<()> {
        if let Some(error) = self.publish_error {
            return Err(error)
                .context(format!("{} of the records failed", HumanCount(self.failed)));
        }
        self.read_error.map_or(Ok(()), Err).context("the result has no end-to-end latency")
    }

    /// Adds the results of a producer.
    pub(super) fn add(&mut self, other: &Self) -> anyhow::Result<()> {
        self.acked += other.acked;
        self.failed += other.failed;
        self.publish_error = self.publish_error.take().or_else(|| other.publish_error.clone());
        self.latency_us.add(&other.latency_us)?;
        self.lag_us.add(&other.lag_us)?;
        self.unsent_us.add(&other.unsent_us)?;
        Ok(())
    }
}

/// A histogram of microseconds, with three significant digits.
pub(super) fn new_histogram() -> anyhow::Result<Histogram<u64>> {
    Histogram::new_with_bounds(1, LATENCY_US_MAX, 3).context("histogram")
}

/// A duration in microseconds, and at least 1.
pub(super) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX).max(1)
}

/// A rate, rounded to a whole number.
pub(super) fn per_second(count: u64, duration: Duration) -> u64 {
    let duration_us = micros(duration);
    count.saturating_mul(1_000_000).saturating_add(duration_us / 2) / duration_us
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_record_that_was_due_in_the_window_counts_however_late_its_result_arrives() {
        let window = Window::new(Instant::now(), SECOND, SECOND);
        let mut outcome = Outcome::new(window).unwrap();
        outcome.record_result(window.start, window.end + SECOND, None);
        outcome.record_result(window.start, window.end + SECOND, Some(Error::Closed));
        assert_eq!((outcome.due(), outcome.acked, outcome.failed), (2, 0, 1));
        assert_eq!(outcome.latency_us.count_at(2_000_000), 2);
    }

    #[test]
    fn a_record_of_the_warm_up_counts_only_for_the_throughput() {
        let window = Window::new(Instant::now(), SECOND, SECOND);
        let mut outcome = Outcome::new(window).unwrap();
        outcome.record_result(window.run_start, window.run_start, None);
        outcome.record_result(window.run_start, window.start, None);
        assert_eq!((outcome.due(), outcome.acked), (0, 1));
    }

    #[test]
    fn a_cluster_has_kept_up_if_it_acknowledged_nearly_all_records_in_time() {
        let window = Window::new(Instant::now(), SECOND, SECOND);
        for (in_time, late, unsent, expected) in
            [(990, 10, 0, true), (4, 1, 0, true), (970, 30, 0, false), (999, 0, 1, false)]
        {
            let mut outcome = Outcome::new(window).unwrap();
            (0..in_time).for_each(|_| outcome.record_result(window.start, window.start, None));
            (0..late).for_each(|_| outcome.record_result(window.start, window.end, None));
            outcome.record_unsent(unsent, SECOND);
            assert_eq!(outcome.has_kept_up(), expected, "{in_time} {late} {unsent}");
        }
    }
}
