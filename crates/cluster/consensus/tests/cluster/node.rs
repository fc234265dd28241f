//! One node on loopback with its own runtime, journal and directory, so that dropping it simulates
//! a crash.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex};

use quipu_consensus::{
    AddressBook, Config, Consensus, OpenRaftGroupError, PeerIdentity, RaftGroup, serve_peers,
};
use quipu_disk::Disk;
use quipu_journal::{Journal, JournalEntry};
use quipu_runtime::{Clock, Fatal, FatalReceiver, OnExit, TaskGroup};
use quipu_types::{
    ClusterId, DirectoryId, EntryId, Incarnation, LogIndex, NodeId, ReplicaId, ShardId,
    StartHistory, Term,
};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

use crate::cluster::{until, until_async};
use crate::gate::Gate;
use crate::ledger::{Applied, Ledger};

/// The address book, which the test fills in.
#[derive(Default)]
pub(crate) struct Addresses(Mutex<BTreeMap<NodeId, SocketAddr>>);

impl Addresses {
    pub(crate) fn set(&self, node: NodeId, address: SocketAddr) {
        self.0.lock().unwrap().insert(node, address);
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<SocketAddr> {
        self.0.lock().unwrap().get(&node).copied()
    }
}

impl AddressBook for Addresses {
    fn addresses(&self, node: NodeId) -> Vec<String> {
        self.get(node).map(|address| address.to_string()).into_iter().collect()
    }
}

/// The parameters that a node is started with. They outlive the node.
#[derive(Clone)]
pub(crate) struct Plan {
    pub(crate) node: NodeId,
    pub(crate) cluster: ClusterId,
    pub(crate) directory: PathBuf,
    pub(crate) addresses: Arc<Addresses>,
    pub(crate) advertised: String,
    pub(crate) config: Config,
    pub(crate) disk: Arc<dyn Disk>,
    /// Each installation of a snapshot passes it.
    pub(crate) install_gate: Arc<Gate>,
}

/// Threads of a node.
const WORKERS: usize = 2;

/// Keeps a node suspended until dropped.
pub(crate) struct Pause(Arc<(Mutex<bool>, Condvar)>);

impl Drop for Pause {
    fn drop(&mut self) {
        *self.0.0.lock().unwrap() = false;
        self.0.1.notify_all();
    }
}

/// A running node.
pub(crate) struct Node {
    plan: Plan,
    runtime: Option<Runtime>,
    journal: Option<Journal>,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) fatal: FatalReceiver,
    ledgers: Mutex<BTreeMap<ShardId, Applied>>,
}

