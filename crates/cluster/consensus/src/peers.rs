//! The table of peers: their connections, their liveness and the shards that they lead.
//!
//! Each of two nodes opens its own connection to the other, and a firewall may block only one of the
//! two. What a peer can be used for depends on which of them work:
//!
//! | connection | predicate | the peer can |
//! |---|---|---|
//! | any, also to another peer | [`Peers::is_up`] | be named to clients as a leader |
//! | either | [`Peers::is_heard`] | lead a replica of this node |
//! | from this node | [`Peers::is_alive`] | receive entries and calls |
//! | both | [`Peers::is_mutual`] | take over a leadership |
//!
//! A peer that was heard and is not alive is *lost*, and its leaderships are taken from it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use parking_lot::{Mutex, MutexGuard, RwLock};
use quipu_runtime::{Clock, OnExit, TaskGroup};
use quipu_types::{ClusterId, LogIndex, NodeId, ReplicaId, ShardId, Term};
use tokio::sync::Notify;
use tonic::codegen::http::HeaderMap;
use tonic::metadata::MetadataValue;

use crate::config::Config;
use crate::dial;
use crate::disk_space::{DiskSpace, DiskState};
use crate::flushes::Flushes;
use crate::identity::{
    AddressBook, Hello, HelloPolicy, MembersOnly, PeerIdentity, check_hello, duplicate,
};
use crate::metrics::TrafficMetrics;
use crate::peer_channel::{Connector, PeerChannel, Tcp};
use crate::rejection::Rejection;
use crate::status::LeaderHint;
use crate::throttle::TransferThrottle;

mod peer;
mod reports;
#[cfg(test)]
mod tests;

pub use peer::PeerStatus;
pub(crate) use peer::{Peer, ReplacedProcess};

/// The request header that carries the caller's cluster id.
const CLUSTER_HEADER: &str = "quipu-cluster-bin";

/// All peers of a node, and its own identity.
pub(crate) struct Peers {
    config: Config,
    identity: ArcSwap<PeerIdentity>,
    policy: RwLock<Arc<dyn HelloPolicy>>,
    connector: RwLock<Arc<dyn Connector>>,
    addresses: Arc<dyn AddressBook>,
    clock: Clock,
    tasks: TaskGroup,
    known: RwLock<BTreeMap<NodeId, Arc<Peer>>>,
    hints: Mutex<BTreeMap<ShardId, LeaderHint>>,
    /// The followers that lag, by the node that reported them in its last heartbeat.
    lagging: Mutex<BTreeMap<NodeId, Vec<(ShardId, NodeId)>>>,
    /// Notified when a peer connects, disconnects or reports a change.
    changed: Notify,
    /// Notified when a heartbeat should be sent early.
    beat: Notify,
    traffic: TrafficMetrics,
    /// The rate limiter for snapshots and for log replication to learners.
    pub(crate) throttle: TransferThrottle,
    /// Shards in which another voter has a longer log than this node's replica, with the term of
    /// the campaign in which that voter reported it.
    longer_logs: Mutex<BTreeMap<ShardId, Term>>,
    /// The replicas that are learners, each with its shard.
    learners: Mutex<BTreeSet<(ShardId, ReplicaId)>>,
    /// The index up to which each shard has last requested a purge.
    purges: Mutex<BTreeMap<ShardId, LogIndex>>,
    disk: Arc<DiskSpace>,
    flushes: Flushes,
    is_stopping: AtomicBool,
}

impl Peers {
    pub(crate) fn new(
        config: Config,
        identity: PeerIdentity,
        addresses: Arc<dyn AddressBook>,
        clock: Clock,
        tasks: TaskGroup,
    ) -> Arc<Self> {
        let throttle = TransferThrottle::new(config.catch_up_rate);
        Arc::new(Self {
            config,
            identity: ArcSwap::from_pointee(identity),
            policy: RwLock::new(Arc::new(MembersOnly)),
            connector: RwLock::new(Arc::new(Tcp)),
            addresses,
            clock,
            tasks,
            known: RwLock::default(),
            hints: Mutex::default(),
            lagging: Mutex::default(),
            changed: Notify::new(),
            beat: Notify::new(),
            traffic: TrafficMetrics::new(),
            throttle,
            longer_logs: Mutex::default(),
            learners: Mutex::default(),
            purges: Mutex::default(),
            disk: Arc::default(),
            flushes: Flushes::default(),
            is_stopping: AtomicBool::new(false),
        })
    }

