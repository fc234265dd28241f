//! The metrics of rules.

use metrics::{Counter, counter, describe_counter, describe_gauge, gauge};
use quipu_events::Bus;

const FIRED: &str = "rules_fired_total";
const ERRORS: &str = "rule_errors_total";
const DROPPED: &str = "rule_actions_dropped_total";
const FILE_INVALID: &str = "rules_file_invalid";

pub(super) struct Metrics<'a> {
    service: &'a str,
}

impl<'a> Metrics<'a> {
    pub(super) fn of(bus: &'a Bus) -> Self {
        Self { service: bus.service_name() }
    }

    /// Starts a rule's counters at 0, so that an alert sees their first increase.
    pub(super) fn register(&self, rule: &str) {
        self.counter(FIRED, rule).increment(0);
        self.counter(ERRORS, rule).increment(0);
    }

    pub(super) fn count_fired(&self, rule: &str) {
        self.counter(FIRED, rule).increment(1);
    }

    pub(super) fn count_error(&self, rule: &str) {
        self.counter(ERRORS, rule).increment(1);
    }

    pub(super) fn count_dropped(&self, rule: &str, reason: &'static str) {
        let service = self.service.to_owned();
        counter!(DROPPED, "service" => service, "rule" => rule.to_owned(), "reason" => reason)
            .increment(1);
    }

    pub(super) fn set_file_invalid(&self, is_invalid: bool) {
        gauge!(FILE_INVALID, "service" => self.service.to_owned()).set(f64::from(is_invalid));
    }

    fn counter(&self, metric: &'static str, rule: &str) -> Counter {
        counter!(metric, "service" => self.service.to_owned(), "rule" => rule.to_owned())
    }
}

/// Registers the description of each metric.
pub fn describe_metrics() {
    describe_counter!(FIRED, "Triggers for which a rule ran all its actions, by service and rule.");
    describe_counter!(
        ERRORS,
        "Attempts in which the condition, an action or the schedule of a rule failed, by service \
         and rule."
    );
    describe_counter!(
        DROPPED,
        "Actions without an effect, by service, rule and reason: repeat, or no-instance for an \
         optional signal."
    );
    describe_gauge!(
        FILE_INVALID,
        "1 while the file of rules is invalid and the previous rules apply, by service."
    );
}
