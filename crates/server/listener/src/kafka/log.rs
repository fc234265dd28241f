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
    closed: Mutex<ClosedInSecond>,
    software: Mutex<BTreeSet<String>>,
}

/// The connections that were closed in one second of the monotonic clock.
#[derive(Debug, Default)]
struct ClosedInSecond {
    second: u64,
    connections: u32,
}

impl ClientLog {
    /// Logs why the node closed a connection.
    pub(super) fn log_closed(&self, peer: SocketAddr, error: &Closed, now: Duration) {
        if matches!(error, Closed::Idle(_)) {
            tracing::debug!(%peer, %error, "closed a Kafka connection");
        } else if self.claim_warning(now) {
            tracing::warn!(%peer, %error, "closed a Kafka connection");
        }
    }

    /// Counts a closed connection. Returns whether its warning is within the limit of this second.
    fn claim_warning(&self, now: Duration) -> bool {
        let mut closed = self.closed.lock();
        if closed.second != now.as_secs() {
            *closed = ClosedInSecond { second: now.as_secs(), connections: 0 };
        }
        closed.connections = closed.connections.saturating_add(1);
        closed.connections <= CLOSED_PER_SECOND_MAX
    }

    /// Logs a client library the first time that it connects (KIP-511).
    pub(super) fn log_software(&self, peer: SocketAddr, request: &ApiVersionsRequest) {
        let name = &request.client_software_name;
        let version = &request.client_software_version;
        if name.is_empty() {
            return;
        }

        let software = format!("{name:.64} {version:.64}");
        let mut seen = self.software.lock();
        if seen.len() < SOFTWARE_MAX && !seen.contains(&software) {
            tracing::info!(%peer, ?software, "first connection from this Kafka client library");
            seen.insert(software);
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
            let logged = (0..100).filter(|_| log.claim_warning(Duration::from_secs(second)));
            assert_eq!(logged.count(), CLOSED_PER_SECOND_MAX as usize);
        }
    }
}
