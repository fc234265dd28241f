//! The scenarios to compare, and the goals that they must meet.

use crate::cluster::System;
use crate::options::{Options, Peer};

mod table;

pub(crate) use table::{all, warm_up_pass};

/// One comparison.
#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    pub(crate) name: String,
    pub(crate) title: String,
    pub(crate) contenders: Vec<Contender>,
    pub(crate) claims: Vec<Claim>,
}

/// A system under a load. The same system may appear in a scenario several times with different
/// loads.
#[derive(Clone, Debug)]
pub(crate) struct Contender {
    pub(crate) name: String,
    pub(crate) system: System,
    /// The steps run in sequence on the same servers.
    pub(crate) steps: Vec<Step>,
}

/// One load.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) name: &'static str,
    pub(crate) mode: &'static str,
    pub(crate) partitions: u32,
    pub(crate) record_bytes: u32,
    pub(crate) producers: u32,
    pub(crate) groups: u32,
    pub(crate) members: u32,
    pub(crate) batch_bytes: u32,
    pub(crate) rate: Rate,
    pub(crate) arrivals: &'static str,
    /// How records are distributed over partitions.
    pub(crate) spread: &'static str,
    /// Overrides the command-line value.
    pub(crate) in_flight: Option<usize>,
    /// Overrides the command-line value.
    pub(crate) linger_us: Option<u64>,
    /// Overrides the command-line value.
    pub(crate) seconds: Option<u64>,
    /// Overrides the command-line value.
    pub(crate) warm_up: Option<u64>,
    /// The name of an earlier step whose topic this step reuses.
    pub(crate) topic_of: Option<&'static str>,
    /// Bytes retained per partition.
    pub(crate) retention_bytes: Option<u64>,
    /// Number of server kills during the step.
    pub(crate) kills: u32,
    /// A setting of the topic, in addition to those of the system.
    pub(crate) topic_setting: Option<&'static str>,
    pub(crate) client: Client,
}

/// The program that generates a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Client {
    /// `quipu-load`.
    Generator,
    /// Kafka's `ProducerPerformance`, with a kind of payload and the producer's properties.
    Producer { payload: &'static str, properties: &'static str },
    /// Kafka's `ConsumerPerformance`.
    Consumer,
}

/// The send rate of an open-loop load.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Rate {
    /// The load is not open-loop.
    None,
    /// Records per second.
    Fixed(f64),
    /// A fraction of the throughput that an earlier step reached.
    Of(&'static str, f64),
}

/// A figure of one contender, compared with another contender's or with a fixed number.
#[derive(Clone, Debug)]
pub(crate) struct Claim {
    pub(crate) text: String,
    pub(crate) metric: Metric,
    pub(crate) step: &'static str,
    pub(crate) ours: String,
    /// The contenders to compare with, of which the one with the highest figure counts. If there
    /// are none, the figure itself is compared with the goal.
    pub(crate) theirs: Vec<String>,
    pub(crate) goal: Goal,
}

/// The goal for a figure.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Goal {
    /// The required value and the target value.
    AtLeast(f64, f64),
    /// The required value and the target value.
    AtMost(f64, f64),
    /// The figure is only reported and has no goal.
    Reported,
}

/// A figure of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Metric {
    AckedPerSecond,
    PublishP50,
    PublishP99,
    ReadPerSecond,
    CaughtUpSeconds,
    PercentOfLimit,
    FailoverP99,
    LongestPause,
    CpuPerGigabyte,
}

impl Metric {
    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::AckedPerSecond => "records/s acknowledged",
            Self::PublishP50 => "publish p50, ms",
            Self::PublishP99 => "publish p99, ms",
            Self::ReadPerSecond => "records/s read",
            Self::CaughtUpSeconds => "s until caught up",
            Self::PercentOfLimit => "% of min(X_cpu, X_disk)",
            Self::FailoverP99 => "last to first ack p99, ms",
            Self::LongestPause => "longest pause, ms",
            Self::CpuPerGigabyte => "server CPU-s/GB",
        }
    }
}

impl Scenario {
    pub(crate) fn uses_kafka_tools(&self) -> bool {
        self.contenders.iter().flat_map(|it| &it.steps).any(|it| it.client != Client::Generator)
    }
}

impl Step {
    /// A step that sends 1 KiB records as fast as --in-flight allows.
    pub(crate) const fn saturate(name: &'static str, partitions: u32) -> Self {
        let many = if partitions > 1 { 4 } else { 1 };
        Self {
            name,
            mode: "saturate",
            partitions,
            record_bytes: 1_024,
            producers: many,
            groups: 1,
            members: many,
            batch_bytes: 65_536,
            rate: Rate::None,
            arrivals: "constant",
            spread: "sticky",
            in_flight: None,
            linger_us: None,
            seconds: None,
            warm_up: None,
            topic_of: None,
            retention_bytes: None,
            kills: 0,
            topic_setting: None,
            client: Client::Generator,
        }
    }

    /// An open-loop step that sends at the given rate.
    pub(crate) const fn open(name: &'static str, partitions: u32, rate: Rate) -> Self {
        Self { mode: "open", rate, ..Self::saturate(name, partitions) }
    }

    /// The topic that the step writes to or reads. Systems that share servers need separate topics,
    /// because their settings differ.
    pub(crate) fn topic(&self, system: System) -> String {
        format!("{}-{}", system.slug(), self.topic_of.unwrap_or(self.name))
    }
}

/// Returns the requested scenarios, or an error if a name matches none.
pub(crate) fn chosen(options: &Options) -> anyhow::Result<Vec<Scenario>> {
    let all = all(options);
    let mut chosen: Vec<Scenario> = Vec::new();
    for name in &options.scenario {
        let fits = |it: &&Scenario| name == "all" || it.name == *name || begins(&it.name, name);
        let found: Vec<Scenario> = all.iter().filter(fits).cloned().collect();
        anyhow::ensure!(
            !found.is_empty(),
            "no scenario is named {name:?}, or the system that it compares with is not in \
             --peers; available scenarios: {}",
            all.iter().map(|it| it.name.as_str()).collect::<Vec<_>>().join(", ")
        );
        for scenario in found {
            if !chosen.iter().any(|it| it.name == scenario.name) {
                chosen.push(scenario);
            }
        }
    }
    Ok(chosen)
}

fn begins(name: &str, with: &str) -> bool {
    with.ends_with('-') && name.starts_with(with)
}

/// Whether a system can be measured with these peers.
fn is_wanted(system: System, peers: &[Peer]) -> bool {
    system.peer().is_none_or(|peer| peers.contains(&peer))
}
