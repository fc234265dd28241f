//! The load plan, as given on the command line.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Parser, ValueEnum};
use serde::Serialize;

use crate::payload;

/// Generates load on one system and writes the measurements as JSON and histograms.
#[derive(Clone, Debug, Parser, Serialize)]
#[command(name = "quipu-load")]
pub(crate) struct Plan {
    /// The system under load.
    #[arg(long, value_enum)]
    pub(crate) system: System,
    /// Server addresses: host:port,host:port.
    #[arg(long, value_delimiter = ',', required = true)]
    pub(crate) servers: Vec<String>,
    /// How records are sent.
    #[arg(long, value_enum)]
    pub(crate) mode: Mode,
    /// The topic; streams and queues are named after it.
    #[arg(long, default_value = "load")]
    pub(crate) topic: String,
    /// Number of partitions in the topic. Systems without partitions use this many separate streams
    /// or queues.
    #[arg(long, default_value_t = 1)]
    pub(crate) partitions: u32,
    /// Number of replicas of each partition.
    #[arg(long, default_value_t = 3)]
    pub(crate) replicas: u32,
    /// Uses an existing topic that already holds this many records.
    #[arg(long)]
    pub(crate) existing: Option<u64>,
    /// Size of a record's value, in bytes.
    #[arg(long, default_value_t = 1024)]
    pub(crate) record_bytes: usize,
    /// Fraction of each value that is incompressible.
    #[arg(long, default_value_t = 1.0)]
    pub(crate) random_ratio: f64,
    /// Number of producer connections.
    #[arg(long, default_value_t = 1)]
    pub(crate) producers: u32,
    /// Number of reader groups. Each group reads all records independently.
    #[arg(long, default_value_t = 1)]
    pub(crate) groups: u32,
    /// Number of connections per group. A group divides the partitions among them.
    #[arg(long, default_value_t = 1)]
    pub(crate) members: u32,
    /// Starts the readers this many seconds after the first record is sent.
    #[arg(long, default_value_t = 0)]
    pub(crate) read_after: u64,
    /// Total records per second over all producers (open loop).
    #[arg(long)]
    pub(crate) rate: Option<f64>,
    /// Distribution of the send times (open loop).
    #[arg(long, value_enum, default_value_t = Arrivals::Constant)]
    pub(crate) arrivals: Arrivals,
    /// Maximum number of unacknowledged records over all producers.
    #[arg(long, default_value_t = 2_000)]
    pub(crate) in_flight: usize,
    /// How records are distributed over partitions.
    #[arg(long, value_enum, default_value_t = Spread::Sticky)]
    pub(crate) spread: Spread,
    /// How long a batching client waits for more records, in microseconds.
    #[arg(long, default_value_t = 1_000)]
    pub(crate) linger_us: u64,
    /// Size at which a batching client sends a batch immediately. With --spread sticky, also how
    /// many bytes go to one partition before switching to the next.
    #[arg(long, default_value_t = 65_536)]
    pub(crate) batch_bytes: usize,
    /// Seconds of load before the measurement starts.
    #[arg(long, default_value_t = 5)]
    pub(crate) warm_up: u64,
    /// Duration of the measurement, in seconds.
    #[arg(long, default_value_t = 30)]
    pub(crate) seconds: u64,
    /// Seconds to wait for in-flight records after sending ends.
    #[arg(long, default_value_t = 30)]
    pub(crate) drain: u64,
    /// Report pauses of a partition's acknowledgements longer than this (milliseconds).
    #[arg(long)]
    pub(crate) gaps_ms: Option<u64>,
    /// Process ids of the servers, whose CPU time is measured.
    #[arg(long, value_delimiter = ',')]
    pub(crate) server_pids: Vec<u32>,
    /// Ids of other processes that belong to the benchmark and are not counted as unrelated load.
    #[arg(long, value_delimiter = ',')]
    pub(crate) own_pids: Vec<u32>,
    /// Prometheus endpoints to scrape at the start and at the end: host:port,host:port.
    #[arg(long, value_delimiter = ',')]
    pub(crate) metrics: Vec<String>,
    /// A directory on the disk whose flushes are counted.
    #[arg(long)]
    pub(crate) disk: Option<PathBuf>,
    /// Topic configuration as key=value, for systems that support it.
    #[arg(long = "topic-config")]
    pub(crate) topic_config: Vec<String>,
    /// Bytes retained per partition. Older records are removed.
    #[arg(long)]
    pub(crate) retention_bytes: Option<u64>,
    /// Directory for the results.
    #[arg(long)]
    pub(crate) out: PathBuf,
}

