//! Distinguishes a bad event from an outage of the target, and decides when to send again.
//!
//! An event is *bad* if it still fails after the target has accepted another one. Only then does its
//! limit of attempts apply. But bad events can fill a sink, so that no other event is sent. While the
//! target responds only with errors, one event per [`RELEASE_INTERVAL`] therefore becomes a dead
//! letter, and the next event takes its place. While many events are failing, that number doubles
//! in each interval, so the time to pass a run of bad events grows only with its logarithm.

use std::collections::HashMap;
use std::num::NonZeroU32;
use std::time::Duration;

use tokio::time::Instant;

use crate::source::{PAUSE_MAX, PAUSE_MIN};

/// The error type of the dead letter of an event that has no attempt left.
pub(crate) const EXHAUSTED: &str = "max-attempts";
pub(crate) const EVENT_PAUSE_MAX: Duration = Duration::from_secs(300);
const ATTEMPTS_MAX: u32 = 8;
const RELEASE_INTERVAL: Duration = Duration::from_secs(300);
/// The number of failing events from which the releases per interval double.
const LONG_RUN_MIN: usize = 1_000;
/// An event that has not failed for this long was erased, or has moved to another process.
const HISTORY_AGE_MAX: Duration = Duration::from_secs(1_200);
/// An event's pause is at least this long for each other event that is failing. Retries precede new
/// events, so they would otherwise use all the capacity of the target.
const RETRY_SPACING: Duration = Duration::from_millis(20);

/// What a failure shows about its cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The target is busy or down. The event is never the cause.
    Busy,
    /// Typical of a wrong setting, or of a proxy without its server.
    Unreached,
    /// The target has failed to process the event.
    Failed,
}

impl Fault {
    pub(crate) fn of_status(status: u16) -> Self {
        match status {
            429 | 503 => Self::Busy,
            300..=399 | 401..=408 | 410 | 501.. => Self::Unreached,
            _ => Self::Failed,
        }
    }
}

/// The recent failures of one sink.
pub(crate) struct Attempts {
    limit: u32,
    /// By the position of the event.
    histories: HashMap<String, History>,
    pruned_at: Option<Instant>,
    /// When the newest request that succeeded was sent.
    accepted_at: Option<Instant>,
    /// When the current interval of releases began.
    released_at: Option<Instant>,
    releases_left: u32,
    /// The releases of the next interval, if the run is long.
    next_releases: u32,
    paused_until: Option<Instant>,
    next_pause: Duration,
}

struct History {
    failed_at: Instant,
    pause: Duration,
    attempts: u32,
    is_bad: bool,
}

impl Attempts {
    pub(crate) fn new(limit: Option<NonZeroU32>) -> Self {
        Self {
            limit: limit.map_or(ATTEMPTS_MAX, NonZeroU32::get),
            histories: HashMap::new(),
            pruned_at: None,
            accepted_at: None,
            released_at: None,
            releases_left: 0,
            next_releases: 1,
            paused_until: None,
            next_pause: PAUSE_MIN,
        }
    }

    /// Records that the target has accepted an event.
    pub(crate) fn accept(&mut self, position: &str, sent_at: Instant) {
        self.histories.remove(position);
        self.accepted_at = self.accepted_at.max(Some(sent_at));
        self.releases_left = 0;
        self.next_releases = 1;
        self.next_pause = PAUSE_MIN;
    }

    /// Returns the pause before the event's next attempt, or `None` if it becomes a dead letter.
    pub(crate) fn fail(&mut self, position: &str, fault: Fault, now: Instant) -> Option<Duration> {
        if self.pruned_at.is_none_or(|at| now - at >= PAUSE_MAX) {
            self.histories.retain(|_, it| now - it.failed_at < HISTORY_AGE_MAX);
            self.pruned_at = Some(now);
        }

        let first = History { failed_at: now, pause: PAUSE_MIN, attempts: 0, is_bad: false };
        let mut history = self.histories.remove(position).unwrap_or(first);

        if fault != Fault::Busy {
            if !history.is_bad && self.accepted_at >= Some(history.failed_at) {
                // The failures so far may have been an outage, so they count as one.
                history.is_bad = true;
                history.attempts = history.attempts.min(1);
                history.pause = history.pause.min(2 * PAUSE_MIN);
            }
            history.attempts = history.attempts.saturating_add(1);
            if history.attempts >= self.limit && (history.is_bad || self.release(fault, now)) {
                return None;
            }
        }

        let others = u32::try_from(self.histories.len()).unwrap_or(u32::MAX);
        let pause = (others * RETRY_SPACING).clamp(history.pause, EVENT_PAUSE_MAX);
        // A busy target pauses the whole sink, and that pause grows by itself.
        if fault != Fault::Busy {
            history.pause = EVENT_PAUSE_MAX.min(2 * history.pause);
        }
        history.failed_at = now;
        self.histories.insert(position.to_owned(), history);
        Some(pause)
    }

