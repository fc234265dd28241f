//! All metrics of this crate.

use metrics::{Counter, Gauge, counter, gauge};

use crate::admission::Counts;
use crate::connection_state::Reason;

const CONNECTIONS: &str = "quipu_connections";
const LIMIT: &str = "quipu_connections_limit";
const REFUSED: &str = "quipu_connections_refused_total";
const HELD: &str = "quipu_connections_held_bytes";
const HANDSHAKES_FAILED: &str = "quipu_tls_handshake_failures_total";
const PORTS: [&str; 3] = ["client", "peer", "metrics"];

/// Registers descriptions; call once after the recorder is installed.
pub fn describe() {
    use metrics::{Unit, describe_counter, describe_gauge};
    describe_gauge!(
        CONNECTIONS,
        Unit::Count,
        "Connections, by listener (client, peer, metrics, kafka, kafka-external, schema-registry, \
         http) and state: open, or new until the first valid request."
    );
    describe_gauge!(LIMIT, Unit::Count, "Maximum number of connections of a listener.");
    describe_counter!(
        REFUSED,
        Unit::Count,
        "Connections closed by the node, by listener and reason: no-request (no request within 10 \
         s), gave-way (no request while other connections waited), port-full, address-full, \
         not-taken (the client read nothing of a response for 30 s)."
    );
    describe_gauge!(
        HELD,
        Unit::Bytes,
        "Memory held by connections, by listener and kind: unfinished (requests that are \
         incomplete or waiting for memory), untaken (responses not yet written). Sampled every 10 \
         s."
    );
    describe_counter!(
        HANDSHAKES_FAILED,
        Unit::Count,
        "Incoming connections whose TLS handshake failed, or that did not match the port's TLS \
         setting, by listener. The log has the reasons."
    );

    // Export every series from the start. A port sets its real limit when it opens.
    for port in PORTS {
        PortMetrics::new(port, 0);
    }
}

/// The metrics of one port.
pub(crate) struct PortMetrics {
    name: &'static str,
    open: Gauge,
    new: Gauge,
    unfinished_bytes: Gauge,
    unread_bytes: Gauge,
}

impl PortMetrics {
    pub(crate) fn new(name: &'static str, limit: usize) -> Self {
        gauge!(LIMIT, "listener" => name).set(to_f64(limit));
        counter!(HANDSHAKES_FAILED, "listener" => name).increment(0);
        for reason in Reason::REFUSALS {
            refused_counter(name, reason).increment(0);
        }

        let metrics = Self {
            name,
            open: gauge!(CONNECTIONS, "listener" => name, "state" => "open"),
            new: gauge!(CONNECTIONS, "listener" => name, "state" => "new"),
            unfinished_bytes: gauge!(HELD, "listener" => name, "kind" => "unfinished"),
            unread_bytes: gauge!(HELD, "listener" => name, "kind" => "untaken"),
        };
        metrics.set_held_bytes(0, 0);
        metrics.set_counts(Counts::default());
        metrics
    }

    pub(crate) const fn name(&self) -> &'static str {
        self.name
    }

    pub(crate) fn set_counts(&self, counts: Counts) {
        self.open.set(to_f64(counts.open));
        self.new.set(to_f64(counts.waiting + counts.opening));
    }

    pub(crate) fn set_held_bytes(&self, unfinished_bytes: usize, unread_bytes: usize) {
        // Convert whole KiB, because `to_f64` saturates at 2^32.
        let rounded = |bytes: usize| to_f64(bytes / 1024) * 1024.0;
        self.unfinished_bytes.set(rounded(unfinished_bytes));
        self.unread_bytes.set(rounded(unread_bytes));
    }

    pub(crate) fn record_handshake_failure(&self) {
        counter!(HANDSHAKES_FAILED, "listener" => self.name).increment(1);
    }

    pub(crate) fn record_closed(&self, reason: Reason, count: usize) {
        if count > 0 {
            refused_counter(self.name, reason).increment(u64::try_from(count).unwrap_or(u64::MAX));
        }
    }
}

fn refused_counter(name: &'static str, reason: Reason) -> Counter {
    counter!(REFUSED, "listener" => name, "reason" => reason.name())
}

fn to_f64(count: usize) -> f64 {
    f64::from(u32::try_from(count).unwrap_or(u32::MAX))
}
