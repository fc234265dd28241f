//! A cluster of real processes.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_proto::v1::DescribeClusterRequest;
use quipu_proto::v1::cluster_client::ClusterClient;
use quipu_runtime::free_ports;
use quipu_types::health::{Problem, sentences};

use crate::node::NodeProcess;
use crate::{leaks, until};

/// Timeout for every shard of a cluster to have a leader.
const READY_WAIT: Duration = Duration::from_secs(180);
/// The smallest journal files that a node accepts. A node fills two files with zeros when it
/// starts, so with the default size three nodes write 384 MiB before a test begins.
pub(crate) const SMALL_JOURNAL: &str = "journal.file-bytes=4MiB";

fn lay_out(
    id: u64,
    peers: &[String],
    ports: &[SocketAddr],
    settings: &[String],
    root: &Path,
) -> NodeProcess {
    let mut flags = vec![
        format!("node.id={id}"),
        format!("cluster.bootstrap={}", peers.join(",")),
        format!("listeners.client={}", ports[0]),
        format!("listeners.peer={}", ports[1]),
        format!("listeners.metrics={}", ports[2]),
        // Tests must not depend on how full the host's disk is. Settings added later override
        // these.
        "storage.min-free=64MiB".to_owned(),
        "cluster.form-after=0s".to_owned(),
        // Some tests give nodes addresses in network namespaces.
        "listeners.insecure=true".to_owned(),
    ];
    flags.extend(settings.iter().cloned());
    NodeProcess::new(id, root.join(format!("node-{id}")), ports[0], ports[2], flags)
}

/// Configuration of a test cluster.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    /// Number of nodes.
    pub nodes: u64,
    /// Settings for every node, as `key=value`.
    pub settings: Vec<String>,
    /// Directory for the nodes' data. `None` uses a temporary directory, which is removed unless
    /// the test panics.
    pub dir: Option<PathBuf>,
    /// Whether journal files have 4 MiB instead of their default size. A size in `settings` takes
    /// precedence.
    pub has_small_journal: bool,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        let settings = vec!["cluster.shards-per-node=2".to_owned(), "log.format=text".to_owned()];
        Self { nodes: 3, settings, dir: None, has_small_journal: true }
    }
}

/// Real processes on loopback. Dropping it kills them, and panics if the log or the audit files of
/// a node have a secret.
#[derive(Debug)]
pub struct Cluster {
    nodes: Vec<NodeProcess>,
    /// The initial nodes, as `id@host:port`.
    peers: Vec<String>,
    settings: Vec<String>,
    root: PathBuf,
    dir: Option<tempfile::TempDir>,
}

impl Cluster {
    /// Starts three nodes and waits until they are ready to serve.
    ///
    /// # Errors
    /// Fails if a process cannot be started or dies, or if the cluster does not become healthy in
    /// time.
    pub async fn start() -> Result<Self> {
        Self::start_with(ClusterOptions::default()).await
    }

