//! All metrics of this crate. Requests themselves are counted by the broker.

use metrics::{counter, gauge};

use crate::grpc::refusal::Refusal;
use crate::kafka::Closed;

const STREAMS: &str = "quipu_listener_streams";
const MEMORY: &str = "quipu_listener_request_memory_bytes";
const MEMORY_RATIO: &str = "quipu_memory_permits_used_ratio";
const REFUSED: &str = "quipu_listener_refused_requests_total";
const KAFKA_CLOSED: &str = "quipu_kafka_connections_closed_total";
const KAFKA_TRAILING: &str = "quipu_kafka_requests_with_trailing_bytes_total";
const KAFKA_REPAIRED: &str = "quipu_kafka_batches_repaired_total";

/// Registers descriptions; call once after the recorder is installed.
pub fn describe() {
    use metrics::{Unit, describe_counter, describe_gauge};
    describe_gauge!(STREAMS, Unit::Count, "Open streams, by api.");
    describe_gauge!(MEMORY, Unit::Bytes, "Bytes of requests being processed.");
    describe_gauge!(
        MEMORY_RATIO,
        "Fraction of limits.request-memory held by requests. At 1, the node stops reading from \
         connections."
    );
    gauge!(MEMORY).set(0.0);
    gauge!(MEMORY_RATIO).set(0.0);

    describe_counter!(REFUSED, Unit::Count, "Requests refused as a whole, by error.");
    for api in ["produce", "fetch", "join", "append_each"] {
        gauge!(STREAMS, "api" => api).set(0.0);
    }
    for error in Refusal::CODES {
        counter!(REFUSED, "error" => error.name()).increment(0);
    }

    describe_counter!(
        KAFKA_CLOSED,
        Unit::Count,
        format!(
            "Kafka connections that did not end normally, by reason: {}.",
            Closed::REASONS.join(", ")
        )
    );
    for reason in Closed::REASONS {
        counter!(KAFKA_CLOSED, "reason" => reason).increment(0);
    }

    describe_counter!(
        KAFKA_REPAIRED,
        Unit::Count,
        "Batches from Kafka clients whose header was corrected before they were stored."
    );
    counter!(KAFKA_REPAIRED).increment(0);

    describe_counter!(
        KAFKA_TRAILING,
        Unit::Count,
        "Kafka requests whose frame had bytes after the last field. The bytes are ignored, as Kafka \
         ignores them."
    );
    counter!(KAFKA_TRAILING).increment(0);
}

/// Counts an open stream until dropped.
pub(crate) struct StreamCount {
    api: &'static str,
}

impl StreamCount {
    /// Counts a newly opened stream of this API.
    pub(crate) fn new(api: &'static str) -> Self {
        gauge!(STREAMS, "api" => api).increment(1.0);
        Self { api }
    }
}

impl Drop for StreamCount {
    fn drop(&mut self) {
        gauge!(STREAMS, "api" => self.api).decrement(1.0);
    }
}

/// Sets the memory held by requests and the total budget.
pub(crate) fn set_memory(used_bytes: usize, budget_bytes: usize) {
    let kibibytes = |bytes: usize| f64::from(u32::try_from(bytes >> 10).unwrap_or(u32::MAX));
    gauge!(MEMORY).set(kibibytes(used_bytes) * 1024.0);
    gauge!(MEMORY_RATIO).set(kibibytes(used_bytes) / kibibytes(budget_bytes));
}

/// Counts a request that was rejected as a whole.
pub(crate) fn count_refusal(error: &'static str) {
    counter!(REFUSED, "error" => error).increment(1);
}

/// Counts a Kafka connection that did not end normally.
pub(crate) fn count_kafka_closed(reason: &'static str) {
    counter!(KAFKA_CLOSED, "reason" => reason).increment(1);
}

/// Counts a batch whose header was corrected.
pub(crate) fn count_kafka_repaired() {
    counter!(KAFKA_REPAIRED).increment(1);
}

/// Counts a request whose frame is longer than its fields.
pub(crate) fn count_kafka_trailing_bytes() {
    counter!(KAFKA_TRAILING).increment(1);
}