    /// Whether an event that is not known to be bad gives its place to the next one.
    fn release(&mut self, fault: Fault, now: Instant) -> bool {
        if fault != Fault::Failed {
            return false;
        }

        if self.released_at.is_none_or(|at| now - at >= RELEASE_INTERVAL) {
            let is_long_run = self.histories.len() >= LONG_RUN_MIN;
            self.released_at = Some(now);
            self.releases_left = if is_long_run { self.next_releases } else { 1 };
            self.next_releases = self.releases_left.saturating_mul(2);
        }

        if self.releases_left == 0 {
            return false;
        }
        self.releases_left -= 1;
        true
    }

    /// Pauses the whole sink, for at least the time that the target has requested. Returns the pause.
    pub(crate) fn pause(&mut self, requested: Duration, now: Instant) -> Duration {
        // Requests that were in flight together double the pause only once.
        if self.remaining_pause(now).is_none() {
            self.paused_until = Some(now + self.next_pause);
            self.next_pause = PAUSE_MAX.min(2 * self.next_pause);
        }
        self.paused_until = self.paused_until.max(Some(now + requested));
        self.remaining_pause(now).unwrap_or_default()
    }

    pub(crate) fn remaining_pause(&self, now: Instant) -> Option<Duration> {
        self.paused_until.filter(|until| *until > now).map(|until| until - now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Fails 20 events once per second, and returns how many became dead letters.
    fn dead_letters(attempts: &mut Attempts, status: u16, start: Instant, rounds: u32) -> usize {
        let fault = Fault::of_status(status);
        let mut held = Vec::from_iter((0..20).map(|offset| format!("fees/0@{offset}")));
        for round in 0..rounds {
            held.retain(|event| attempts.fail(event, fault, start + round * SECOND).is_some());
        }
        20 - held.len()
    }

    #[test]
    fn an_outage_with_few_events_creates_at_most_one_dead_letter_in_five_minutes() {
        for (status, expected) in [(307, 0), (401, 0), (404, 0), (429, 0), (502, 0), (500, 2)] {
            let count = dead_letters(&mut Attempts::new(None), status, Instant::now(), 600);
            assert_eq!(count, expected, "{status}");
        }
    }

    #[test]
    fn a_long_run_of_bad_events_drains_twice_as_fast_in_each_interval() {
        let start = Instant::now();
        let mut attempts = Attempts::new(NonZeroU32::new(2));
        let mut held = Vec::from_iter((0..2 * LONG_RUN_MIN).map(|offset| offset.to_string()));

        let released = [0_u32, 1, 2, 3, 4].map(|round| {
            let now = start + round * RELEASE_INTERVAL;
            held.extract_if(.., |it| attempts.fail(it, Fault::Failed, now).is_none()).count()
        });

        assert_eq!(released, [0, 1, 2, 4, 8]);
    }

    #[test]
    fn attempts_count_once_the_target_accepts_another_event_unless_it_is_busy() {
        for (status, expected) in [(404, 20), (500, 20), (504, 20), (429, 0), (503, 0)] {
            let start = Instant::now();
            let mut attempts = Attempts::new(NonZeroU32::new(3));
            assert_eq!(dead_letters(&mut attempts, 502, start, 10), 0);

            attempts.accept("fees/1@0", start + 10 * SECOND);

            assert_eq!(dead_letters(&mut attempts, status, start + 11 * SECOND, 1), 0);
            assert_eq!(dead_letters(&mut attempts, status, start + 12 * SECOND, 1), expected);
        }
    }

    #[test]
    fn a_busy_target_does_not_lengthen_the_pauses_of_an_event() {
        let mut attempts = Attempts::new(None);
        let faults = [Fault::Busy, Fault::Busy, Fault::Failed, Fault::Failed];

        let pauses = faults.map(|fault| attempts.fail("fees/0@0", fault, Instant::now()).unwrap());

        assert_eq!(pauses, [SECOND, SECOND, SECOND, 2 * SECOND]);
    }

    #[test]
    fn the_retries_of_many_events_are_spread_out() {
        let now = Instant::now();
        let mut attempts = Attempts::new(None);
        let fail = |offset: u32| attempts.fail(&offset.to_string(), Fault::Failed, now);

        let pauses: Vec<_> = (0..=1_000).filter_map(fail).collect();

        assert_eq!([pauses[0], pauses[1_000]], [SECOND, 20 * SECOND]);
    }

    #[test]
    fn a_requested_pause_is_not_shortened_by_other_responses() {
        let now = Instant::now();
        let mut attempts = Attempts::new(None);
        attempts.pause(120 * SECOND, now);
        attempts.pause(Duration::ZERO, now);
        attempts.accept("fees/0@0", now);

        assert_eq!(attempts.remaining_pause(now), Some(120 * SECOND));
        assert_eq!(attempts.remaining_pause(now + 120 * SECOND), None);
    }
}
