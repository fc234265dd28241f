//! Three servers of one system on loopback, with fresh directories.

use std::collections::BTreeMap;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::process::Signal;
use serde::Serialize;

use crate::options::{Options, Peer};
use crate::shell;

mod kafka;
mod nats;
mod quipu;
mod rabbitmq;
mod redis;
pub(crate) mod server;

use server::Server;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time that resumed servers get to replace connections that timed out.
const RESUME_WAIT: Duration = Duration::from_secs(2);
const DELETE_WAIT: Duration = Duration::from_secs(60);
pub(crate) const NODES: usize = 3;

/// A system with the settings that matter for durability.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum System {
    /// Flush before acknowledgement.
    Quipu,
    /// Flush every 10 ms, after acknowledgement.
    QuipuInterval,
    /// Flush before acknowledgement, with librdkafka as the client.
    QuipuKafka,
    /// `sync_interval: always`.
    NatsAlways,
    /// Flush every two minutes.
    NatsDefault,
    /// `flush.messages=1`.
    KafkaFlush,
    /// Flushing is left to the kernel.
    KafkaDefault,
    /// Flush before acknowledgement.
    RabbitmqQuorum,
    /// Never flushed.
    RabbitmqStreams,
    /// `appendfsync always`, one server acknowledges: no consensus.
    Redis,
}

impl System {
    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::Quipu => "Quipu (fsync)",
            Self::QuipuInterval => "Quipu (interval flush)",
            Self::QuipuKafka => "Quipu through its Kafka port (fsync)",
            Self::NatsAlways => "NATS (sync_interval always)",
            Self::NatsDefault => "NATS (default, no fsync)",
            Self::KafkaFlush => "Kafka (flush.messages=1)",
            Self::KafkaDefault => "Kafka (default, no fsync)",
            Self::RabbitmqQuorum => "RabbitMQ quorum queues (fsync)",
            Self::RabbitmqStreams => "RabbitMQ streams (no fsync)",
            Self::Redis => "Redis streams (floor: no consensus)",
        }
    }

    /// The name used in file names and results.
    pub(crate) const fn slug(self) -> &'static str {
        match self {
            Self::Quipu => "quipu",
            Self::QuipuInterval => "quipu-interval",
            Self::QuipuKafka => "quipu-kafka",
            Self::NatsAlways => "nats-always",
            Self::NatsDefault => "nats-default",
            Self::KafkaFlush => "kafka-flush",
            Self::KafkaDefault => "kafka-default",
            Self::RabbitmqQuorum => "rabbitmq-quorum",
            Self::RabbitmqStreams => "rabbitmq-streams",
            Self::Redis => "redis",
        }
    }

    /// The name of the load generator's driver for this system.
    pub(crate) const fn driver(self) -> &'static str {
        match self {
            Self::Quipu | Self::QuipuInterval => "quipu",
            Self::NatsAlways | Self::NatsDefault => "nats",
            Self::QuipuKafka | Self::KafkaFlush | Self::KafkaDefault => "kafka",
            Self::RabbitmqQuorum => "rabbitmq-quorum",
            Self::RabbitmqStreams => "rabbitmq-streams",
            Self::Redis => "redis",
        }
    }

    /// Whether the system guarantees that an acknowledged record is on disk. If it does, the
    /// measured flush count is checked against that guarantee.
    pub(crate) const fn is_durable(self) -> bool {
        match self {
            Self::Quipu | Self::QuipuKafka => true,
            Self::NatsAlways | Self::KafkaFlush | Self::RabbitmqQuorum => true,
            Self::QuipuInterval | Self::NatsDefault | Self::KafkaDefault => false,
            Self::RabbitmqStreams | Self::Redis => false,
        }
    }

    pub(crate) const fn is_ours(self) -> bool {
        matches!(self, Self::Quipu | Self::QuipuInterval | Self::QuipuKafka)
    }

    pub(crate) const fn is_kafka(self) -> bool {
        matches!(self, Self::KafkaFlush | Self::KafkaDefault)
    }

    /// The third-party system that must be downloaded to run this one.
    pub(crate) const fn peer(self) -> Option<Peer> {
        match self {
            Self::Quipu | Self::QuipuInterval | Self::QuipuKafka => None,
            Self::NatsAlways | Self::NatsDefault => Some(Peer::Nats),
            Self::KafkaFlush | Self::KafkaDefault => Some(Peer::Kafka),
            Self::RabbitmqQuorum | Self::RabbitmqStreams => Some(Peer::Rabbitmq),
            Self::Redis => Some(Peer::Redis),
        }
    }

    /// Settings of the topic.
    pub(crate) const fn topic_config(self) -> &'static [&'static str] {
        match self {
            Self::KafkaFlush => &["flush.messages=1", "min.insync.replicas=2"],
            Self::QuipuKafka | Self::KafkaDefault => &["min.insync.replicas=2"],
            Self::Quipu
            | Self::QuipuInterval
            | Self::NatsAlways
            | Self::NatsDefault
            | Self::RabbitmqQuorum
            | Self::RabbitmqStreams
            | Self::Redis => &[],
        }
    }
}

