//! The names of this crate's metrics. They have no prefix, because they belong to the service that
//! links the crate.

use metrics::{Counter, Gauge, counter, describe_counter, describe_gauge, gauge};

const BREAKER_STATE: &str = "circuit_breaker_state";
const BREAKER_FAILURES: &str = "circuit_breaker_failures_total";
const BREAKER_SUCCESSES: &str = "circuit_breaker_successes_total";
const DEAD_LETTERS: &str = "dlq_messages_total";
const DEAD_LETTER_RETRIES: &str = "dlq_retries_total";

/// The values of the gauge of a breaker's state.
#[derive(Clone, Copy, Debug)]
pub(crate) enum BreakerState {
    Closed = 0,
    Open = 1,
    HalfOpen = 2,
}

/// What became of an event that was redriven from a dead letter.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RedriveOutcome {
    Handled,
    DeadLettered,
}

/// The metrics of a circuit breaker.
#[derive(Clone, Debug)]
pub(crate) struct BreakerMetrics {
    state: Gauge,
    failures: Counter,
    successes: Counter,
}

impl BreakerMetrics {
    /// Registers the series of one breaker, with the state closed and the counters at 0.
    pub(crate) fn new(service: &str, breaker: &str) -> Self {
        describe();
        let labels = [("service", service.to_owned()), ("breaker", breaker.to_owned())];
        let failures = counter!(BREAKER_FAILURES, &labels);
        let successes = counter!(BREAKER_SUCCESSES, &labels);
        failures.increment(0);
        successes.increment(0);
        let state = gauge!(BREAKER_STATE, &labels);
        state.set(BreakerState::Closed as u8);
        Self { state, failures, successes }
    }

    pub(crate) fn set_state(&self, state: BreakerState) {
        self.state.set(state as u8);
    }

    pub(crate) fn count_success(&self) {
        self.successes.increment(1);
    }

    pub(crate) fn count_failure(&self) {
        self.failures.increment(1);
    }
}

/// Counts dead letters created from the events of one topic.
pub(crate) fn count_dead_letters(service: &str, topic: &str, letters: u64) {
    let labels = [("service", service.to_owned()), ("topic", topic.to_owned())];
    counter!(DEAD_LETTERS, &labels).increment(letters);
}

/// Counts redriven dead letters, by whether they were eventually handled.
pub(crate) fn count_redrives(service: &str, outcome: RedriveOutcome, letters: u64) {
    let result = match outcome {
        RedriveOutcome::Handled => "ok",
        RedriveOutcome::DeadLettered => "failed",
    };
    let labels = [("service", service.to_owned()), ("result", result.to_owned())];
    counter!(DEAD_LETTER_RETRIES, &labels).increment(letters);
}

/// Registers the description of each metric. Workers and breakers call it when they start.
pub fn describe() {
    describe_gauge!(
        BREAKER_STATE,
        "State of a circuit breaker, by service and breaker: 0 closed, 1 open, 2 half open."
    );
    describe_counter!(
        BREAKER_FAILURES,
        "Calls through a circuit breaker that failed, by service and breaker."
    );
    describe_counter!(
        BREAKER_SUCCESSES,
        "Calls through a circuit breaker that succeeded, by service and breaker."
    );
    describe_counter!(
        DEAD_LETTERS,
        "Events that a service failed to process and stored as dead letters, by service and topic."
    );
    describe_counter!(
        DEAD_LETTER_RETRIES,
        "Dead letters that were sent again, by service and result: ok when they were handled, \
         failed when they became dead letters again."
    );
}
