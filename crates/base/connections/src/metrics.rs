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

    for port in PORTS {
        PortMetrics::new(port, 0);
    }
}

/// The metrics of one port.
pub(crate) struct PortMetrics {
    name: &'static str,
    open: Gauge,
    new: Gauge,
    unfinished: Gauge,
    unread: Gauge,
}

impl PortMetrics {
    pub(crate) fn new(name: &'static str, limit: usize) -> Self {
        gauge!(LIMIT, "listener" => name).set(number(limit));
        counter!(HANDSHAKES_FAILED, "listener" => name).increment(0);
        for reason in Reason::REFUSALS {
            refused(name, reason).increment(0);
        }

        let metrics = Self {
            name,
            open: gauge!(CONNECTIONS, "listener" => name, "state" => "open"),
            new: gauge!(CONNECTIONS, "listener" => name, "state" => "new"),
            unfinished: gauge!(HELD, "listener" => name, "kind" => "unfinished"),
            unread: gauge!(HELD, "listener" => name, "kind" => "untaken"),
        };
        metrics.held(0, 0);
        metrics.show(Counts::default());
        metrics
    }

    pub(crate) const fn name(&self) -> &'static str {
        self.name
    }

    pub(crate) fn show(&self, counts: Counts) {
        self.open.set(number(counts.open));
        self.new.set(number(counts.waiting + counts.opening));
    }

    pub(crate) fn held(&self, unfinished: usize, unread: usize) {
        let bytes = |bytes: usize| number(bytes >> 10) * 1024.0;
        self.unfinished.set(bytes(unfinished));
        self.unread.set(bytes(unread));
    }

    pub(crate) fn handshake_failed(&self) {
        counter!(HANDSHAKES_FAILED, "listener" => self.name).increment(1);
    }

    pub(crate) fn closed(&self, reason: Reason, count: usize) {
        if count > 0 {
            refused(self.name, reason).increment(u64::try_from(count).unwrap_or(u64::MAX));
        }
    }
}

fn refused(name: &'static str, reason: Reason) -> Counter {
    counter!(REFUSED, "listener" => name, "reason" => reason.name())
}

fn number(count: usize) -> f64 {
    f64::from(u32::try_from(count).unwrap_or(u32::MAX))
}
