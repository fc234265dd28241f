//! The names of this crate's metrics. They have no prefix, because they belong to the service that
//! links the crate.

use std::time::Duration;

use metrics::{
    Counter, Gauge, Histogram, counter, describe_counter, describe_gauge, describe_histogram,
    gauge, histogram,
};

use crate::clock;

const PUBLISHED: &str = "event_published_total";
const PUBLISH_SECONDS: &str = "event_publish_duration_seconds";
/// It has the labels of [`PUBLISHED`], because a query can divide only series with equal labels.
const PUBLISH_ERRORS: &str = "event_publish_errors_total";
const PUBLISH_ERROR_CODES: &str = "event_publish_error_codes_total";
const CONSUMED: &str = "event_consumed_total";
const PROCESSING_SECONDS: &str = "event_processing_duration_seconds";
const PROCESSING_ERRORS: &str = "event_processing_errors_total";
const LAG: &str = "consumer_lag_messages";
const LAST_POLL: &str = "consumer_last_poll_timestamp_seconds";
const SKIPPED: &str = "events_skipped_total";

/// The error labels whose counters are initialized, so that a dashboard shows 0 before the first
/// such error.
const INITIALIZED_ERRORS: [&str; 3] = ["DEADLINE_EXCEEDED", "NOT_ENOUGH_REPLICAS", "TIMEOUT"];

/// A producer's metrics for one topic.
#[derive(Clone, Debug)]
pub(crate) struct Publishing {
    service: String,
    topic: String,
    published: Counter,
    errors: Counter,
    seconds: Histogram,
}

impl Publishing {
    /// Registers the series of one topic at 0.
    pub(crate) fn new(service: &str, topic: &str) -> Self {
        describe();
        let service = service.to_owned();
        let topic = topic.to_owned();
        let labels = [("service", service.clone()), ("topic", topic.clone())];
        let published = counter!(PUBLISHED, &labels);
        published.increment(0);
        let errors = counter!(PUBLISH_ERRORS, &labels);
        errors.increment(0);

        let publishing = Self {
            published,
            errors,
            seconds: histogram!(PUBLISH_SECONDS, &labels),
            service,
            topic,
        };
        for error in INITIALIZED_ERRORS {
            publishing.error_counter(error).increment(0);
        }
        publishing
    }

    /// Counts a batch as published. Called only after its acknowledgement.
    pub(crate) fn record_stored(&self, events: u64, duration: Duration) {
        self.published.increment(events);
        self.seconds.record(duration.as_secs_f64());
    }

    /// Counts events whose delivery failed.
    pub(crate) fn record_failed(&self, events: u64, error: &str) {
        self.errors.increment(events);
        self.error_counter(error).increment(events);
    }

    fn error_counter(&self, error: &str) -> Counter {
        let error = error.to_owned();
        let service = self.service.clone();
        let topic = self.topic.clone();
        counter!(PUBLISH_ERROR_CODES, "service" => service, "topic" => topic, "error" => error)
    }
}

/// The `topic` label for topics that were not found. Their own names are not used, because a
/// service may be given arbitrarily many names. No real topic has this name.
pub(crate) const NOT_FOUND: &str = "__unknown";

/// Counts an event that was rejected before it was buffered, because its topic is unknown or it is
/// too large.
pub(crate) fn count_rejected(service: &str, topic: &str, error: &str) {
    Publishing::new(service, topic).record_failed(1, error);
}

/// Registers the counter of events read from one topic, at 0.
pub(crate) fn consumed(service: &str, topic: &str) -> Counter {
    describe();
    let counter = counter!(CONSUMED, "service" => service.to_owned(), "topic" => topic.to_owned());
    counter.increment(0);
    register_skipped(service, topic);
    counter
}

/// The reason why a reader skips events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SkipReason {
    /// The events were removed before they were read.
    Removed,
    /// The reader's policy was to continue at the end.
    Reset,
    /// The events were redriven (republished from dead letters) for another group.
    Redriven,
    /// The events are dead letters, and their topic is not subscribed to by name.
    DeadLetter,
    /// The events' batch cannot be decoded.
    Undecodable,
    /// The service has no handler for the events' type.
    UnknownType,
    /// A sink would copy the events to a topic in which they have been.
    Loop,
    /// The settings of a sink omit the events.
    Filtered,
    /// The events were erased or trimmed after their fetch.
    Erased,
}

impl SkipReason {
    const fn name(self) -> &'static str {
        match self {
            Self::Removed => "removed",
            Self::Reset => "reset",
            Self::Redriven => "redriven",
            Self::DeadLetter => "dead-letter",
            Self::Undecodable => "undecodable",
            Self::UnknownType => "unknown-type",
            Self::Loop => "loop",
            Self::Filtered => "filtered",
            Self::Erased => "erased",
        }
    }
}

