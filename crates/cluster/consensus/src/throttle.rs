//! Rate limiting of outgoing snapshots, so that catch-up transfers leave capacity for live traffic.

use std::ops::Range;
use std::time::Duration;

use ::metrics::Gauge;
use parking_lot::{Mutex, MutexGuard};
use quipu_runtime::Clock;

use crate::metrics;

/// The rate never falls below `rate_max / RATE_MIN_DIVISOR`, even while appends are slow.
const RATE_MIN_DIVISOR: u64 = 1 << 3;
/// The rate is also at least this multiple of the append throughput, so that a lagging replica
/// catches up.
const APPEND_RATE_FACTOR: u64 = 1 << 2;
/// After each window without slow appends, the rate rises by `rate_max / RATE_STEP_DIVISOR`.
const RATE_STEP_DIVISOR: u64 = 20;
/// While there are appends, a new transfer starts at `rate_max / RATE_START_DIVISOR`.
const RATE_START_DIVISOR: u64 = 4;
/// A window has the weight `1 / BASELINE_WINDOWS` in the baseline latency.
const BASELINE_WINDOWS: u32 = 8;
/// Length of the measurement window between rate adjustments.
const WINDOW: Duration = Duration::from_millis(200);
/// After this long without appends, transfers run at the maximum rate.
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// Appends count as slow when their latency exceeds this multiple of the baseline latency.
const SLOW_LATENCY_FACTOR: u32 = 2;
/// Appends with a latency up to this never count as slow.
const SLOW_LATENCY_MIN: Duration = Duration::from_millis(10);

/// A rate limiter shared by all transfers of the node. The rate is bounded, and is lowered while
/// appends on this node take much longer than they do without transfers. Waiters are served in FIFO
/// order. The time slot of a cancelled wait goes unused.
#[derive(Debug)]
pub(crate) struct TransferThrottle {
    state: Mutex<State>,
    rate_gauge: Gauge,
}

#[derive(Debug)]
struct State {
    rate_max: u64,
    /// The current rate in bytes per second.
    rate: u64,
    /// When the next bytes may be sent.
    next_slot_at: Duration,
    window: Window,
    /// The baseline: the moving average of the append latency while no transfer is running.
    baseline: Option<Duration>,
    /// When an append latency was last recorded.
    last_append_at: Option<Duration>,
}

/// The samples recorded since the current window began.
#[derive(Debug, Default)]
struct Window {
    began_at: Duration,
    latency_sum: Duration,
    count: u32,
    bytes: u64,
    has_sent: bool,
}

impl TransferThrottle {
    pub(crate) fn new(bytes_per_second_max: u64) -> Self {
        let rate_max = bytes_per_second_max.max(1);
        let next_slot_at = Duration::ZERO;
        let window = Window::default();
        let state = State {
            rate_max,
            rate: rate_max,
            next_slot_at,
            window,
            baseline: None,
            last_append_at: None,
        };

        let rate_gauge = metrics::catch_up_rate();
        rate_gauge.set(rate_max as f64);
        Self { state: Mutex::new(state), rate_gauge }
    }

    /// Records the latency of appends of the given size.
    pub(crate) fn record_latency(&self, clock: &Clock, bytes: usize, latency: Duration) {
        let mut state = self.state();
        let has_ended_window = state.record_latency(clock.monotonic(), bytes, latency);
        if has_ended_window {
            self.rate_gauge.set(state.rate as f64);
        }
    }

    /// The current rate in bytes per second.
    pub(crate) fn rate(&self) -> u64 {
        self.state().rate
    }

    /// Waits until `bytes` may be sent.
    pub(crate) async fn admit(&self, clock: &Clock, bytes: usize) {
        let now = clock.monotonic();
        let slot = self.reserve_slot(now, bytes);
        let wait = slot.start.saturating_sub(now);
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
    }

    /// Accounts for bytes that were already sent. Returns the delay before more may be sent.
    pub(crate) fn charge(&self, clock: &Clock, bytes: usize) -> Duration {
        let now = clock.monotonic();
        let slot = self.reserve_slot(now, bytes);
        slot.end.saturating_sub(now)
    }

    /// Like [`Self::admit`], but returns false immediately if the wait would exceed `wait_max`.
    pub(crate) async fn admit_within(
        &self,
        clock: &Clock,
        bytes: usize,
        wait_max: Duration,
    ) -> bool {
        if self.state().next_slot_at.saturating_sub(clock.monotonic()) > wait_max {
            return false;
        }
        self.admit(clock, bytes).await;
        true
    }