    /// Like [`Self::start`], but journal files have their default size, as in production.
    /// Measurements need this, because small files roll over more often.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub async fn start_with_default_journal() -> Result<Self> {
        let options = ClusterOptions { has_small_journal: false, ..ClusterOptions::default() };
        Self::start_with(options).await
    }

    /// Starts a cluster and waits until it is ready to serve.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub async fn start_with(options: ClusterOptions) -> Result<Self> {
        let mut cluster = Self::prepare(options)?;
        for node in &mut cluster.nodes {
            node.start()?;
        }
        cluster.wait_healthy().await?;
        Ok(cluster)
    }

    /// Like [`Self::start_with`], but every node serves the console and the HTTP API.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub async fn start_with_http(options: ClusterOptions) -> Result<Self> {
        let mut cluster = Self::prepare(options)?;
        cluster.open_http()?;
        cluster.start_all()?;
        cluster.wait_healthy().await?;
        Ok(cluster)
    }

    /// Gives every node that has no HTTP port one, from its next start on.
    ///
    /// # Errors
    /// Fails if no port is free.
    pub fn open_http(&mut self) -> Result<()> {
        let ports = free_ports(self.nodes.len())?;
        let closed = self.nodes.iter_mut().filter(|node| node.flag("listeners.http").is_none());
        for (node, address) in closed.zip(ports) {
            node.set_flag(&format!("listeners.http={address}"));
        }
        Ok(())
    }

    /// The URL of a node's console and HTTP API, without a final slash.
    ///
    /// # Panics
    /// Panics if the cluster has no such node, or before [`Self::open_http`].
    #[must_use]
    pub fn http_url(&self, id: u64) -> String {
        let node = self.nodes.iter().find(|node| node.id() == id);
        let node = node.expect("the node belongs to the cluster");
        let address = node.flag("listeners.http").expect("the test opened the port");
        let has_tls =
            node.flag("tls.certificate").is_some() && node.flag("tls.client") != Some("off");
        format!("{}://{address}", if has_tls { "https" } else { "http" })
    }

    /// Assigns ports, directories and settings to the nodes without starting them.
    ///
    /// # Errors
    /// Fails if no port is free or the directory cannot be created.
    pub fn prepare(options: ClusterOptions) -> Result<Self> {
        let (dir, root) = match options.dir {
            Some(root) => (None, root),
            None => {
                let dir = tempfile::Builder::new().prefix("quipu-test-").tempdir()?;
                let root = dir.path().to_owned();
                (Some(dir), root)
            }
        };
        let mut settings = options.settings;
        if options.has_small_journal {
            // The last value of a setting wins, so the test's own settings must follow.
            settings.insert(0, SMALL_JOURNAL.to_owned());
        }
        let ports = free_ports(3 * usize::try_from(options.nodes)?)?;
        let peers: Vec<String> = (1..=options.nodes)
            .zip(ports.iter().skip(1).step_by(3))
            .map(|(id, peer)| format!("{id}@{peer}"))
            .collect();
        let nodes = (1..=options.nodes)
            .zip(ports.chunks(3))
            .map(|(id, ports)| lay_out(id, &peers, ports, &settings, &root))
            .collect();
        Ok(Self { nodes, peers, settings, root, dir })
    }

    /// Starts another node, which joins through the initial nodes. Returns its id, the lowest that
    /// has never been used.
    ///
    /// # Errors
    /// Fails if no port is free or the process cannot be started.
    pub fn add_node(&mut self) -> Result<u64> {
        let id = self.prepare_node()?;
        self.node(id).start()?;
        Ok(id)
    }

    /// Like [`Self::add_node`], but does not start the node.
    ///
    /// # Errors
    /// Fails if no port is free.
    pub fn prepare_node(&mut self) -> Result<u64> {
        let taken = |id: &u64| {
            self.nodes.iter().any(|node| node.id() == *id)
                || self.root.join(format!("node-{id}")).exists()
        };
        let id = (1..).find(|id| !taken(id)).context("no unused node id is left")?;
        let ports = free_ports(3)?;
        let mut peers = self.peers.clone();
        peers.push(format!("{id}@{}", ports[1]));
        self.nodes.push(lay_out(id, &peers, &ports, &self.settings, &self.root));
        Ok(id)
    }

    /// Kills a node and removes it permanently from the test cluster. Its directory is kept.
    ///
    /// # Errors
    /// Fails if the process cannot be killed.
    ///
    /// # Panics
    /// Panics if the cluster has no such node.
    pub fn retire(&mut self, id: u64) -> Result<()> {
        let place = self
            .nodes
            .iter()
            .position(|node| node.id() == id)
            .expect("the node belongs to the cluster");
        let mut node = self.nodes.remove(place);
        if node.pid().is_some() && !node.has_died() {
            node.kill()?;
        }
        Ok(())
    }

    /// The nodes, in order of id.
    #[must_use]
    pub fn nodes(&self) -> &[NodeProcess] {
        &self.nodes
    }

    /// Returns the node with the given id.
    ///
    /// # Panics
    /// Panics if the cluster has no such node.
    pub fn node(&mut self, id: u64) -> &mut NodeProcess {
        self.nodes.iter_mut().find(|node| node.id() == id).expect("the node belongs to the cluster")
    }

    /// The initial nodes, as `id@host:port` with the peer port.
    #[must_use]
    pub fn peers(&self) -> &[String] {
        &self.peers
    }

    /// The URL that clients connect to.
    #[must_use]
    pub fn url(&self) -> String {
        let addresses: Vec<String> =
            self.nodes.iter().map(|node| node.client_address().to_string()).collect();
        format!("quipu://{}", addresses.join(","))
    }

    /// Connects a client that is configured with all nodes.
    ///
    /// # Errors
    /// Fails if no node responds.
    pub async fn client(&self) -> Result<quipu_client::Client> {
        Ok(quipu_client::Client::builder(&self.url()).service("test").connect().await?)
    }

    /// Waits until every running node reports the cluster as healthy.
    ///
    /// # Errors
    /// Fails if a process has died or the wait times out. The error includes the end of the logs
    /// and the reported problems.
    pub async fn wait_healthy(&mut self) -> Result<()> {
        for at in 0..self.nodes.len() {
            if self.nodes[at].pid().is_none() {
                continue;
            }
            let address = self.nodes[at].client_address();
            let nodes = &self.nodes;
            let healthy = until("a healthy cluster", READY_WAIT, || async {
                describe(address).await.and_then(|answer| {
                    let problems = Vec::from_iter(answer.problems.into_iter().map(Problem::from));
                    ensure!(answer.is_healthy, "{}", sentences(&problems).join("; "));
                    ensure!(answer.shards.len() > 1, "no shards yet");
                    Ok(())
                })
            });
            healthy.await.with_context(|| tails(nodes))?;
        }
        Ok(())
    }

    /// The last lines of every node's log, for diagnosing a failed test.
    #[must_use]
    pub fn tails(&self) -> String {
        tails(&self.nodes)
    }

    /// Kills all processes simultaneously.
    ///
    /// # Errors
    /// Fails if a process cannot be paused or killed.
    pub fn kill_all(&mut self) -> Result<()> {
        // Pause all nodes first, so that no node notices the death of another.
        for node in self.nodes.iter().filter(|node| node.pid().is_some()) {
            node.pause()?;
        }
        for node in self.nodes.iter_mut().filter(|node| node.pid().is_some()) {
            node.kill()?;
        }
        Ok(())
    }

    /// Starts every node that is not running.
    ///
    /// # Errors
    /// Fails if a node cannot be started.
    pub fn start_all(&mut self) -> Result<()> {
        for node in self.nodes.iter_mut().filter(|node| node.pid().is_none()) {
            node.start()?;
        }
        Ok(())
    }

    /// Stops every process without printing the logs, for use when nothing has failed.
    pub fn end(mut self) {
        self.nodes.clear();
    }

    /// Keeps the directory for inspection after the test.
    #[must_use]
    pub fn keep(mut self) -> Option<PathBuf> {
        self.dir.take().map(tempfile::TempDir::keep)
    }
}

