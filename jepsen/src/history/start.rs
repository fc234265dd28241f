//! The first line of a history: its version and the coverage that it needs to be conclusive.

use serde::{Deserialize, Serialize};

/// Version of the format.
pub const VERSION: u32 = 1;

/// The workload of appends that a quorum acknowledges.
pub const LOG: &str = "log";
/// The workload of bare fetches.
pub const FETCHES: &str = "fetches";
/// The workload of bare fetches that return the newest record.
pub const TAILS: &str = "tails";
/// The workload of group members that acknowledge records.
pub const GROUPS: &str = "groups";

/// The header of a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Start {
    /// [`VERSION`].
    pub version: u32,
    /// Name of the run.
    pub name: String,
    /// The run's coverage requirements and time limits.
    #[serde(default)]
    pub limits: Limits,
    /// The expected result, for the checker's own tests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expect: Option<Expectation>,
}

impl Start {
    /// Creates a header with the default limits.
    #[must_use]
    pub fn named(name: &str) -> Self {
        Self { version: VERSION, name: name.to_owned(), limits: Limits::default(), expect: None }
    }
}

/// The result that the checker is expected to report for a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Expectation {
    /// `valid`, `invalid` or `unknown`.
    pub verdict: String,
    /// Codes of all anomalies, sorted.
    #[serde(default)]
    pub anomalies: Vec<String>,
}

/// The coverage that a run needs to avoid the verdict `unknown`, and its time limits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    /// Minimum number of acknowledged records.
    pub acked_min: u64,
    /// Minimum number of transactions whose commit was acknowledged.
    pub transactions_min: u64,
    /// Minimum number of acknowledged commits by group members on the Kafka port.
    pub kafka_commits_min: u64,
    /// Minimum number of fetches that returned released records before the final reads.
    pub cold_reads_min: u64,
    /// Minimum number of faults that took effect.
    pub faults_min: u64,
    /// Minimum number of faults that took effect on a leader.
    pub leader_faults_min: u64,
    /// Maximum percentage of appends with an indeterminate outcome.
    pub indeterminate_percent_max: u64,
    /// Length of a progress window. 0 disables the progress check.
    pub window_ms: u64,
    /// Minimum number of acknowledged appends in each window with a healthy majority.
    pub window_acked_min: u64,
    /// Recovery time after a fault, during which no progress is required. Every group must have
    /// recovered this long after the last fault.
    pub heal_ms: u64,
    /// Idle time after which a partition may forget a producer. 0 means never.
    pub producer_expiry_ms: u64,
    /// Session timeout of static members. 0 disables the check.
    pub session_ms: u64,
    /// Maximum staleness of a read after healing. 0 disables the check.
    pub lag_ms_max: u64,
    /// How long a short call may take while other clients misbehave.
    pub short_call_ms: u64,
    /// The workloads that must make progress during every fault: [`LOG`], [`FETCHES`], [`GROUPS`],
    /// [`TAILS`], or the name of a service.
    pub workloads: Vec<String>,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            acked_min: 100_000,
            transactions_min: 0,
            kafka_commits_min: 0,
            cold_reads_min: 0,
            faults_min: 10,
            leader_faults_min: 1,
            indeterminate_percent_max: 50,
            window_ms: 10_000,
            window_acked_min: 100,
            heal_ms: 30_000,
            producer_expiry_ms: 0,
            session_ms: 0,
            lag_ms_max: 0,
            // The guarantee is one second. The limit is higher because, on two CPUs shared with the
            // suite and with builds, calls took 1.2 s even without any misbehaving client.
            short_call_ms: 3_000,
            workloads: Vec::new(),
        }
    }
}
