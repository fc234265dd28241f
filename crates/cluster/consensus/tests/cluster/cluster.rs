//! A cluster of nodes 1 to 3 with one shard, and helpers that wait for conditions.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quipu_consensus::{Config, ProposeError, Proposed, RaftGroup, Role};
use quipu_types::{ClusterId, NodeId, ReplicaId, ShardId};

use crate::gate::Gate;
use crate::node::{Addresses, Node, Plan};

pub(crate) const SHARD: ShardId = ShardId::new(1);
/// A timeout that is longer than any operation in these tests takes. A test that waits this long
/// has failed.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// Configuration for tests that need a stable leader, so that a machine that is busy for a few
/// seconds causes no election.
pub(crate) fn steady() -> Config {
    Config {
        election_timeout_min: Duration::from_secs(5),
        election_timeout_max: Duration::from_secs(10),
        silence_max: Duration::from_secs(10),
        ..Config::default()
    }
}

pub(crate) struct Cluster {
    _directory: tempfile::TempDir,
    plans: Vec<Plan>,
    nodes: Vec<Option<Node>>,
}

impl Cluster {
    /// Starts three nodes with one shard, which node 1 initializes.
    pub(crate) async fn start(config: Config) -> Self {
        let mut cluster = Self::plan(config);
        for number in 1..=3 {
            cluster.start_node(number).await;
        }
        cluster.form(3).await;
        cluster
    }

    /// Initializes the shard on the first `count` nodes. Node 1 campaigns.
    pub(crate) async fn form(&self, count: u64) {
        // Connect first, because a campaign that reaches no voter is retried only after an election
        // timeout.
        for other in (2..=count).map(NodeId::new) {
            self.node(1).connect(other).await;
        }
        let members = (1..=count).map(|id| (ReplicaId::new(id), NodeId::new(id))).collect();
        self.group(1).initialize(members).await.unwrap();
    }

    /// Creates the node plans without starting the nodes, so that a test can change them.
    pub(crate) fn plan(config: Config) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let addresses = Arc::new(Addresses::default());
        let plans = (1..=3).map(|id| Plan {
            node: NodeId::new(id),
            cluster: ClusterId::from_bytes([1; 16]),
            directory: directory.path().join(id.to_string()),
            addresses: Arc::clone(&addresses),
            advertised: String::new(),
            config: config.clone(),
            disk: quipu_disk::real(),
            install_gate: Gate::open(),
        });
        let plans: Vec<Plan> = plans.collect();
        plans.iter().for_each(|plan| std::fs::create_dir_all(&plan.directory).unwrap());
        Self { _directory: directory, plans, nodes: vec![None, None, None] }
    }

    pub(crate) fn plan_of(&mut self, number: usize) -> &mut Plan {
        &mut self.plans[number - 1]
    }

    /// Starts a node and opens its replica.
    pub(crate) async fn start_node(&mut self, number: usize) {
        let node = Node::start(self.plans[number - 1].clone()).await;
        node.open(SHARD).await.unwrap();
        self.nodes[number - 1] = Some(node);
    }

    pub(crate) fn kill(&mut self, number: usize) {
        drop(self.nodes[number - 1].take().unwrap().kill());
    }

    pub(crate) fn node(&self, number: usize) -> &Node {
        self.nodes[number - 1].as_ref().unwrap()
    }

    pub(crate) fn group(&self, number: usize) -> RaftGroup {
        self.node(number).group(SHARD)
    }

    pub(crate) fn alive(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().flatten()
    }

    /// Waits for a leader that is ready and returns its node number.
    pub(crate) async fn leader(&self) -> usize {
        until("a leader", || {
            let leads = |node: &&Node| {
                node.group(SHARD).status().borrow().role == Role::Leader { is_ready: true }
            };
            self.alive().find(leads).map(|node| usize::try_from(node.id().get()).unwrap())
        })
        .await
    }

    /// Proposes at the current leader, retrying until the command is known to be committed.
    pub(crate) async fn write(&self, command: &'static str) -> Proposed {
        let writing = async {
            loop {
                let group = self.group(self.leader().await);
                let Some(leadership) = group.leadership() else { continue };
                let proposed =
                    group.propose(leadership, Bytes::from_static(command.as_bytes()), None);
                match proposed.await {
                    Ok(proposed) => return proposed,
                    Err(ProposeError::NotLeader { .. }) => tokio::task::yield_now().await,
                    Err(error) => panic!("{command}: {error}"),
                }
            }
        };
        tokio::time::timeout(TIMEOUT, writing).await.expect("the write completes in time")
    }

    /// Waits until every running node has applied exactly these commands.
    pub(crate) async fn agree_on(&self, commands: &[Bytes]) {
        let agreed = tokio::time::timeout(TIMEOUT, async {
            while self.alive().any(|node| node.commands(SHARD) != commands) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        });
        if agreed.await.is_err() {
            let counts: Vec<usize> = self.alive().map(|node| node.commands(SHARD).len()).collect();
            panic!("expected {} commands everywhere, found {counts:?}", commands.len());
        }
    }
}

/// Polls `look` until it returns a value.
pub(crate) async fn until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    until_async(what, || std::future::ready(look())).await
}

pub(crate) async fn until_async<T, F: Future<Output = Option<T>>>(
    what: &str,
    mut look: impl FnMut() -> F,
) -> T {
    let looking = async {
        loop {
            if let Some(seen) = look().await {
                return seen;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    match tokio::time::timeout(TIMEOUT, looking).await {
        Ok(seen) => seen,
        Err(_) => panic!("waited {TIMEOUT:?} for {what}"),
    }
}

/// The numbered commands in `range`.
pub(crate) fn commands(range: std::ops::Range<usize>) -> Vec<Bytes> {
    range.map(|number| Bytes::from(format!("command {number}"))).collect()
}