    pub(crate) const fn config(&self) -> &Config {
        &self.config
    }

    /// Sets the learners of a shard. Replication to learners is throttled in favor of client
    /// appends.
    pub(crate) fn set_learners(&self, shard: ShardId, replicas: impl Iterator<Item = ReplicaId>) {
        let mut learners = self.learners();
        learners.retain(|(learner_shard, _)| *learner_shard != shard);
        learners.extend(replicas.map(|replica| (shard, replica)));
    }

    pub(crate) fn is_learner(&self, shard: ShardId, replica: ReplicaId) -> bool {
        self.learners().contains(&(shard, replica))
    }

    fn learners(&self) -> MutexGuard<'_, BTreeSet<(ShardId, ReplicaId)>> {
        self.learners.lock()
    }

    /// Records a requested purge. openraft postpones it while a session sends the affected entries.
    pub(crate) fn record_purge(&self, shard: ShardId, upto: LogIndex) {
        self.purges.lock().insert(shard, upto);
    }

    pub(crate) fn is_to_be_purged(&self, shard: ShardId, index: LogIndex) -> bool {
        self.purges.lock().get(&shard).is_some_and(|upto| index <= *upto)
    }

    /// The free space on this node's disk.
    pub(crate) const fn disk(&self) -> &Arc<DiskSpace> {
        &self.disk
    }

    pub(crate) const fn flushes(&self) -> &Flushes {
        &self.flushes
    }

    pub(crate) fn announce_stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        self.request_heartbeat();
    }

    pub(crate) fn has_announced_stop(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    /// Whether a node last reported that it is low on disk space, that its disk hangs, or that it
    /// is stopping.
    pub(crate) fn is_unfit_to_lead(&self, node: NodeId) -> bool {
        if node == self.node() {
            return self.disk.measured_state() != DiskState::Enough
                || self.flushes.is_stuck()
                || self.has_announced_stop();
        }
        self.peer(node).is_some_and(|peer| peer.health().is_unfit_to_lead)
    }

    pub(crate) fn is_backlogged(&self, node: NodeId) -> bool {
        self.peer(node).is_some_and(|peer| peer.health().is_backlogged)
    }

    pub(crate) const fn clock(&self) -> &Clock {
        &self.clock
    }

    pub(crate) const fn tasks(&self) -> &TaskGroup {
        &self.tasks
    }

    pub(crate) const fn traffic(&self) -> &TrafficMetrics {
        &self.traffic
    }

    pub(crate) fn identity(&self) -> Arc<PeerIdentity> {
        self.identity.load_full()
    }

    pub(crate) fn node(&self) -> NodeId {
        self.identity.load().node
    }

    pub(crate) fn adopt_cluster(&self, cluster: ClusterId) {
        self.identity.store(Arc::new(PeerIdentity { cluster, ..(*self.identity()).clone() }));
    }

    pub(crate) fn set_policy(&self, policy: Arc<dyn HelloPolicy>) {
        *self.policy.write() = policy;
    }

    pub(crate) fn set_connector(&self, connector: Arc<dyn Connector>) {
        *self.connector.write() = connector;
    }

    /// A new connection to the listener at `address`.
    pub(crate) fn connect(
        &self,
        node: NodeId,
        address: String,
    ) -> impl Future<Output = Result<PeerChannel, String>> + Send + use<> {
        let connector = self.connector.read();
        connector.connect(node, address, &self.config)
    }

    /// A node's addresses: first from the address book, then the address that it advertised.
    pub(crate) fn addresses(&self, peer: &Peer) -> Vec<String> {
        if self.addresses.is_removed(peer.node()) {
            return Vec::new();
        }

        let mut addresses = self.addresses.addresses(peer.node());
        if let Some(advertised) = peer.identity().map(|identity| identity.address)
            && !advertised.is_empty()
            && !addresses.contains(&advertised)
        {
            addresses.push(advertised);
        }
        addresses
    }

    /// The live node that replaces `node` at the same address.
    pub(crate) fn successor(&self, node: NodeId) -> Option<NodeId> {
        self.addresses.successor(node).filter(|successor| self.is_alive(*successor))
    }

    /// The address at which a node last responded.
    pub(crate) fn last_working_address(&self, node: NodeId) -> Option<String> {
        self.peer(node)?.last_working_address()
    }

    /// The hello (handshake message) that this node sends to `receiver`.
    pub(crate) fn hello(&self, receiver: NodeId) -> Hello {
        Hello { sender: (*self.identity()).clone(), receiver }
    }

    /// Builds a request to another node, with the cluster id in its headers. Without that header,
    /// the receiver would treat this node as an unknown caller and strictly limit the size of its
    /// first request.
    pub(crate) fn request<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        let cluster = MetadataValue::from_bytes(&self.identity.load().cluster.to_bytes());
        request.metadata_mut().insert_bin(CLUSTER_HEADER, cluster);
        request
    }

    /// Whether a call's headers carry this cluster's id; see [`Self::request`].
    pub(crate) fn is_of_this_cluster(&self, headers: &HeaderMap) -> bool {
        let cluster = MetadataValue::from_bytes(&self.identity.load().cluster.to_bytes());
        headers.get(CLUSTER_HEADER).is_some_and(|it| it.as_bytes() == cluster.as_encoded_bytes())
    }

    /// Validates a hello and records the result. A peer's response to this node's hello is
    /// validated in the same way, so that this node calls only peers that it would also accept
    /// calls from.
    pub(crate) fn check_hello(&self, hello: &Hello) -> Result<(), Rejection> {
        let policy = self.policy();
        let verdict = self
            .check_duplicate(&hello.sender, policy.as_ref())
            .and_then(|()| check_hello(&self.identity(), hello, policy.as_ref()));

        if let Err(rejection) = &verdict
            && *rejection != Rejection::SameProcess
            && self.node() != NodeId::UNASSIGNED
        {
            self.log_rejection(hello.sender.node, rejection);
        }

        if let Some(peer) = self.peer(hello.sender.node) {
            match &verdict {
                Err(duplicate @ Rejection::Duplicate(_)) => {
                    let start = hello.sender.starts.current();
                    peer.record_duplicate(start, duplicate.clone(), self.clock.monotonic());
                }
                Err(rejection) => peer.set_rejected(Some(rejection.clone())),
                Ok(()) => peer.set_rejected(None),
            }
        }
        verdict
    }

    /// Logs a rejection if its reason is new. A rejected peer retries every second.
    fn log_rejection(&self, node: NodeId, rejection: &Rejection) {
        let is_repeated = self.peer(node).is_some_and(|peer| {
            let status = peer.status(self.clock.monotonic());
            status.rejected.as_ref() == Some(rejection)
                || status.duplicate.as_ref() == Some(rejection)
        });
        if !is_repeated {
            tracing::warn!(%node, %rejection, "rejected a peer");
        }
    }

    pub(crate) fn policy(&self) -> Arc<dyn HelloPolicy> {
        Arc::clone(&self.policy.read())
    }

    /// Returns the peer for a node that opened a stream to this node. For a node outside the
    /// cluster, no state is kept after the stream ends, because any caller can invent node ids.
    pub(crate) fn member_or_guest(self: &Arc<Self>, node: NodeId) -> Option<Arc<Peer>> {
        if node != self.node() && self.peer(node).is_none() && !self.policy().is_known(node) {
            return Some(Arc::new(Peer::guest(node)));
        }
        self.keep_connected(node)
    }

    /// Rejects a second process of a node while the first process may still exist, even if it is
    /// only suspended. The second process runs on a copy of the data directory, so it lacks the
    /// votes and entries that the node acknowledged after the copy was made.
    ///
    /// The process that connected first is not always the original, for example if this node has
    /// just started. The sender replaces it if the sender is registered, or if neither is known to
    /// be registered and the first one runs on a copy of the sender's directory.
    fn check_duplicate(
        &self,
        sender: &PeerIdentity,
        policy: &dyn HelloPolicy,
    ) -> Result<(), Rejection> {
        let Some(peer) = self.peer(sender.node) else { return Ok(()) };
        let Some(running) = peer.identity() else { return Ok(()) };

        let is_other_process = running.directory == sender.directory
            && running.starts.current() != sender.starts.current();
        if !is_other_process || !peer.may_still_run(&sender.address) {
            return Ok(());
        }

        let is_original = policy.is_registered(sender)
            || (running.is_copy_of(sender) && !policy.is_registered(&running));
        if is_original { Ok(()) } else { Err(duplicate(&running, sender)) }
    }

    /// The peer for a node, if a connection to it is being maintained.
    pub(crate) fn peer(&self, node: NodeId) -> Option<Arc<Peer>> {
        self.known.read().get(&node).cloned()
    }

    /// Every peer, in order of node id.
    pub(crate) fn all(&self) -> Vec<Arc<Peer>> {
        self.known.read().values().cloned().collect()
    }

    /// Maintains a connection to a node from now on. Returns `None` for this node.
    pub(crate) fn keep_connected(self: &Arc<Self>, node: NodeId) -> Option<Arc<Peer>> {
        if node == self.node() {
            return None;
        }
        if let Some(peer) = self.peer(node) {
            return Some(peer);
        }

        let mut known = self.known.write();
        if let Some(peer) = known.get(&node) {
            return Some(Arc::clone(peer));
        }
        let peer = Arc::new(Peer::new(node));
        peer.health().dialed_since = self.clock.monotonic();
        known.insert(node, Arc::clone(&peer));
        drop(known);

        let dialer = dial::keep_connected(Arc::clone(self), Arc::clone(&peer));
        self.tasks.spawn(&format!("dial-{node}"), OnExit::StopNode, dialer);
        Some(peer)
    }

    /// Whether `node` is alive: it is this node, or this node has a connection to it and has
    /// recently received a message from it.
    pub(crate) fn is_alive(&self, node: NodeId) -> bool {
        node == self.node()
            || self
                .peer(node)
                .is_some_and(|peer| peer.link().is_some() && self.has_recent_message(&peer))
    }

    /// Whether `node` is this node, or has recently sent a message on either connection.
    pub(crate) fn is_heard(&self, node: NodeId) -> bool {
        node == self.node() || self.peer(node).is_some_and(|peer| self.has_recent_message(&peer))
    }

    /// Whether `node` is alive and also has its own connection to this node.
    pub(crate) fn is_mutual(&self, node: NodeId) -> bool {
        if node == self.node() {
            return true;
        }
        self.is_alive(node)
            && self.peer(node).is_some_and(|peer| peer.health().incoming_streams > 0)
    }

    /// Records that a voter refused to vote for this node's replica because the voter's log is more
    /// up to date.
    pub(crate) fn record_longer_log(&self, shard: ShardId, term: Term) {
        self.longer_logs.lock().insert(shard, term);
    }

    /// Whether this replica's campaign to replace the leader of term `lost` was refused by a voter
    /// with a longer log. Further campaigns would then fail too.
    pub(crate) fn has_seen_longer_log(&self, shard: ShardId, lost: Term) -> bool {
        let longer_logs = self.longer_logs.lock();
        longer_logs.get(&shard).is_some_and(|term| *term > lost)
    }

    /// Whether a previously heard node is now unreachable: both connections are broken, it is
    /// silent, or this node has been unable to connect to it for `silence_max`.
    pub(crate) fn is_lost(&self, node: NodeId) -> bool {
        self.peer(node).is_some_and(|peer| self.has_lost(&peer))
    }

    fn has_lost(&self, peer: &Peer) -> bool {
        let since = peer.health().one_way_since;
        let is_one_way = since.is_some_and(|since| {
            self.clock.monotonic().saturating_sub(since) > self.config.silence_max
        });
        peer.was_heard() && (is_one_way || !self.has_recent_message(peer))
    }

    /// Whether one of the two connections is open, and a message arrived within `silence_max`.
    fn has_recent_message(&self, peer: &Peer) -> bool {
        let now = self.clock.monotonic();
        let silence_max = self.config.silence_max;
        let is_connected = peer.link().is_some();
        let health = peer.health();
        (is_connected || health.incoming_streams > 0)
            && health.last_heard.is_some_and(|at| now.saturating_sub(at) <= silence_max)
    }

    /// The previously reachable nodes that are now unreachable.
    pub(crate) fn lost(&self) -> BTreeSet<NodeId> {
        self.all().iter().filter(|peer| self.has_lost(peer)).map(|peer| peer.node()).collect()
    }

    /// Signals that a connection was opened or closed.
    pub(crate) fn notify_change(&self) {
        self.changed.notify_one();
        self.beat.notify_one();
    }

    /// Waits for the next change among the peers. Only one task may wait.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Requests an immediate heartbeat.
    pub(crate) fn request_heartbeat(&self) {
        self.beat.notify_one();
    }

    /// Waits until an early heartbeat is requested. Only one task may wait.
    pub(crate) async fn heartbeat_requested(&self) {
        self.beat.notified().await;
    }

    pub(crate) fn statuses(&self) -> Vec<PeerStatus> {
        let now = self.clock.monotonic();
        self.all().iter().map(|peer| peer.status(now)).collect()
    }
}
