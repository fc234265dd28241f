//! A cluster of real processes, each in its own network namespace if the machine supports it.

mod bucket;
mod certificates;
pub(crate) mod command;
mod disk;
mod lab;
mod layer;
mod node;
mod packets;
mod servers;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::health::{Problem, sentences};
use quipu_client::{Client, NodeId};
use quipu_testkit::{FakeClock, SlowDisk, until};

use crate::initial_state::InitialState;
use crate::patience::{Patience, SESSION_TIMEOUT};
pub(crate) use bucket::{Bucket, BucketFailure};
pub(crate) use certificates::LOAD_USER;
use certificates::{Certificates, OPERATOR};
use disk::Disk;
pub use lab::{CLIENTS, Lab};
pub(crate) use lab::{GUEST, Throttle};
use layer::Layer;
pub(crate) use layer::{Class, Loss, Operation, Trouble};
pub(crate) use node::{FileLimit, Node, Ports};
pub(crate) use packets::{Packets, Treatment};
pub(crate) use servers::Servers;

/// Timeout for every shard of a cluster to have a leader.
const READY_WAIT: Duration = Duration::from_secs(120);
/// The client, peer, metrics and Kafka ports, and the alternative peer port that is used after an
/// address change.
const PORTS: [u16; 5] = [9192, 9292, 9644, 9092, 9293];
/// Node settings with small files and frequent checkpoints and deletions, so that even a short run
/// fills files, purges the journal and triggers snapshots.
const SETTINGS: [&str; 6] = [
    "cluster.shards-per-node=2",
    "journal.file-bytes=8MiB",
    "storage.checkpoint-interval=5s",
    "storage.checkpoint-bytes=4MiB",
    "storage.journal-entries-kept=200",
    "storage.retention-interval=1s",
];
/// Node settings with which a short run releases segments, misses the cache and sweeps.
const ARCHIVE_SETTINGS: [&str; 4] = [
    "archive.url=s3://chaos/archive",
    "archive.cache-bytes=1MiB",
    "archive.check-interval=2s",
    "storage.retention-interval=1s",
];
/// Keeps the rebalancer from moving leaderships in a run that must have no election.
const NO_REBALANCING: &str = "cluster.rebalance-after=7d";
/// Size of a journal file: first with `SETTINGS`, then with the default settings.
const JOURNAL_FILE_BYTES: (u64, u64) = (8 << 20, 64 << 20);

/// Optional equipment for injecting faults into nodes. It slows a run down, so it is enabled only
/// when needed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FaultEquipment {
    /// Wall clocks that can be skewed.
    pub has_clocks: bool,
    /// Disks that can lose unflushed writes and return errors. Requires a `Lab`.
    pub has_layers: bool,
    /// Flushes that can be delayed.
    pub has_slow_flushes: bool,
    /// Whether the cluster and its clients are prepared for the family `slowness`.
    pub patience: Patience,
}

impl FaultEquipment {
    /// Returns the reason why this machine cannot skew clocks, if any.
    #[must_use]
    pub fn clocks_obstacle() -> Option<String> {
        FakeClock::unavailable_reason()
    }

    /// Returns the reason why this machine cannot provide disks that lose writes, if any.
    #[must_use]
    pub fn layers_obstacle() -> Option<&'static str> {
        Layer::unavailable_reason()
    }
}

/// A cluster of real processes. Dropping it kills them.
#[derive(Debug)]
pub struct Cluster {
    // Declared before `lab`, so that the processes are dropped first.
    nodes: Vec<Node>,
    lab: Option<Lab>,
    /// Present if the nodes require TLS and logins.
    certificates: Option<Certificates>,
    /// Present if the topics are archived.
    bucket: Option<Bucket>,
    patience: Patience,
}

