//! The open windows of a stream, as a pure state machine. Times are milliseconds since 1970.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_client::TimestampMs;

/// Maximum number of open windows: almost two years of one-minute windows.
const OPEN_MAX: usize = 1_000_000;

/// The result for one period.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Window<T> {
    /// The start of the period, inclusive.
    pub start: TimestampMs,
    /// The end of the period, exclusive.
    pub end: TimestampMs,
    /// The aggregate of its events.
    pub value: T,
    /// The number of events in `value`.
    pub count: u64,
    /// The number of events that arrived during this period, but too late for their own, earlier
    /// window. They are not part of any `value`.
    pub late: u64,
}

#[derive(Debug)]
pub(super) struct OpenWindows<T> {
    length_ms: i64,
    grace_ms: i64,
    open_max: usize,
    /// The open windows by number. A time belongs to the window `time.div_euclid(length_ms)`.
    open: BTreeMap<i64, Window<T>>,
    /// The lowest window number that is not closed.
    first_open: i64,
    /// The latest time of an aggregated event, per partition.
    partition_latest_ms: BTreeMap<u32, i64>,
    /// The latest time in any partition.
    latest_ms: i64,
}

impl<T: Default> OpenWindows<T> {
    /// Returns `None` if `length` is below one millisecond.
    pub(super) fn new(length: Duration, grace: Duration) -> Option<Self> {
        let ms = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
        let length_ms = ms(length);
        if length_ms == 0 {
            return None;
        }

        Some(Self {
            length_ms,
            grace_ms: ms(grace),
            open_max: OPEN_MAX,
            open: BTreeMap::new(),
            first_open: i64::MIN,
            partition_latest_ms: BTreeMap::new(),
            latest_ms: i64::MIN,
        })
    }

    /// Counts an event. Returns the value of its window, or `None` if the event is late.
    pub(super) fn admit(&mut self, partition: u32, time: i64) -> Option<&mut T> {
        let number = time.div_euclid(self.length_ms);
        let partition_ms = self.partition_latest_ms.get(&partition).copied().unwrap_or(i64::MIN);
        if number < self.first_open.max(self.first_open_at(partition_ms)) {
            // Count the late event in the window of its own partition's latest time. That does not
            // depend on how the partitions interleave, so a replay gives equal counts. The window
            // of the latest event is always open, so the range is not empty.
            let current = partition_ms.div_euclid(self.length_ms).max(self.first_open);
            let (_, window) = self.open.range_mut(current..).next()?;
            window.late += 1;
            return None;
        }

        self.partition_latest_ms.insert(partition, partition_ms.max(time));
        self.latest_ms = self.latest_ms.max(time);

        let ms_into_window = time.rem_euclid(self.length_ms);
        let start = TimestampMs::new(time.saturating_sub(ms_into_window));
        let end = TimestampMs::new(time.saturating_add(self.length_ms - ms_into_window));
        let window =
            self.open.entry(number).or_insert_with(|| Window { start, end, ..Window::default() });
        window.count += 1;
        Some(&mut window.value)
    }

    pub(super) const fn latest_ms(&self) -> i64 {
        self.latest_ms
    }

    /// Whether advancing to the latest time would close a window.
    pub(super) fn has_due(&self) -> bool {
        self.open.keys().next().is_some_and(|oldest| *oldest < self.first_open_at(self.latest_ms))
    }

    /// Closes the windows whose grace period has ended at `time`.
    pub(super) fn advance(&mut self, time: i64) {
        self.first_open = self.first_open.max(self.first_open_at(time));
    }

    pub(super) fn pop_closed(&mut self) -> Option<Window<T>> {
        let is_closed = *self.open.keys().next()? < self.first_open;
        if is_closed || self.open.len() > self.open_max { self.pop_oldest() } else { None }
    }

    /// Closes and returns the oldest window.
    pub(super) fn pop_oldest(&mut self) -> Option<Window<T>> {
        let (number, window) = self.open.pop_first()?;
        self.first_open = self.first_open.max(number.saturating_add(1));
        Some(window)
    }