/// A system that has a driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum System {
    /// Quipu, through its Rust client.
    Quipu,
    /// NATS JetStream: a replicated file stream per partition.
    Nats,
    /// Apache Kafka or Quipu's Kafka port, through librdkafka.
    Kafka,
    /// RabbitMQ quorum queues: one per partition and group.
    RabbitmqQuorum,
    /// RabbitMQ streams: one per partition.
    RabbitmqStreams,
    /// Redis streams: one key per partition. A baseline for protocol overhead, without consensus.
    Redis,
}

/// How records are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Mode {
    /// At a fixed rate, regardless of responses.
    Open,
    /// As fast as --in-flight allows, to measure throughput.
    Saturate,
    /// Each record after the previous one is acknowledged: a closed loop with one record in flight.
    OneByOne,
    /// Sends nothing, and reads the --existing records from the start.
    Read,
}

/// The distribution of send times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Arrivals {
    /// At even intervals.
    Constant,
    /// At random, independent times.
    Poisson,
}

/// Upper bound on the per-batch overhead of any client.
const BATCH_HEAD_BYTES: usize = 128;
/// Upper bound on the per-record overhead of any client.
const RECORD_HEAD_BYTES: usize = 16;

/// How records are distributed over partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Spread {
    /// One batch's worth of records per partition, as for records without keys.
    Sticky,
    /// A different partition for each record, as for records with many keys.
    RoundRobin,
}

impl Plan {
    pub(crate) fn validate(&self) -> Result<()> {
        let least = payload::HEADER_BYTES;
        ensure!(self.record_bytes >= least, "--record-bytes must be at least {least}");
        ensure!((0.0..=1.0).contains(&self.random_ratio), "--random-ratio must be between 0 and 1");
        ensure!(self.partitions > 0, "--partitions must be at least 1");
        ensure!(self.seconds > 0, "--seconds must be at least 1");
        let counts = [("--producers", self.producers), ("--members", self.members)];
        for (name, count) in counts {
            ensure!(count > 0, "{name} must be at least 1");
        }
        ensure!(self.in_flight > 0, "--in-flight must be at least 1");
        let has_rate = self.rate.is_some_and(|rate| rate > 0.0);
        ensure!(self.mode != Mode::Open || has_rate, "an open loop needs --rate");
        let reads = self.mode == Mode::Read;
        ensure!(!reads || self.existing.is_some(), "reading needs --existing");
        ensure!(!reads || self.groups > 0, "reading needs --groups");
        Ok(())
    }

    /// A human-readable description, also used in error messages.
    pub(crate) fn title(&self) -> String {
        format!("{:?}, {:?}, {} partition(s)", self.system, self.mode, self.partitions)
    }

    pub(crate) fn linger(&self) -> Duration {
        Duration::from_micros(self.linger_us)
    }

    /// Number of records that a producer sends to one partition before it switches to the next.
    /// These records must fit into one batch of any client, or each full batch would be followed by
    /// a tiny batch.
    pub(crate) fn run_length(&self) -> usize {
        match self.spread {
            Spread::RoundRobin => 1,
            Spread::Sticky => {
                let room = self.batch_bytes.saturating_sub(BATCH_HEAD_BYTES);
                (room / (self.record_bytes + RECORD_HEAD_BYTES)).max(1)
            }
        }
    }

    /// Maximum number of in-flight records for the mode. An open loop is bounded only to limit
    /// memory use; a system that reaches the bound is overloaded.
    pub(crate) fn in_flight_max(&self) -> usize {
        const OPEN_BYTES: usize = 256 << 20;
        match self.mode {
            Mode::OneByOne => 1,
            Mode::Saturate | Mode::Read => self.in_flight,
            Mode::Open => (OPEN_BYTES / self.record_bytes).clamp(1_000, 1 << 20),
        }
    }

    /// The partitions of one member of a group.
    pub(crate) fn share(&self, member: u32) -> Vec<u32> {
        (0..self.partitions).filter(|partition| partition % self.members == member).collect()
    }
}