impl Cluster {
    /// Prepares a cluster under a directory without starting it. With a `Lab` (a private network),
    /// every node has its own network namespace and disk. Otherwise all nodes run on loopback.
    ///
    /// # Errors
    /// When there is no free port, no disk, or no `quipu` program.
    pub fn lay_out(
        dir: &Path,
        nodes: u64,
        lab: Option<Lab>,
        gear: FaultEquipment,
        state: &InitialState,
    ) -> Result<Self> {
        let (dir, program) =
            (std::path::absolute(dir)?, std::path::absolute(quipu_testkit::quipu_binary()?)?);
        let places = places((1..=nodes).collect(), lab.is_some())?;
        let peers: BTreeMap<u64, SocketAddr> =
            places.iter().map(|(id, ports)| (*id, ports.peer)).collect();

        let patience = gear.patience;
        let mut settings =
            if state.has_default_settings() { Vec::new() } else { SETTINGS.to_vec() };
        if patience == Patience::Patient {
            settings.push(NO_REBALANCING);
            lab.iter().try_for_each(Lab::use_cubic)?;
        }

        let mut bucket = None;
        if state.has_archive() {
            let host = if lab.is_some() { lab::address(CLIENTS)? } else { Ipv4Addr::LOCALHOST };
            bucket = Some(Bucket::start(host, &dir.join("bucket.log"))?);
            settings.retain(|setting| !ARCHIVE_SETTINGS.contains(setting));
            settings.extend(ARCHIVE_SETTINGS);
        }

        let nodes = places.into_iter().map(|(id, ports)| {
            let (log, home) = (dir.join(format!("node-{id}.log")), dir.join(format!("node-{id}")));
            let disk = match lab {
                Some(_) => Disk::mounted(&home, state.disk_bytes, gear.has_layers)?,
                None => Disk::plain(&home.join("disk"))?,
            };
            let clock = gear.has_clocks.then(|| FakeClock::create(home.join("clock")));
            let clock = clock.transpose()?;
            if let Some(clock) = &clock {
                clock.set(state.clock_of(id))?;
            }
            let flushes = gear.has_slow_flushes.then(|| SlowDisk::create(home.join("flushes")));
            // A node that joins later lists only itself and the nodes that joined before it.
            let known = |peer: &u64| !state.is_grown() || *peer <= id;
            let peers = peers.iter().filter(|(peer, _)| known(peer));
            Ok(Node {
                id,
                log,
                disk,
                ports,
                peers: peers.map(|(peer, address)| (*peer, *address)).collect(),
                before: lab.as_ref().map(|lab| lab.at(id)).unwrap_or_default(),
                program: program.clone(),
                settings: settings.clone(),
                variables: bucket.iter().flat_map(Bucket::variables).collect(),
                security: vec!["listeners.insecure=true".to_owned()],
                has_kafka: true,
                kafka_session: SESSION_TIMEOUT.with(patience),
                clock,
                flushes: flushes.transpose()?,
                files_max: None,
                process: None,
                ended: None,
                had_memory_limit: false,
            })
        });
        let nodes = nodes.collect::<Result<Vec<Node>>>()?;
        Ok(Self { nodes, lab, certificates: None, bucket, patience })
    }

    /// Creates certificates in a directory, and makes the nodes require TLS and logins. No node may
    /// be running.
    pub(crate) fn secure(&mut self, dir: &Path) -> Result<()> {
        // A copy of a node uses the node's certificate at another address.
        let of_copy = IpAddr::from(lab::address(GUEST)?);
        let hosts = self.nodes.iter().map(|node| (node.id, vec![node.ports.client.ip(), of_copy]));
        let certificates = Certificates::create(dir, hosts.collect())?;
        for node in &mut self.nodes {
            node.security = certificates.settings(node.id);
        }
        self.certificates = Some(certificates);
        Ok(())
    }

    pub(crate) fn certificates(&mut self) -> Result<&mut Certificates> {
        self.certificates.as_mut().context("the cluster does not use TLS")
    }

    pub(crate) fn bucket(&self) -> Result<&Bucket> {
        self.bucket.as_ref().context("the cluster has no archive")
    }

