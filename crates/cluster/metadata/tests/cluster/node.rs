//! Nodes in one process, each with its own directory, journal and sockets.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use quipu_consensus::{Config, Consensus, PeerStatus, RaftGroup, StateMachine};
use quipu_disk::{Disk, real};
use quipu_journal::Journal;
use quipu_kv::Store;
use quipu_metadata::bootstrap::{Bootstrap, Settings};
use quipu_metadata::{
    Addresses, Admission, BootstrapError, Identity, Metadata, MetadataStateMachine,
};
use quipu_runtime::{Clock, Deadline, Fatal, OnExit, TaskGroup};
use quipu_types::{NodeId, ReplicaId, ShardId};
use tokio::net::TcpListener;
use tokio::runtime::Handle;

/// A running node.
pub(crate) struct Node {
    pub(crate) metadata: Metadata,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) clock: Clock,
    journal: Journal,
    tasks: TaskGroup,
}

/// The directories and addresses of the nodes, which persist across restarts.
pub(crate) struct Site {
    dirs: Vec<tempfile::TempDir>,
    addresses: Vec<String>,
    listed: usize,
}

impl Site {
    /// Prepares `nodes` nodes. The first `listed` of them are in every node's bootstrap list.
    pub(crate) async fn new(nodes: usize, listed: usize) -> Self {
        let mut addresses = Vec::new();
        let mut held = Vec::new();
        for _ in 0..nodes {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            addresses.push(listener.local_addr().unwrap().to_string());
            held.push(listener);
        }
        let dirs = (0..nodes).map(|_| tempfile::tempdir().unwrap()).collect();
        Self { dirs, addresses, listed }
    }

    /// Replaces a node's disk by an empty one.
    pub(crate) fn wipe(&mut self, node: usize) {
        self.dirs[node - 1] = tempfile::tempdir().unwrap();
    }

    fn settings(&self, node: usize) -> Settings {
        let bootstrap =
            (1..).map(NodeId::new).zip(self.addresses.iter().take(self.listed).cloned()).collect();
        Settings {
            bootstrap,
            shards_per_node: 2,
            rebalance_after: Duration::ZERO,
            dns_cache_time: Duration::ZERO,
            has_archive: false,
            form_after: Duration::ZERO,
            address_client: format!("client-{node}:9192"),
            address_peer: self.addresses[node - 1].clone(),
            rack: String::new(),
            version: "test".to_owned(),
            ..Settings::default()
        }
    }

    /// Starts a node; resolves once it is registered.
    pub(crate) async fn start(&self, node: usize) -> Result<Node, BootstrapError> {
        let parts = Parts::open(self.dirs[node - 1].path(), node, self);
        let Parts { bootstrap, consensus, clock, journal, tasks } = parts;
        let listener = TcpListener::bind(&self.addresses[node - 1]).await.unwrap();
        let serve = || {
            let serving = quipu_consensus::serve_peers(Arc::clone(&consensus), listener);
            tasks.spawn("peers", OnExit::StopNode, async move { serving.await.unwrap() });
        };
        match bootstrap.run(serve, |_| {}).await {
            Ok(metadata) => Ok(Node { metadata, consensus, clock, journal, tasks }),
            Err(error) => {
                consensus.shutdown().await;
                tasks.stop(Duration::from_secs(5)).await;
                Err(error)
            }
        }
    }

    /// Suspends the start of node 1 as soon as it serves its peer port, and lets node 2 connect.
    /// Returns how node 2 then sees node 1.
    pub(crate) async fn earliest_contact(&self) -> PeerStatus {
        let [first, second] =
            [1, 2].map(|node| Parts::open(self.dirs[node - 1].path(), node, self));
        let Bootstrap { identity, images, .. } = &second.bootstrap;
        let admission = Admission::new(identity.clone(), images.clone());
        second.consensus.set_hello_policy(Arc::new(admission));

        let listener = TcpListener::bind(&self.addresses[0]).await.unwrap();
        let serving = quipu_consensus::serve_peers(Arc::clone(&first.consensus), listener);
        let handshake = eventually("a handshake", || {
            let mut peers = second.consensus.peers().into_iter();
            peers.find(|peer| peer.is_connected || peer.rejected_by.is_some())
        });

        let mut status = None;
        let serve = || {
            first.tasks.spawn("peers", OnExit::StopNode, async move { serving.await.unwrap() });
            second.consensus.connect_peer(NodeId::new(1));
            status = Some(tokio::task::block_in_place(|| Handle::current().block_on(handshake)));
        };
        assert!(first.bootstrap.run(serve, |_| {}).now_or_never().is_none());
        status.expect("the first poll serves the port")
    }

