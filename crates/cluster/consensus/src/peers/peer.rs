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
    /// Number of open streams that the peer initiated to this node.
    pub(super) incoming: usize,
    pub(super) last_heard: Option<Duration>,
    /// Since when the peer has been sending messages while this node has no connection to it.
    pub(super) one_way_since: Option<Duration>,
    /// The identity of the process that was last accepted.
    identity: Option<PeerIdentity>,
    /// The nodes that the peer reports as unreachable.
    pub(super) lost: BTreeSet<NodeId>,
    /// The nodes from which the peer reports recent messages.
    pub(super) heard: BTreeSet<NodeId>,
    pub(super) is_short_of_disk: bool,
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
    may_hang: bool,
}

/// A rejected second process.
struct Duplicate {
    start: StartId,
    at: Duration,
    which: Rejection,
    /// Whether the process was seen more than once. A single hello may be a late message from a
    /// process that has exited.
    is_there: bool,
}

impl Peer {
    pub(super) fn new(node: NodeId) -> Self {
        Self::with_metrics(node, PeerMetrics::new(node), false)
    }

    /// Creates a peer that does not, or not yet, belong to the cluster. It has no metrics.
    pub(super) fn guest(node: NodeId) -> Self {
        Self::with_metrics(node, PeerMetrics::none(), true)
    }

    fn with_metrics(node: NodeId, metrics: PeerMetrics, is_guest: bool) -> Self {
        Self {
            node,
            link: RwLock::new(None),
            health: Mutex::default(),
            wake: Notify::new(),
            metrics,
            is_guest,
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
        let old = {
            let mut held = self.link.write();
            std::mem::replace(&mut *held, link)
        };
        if let Some(old) = old {
            old.close();
        }
    }

    pub(super) fn was_heard(&self) -> bool {
        self.health().last_heard.is_some()
    }

    /// Records a message from the peer's process that `start` identifies. Returns false if that
    /// process has been replaced by another process of the peer. A replaced process may resume
    /// after a long suspension, and its messages must then be ignored.
    pub(crate) fn heard(&self, start: StartId, at: Duration) -> bool {
        let is_one_way = self.link().is_none();
        let mut health = self.health();
        let present = health.identity.as_ref().map(|identity| identity.starts.current());
        if present.is_some_and(|present| present != start) {
            return false;
        }

        health.last_heard = Some(at);
        health.one_way_since = is_one_way.then_some(health.one_way_since.unwrap_or(at));
        true
    }

    /// Records that the peer's identity was accepted.
    pub(crate) fn record_identity(&self, identity: &PeerIdentity, at: Duration) {
        let mut health = self.health();
        let start = |identity: &PeerIdentity| identity.starts.current();
        if health.identity.as_ref().map(start) != Some(start(identity)) {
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

    /// Records why there is no connection.
    pub(crate) fn set_unreachable(&self, why: String, may_hang: bool) {
        let mut health = self.health();
        health.unreachable = Some(why);
        health.may_hang = may_hang;
    }

    /// Records a broken connection. Whether the process has exited is unknown until the next
    /// attempt finishes.
    pub(crate) fn broke(&self) {
        self.health().may_hang = true;
    }

    /// Records a response from the peer's address. Even a rejection shows that the process there is
    /// not suspended.
    pub(crate) fn answered(&self) {
        self.health().may_hang = false;
    }

    /// Whether the peer's known process may still exist, even if it is unresponsive. Called when a
    /// new process of the peer advertises `address`. If that is the known process's address too, an
    /// unresponsive process there is assumed to be the new process, which is still starting.
    pub(super) fn may_be_there(&self, address: &str) -> bool {
        let is_connected = self.link().is_some();
        let health = self.health();
        let has_moved = health.identity.as_ref().is_some_and(|last| last.address != address);
        is_connected || health.incoming > 0 || (health.may_hang && has_moved)
    }

    /// Records a successful connection to this address.
    pub(crate) fn reached(&self, address: String) {
        let mut health = self.health();
        health.unreachable = None;
        health.may_hang = false;
        health.address = Some(address);
    }

    /// The address at which the peer last responded.
    pub(crate) fn answering_address(&self) -> Option<String> {
        self.health().address.clone()
    }

    /// The IP address of the peer's open connection to this node, with the port that it advertises.
    pub(crate) fn source(&self) -> Option<SocketAddr> {
        let health = self.health();
        health.source.filter(|_| health.incoming > 0)
    }

    pub(crate) fn set_source(&self, source: Option<SocketAddr>) {
        self.health().source = source;
    }

    /// Records that a second process of the peer was rejected.
    pub(crate) fn note_duplicate(&self, start: StartId, which: Rejection, at: Duration) {
        let mut health = self.health();
        let is_there = health.duplicate.as_ref().is_some_and(|last| last.start == start);
        health.duplicate = Some(Duplicate { start, at, which, is_there });
    }

    /// Returns whether the reason differs from the previous one.
    pub(crate) fn set_rejected_by(&self, why: Option<Rejection>) -> bool {
        let mut health = self.health();
        std::mem::replace(&mut health.rejected_by, why) != health.rejected_by
    }

    pub(crate) fn set_rejected(&self, why: Option<Rejection>) {
        self.health().rejected = why;
    }

    pub(crate) fn opened(&self) {
        self.health().incoming += 1;
        self.wake.notify_one();
    }

    pub(crate) fn closed(&self) {
        let mut health = self.health();
        health.incoming -= 1;
        if health.incoming == 0 {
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
        let is_news =
            |it: &&Duplicate| it.is_there && now.saturating_sub(it.at) <= DUPLICATE_REPORT_WINDOW;
        let duplicate = health.duplicate.as_ref().filter(is_news);
        PeerStatus {
            node: self.node,
            is_connected: self.link().is_some(),
            last_heard: health.last_heard,
            incarnation: health.identity.as_ref().map(|identity| identity.incarnation),
            rejected_by: health.rejected_by.clone(),
            rejected: health.rejected.clone(),
            unreachable: health.unreachable.clone(),
            duplicate: duplicate.map(|it| it.which.clone()),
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
            peer.note_duplicate(start, rejection.clone(), Duration::from_secs(at));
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
