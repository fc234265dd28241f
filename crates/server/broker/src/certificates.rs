//! What the broker knows about the node's TLS ports.

use std::sync::Arc;

use quipu_tls::{PortTls, RejectedCertificate};

use crate::Broker;

impl Broker {
    /// Sets the node's TLS ports, once. The certificates that they reject are recorded as failed
    /// logins, because their connections end before they reach the [`Gate`](crate::Gate).
    pub fn set_tls_ports(&self, ports: Vec<Arc<PortTls>>) {
        for port in self.inner.tls_ports.get_or_init(|| ports) {
            // The broker owns the port, so a strong reference would form a cycle.
            let Some(recorder) = self.audit().map(Arc::downgrade) else { return };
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
        self.inner.tls_ports.get()?.iter().map(|port| port.revoked_count() as u64).max()
    }

    pub(crate) fn has_expired_certificate(&self) -> bool {
        let mut ports = self.inner.tls_ports.get().into_iter().flatten();
        ports.any(|port| port.not_after().as_millisecond() < self.clock().cluster_ms())
    }
}