impl Node {
    pub(crate) async fn start(plan: Plan) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(WORKERS)
            .enable_all()
            .build()
            .unwrap();
        let (fatal, receiver) = Fatal::new();
        let on_fatal = {
            let fatal = fatal.clone();
            Arc::new(move |reason: String| fatal.stop_node(reason))
        };
        let config = quipu_journal::Config { file_bytes: 1 << 20, ..<_>::default() };
        let directory = plan.directory.join("journal");
        let journal = Journal::open(Arc::clone(&plan.disk), directory, config, on_fatal);
        let journal = journal.unwrap().0;
        let identity = PeerIdentity {
            cluster: plan.cluster,
            node: plan.node,
            directory: DirectoryId::from_bytes([7; 16]),
            incarnation: Incarnation::new(1),
            starts: StartHistory::default(),
            address: plan.advertised.clone(),
        };
        let own = plan.clone();
        let started = runtime.spawn(async move {
            let tasks = TaskGroup::root("node", fatal);
            let clock = Clock::system();
            let addresses = Arc::clone(&own.addresses);
            let consensus = Consensus::new(own.config, identity, addresses, clock, &tasks);
            let known = own.addresses.get(own.node);
            let any = SocketAddr::from(([127, 0, 0, 1], 0));
            let address = known.unwrap_or(any);
            // The previous node may hold the port for a moment after it was killed.
            let bind = || async move { TcpListener::bind(address).await.ok() };
            let listener = until_async("the port to be free", bind).await;
            own.addresses.set(own.node, listener.local_addr().unwrap());
            let served = serve_peers(Arc::clone(&consensus), listener);
            tasks.spawn("listener", OnExit::Log, async move { served.await.unwrap() });
            consensus
        });
        let consensus = started.await.unwrap();
        Self {
            plan,
            runtime: Some(runtime),
            journal: Some(journal),
            consensus,
            fatal: receiver,
            ledgers: Mutex::default(),
        }
    }

    /// Makes another Raft group fill `count` journal files.
    pub(crate) async fn fill_journal_files(&self, count: u64) {
        let other = self.journal.as_ref().unwrap().group(ShardId::new(99));
        for index in (1..=count).map(LogIndex::new) {
            let id = EntryId::new(Term::new(1), index);
            let (done, flushed) = tokio::sync::oneshot::channel();
            // An entry as large as a file gets a file of its own.
            let entry = JournalEntry { id, payload: vec![0; 1 << 20].into() };
            other.append(vec![entry], Box::new(move |result| drop(done.send(result))));
            flushed.await.unwrap().unwrap();
        }
    }

    pub(crate) fn id(&self) -> NodeId {
        self.plan.node
    }

    /// Connects to another node and waits until it responds.
    pub(crate) async fn connect(&self, other: NodeId) {
        {
            // A connection is closed when the runtime that created it shuts down.
            let _own = self.runtime.as_ref().unwrap().enter();
            self.consensus.connect_peer(other);
        }
        until("a connection", || self.consensus.is_alive(other).then_some(())).await;
    }

    /// Opens a replica. Its replica id equals the node id.
    pub(crate) async fn open(&self, shard: ShardId) -> Result<RaftGroup, OpenRaftGroupError> {
        let file = self.plan.directory.join(format!("checkpoint-{shard}"));
        let (mut ledger, applied) = Ledger::open(file);
        let gate = Arc::clone(&self.plan.install_gate);
        ledger.on_install = Box::new(move || gate.pass().unwrap());
        self.ledgers.lock().unwrap().insert(shard, applied);
        let journal = self.journal.as_ref().unwrap().group(shard);
        let replica = ReplicaId::new(self.plan.node.get());
        let consensus = Arc::clone(&self.consensus);
        let opened = self.runtime.as_ref().unwrap().spawn(async move {
            consensus.open_group(shard, replica, journal, Box::new(ledger)).await
        });
        opened.await.unwrap()
    }

    pub(crate) fn group(&self, shard: ShardId) -> RaftGroup {
        self.consensus.group(shard).unwrap()
    }

    /// The commands in this node's state machine for the shard.
    pub(crate) fn commands(&self, shard: ShardId) -> Vec<bytes::Bytes> {
        self.ledgers.lock().unwrap()[&shard].lock().unwrap().clone()
    }

    /// Stops all threads of the node, as SIGSTOP would: sockets stay open. Resumes when the guard
    /// is dropped.
    pub(crate) async fn pause(&self) -> Pause {
        let held = Arc::new((Mutex::new(true), Condvar::new()));
        let runtime = self.runtime.as_ref().unwrap();
        let arrived = Arc::new(AtomicUsize::new(0));
        for _ in 0..WORKERS {
            let (held, arrived) = (Arc::clone(&held), Arc::clone(&arrived));
            drop(runtime.spawn(async move {
                arrived.fetch_add(1, Ordering::SeqCst);
                let (is_held, resumed) = &*held;
                drop(resumed.wait_while(is_held.lock().unwrap(), |held| *held).unwrap());
            }));
        }
        until("all threads to pause", || (arrived.load(Ordering::SeqCst) == WORKERS).then_some(()))
            .await;
        Pause(held)
    }

    /// Stops abruptly, like a killed process: sockets close, and nothing is flushed deliberately.
    pub(crate) fn kill(mut self) -> Plan {
        self.die();
        self.plan.clone()
    }

    fn die(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
        if let Some(journal) = self.journal.take() {
            drop(journal.close());
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.die();
    }
}