/// Counts events that a reader of this topic skips.
pub fn skipped(service: &str, topic: &str, reason: SkipReason, events: u64) {
    let labels = [
        ("service", service.to_owned()),
        ("topic", topic.to_owned()),
        ("reason", reason.name().to_owned()),
    ];
    counter!(SKIPPED, &labels).increment(events);
}

fn register_skipped(service: &str, topic: &str) {
    skipped(service, topic, SkipReason::Removed, 0);
    skipped(service, topic, SkipReason::Reset, 0);
}

/// The gauge for the time of a member's last poll.
pub(crate) fn last_poll(service: &str, group: &str) -> LastPoll {
    describe();
    let labels = [("service", service.to_owned()), ("group", group.to_owned())];
    LastPoll(gauge!(LAST_POLL, &labels))
}

/// The time of a member's last poll.
#[derive(Clone, Debug)]
pub(crate) struct LastPoll(Gauge);

impl LastPoll {
    /// Records a poll at the current time.
    pub(crate) fn record_poll(&self) {
        // Exact to the millisecond until the year 287396.
        #[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
        self.0.set(clock::wall().get() as f64 / 1e3);
    }
}

/// The metrics of a group's member or a queue's worker, for one topic.
#[derive(Clone, Debug)]
pub struct Consuming {
    /// Events that were delivered to the application.
    pub consumed: Counter,
    /// The durations of the handler's calls.
    pub seconds: Histogram,
    /// Calls of the handler that failed.
    pub errors: Counter,
    pub(crate) lag: Gauge,
}

impl Consuming {
    /// Registers the series of one topic at 0.
    pub(crate) fn new(service: &str, topic: &str, group: &str) -> Self {
        let lag = gauge!(LAG, &Self::labels(service, topic, group));
        Self { lag, ..Self::of_queue(service, topic, group) }
    }

    /// Registers all series but the lag, which only the broker knows. The label `group` names the
    /// queue.
    pub fn of_queue(service: &str, topic: &str, queue: &str) -> Self {
        describe();
        let labels = Self::labels(service, topic, queue);
        let consumed = counter!(CONSUMED, &labels);
        consumed.increment(0);
        let errors = counter!(PROCESSING_ERRORS, &labels);
        errors.increment(0);
        register_skipped(service, topic);
        let seconds = histogram!(PROCESSING_SECONDS, &labels);
        Self { consumed, seconds, errors, lag: Gauge::noop() }
    }

    fn labels(service: &str, topic: &str, group: &str) -> [(&'static str, String); 3] {
        [("service", service.to_owned()), ("topic", topic.to_owned()), ("group", group.to_owned())]
    }
}

/// Registers the metric descriptions. This happens automatically on the first publish or read.
pub fn describe() {
    describe_counter!(
        PUBLISHED,
        "Events acknowledged at the requested acks level, by service and topic."
    );
    describe_histogram!(
        PUBLISH_SECONDS,
        metrics::Unit::Seconds,
        "Time from enqueuing the first event of a batch to the batch's acknowledgement, by \
         service and topic."
    );
    describe_counter!(PUBLISH_ERRORS, "Events whose delivery failed, by service and topic.");
    describe_counter!(
        PUBLISH_ERROR_CODES,
        "Events whose delivery failed, by service, topic and error."
    );
    describe_counter!(
        CONSUMED,
        "Events delivered to the application, by service, topic and, for group members, group."
    );
    describe_histogram!(
        PROCESSING_SECONDS,
        metrics::Unit::Seconds,
        "Time from calling the handler to its return, by service, topic and group."
    );
    describe_counter!(
        PROCESSING_ERRORS,
        "Events whose handler returned an error, by service, topic and group."
    );
    describe_gauge!(
        LAG,
        "Events between this member's positions and the ends of its partitions, by service, topic \
         and group."
    );
    describe_gauge!(
        LAST_POLL,
        metrics::Unit::Seconds,
        "Time of a member's last poll for events, since 1970 UTC, by service and group."
    );
    describe_counter!(
        SKIPPED,
        "Events that a reader skipped, by service, topic and reason. removed: deleted before they \
         were read; reset: the reader's policy was to continue at the end; redriven: sent again \
         for another group; dead-letter: a dead letter that only a pattern matched; undecodable: \
         no reader can decode them; unknown-type: the service has no handler for their type; \
         loop: a sink would copy them back; filtered: the settings of a sink omit them; \
         erased: erased or trimmed after they were read."
    );
}
