//! What the broker knows about the node's TLS ports.

use std::sync::Arc;

use quipu_tls::{PortTls, RejectedCertificate};
use quipu_types::health::Problem;

use crate::Broker;

impl Broker {
    /// Sets the node's TLS ports with their names, once. The certificates that they reject are
    /// recorded as failed logins, because their connections end before they reach the
    /// [`Gate`](crate::Gate).
    pub fn set_tls_ports(&self, ports: Vec<(&'static str, Arc<PortTls>)>) {
        let ports = self.inner.tls_ports.get_or_init(|| ports);
        let Some(recorder) = self.audit().recorder() else { return };
        for (_, port) in ports {
            // The broker owns the port, so a strong reference would form a cycle.
            let recorder = Arc::downgrade(recorder);
            port.on_rejection(move |from, RejectedCertificate { reason, identity }| {
                if let Some(recorder) = recorder.upgrade() {
                    let why = format!("{reason}: {identity}");
                    recorder.add_failed_login(None, "certificate", Some(from), None, why);
                }
            });
        }
    }

    /// The number of certificates in the node's revocation lists, if it uses TLS.
    pub(crate) fn revoked_certificates(&self) -> Option<u64> {
        self.inner.tls_ports.get()?.iter().map(|(_, port)| port.revoked_count() as u64).max()
    }

    /// The ports that accept no connection because a certificate has expired.
    /// Readiness ignores them: open connections still work, and a restart would fail.
    pub(crate) fn expired_certificates(&self) -> Vec<Problem> {
        let Some(ports) = self.inner.tls_ports.get() else { return Vec::new() };
        let mut problems = Vec::new();
        for (name, port) in ports {
            let not_after = port.not_after();
            if not_after.as_millisecond() < self.clock().cluster_ms() {
                problems.push(Problem::CertificateExpired {
                    port: (*name).to_owned(),
                    not_after: not_after.to_string(),
                });
            }
        }
        problems
    }
}
