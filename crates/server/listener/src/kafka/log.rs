//! Log lines about Kafka clients. They are limited, so that a client cannot flood the log.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_kafka_wire::api::ApiVersionsRequest;

use super::closed::Closed;

/// Maximum number of closed connections that are logged per second. The metric counts all of them.
const CLOSED_PER_SECOND_MAX: u32 = 20;
/// Maximum number of different client libraries that are logged.
const SOFTWARE_MAX: usize = 100;

/// The state that limits the log lines of one port.
#[derive(Debug, Default)]
pub(super) struct ClientLog {
    /// The current second on the monotonic clock, and the connections closed in it.
    closed: Mutex<(u64, u32)>,
    software: Mutex<BTreeSet<String>>,
}

impl ClientLog {
    /// Logs why the node closed a connection.
    pub(super) fn closed(&self, peer: SocketAddr, error: &Closed, now: Duration) {
        if matches!(error, Closed::Idle(_)) {
            tracing::debug!(%peer, %error, "closed a Kafka connection");
        } else if self.may_log_closed(now) {
            tracing::warn!(%peer, %error, "closed a Kafka connection");
        }
    }

    fn may_log_closed(&self, now: Duration) -> bool {
        let mut closed = self.closed.lock();
        let earlier = if closed.0 == now.as_secs() { closed.1 } else { 0 };
        *closed = (now.as_secs(), earlier.saturating_add(1));
        earlier < CLOSED_PER_SECOND_MAX
    }

    /// Logs a client library the first time that it connects (KIP-511).
    pub(super) fn software(&self, peer: SocketAddr, request: &ApiVersionsRequest) {
        let name = &request.client_software_name;
        let version = &request.client_software_version;
        if name.is_empty() {
            return;
        }

        let software = format!("{name:.64} {version:.64}");
        let mut seen = self.software.lock();
        if seen.len() < SOFTWARE_MAX && seen.insert(software.clone()) {
            tracing::info!(%peer, ?software, "first connection from this Kafka client library");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closed_connections_are_logged_up_to_a_limit_in_each_second() {
        let log = ClientLog::default();
        for second in [5, 6] {
            let logged = (0..100).filter(|_| log.may_log_closed(Duration::from_secs(second)));
            assert_eq!(logged.count(), CLOSED_PER_SECOND_MAX as usize);
        }
    }
}