    pub(super) fn clear(&mut self) {
        self.open.clear();
    }

    /// The number of the first window whose grace period has not ended at `time`.
    fn first_open_at(&self, time: i64) -> i64 {
        time.saturating_sub(self.grace_ms).div_euclid(self.length_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Windows of 10 ms that count their events.
    fn windows(grace_ms: u64) -> OpenWindows<u64> {
        OpenWindows::new(Duration::from_millis(10), Duration::from_millis(grace_ms)).unwrap()
    }

    fn admit(windows: &mut OpenWindows<u64>, events: &[(u32, i64)]) {
        for (partition, time) in events {
            if let Some(value) = windows.admit(*partition, *time) {
                *value += 1;
            }
        }
    }

    /// The start, value and late count of all remaining windows.
    fn rest(mut windows: OpenWindows<u64>) -> Vec<(i64, u64, u64)> {
        let rest = std::iter::from_fn(|| windows.pop_oldest());
        rest.map(|window| (window.start.get(), window.value, window.late)).collect()
    }

    #[test]
    fn a_window_includes_its_start_and_excludes_its_end() {
        let mut windows = windows(0);
        admit(&mut windows, &[(0, -1), (0, 0), (0, 9), (0, 10), (0, 35)]);
        assert_eq!(rest(windows), [(-10, 1, 0), (0, 2, 0), (10, 1, 0), (30, 1, 0)]);
    }

    #[test]
    fn an_event_after_the_grace_period_is_counted_as_late() {
        let mut windows = windows(5);
        admit(&mut windows, &[(0, 1), (0, 14), (0, 2), (0, 15), (0, 3), (0, 4)]);
        assert_eq!(rest(windows), [(0, 2, 0), (10, 2, 2)]);
    }

    #[test]
    fn the_order_in_which_partitions_are_read_does_not_change_the_result() {
        let a = [(0, 1), (0, 25), (0, 2), (0, 41)];
        let b = [(1, 3), (1, 12), (1, 4)];
        for events in [[&a[..], &b].concat(), [&b[..], &a].concat()] {
            let mut windows = windows(0);
            admit(&mut windows, &events);
            assert_eq!(rest(windows), [(0, 2, 0), (10, 1, 1), (20, 1, 1), (40, 1, 0)]);
        }
    }

    #[test]
    fn an_event_of_another_partition_is_late_once_its_window_is_closed() {
        let mut windows = windows(0);
        admit(&mut windows, &[(0, 1), (0, 20)]);
        assert!(windows.has_due() && windows.pop_closed().is_none());
        windows.advance(windows.latest_ms());
        assert_eq!(windows.pop_closed().map(|window| window.end.get()), Some(10));
        assert!(!windows.has_due() && windows.pop_closed().is_none());
        admit(&mut windows, &[(1, 2), (1, 15)]);
        assert_eq!(rest(windows), [(20, 1, 2)]);
    }

    #[test]
    fn the_oldest_window_closes_when_too_many_are_open() {
        let mut windows = OpenWindows { open_max: 2, ..windows(1_000) };
        admit(&mut windows, &[(0, 0), (0, 10), (0, 20)]);
        assert_eq!(windows.pop_closed().map(|window| window.start.get()), Some(0));
        admit(&mut windows, &[(0, 1)]);
        assert_eq!(rest(windows), [(10, 1, 0), (20, 1, 1)]);
    }

    #[test]
    fn extreme_times_and_lengths_lose_no_event() {
        let times = [i64::MIN, -1, 0, i64::MAX, i64::MIN].map(|time| (0, time));
        for length in [Duration::from_millis(1), Duration::from_millis(7), Duration::MAX] {
            for grace in [Duration::ZERO, Duration::MAX] {
                let mut windows = OpenWindows::new(length, grace).unwrap();
                admit(&mut windows, &times);
                let counted: u64 = rest(windows).iter().map(|(_, value, late)| value + late).sum();
                assert_eq!(counted, 5, "{length:?} {grace:?}");
            }
        }
    }
}
