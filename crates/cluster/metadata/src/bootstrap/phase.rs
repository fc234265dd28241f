//! Reports what startup is waiting for, to the health check and the log.

use quipu_consensus::{Consensus, PeerStatus};

/// Reports the current startup phase whenever it changes.
pub(super) struct Phase<'a> {
    report: &'a (dyn Fn(&str) + Sync),
    reported: String,
}

impl<'a> Phase<'a> {
    pub(super) const fn new(report: &'a (dyn Fn(&str) + Sync)) -> Self {
        Self { report, reported: String::new() }
    }

    /// Enters `phase`, and reports it if it differs from the current one.
    pub(super) fn enter(&mut self, phase: String) {
        if phase != self.reported {
            (self.report)(&phase);
            self.reported = phase;
        }
    }

    /// Enters `phase`. The report also lists the nodes that are not connected.
    pub(super) fn wait_for_nodes(&mut self, phase: &str, consensus: &Consensus) {
        let missing: Vec<String> = consensus.peers().iter().filter_map(describe_missing).collect();
        if missing.is_empty() {
            self.enter(phase.to_owned());
        } else {
            self.enter(format!("{phase}; missing: {}", missing.join(", ")));
        }
    }
}

/// Describes a disconnected peer and why it is disconnected. Returns `None` if the peer is
/// connected, or if the first connection attempt has not finished.
fn describe_missing(peer: &PeerStatus) -> Option<String> {
    if peer.is_connected {
        return None;
    }
    let why = if let Some(why) = &peer.rejected_by {
        format!("rejects this node: {why}")
    } else if let Some(why) = &peer.rejected {
        format!("is rejected: {why}")
    } else {
        peer.unreachable.clone()?
    };
    Some(format!("node {} ({why})", peer.node))
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use quipu_types::NodeId;

    use super::*;

    #[test]
    fn a_missing_node_is_named_with_the_reason() {
        let mut peer = PeerStatus {
            node: NodeId::new(8),
            is_connected: false,
            last_heard: None,
            incarnation: None,
            rejected_by: None,
            rejected: None,
            unreachable: None,
            duplicate: None,
        };
        assert_eq!(describe_missing(&peer), None, "not tried yet");
        peer.unreachable = Some("connect to quipu-88:9292: name not found".to_owned());
        let reported = "node 8 (connect to quipu-88:9292: name not found)";
        assert_eq!(describe_missing(&peer).as_deref(), Some(reported));
        peer.is_connected = true;
        assert_eq!(describe_missing(&peer), None);
    }

    #[test]
    fn a_phase_is_reported_once() {
        let reported = Mutex::new(Vec::new());
        let report = |phase: &str| reported.lock().push(phase.to_owned());
        let mut phase = Phase::new(&report);
        ["a", "a", "b"].iter().for_each(|it| phase.enter((*it).to_owned()));
        assert_eq!(*reported.lock(), ["a", "b"]);
    }
}