/// A set of running servers. Dropping it stops them and removes their directories.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) system: System,
    /// Where clients connect.
    pub(crate) addresses: Vec<String>,
    /// Addresses of the Prometheus endpoints, if the system serves them without a separate
    /// exporter.
    pub(crate) metrics: Vec<String>,
    pub(crate) servers: Vec<Server>,
    /// Auxiliary processes that the servers need. Clients do not connect to them.
    helpers: Vec<Server>,
    /// Every configuration file and command line.
    pub(crate) configuration: BTreeMap<String, String>,
    pub(crate) version: String,
    /// Reasons to distrust every run on these servers.
    pub(crate) marks: Vec<String>,
    /// The topic to delete before the next run.
    pub(crate) topic: Option<String>,
    dir: PathBuf,
    /// The directory on the second volume.
    second_dir: Option<PathBuf>,
    /// Where Kafka keeps its partitions.
    log_dirs: Vec<PathBuf>,
    keep: bool,
}

impl Cluster {
    /// Starts the cluster and waits until it serves clients. A Kafka that `may_be_suspended` does
    /// not detect failures.
    pub(crate) fn start(
        system: System,
        options: &Options,
        dir: &Path,
        may_be_suspended: bool,
    ) -> Result<Self> {
        std::fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
        let name =
            format!("{}-{}", std::process::id(), dir.file_name().unwrap_or_default().display());
        let volume =
            options.second_volume.as_ref().filter(|_| system.is_ours() || system.is_kafka());
        let mut cluster = Self {
            system,
            addresses: Vec::new(),
            metrics: Vec::new(),
            servers: Vec::new(),
            helpers: Vec::new(),
            configuration: BTreeMap::new(),
            version: String::new(),
            marks: Vec::new(),
            topic: None,
            dir: dir.to_owned(),
            second_dir: volume.map(|it| std::path::absolute(it.join(name))).transpose()?,
            log_dirs: Vec::new(),
            keep: options.keep,
        };
        let started = match system {
            System::Quipu | System::QuipuInterval | System::QuipuKafka => {
                quipu::start(&mut cluster, options)
            }
            System::NatsAlways | System::NatsDefault => nats::start(&mut cluster),
            System::KafkaFlush | System::KafkaDefault => {
                kafka::start(&mut cluster, may_be_suspended)
            }
            System::RabbitmqQuorum | System::RabbitmqStreams => rabbitmq::start(&mut cluster),
            System::Redis => redis::start(&mut cluster),
        };
        started.with_context(|| format!("start {}{}", system.label(), cluster.tails()))?;
        Ok(cluster)
    }