    /// Reserves a time slot for these bytes.
    fn reserve_slot(&self, now: Duration, bytes: usize) -> Range<Duration> {
        let mut state = self.state();
        let start = state.reserve_slot(now, bytes);
        self.rate_gauge.set(state.rate as f64);
        start..state.next_slot_at
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    /// Reserves a time slot for these bytes and returns its start. Later reservations follow it.
    fn reserve_slot(&mut self, now: Duration, bytes: usize) -> Duration {
        if self.last_append_at.is_none_or(|at| now.saturating_sub(at) > IDLE_AFTER) {
            self.rate = self.rate_max;
        }

        self.window.has_sent = true;
        let nanos = u128::from(to_u64(bytes)) * 1_000_000_000 / u128::from(self.rate);
        let duration = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        let start = now.max(self.next_slot_at);
        self.next_slot_at = start.saturating_add(duration);
        start
    }

    /// Records a sample. Returns true if the rate may have changed.
    fn record_latency(&mut self, now: Duration, bytes: usize, latency: Duration) -> bool {
        self.last_append_at = Some(now);
        let is_window_over = now.saturating_sub(self.window.began_at) >= WINDOW;
        if is_window_over {
            self.end_window(now);
        }

        self.window.latency_sum += latency;
        self.window.count += 1;
        self.window.bytes = self.window.bytes.saturating_add(to_u64(bytes));
        is_window_over
    }

    /// Ends a window. Lowers the rate if appends were slow, and raises it otherwise.
    fn end_window(&mut self, now: Duration) {
        let is_sending = self.next_slot_at > self.window.began_at || self.window.has_sent;
        let window =
            std::mem::replace(&mut self.window, Window { began_at: now, ..<_>::default() });
        if window.count == 0 {
            return;
        }

        let mean_latency = window.latency_sum / window.count;
        let baseline = *self.baseline.get_or_insert(mean_latency);
        if !is_sending {
            self.baseline =
                Some((baseline * (BASELINE_WINDOWS - 1) + mean_latency) / BASELINE_WINDOWS);
            // A new transfer starts at a reduced rate and ramps up.
            self.rate = self.rate_max / RATE_START_DIVISOR;
        } else if mean_latency > SLOW_LATENCY_MIN.max(baseline * SLOW_LATENCY_FACTOR) {
            self.rate /= 2;
        } else {
            self.rate = self.rate.saturating_add(self.rate_max / RATE_STEP_DIVISOR);
        }

        let window_ms = now.saturating_sub(window.began_at).as_millis().max(1);
        let append_rate = u128::from(window.bytes) * 1_000 / window_ms;
        let catch_up_rate =
            u64::try_from(append_rate).unwrap_or(u64::MAX).saturating_mul(APPEND_RATE_FACTOR);
        let rate_min = (self.rate_max / RATE_MIN_DIVISOR).max(1);
        self.rate = self.rate.max(catch_up_rate).clamp(rate_min, self.rate_max);
    }
}

fn to_u64(bytes: usize) -> u64 {
    u64::try_from(bytes).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn state(rate: u64) -> State {
        TransferThrottle::new(rate).state.into_inner()
    }

    #[test]
    fn bytes_go_at_the_rate_and_unused_time_is_not_saved() {
        let mut pace = state(1_000);
        assert_eq!(pace.reserve_slot(at(0), 500), at(0));
        assert_eq!(
            pace.reserve_slot(at(100), 1_000),
            at(500),
            "starts after the first reservation"
        );
        assert_eq!(pace.reserve_slot(at(200), 1), at(1_500), "starts after both reservations");
        assert_eq!(pace.reserve_slot(at(60_000), 2_000), at(60_000));
        assert_eq!(pace.reserve_slot(at(60_000), 1), at(62_000), "idle time earns no credit");
    }

    /// Simulates one second with a one-byte append every 10 ms, with or without a concurrent
    /// transfer.
    fn second(pace: &mut State, from: u64, latency: Duration, is_sending: bool) {
        for now in (from..from + 1_000).step_by(10) {
            if is_sending {
                pace.reserve_slot(at(now), 1);
            }
            pace.record_latency(at(now), 1, latency);
        }
    }

    #[test]
    fn transfers_slow_down_while_appends_are_slow_and_then_recover() {
        let mut pace = state(16_000);
        second(&mut pace, 0, at(8), false);
        assert_eq!(
            (pace.baseline, pace.rate),
            (Some(at(8)), 4_000),
            "a transfer starts at a reduced rate"
        );
        second(&mut pace, 1_000, at(40), true);
        assert_eq!(pace.rate, 2_000, "the rate never falls below an eighth of the maximum");
        second(&mut pace, 2_000, at(15), true);
        let more = pace.rate;
        assert!(more > 4_000 && more < 8_000, "{more}");
        for from in 3..10 {
            second(&mut pace, from * 1_000, at(15), true);
        }
        assert_eq!(pace.rate, 16_000, "the rate never exceeds the maximum");
        assert_eq!(
            pace.baseline,
            Some(at(8)),
            "latency during a transfer does not change the baseline"
        );
    }

    #[test]
    fn a_lagging_replica_catches_up_however_slow_appends_are() {
        let mut pace = state(2_000);
        second(&mut pace, 0, at(8), false);
        second(&mut pace, 1_000, at(500), true);
        assert!(
            (390..=410).contains(&pace.rate),
            "the rate is {} B/s with appends at 100 B/s",
            pace.rate
        );
    }

    #[test]
    fn a_transfer_runs_at_the_maximum_rate_while_there_are_no_appends() {
        let mut pace = state(16_000);
        second(&mut pace, 0, at(5), false);
        second(&mut pace, 1_000, at(500), true);
        assert_eq!(pace.rate, 2_000);
        pace.reserve_slot(at(2_500), 1);
        assert_eq!(pace.rate, 2_000, "appends are still recent");
        pace.reserve_slot(at(3_500), 1);
        assert_eq!(pace.rate, 16_000);
    }

    #[tokio::test(start_paused = true)]
    async fn a_transfer_that_would_wait_too_long_is_rejected_and_reserves_nothing() {
        let pace = TransferThrottle::new(1_000);
        let clock = Clock::fixed(0);
        let most = Duration::from_secs(5);
        assert!(
            pace.admit_within(&clock, 6_000, most).await,
            "the first transfer is admitted immediately"
        );
        assert!(!pace.admit_within(&clock, 1, most).await, "the wait would be six seconds");
        assert_eq!(
            pace.state().next_slot_at,
            Duration::from_secs(6),
            "a rejected transfer reserves nothing"
        );
    }
}
