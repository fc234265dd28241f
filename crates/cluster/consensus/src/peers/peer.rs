//! The state of one peer: the connection to it and its liveness.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard, RwLock};
use quipu_types::{Incarnation, NodeId, StartId};
use tokio::sync::Notify;

use crate::identity::PeerIdentity;
use crate::link::Link;
use crate::metrics::PeerMetrics;
use crate::rejection::Rejection;

/// The status of a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    pub node: NodeId,
    /// Whether this node has a connection to the peer.
    pub is_connected: bool,
    /// When a message was last received from the peer, on this node's monotonic clock. `None` if no
    /// message has been received.
    pub last_heard: Option<Duration>,
    /// The incarnation of the peer that was last seen.
    pub incarnation: Option<Incarnation>,
    /// The peer's reason for rejecting this node, or `None` if the peer does not currently reject
    /// it.
    pub rejected_by: Option<Rejection>,
    /// This node's reason for rejecting the peer, or `None` if this node does not currently reject
    /// it.
    pub rejected: Option<Rejection>,
    /// Why there is no connection to the peer, including the addresses that were tried. `None`
    /// while connected, and before the first attempt has finished.
    pub unreachable: Option<String>,
    /// Describes a second process with the peer's node id, if such a process was rejected within
    /// the last minute.
    pub duplicate: Option<Rejection>,
}

impl PeerStatus {
    /// Whether a connection attempt has produced a result, successful or not.
    #[must_use]
    pub const fn is_tried(&self) -> bool {
        self.is_connected
            || self.unreachable.is_some()
            || self.rejected_by.is_some()
            || self.rejected.is_some()
    }

    /// Whether the peer rejects this node because it was removed from the cluster.
    #[must_use]
    pub fn reports_removal(&self) -> bool {
        self.rejected_by.as_ref().is_some_and(Rejection::is_removal)
    }
}

/// A message came from a process of the peer that another process has replaced.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplacedProcess;

/// How long a rejected second process is reported.
const DUPLICATE_REPORT_WINDOW: Duration = Duration::from_secs(60);

/// One other node.
pub(crate) struct Peer {
    node: NodeId,
    link: RwLock<Option<Arc<Link>>>,
    health: Mutex<Health>,
    /// Notified when the peer should be dialed immediately.
    wake: Notify,
    metrics: PeerMetrics,
    is_guest: bool,
}

#[derive(Default)]
pub(super) struct Health {
    /// When this node began to dial the peer.
    pub(super) dialed_since: Duration,
    /// Number of open streams that the peer initiated to this node.
    pub(super) incoming_streams: usize,
    pub(super) last_heard: Option<Duration>,
    /// Since when the peer has been sending messages while this node has no connection to it.
    pub(super) one_way_since: Option<Duration>,
    /// The identity of the process that was last accepted.
    identity: Option<PeerIdentity>,
    /// The nodes that the peer reports as unreachable.
    pub(super) lost: BTreeSet<NodeId>,
    /// The nodes from which the peer reports recent messages.
    pub(super) heard: BTreeSet<NodeId>,
    pub(super) is_unfit_to_lead: bool,
    pub(super) is_backlogged: bool,
    rejected_by: Option<Rejection>,
    rejected: Option<Rejection>,
    unreachable: Option<String>,
    duplicate: Option<Duplicate>,
    /// The address at which the peer last responded.
    address: Option<String>,
    source: Option<SocketAddr>,
    /// Whether the peer's process may be suspended rather than dead. This is true from the moment
    /// the connection breaks until an attempt to reconnect finishes. It is also true while the
    /// peer's address accepts connections without responding.
    may_be_suspended: bool,
}

/// A rejected second process.
struct Duplicate {
    start: StartId,
    at: Duration,
    rejection: Rejection,
    /// Whether the process was seen more than once. A single hello may be a late message from a
    /// process that has exited.
    is_confirmed: bool,
}