    pub(crate) const fn has_archive(&self) -> bool {
        self.bucket.is_some()
    }

    /// Prepares a second process with its own addresses and a copy of a node's current disk,
    /// without starting it. The node should be paused.
    pub(crate) fn copy_of(&self, id: u64) -> Result<Node> {
        let node = self
            .nodes
            .iter()
            .find(|node| node.id() == id)
            .context("the node to copy does not exist")?;
        let (_, ports) = places(vec![GUEST], self.lab.is_some())?.remove(0);
        let home = node
            .disk
            .dir()
            .parent()
            .context("the node's disk has no parent directory")?
            .with_extension("copy");
        let mut peers = node.peers.clone();
        peers.insert(id, ports.peer);
        Ok(Node {
            id,
            log: node.log.with_extension("copy.log"),
            disk: node.disk.duplicate(&home)?,
            ports,
            peers,
            before: self.lab.as_ref().map(|lab| lab.at(GUEST)).unwrap_or_default(),
            program: node.program.clone(),
            settings: node.settings.clone(),
            variables: node.variables.clone(),
            security: node.security.clone(),
            has_kafka: node.has_kafka,
            kafka_session: node.kafka_session,
            clock: None,
            flushes: None,
            files_max: None,
            process: None,
            ended: None,
            had_memory_limit: false,
        })
    }

    /// Changes the peer address of every node and updates the settings of all nodes. No node may be
    /// running.
    pub(crate) fn change_peer_addresses(&mut self) {
        for node in &mut self.nodes {
            std::mem::swap(&mut node.ports.peer, &mut node.ports.other_peer);
        }
        let peers: BTreeMap<u64, SocketAddr> =
            self.nodes.iter().map(|node| (node.id(), node.ports.peer)).collect();
        for node in &mut self.nodes {
            node.peers.clone_from(&peers);
        }
    }

    /// Exchanges the client address of every node with its spare address, which the workload does
    /// not know. The Kafka port is closed until the next exchange. No node may be running.
    pub(crate) fn change_client_addresses(&mut self) {
        for node in &mut self.nodes {
            std::mem::swap(&mut node.ports.client, &mut node.ports.other_peer);
            node.has_kafka = !node.has_kafka;
        }
    }

    /// The source address for clients that are not part of the workload. It differs from the
    /// address of the workload's clients.
    pub(crate) fn hostile_address(&self) -> IpAddr {
        if self.lab.is_some() { lab::HOSTILE.into() } else { Ipv4Addr::new(127, 0, 0, 99).into() }
    }

    /// The cluster's private network, if it has one.
    #[must_use]
    pub const fn lab(&self) -> Option<&Lab> {
        self.lab.as_ref()
    }

    /// Which timeouts the workloads use.
    pub(crate) const fn patience(&self) -> Patience {
        self.patience
    }

    /// The client address of each node.
    #[must_use]
    pub fn addresses(&self) -> BTreeMap<u64, SocketAddr> {
        self.nodes.iter().map(|node| (node.id(), node.ports.client)).collect()
    }

    /// How to connect with all rights.
    pub(crate) fn operator(&self) -> Servers {
        self.servers(self.nodes.iter(), OPERATOR)
    }

    /// How to connect with the rights of the workload.
    pub(crate) fn load_user(&self) -> Servers {
        self.servers(self.nodes.iter(), LOAD_USER)
    }

