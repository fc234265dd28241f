//! The in-memory network between the nodes, whose connections can be slow, stall or break.
//!
//! It carries the peer protocol's HTTP requests, so everything above HTTP/2 is the real code:
//! handshakes, links, frames, sessions and snapshots. As with TCP, data on one connection stays in
//! order, is delayed for as long as a network partition lasts, and is lost only if the connection
//! breaks.

mod call;
mod connection;
mod connector;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quipu_consensus::PeerService;
use quipu_runtime::{OnExit, Rng, TaskGroup};
use quipu_types::NodeId;
use tokio::sync::watch;

pub(super) use self::connector::SimConnector;

use self::connection::Connection;
use super::census::Event;
use super::life::Life;
use super::run_context::RunContext;
use crate::commands::one_in;

/// How long a silent connection survives: HTTP/2's ping interval plus the ping timeout.
const SILENCE_MAX: Duration = Duration::from_secs(4);
/// The extra delay of a retransmitted frame.
const SPIKE_MS: u64 = 900;

/// How fast the network is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NetworkLatency {
    /// Minimum delay between two nodes. Unit: microseconds.
    pub(crate) delay_us: u64,
    /// Maximum additional delay.
    pub(crate) jitter_us: u64,
    /// One frame in this many takes much longer; 0 for none.
    pub(crate) spike_one_in: u64,
}

/// The network. Clones share it.
#[derive(Clone)]
pub(crate) struct Net {
    shared: Arc<Shared>,
}

struct Shared {
    state: Mutex<State>,
    /// Signals that a cut was added or removed. A cut blocks all traffic in one direction between
    /// two nodes.
    cuts_changed: watch::Sender<u64>,
    tasks: TaskGroup,
    context: RunContext,
    latency: NetworkLatency,
}

struct State {
    rng: Rng,
    listening: BTreeMap<NodeId, (Life, PeerService)>,
    /// The number of active cuts in each direction between two nodes.
    cuts: BTreeMap<(NodeId, NodeId), u32>,
    connections: BTreeMap<u64, Connection>,
    made: u64,
}

impl Net {
    pub(crate) fn new(
        rng: Rng,
        latency: NetworkLatency,
        context: RunContext,
        tasks: TaskGroup,
    ) -> Self {
        let state = State {
            rng,
            listening: BTreeMap::new(),
            cuts: BTreeMap::new(),
            connections: BTreeMap::new(),
            made: 0,
        };
        let (cuts_changed, _) = watch::channel(0);
        let state = Mutex::new(state);
        Self { shared: Arc::new(Shared { state, cuts_changed, tasks, context, latency }) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.shared.state.lock()
    }

    fn spawn(&self, name: &str, task: impl Future<Output = ()> + Send + 'static) {
        self.shared.tasks.spawn(name, OnExit::Log, task);
    }

    /// Makes a process listen for its peers.
    pub(crate) fn listen(&self, life: &Life, service: PeerService) {
        let node = life.node();
        self.state().listening.insert(node, (life.clone(), service));
        // The restarted machine has no state for its earlier connections.
        self.break_where(
            |connection| connection.is_orphan_of(node),
            "it belongs to an earlier process",
        );
    }

    /// Removes a process from the network. Its peers notice immediately, unless its machine went
    /// down too (`is_silent`), in which case they notice after a timeout.
    pub(crate) fn leave(&self, life: &Life, is_silent: bool) {
        self.state().listening.remove(&life.node());
        let number = life.number();
        let node = life.node();
        if is_silent {
            let own = self.clone();
            self.spawn("silence", async move {
                tokio::time::sleep(SILENCE_MAX).await;
                own.break_where(|connection| connection.ends_in(node, number), "silent");
            });
        } else {
            self.break_where(|connection| connection.ends_in(node, number), "its process ended");
        }
    }

    /// Blocks all traffic from one node to the other until [`Self::heal`].
    pub(crate) fn cut(&self, from: NodeId, to: NodeId) {
        *self.state().cuts.entry((from, to)).or_default() += 1;
        self.shared.cuts_changed.send_modify(|version| *version += 1);
        let own = self.clone();
        self.spawn("keepalive", async move {
            let mut changes = own.shared.cuts_changed.subscribe();
            let healed = changes.wait_for(|_| !own.is_cut(from, to));
            if tokio::time::timeout(SILENCE_MAX, healed).await.is_err() {
                own.break_where(|connection| connection.is_between(from, to), "silent");
            }
        });
    }

    /// Removes one cut in this direction.
    pub(crate) fn heal(&self, from: NodeId, to: NodeId) {
        {
            let mut state = self.state();
            let Some(reasons) = state.cuts.get_mut(&(from, to)) else { return };
            *reasons -= 1;
            if *reasons == 0 {
                state.cuts.remove(&(from, to));
            }
        }
        self.shared.cuts_changed.send_modify(|version| *version += 1);
    }

    /// Breaks every connection between two nodes.
    pub(crate) fn reset(&self, one: NodeId, other: NodeId) {
        self.break_where(|connection| connection.is_between(one, other), "reset");
    }

    fn break_where(&self, is_meant: impl Fn(&Connection) -> bool, why: &str) {
        let mut broken = Vec::new();
        self.state().connections.retain(|_, connection| {
            let stays = !is_meant(connection);
            if !stays {
                broken.push(connection.clone());
            }
            stays
        });
        for connection in broken {
            let event = format_args!("connection {connection} breaks: {why}");
            self.shared.context.count(Event::Disconnected, event);
            connection.broken.cancel();
        }
    }

    fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.state().cuts.contains_key(&(from, to))
    }

    /// Waits until traffic can pass from one node to the other.
    async fn passage(&self, from: NodeId, to: NodeId) {
        let mut changes = self.shared.cuts_changed.subscribe();
        // The wait cannot fail, because `self` owns the sender.
        let _ = changes.wait_for(|_| !self.is_cut(from, to)).await;
    }

    /// The delay of the next frame.
    fn delay(&self) -> Duration {
        let NetworkLatency { delay_us, jitter_us, spike_one_in } = self.shared.latency;
        let rng = &mut self.state().rng;
        let spike = if spike_one_in > 0 && one_in(rng, spike_one_in) {
            Duration::from_millis(rng.below(SPIKE_MS))
        } else {
            Duration::ZERO
        };
        Duration::from_micros(delay_us + rng.below(jitter_us + 1)) + spike
    }

    /// The process that listens on a node.
    fn listener(&self, node: NodeId) -> Option<(Life, PeerService)> {
        self.state().listening.get(&node).cloned()
    }

    fn open(&self, client: &Life, server: &Life) -> Connection {
        let mut state = self.state();
        state.made += 1;
        let number = state.made;
        let connection = Connection::new(number, client, server);
        state.connections.insert(number, connection.clone());
        connection
    }
}