impl Peer {
    pub(super) fn new(node: NodeId) -> Self {
        Self { metrics: PeerMetrics::new(node), is_guest: false, ..Self::guest(node) }
    }

    /// Creates a peer that does not, or not yet, belong to the cluster. It has no metrics.
    pub(super) fn guest(node: NodeId) -> Self {
        Self {
            node,
            link: RwLock::new(None),
            health: Mutex::default(),
            wake: Notify::new(),
            metrics: PeerMetrics::none(),
            is_guest: true,
        }
    }

    /// Whether this peer did not belong to the cluster when it connected. The state of such a guest
    /// is discarded when its stream ends.
    pub(crate) const fn is_guest(&self) -> bool {
        self.is_guest
    }

    pub(crate) const fn node(&self) -> NodeId {
        self.node
    }

    pub(crate) const fn metrics(&self) -> &PeerMetrics {
        &self.metrics
    }

    pub(super) fn health(&self) -> MutexGuard<'_, Health> {
        self.health.lock()
    }

    /// The connection to the peer, if it is open.
    pub(crate) fn link(&self) -> Option<Arc<Link>> {
        self.link.read().clone()
    }

    pub(crate) fn set_link(&self, link: Option<Arc<Link>>) {
        self.metrics.connected.set(if link.is_some() { 1.0 } else { 0.0 });
        let old_link = std::mem::replace(&mut *self.link.write(), link);
        if let Some(old_link) = old_link {
            old_link.close();
        }
    }

    pub(super) fn was_heard(&self) -> bool {
        self.health().last_heard.is_some()
    }

    /// Records a message from the peer's process that `start` identifies. Fails if that
    /// process has been replaced by another process of the peer. A replaced process may resume
    /// after a long suspension, and its messages must then be ignored.
    pub(crate) fn record_message(
        &self,
        start: StartId,
        at: Duration,
    ) -> Result<(), ReplacedProcess> {
        let is_one_way = self.link().is_none();
        let mut health = self.health();
        if let Some(identity) = &health.identity
            && identity.starts.current() != start
        {
            return Err(ReplacedProcess);
        }

        health.last_heard = Some(at);
        if !is_one_way {
            health.one_way_since = None;
        } else if health.one_way_since.is_none() {
            health.one_way_since = Some(at);
        }
        Ok(())
    }

    /// Records that the peer's identity was accepted.
    pub(crate) fn record_identity(&self, identity: &PeerIdentity, at: Duration) {
        let mut health = self.health();
        let previous_start = health.identity.as_ref().map(|previous| previous.starts.current());
        if previous_start != Some(identity.starts.current()) {
            // Clear the report of a duplicate. If the node restarted quickly, its new process was
            // rejected as a duplicate while the connection of the old one was still closing.
            health.duplicate = None;
        }

        health.identity = Some(identity.clone());
        health.last_heard = Some(at);
        health.rejected = None;
    }

    /// The identity of the process that was last accepted.
    pub(crate) fn identity(&self) -> Option<PeerIdentity> {
        self.health().identity.clone()
    }

    /// Records that none of the peer's addresses reaches it.
    pub(crate) fn record_absent(&self, why: String) {
        let mut health = self.health();
        health.unreachable = Some(why);
        health.may_be_suspended = false;
    }

    /// Records that an address of the peer accepts connections but does not respond.
    pub(crate) fn record_silent(&self, why: String) {
        let mut health = self.health();
        health.unreachable = Some(why);
        health.may_be_suspended = true;
    }

    /// Records a broken connection. Whether the process has exited is unknown until the next
    /// attempt finishes.
    pub(crate) fn record_broken_connection(&self) {
        self.health().may_be_suspended = true;
    }

    /// Records a response from the peer's address. Even a rejection shows that the process there is
    /// not suspended.
    pub(crate) fn record_response(&self) {
        self.health().may_be_suspended = false;
    }

    /// Whether the peer's known process may still exist, even if it is unresponsive. Called when a
    /// new process of the peer advertises `address`. If that is the known process's address too, an
    /// unresponsive process there is assumed to be the new process, which is still starting.
    pub(super) fn may_still_run(&self, address: &str) -> bool {
        let is_connected = self.link().is_some();
        let health = self.health();
        let has_moved = health.identity.as_ref().is_some_and(|last| last.address != address);
        is_connected || health.incoming_streams > 0 || (health.may_be_suspended && has_moved)
    }

    /// Records a successful connection to this address.
    pub(crate) fn record_connection(&self, address: String) {
        let mut health = self.health();
        health.unreachable = None;
        health.may_be_suspended = false;
        health.address = Some(address);
    }

    /// The address at which the peer last responded.
    pub(crate) fn last_working_address(&self) -> Option<String> {
        self.health().address.clone()
    }

    /// The IP address of the peer's open connection to this node, with the port that it advertises.
    pub(crate) fn source(&self) -> Option<SocketAddr> {
        let health = self.health();
        if health.incoming_streams > 0 { health.source } else { None }
    }

    pub(crate) fn set_source(&self, source: Option<SocketAddr>) {
        self.health().source = source;
    }

    /// Records that a second process of the peer was rejected.
    pub(crate) fn record_duplicate(&self, start: StartId, rejection: Rejection, at: Duration) {
        let mut health = self.health();
        let is_confirmed = health.duplicate.as_ref().is_some_and(|last| last.start == start);
        health.duplicate = Some(Duplicate { start, at, rejection, is_confirmed });
    }

    /// Returns whether the reason differs from the previous one.
    pub(crate) fn set_rejected_by(&self, why: Option<Rejection>) -> bool {
        let mut health = self.health();
        let is_changed = health.rejected_by != why;
        health.rejected_by = why;
        is_changed
    }

    pub(crate) fn set_rejected(&self, why: Option<Rejection>) {
        self.health().rejected = why;
    }

    pub(crate) fn add_incoming_stream(&self) {
        self.health().incoming_streams += 1;
        self.wake.notify_one();
    }

    pub(crate) fn remove_incoming_stream(&self) {
        let mut health = self.health();
        health.incoming_streams -= 1;
        if health.incoming_streams == 0 {
            health.lost.clear();
            health.heard.clear();
            health.one_way_since = None;
        }
    }

    /// Waits for a signal to dial before the backoff has elapsed.
    pub(crate) async fn woken(&self) {
        self.wake.notified().await;
    }

    pub(super) fn status(&self, now: Duration) -> PeerStatus {
        let health = self.health();
        let duplicate = health.duplicate.as_ref().filter(|duplicate| {
            duplicate.is_confirmed && now.saturating_sub(duplicate.at) <= DUPLICATE_REPORT_WINDOW
        });
        PeerStatus {
            node: self.node,
            is_connected: self.link().is_some(),
            last_heard: health.last_heard,
            incarnation: health.identity.as_ref().map(|identity| identity.incarnation),
            rejected_by: health.rejected_by.clone(),
            rejected: health.rejected.clone(),
            unreachable: health.unreachable.clone(),
            duplicate: duplicate.map(|duplicate| duplicate.rejection.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_that_a_dead_process_left_is_no_second_process() {
        let peer = Peer::new(NodeId::new(2));
        let rejection = Rejection::Unknown { message: "another process".to_owned() };
        let told = |at| peer.status(Duration::from_secs(at)).duplicate;
        let turned_away = |start, at| {
            let start = StartId::from_bytes([start; 16]);
            peer.record_duplicate(start, rejection.clone(), Duration::from_secs(at));
        };
        turned_away(1, 10);
        assert_eq!(told(10), None);
        turned_away(3, 11);
        assert_eq!(told(11), None);
        turned_away(3, 12);
        assert_eq!(told(72), Some(rejection));
        assert_eq!(told(73), None);
    }
}