    fn servers<'a>(&self, nodes: impl Iterator<Item = &'a Node>, user: &str) -> Servers {
        let ports: Vec<Ports> = nodes.map(Node::ports).collect();
        let all: Vec<String> = ports.iter().map(|it| it.client.to_string()).collect();
        let kafka = ports.iter().map(|it| it.kafka).collect();
        let user = self.certificates.as_ref().map(|certificates| certificates.user(user));
        let scheme = if user.is_some() { "quipus" } else { "quipu" };
        let url = format!("{scheme}://{}", all.join(","));
        Servers { url, kafka, user, patience: self.patience }
    }

    /// Kills all processes and deletes their data. Logs are kept.
    ///
    /// # Errors
    /// When a directory cannot be deleted.
    pub fn remove(self) -> Result<()> {
        let homes: Vec<PathBuf> =
            self.nodes.iter().filter_map(|node| Some(node.disk().dir().parent()?.into())).collect();
        drop(self);
        homes.iter().try_for_each(|home| {
            std::fs::remove_dir_all(home).with_context(|| format!("delete {}", home.display()))
        })
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        self.nodes.iter().map(Node::id).collect()
    }

    pub(crate) fn nodes_mut(&mut self) -> &mut [Node] {
        &mut self.nodes
    }

    pub(crate) fn node(&mut self, id: u64) -> Result<&mut Node> {
        let found = self.nodes.iter_mut().find(|node| node.id() == id);
        found.with_context(|| format!("the cluster has no node {id}"))
    }

    /// Starts every node that is not running.
    ///
    /// # Errors
    /// If a node cannot be started.
    pub fn start_all(&mut self) -> Result<()> {
        self.nodes.iter_mut().filter(|node| !node.runs()).try_for_each(Node::start)
    }

    /// Waits until every started node reports the cluster as healthy. Fails if one of them has
    /// exited.
    ///
    /// # Errors
    /// Returns the problems that remain at the timeout, with the last lines of the logs.
    pub async fn wait_ready(&mut self) -> Result<Client> {
        let started = || self.nodes.iter().filter(|node| node.runs());
        let servers = self.servers(started(), OPERATOR);
        let ids: Vec<u64> = started().map(Node::id).collect();
        let is_bucket_failing = self.bucket.as_ref().is_some_and(Bucket::is_failing);
        let ready = until("a healthy cluster", READY_WAIT, || async {
            let client = servers.connect().await?;
            for id in &ids {
                let seen = client.admin().describe_cluster_at(NodeId::new(*id)).await?;
                // Ignore problems that the suite causes deliberately.
                let is_known = |problem: &&Problem| match problem {
                    Problem::ClockDiffers { .. } | Problem::ClientNotReading { .. } => true,
                    Problem::ArchiveStalled { .. }
                    | Problem::QueueReadFailed { .. }
                    | Problem::StreamsUnavailable { .. }
                    | Problem::DelaysUnavailable { .. } => is_bucket_failing,
                    _ => false,
                };
                let problem = seen.problems.iter().find(|problem| !is_known(problem));
                ensure!(problem.is_none(), "node {id}: {}", sentences(&seen.problems).join("; "));
                ensure!(seen.shards.len() > 1, "no shards yet");
            }
            Ok(client)
        });
        ready.await.with_context(|| self.log_tail())
    }

    fn log_tail(&self) -> String {
        let all = self.nodes.iter().map(|node| format!("node {}: {}", node.id(), node.log_tail()));
        all.collect::<Vec<_>>().join("\n")
    }
}

/// Assigns listen addresses to the nodes.
fn places(nodes: Vec<u64>, is_lab: bool) -> Result<Vec<(u64, Ports)>> {
    if is_lab {
        let at = |id| {
            let ip = lab::address(id)?;
            Ok((id, Ports::of(PORTS.map(|port| (ip, port).into()))))
        };
        return nodes.into_iter().map(at).collect();
    }
    // Bind all ports before releasing any, so that they are distinct.
    let bind = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    let count = nodes.len() * PORTS.len();
    let bound = (0..count).map(|_| bind()).collect::<std::io::Result<Vec<_>>>()?;
    let ports = bound.iter().map(TcpListener::local_addr).collect::<std::io::Result<Vec<_>>>()?;
    let (chunks, _) = ports.as_chunks();
    Ok(nodes.into_iter().zip(chunks.iter().copied().map(Ports::of)).collect())
}