    /// Starts nodes at the same time.
    pub(crate) async fn start_all(&self, nodes: &[usize]) -> Vec<Node> {
        let starts = nodes.iter().map(|node| self.start(*node));
        let started = tokio::time::timeout(Duration::from_secs(60), futures_join(starts)).await;
        started.expect("nodes start in time").into_iter().map(Result::unwrap).collect()
    }
}

async fn futures_join<T>(starts: impl Iterator<Item = impl Future<Output = T>>) -> Vec<T> {
    let mut starts: Vec<_> = starts.map(Box::pin).collect();
    let mut done: Vec<Option<T>> = starts.iter().map(|_| None).collect();
    std::future::poll_fn(|cx| {
        for (start, done) in starts.iter_mut().zip(&mut done) {
            if done.is_none()
                && let std::task::Poll::Ready(value) = start.as_mut().poll(cx)
            {
                *done = Some(value);
            }
        }
        if done.iter().all(Option::is_some) {
            std::task::Poll::Ready(())
        } else {
            std::task::Poll::Pending
        }
    })
    .await;
    done.into_iter().flatten().collect()
}

struct Parts {
    bootstrap: Bootstrap,
    consensus: Arc<Consensus>,
    clock: Clock,
    journal: Journal,
    tasks: TaskGroup,
}

impl Parts {
    fn open(dir: &Path, node: usize, site: &Site) -> Self {
        let (fatal, _) = Fatal::new();
        let tasks = TaskGroup::root(&format!("node-{node}"), fatal.clone());
        let clock = Clock::system();
        let disk: Arc<dyn Disk> = real();
        let id = NodeId::new(u64::try_from(node).unwrap());
        let identity = Identity::open(Arc::clone(&disk), dir, id, None).unwrap();
        let config =
            quipu_journal::Config { file_bytes: 4 << 20, ..quipu_journal::Config::default() };
        let on_fatal = Arc::new(move |reason| fatal.stop_node(reason));
        let (journal, _) = Journal::open(disk, dir.join("journal"), config, on_fatal).unwrap();
        let (machine, images) =
            MetadataStateMachine::open(Store::open(&dir.join("meta")).unwrap()).unwrap();
        let settings = site.settings(node);
        let addresses = Arc::new(Addresses::new(&settings.bootstrap, images.clone()));
        let peer = identity.peer_identity();
        let consensus = Consensus::new(Config::default(), peer, addresses, clock.clone(), &tasks);
        let bootstrap = Bootstrap {
            identity,
            consensus: Arc::clone(&consensus),
            journal: journal.group(ShardId::METADATA),
            machine,
            images,
            clock: clock.clone(),
            tasks: tasks.clone(),
            settings,
        };
        Self { bootstrap, consensus, clock, journal, tasks }
    }
}

impl Node {
    /// A deadline `seconds` from now.
    pub(crate) fn deadline(&self, seconds: u64) -> Deadline {
        Deadline::after(&self.clock, Duration::from_secs(seconds))
    }

    /// Checkpoints the metadata, so that it is durable without the journal.
    pub(crate) async fn checkpoint(&self) {
        self.consensus.group(ShardId::METADATA).unwrap().checkpoint().await.unwrap();
    }

    /// Opens a replica of another shard.
    pub(crate) async fn open(
        &self,
        shard: ShardId,
        replica: ReplicaId,
        machine: Box<dyn StateMachine>,
    ) -> RaftGroup {
        let journal = self.journal.group(shard);
        self.consensus.open_group(shard, replica, journal, machine).await.unwrap()
    }

    /// Shuts the node down cleanly. Its directory can be reopened afterwards.
    pub(crate) async fn stop(self) {
        let Self { metadata, consensus, clock, journal, tasks } = self;
        consensus.shutdown().await;
        assert!(tasks.stop(Duration::from_secs(10)).await, "tasks end");
        drop((metadata, consensus, clock, tasks));
        journal.close().unwrap();
    }
}

/// Waits until `check` returns a value. Panics with `what` after a long timeout.
pub(crate) async fn eventually<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let wait = async {
        loop {
            if let Some(found) = check() {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    match tokio::time::timeout(Duration::from_secs(120), wait).await {
        Ok(found) => found,
        Err(_) => panic!("timed out waiting for {what}"),
    }
}