    /// The ids of the processes whose CPU time is counted as server time.
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.servers.iter().flat_map(Server::pids).collect()
    }

    pub(crate) fn suspend(&self) -> Result<()> {
        self.servers.iter().try_for_each(|server| server.signal(Signal::STOP))
    }

    pub(crate) fn resume(&self) -> Result<()> {
        self.servers.iter().try_for_each(|server| server.signal(Signal::CONT))?;
        std::thread::sleep(RESUME_WAIT);
        Ok(())
    }

    /// A directory on the disk that is flushed before records are acknowledged.
    pub(crate) fn flushed_dir(&self) -> &Path {
        self.second_dir.as_ref().filter(|_| self.system.is_ours()).unwrap_or(&self.dir)
    }

    /// The directories of the cluster, one for each volume.
    pub(crate) fn dirs(&self) -> Vec<PathBuf> {
        std::iter::once(&self.dir).chain(&self.second_dir).cloned().collect()
    }

    /// Waits until Kafka has removed the files of a deleted topic.
    pub(crate) fn wait_for_removal(&mut self, topic: &str) -> Result<()> {
        let prefix = format!("{topic}-");
        self.wait(DELETE_WAIT, |cluster| {
            for dir in &cluster.log_dirs {
                let mut entries = std::fs::read_dir(dir)?.flatten();
                if entries.any(|it| it.file_name().to_string_lossy().starts_with(&prefix)) {
                    bail!("the deleted topic {topic} is still in {}", dir.display());
                }
            }
            Ok(())
        })
    }

    /// Creates a server's directory and returns its path.
    fn dir_of(&self, node: usize) -> Result<PathBuf> {
        node_dir(&self.dir, node)
    }

    /// Creates a server's directory on the second volume, if there is one.
    fn second_dir_of(&self, node: usize) -> Result<Option<PathBuf>> {
        self.second_dir.as_ref().map(|dir| node_dir(dir, node)).transpose()
    }

    /// Writes a configuration file and keeps its text for the results.
    fn configure(&mut self, path: &Path, text: String) -> Result<()> {
        std::fs::write(path, &text).with_context(|| format!("write {}", path.display()))?;
        let shown = path.strip_prefix(&self.dir).unwrap_or(path).display().to_string();
        self.configuration.insert(shown, text);
        Ok(())
    }

    /// Starts one more server.
    fn launch(&mut self, mut server: Server) -> Result<()> {
        let name = format!("{} (command)", server.name());
        self.configuration.insert(name, server.command_line());
        server.start()?;
        self.servers.push(server);
        Ok(())
    }

    /// Starts an auxiliary process that the servers need.
    fn launch_helper(&mut self, mut helper: Server) -> Result<()> {
        helper.start()?;
        self.helpers.push(helper);
        Ok(())
    }

    /// Checks that every client address accepts a TCP connection.
    fn accepts_connections(&self) -> Result<()> {
        for address in &self.addresses {
            TcpStream::connect(address).with_context(|| format!("connect {address}"))?;
        }
        Ok(())
    }

    /// Polls until `is_ready` succeeds. Fails if a server exits.
    fn wait(&mut self, at_most: Duration, is_ready: impl Fn(&Self) -> Result<()>) -> Result<()> {
        let deadline = Instant::now() + at_most;
        loop {
            shell::check_not_stopped()?;
            if let Some(dead) = self.servers.iter_mut().find_map(Server::exit_message) {
                bail!("{dead}");
            }
            let reason = match is_ready(self) {
                Ok(()) => return Ok(()),
                Err(reason) => reason,
            };
            if Instant::now() >= deadline {
                return Err(reason.context(format!("not ready after {at_most:?}")));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// The last lines of each server's log.
    pub(crate) fn tails(&self) -> String {
        let tail =
            |server: &Server| format!("\n--- {}\n{}", server.name(), shell::tail(&server.log(), 8));
        self.servers.iter().map(tail).collect()
    }
}

fn node_dir(parent: &Path, node: usize) -> Result<PathBuf> {
    let dir = parent.join(format!("node-{node}"));
    std::fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
    Ok(dir)
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !self.keep {
            // The data is removed below, and an orderly shutdown of the last servers waits for a
            // quorum that no longer exists. After a failure, `terminate` makes another attempt.
            self.servers.iter_mut().for_each(|server| drop(server.kill()));
        }
        self.servers.iter_mut().chain(&mut self.helpers).for_each(Server::terminate);
        if !self.keep {
            // Ignore a failure. Leftover files are noticed by the next check of free disk space.
            self.dirs().iter().for_each(|dir| drop(std::fs::remove_dir_all(dir)));
        }
    }
}
