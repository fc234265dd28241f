//! The command line.

use std::path::PathBuf;

use clap::{Parser, ValueEnum};
use serde::Serialize;

/// Benchmarks Quipu and other systems side by side on this machine.
#[derive(Clone, Debug, Parser, Serialize)]
#[command(name = "cargo xtask bench", version)]
pub(crate) struct Options {
    /// Systems to compare with. Scenarios that need no other system run regardless.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "nats")]
    pub(crate) peers: Vec<Peer>,
    /// Scenarios to run, by name or name prefix (`nats-`). `all` runs every scenario and `list`
    /// lists them.
    #[arg(long, value_delimiter = ',', default_value = "all")]
    pub(crate) scenario: Vec<String>,
    /// Number of rounds. Each round measures every system once, and the median is the result.
    #[arg(long, default_value_t = 5)]
    pub(crate) runs: u32,
    /// Duration of the measurement for each load, in seconds.
    #[arg(long, default_value_t = 60)]
    pub(crate) seconds: u64,
    /// Seconds of load before the measurement starts. Defaults to a quarter of --seconds.
    #[arg(long)]
    pub(crate) warm_up: Option<u64>,
    /// Time limit for warming up Kafka, in seconds. If its throughput has not settled by then, its
    /// results are marked.
    #[arg(long, default_value_t = 600)]
    pub(crate) jvm_warm_up_max: u64,
    /// Maximum number of unacknowledged records in saturating loads, the same for every system.
    #[arg(long, default_value_t = 2_000)]
    pub(crate) in_flight: usize,
    /// How long batching clients wait for more records in saturating loads, in microseconds.
    #[arg(long, default_value_t = 1_000)]
    pub(crate) linger_us: u64,
    /// Fraction of each record that is incompressible.
    #[arg(long, default_value_t = 1.0)]
    pub(crate) random_ratio: f64,
    /// Duration of the soak test, in seconds.
    #[arg(long, default_value_t = 3_600)]
    pub(crate) soak_seconds: u64,
    /// Number of kills per run in the failover scenario.
    #[arg(long, default_value_t = 6)]
    pub(crate) kills: u32,
    /// Runs even if other processes keep the machine busy, and marks the affected results.
    #[arg(long)]
    pub(crate) even_if_busy: bool,
    /// Settings for Quipu's nodes, as key=value.
    #[arg(long)]
    pub(crate) quipu_set: Vec<String>,
    /// Directory for the servers' data. A subdirectory is created in it and removed afterwards.
    #[arg(long)]
    pub(crate) data: Option<PathBuf>,
    /// Directory on a second volume, for Quipu's journals and for a second log directory of each
    /// Kafka broker. The other systems do not use it.
    #[arg(long)]
    pub(crate) second_volume: Option<PathBuf>,
    /// Keeps the servers' directories.
    #[arg(long)]
    pub(crate) keep: bool,
    /// Skips the two short Quipu runs, with small and large batches, that measure the CPU cost per
    /// batch (K) and per byte (k).
    #[arg(long)]
    pub(crate) no_steering: bool,
    /// Directory for results. Each session writes to a subdirectory named after its time.
    #[arg(long, default_value = "benches/results")]
    pub(crate) results: PathBuf,
    /// Regenerates the report from a directory of results, without running any benchmark.
    #[arg(long)]
    pub(crate) report: Option<PathBuf>,
    /// The server under test.
    #[arg(long, env = "QUIPU_BIN", default_value = "target/release/quipu")]
    pub(crate) quipu_bin: PathBuf,
    /// The load generator.
    #[arg(long, env = "QUIPU_LOAD")]
    pub(crate) generator: Option<PathBuf>,
}

/// A system to compare with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Peer {
    /// NATS JetStream.
    Nats,
    /// Apache Kafka, in its KRaft mode.
    Kafka,
    /// RabbitMQ quorum queues and streams.
    Rabbitmq,
    /// Redis streams: a baseline for protocol overhead, without consensus.
    Redis,
}

impl Options {
    pub(crate) fn warm_up(&self) -> u64 {
        self.warm_up.unwrap_or_else(|| (self.seconds / 4).max(1))
    }
}