impl Drop for Cluster {
    #[expect(
        clippy::print_stderr,
        reason = "the test harness shows this output only for failed tests"
    )]
    fn drop(&mut self) {
        if !self.nodes.is_empty() {
            eprintln!("{}", tails(&self.nodes));
        }
        if std::thread::panicking()
            && let Some(dir) = self.dir.take()
        {
            eprintln!("kept {} for inspection", dir.keep().display());
        }
        if !std::thread::panicking() {
            for entry in std::fs::read_dir(&self.root).into_iter().flatten().flatten() {
                leaks::check_node(&entry.path()).unwrap_or_else(|leak| panic!("{leak}"));
            }
        }
    }
}

async fn describe(address: SocketAddr) -> Result<quipu_proto::v1::DescribeClusterResponse> {
    let mut client = ClusterClient::connect(format!("http://{address}")).await?;
    Ok(client.describe(DescribeClusterRequest::default()).await?.into_inner())
}

/// The last lines of every node's log.
fn tails(nodes: &[NodeProcess]) -> String {
    let mut text = String::new();
    for node in nodes {
        let log = node.log();
        let lines: Vec<&str> = log.lines().collect();
        let tail = &lines[lines.len().saturating_sub(15)..];
        text.push_str(&format!("--- node {}\n{}\n", node.id(), tail.join("\n")));
    }
    text
}
