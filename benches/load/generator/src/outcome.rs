//! What was measured, as JSON and histograms.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result};
use quipu_usage::Usage;
use serde::Serialize;

use crate::gaps::Gap;
use crate::latency::{Latency, Summary, milliseconds};
use crate::plan::{Mode, Plan};
use crate::run_stats::{Closed, Group, RunStats};
use crate::series::Second;

/// The result of a run. Absent figures were not measured.
#[derive(Debug, Serialize)]
pub(crate) struct Outcome {
    plan: Plan,
    /// Whether the load was an open loop. Only an open loop measures latency under load.
    is_open_loop: bool,
    started_unix_ms: u64,
    sent: u64,
    acked: u64,
    failed: u64,
    errors: BTreeMap<String, u64>,
    /// Whether all in-flight records got a response in time.
    pub(crate) is_drained: bool,
    /// Whether all acknowledged records were read in time.
    pub(crate) is_read: bool,
    /// Records that were acknowledged but not read. These are lost, provided that the readers had
    /// enough time.
    acked_not_read: u64,
    in_flight_most: usize,
    acked_per_second: f64,
    acked_mb_per_second: f64,
    /// Latency from a record's due time to its acknowledgement.
    publish: Summary,
    /// Delay that the generator itself caused.
    lag: Summary,
    groups: Vec<Read>,
    usage: Usage,
    gaps: Vec<Gap>,
    series: Vec<Second>,
    #[serde(skip)]
    histograms: Vec<(String, Latency)>,
}

/// One group of readers.
#[derive(Debug, Serialize)]
struct Read {
    read: u64,
    read_per_second: f64,
    read_mb_per_second: f64,
    duplicates: u64,
    /// Records read that were already in the topic before the run.
    earlier: u64,
    /// Seconds until everything written so far was read.
    caught_up_s: Option<f64>,
    /// Latency from a record's due time to its arrival at the reader.
    end_to_end: Summary,
}

impl Outcome {
    pub(crate) fn of(plan: &Plan, stats: &RunStats, usage: Usage) -> Self {
        let closed = stats.close(plan);
        let Closed { counts, .. } = closed;
        // The window applies only to sending. A read-only run is measured over its actual duration.
        let reads = plan.mode == Mode::Read;
        let window = if reads { usage.seconds } else { window_seconds(stats) };
        let mut histograms = Vec::new();
        let mut groups = Vec::new();
        for (number, group) in (0..).zip(closed.groups) {
            groups.push(Read::of(&group, plan, window));
            histograms.push((format!("end-to-end-{number}"), group.latency));
        }
        let acked_per_second = rate(counts.acked_in_window, window);
        let outcome = Self {
            plan: plan.clone(),
            is_open_loop: plan.mode == Mode::Open,
            started_unix_ms: stats.unix_ms(),
            sent: counts.sent,
            acked: counts.acked,
            failed: counts.failed,
            errors: closed.errors,
            is_drained: false,
            is_read: false,
            acked_not_read: closed.acked_not_read,
            in_flight_most: closed.in_flight_most,
            acked_per_second,
            acked_mb_per_second: megabytes(acked_per_second, plan.record_bytes),
            publish: closed.publish.summary(),
            lag: closed.lag.summary(),
            groups,
            usage,
            gaps: closed.gaps,
            series: closed.series,
            histograms: Vec::new(),
        };
        histograms.push(("publish".to_owned(), closed.publish));
        histograms.push(("lag".to_owned(), closed.lag));
        Self { histograms, ..outcome }
    }

    /// Writes `outcome.json` and the histograms.
    pub(crate) fn write(&self, dir: &Path) -> Result<()> {
        std::fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
        for (name, latency) in &self.histograms {
            latency.write(dir, name)?;
        }
        let path = dir.join("outcome.json");
        let text = serde_json::to_string_pretty(self)?;
        std::fs::write(&path, text).with_context(|| format!("write {}", path.display()))
    }
}

impl Read {
    fn of(group: &Group, plan: &Plan, window: f64) -> Self {
        let counted = if plan.mode == Mode::Read { group.read } else { group.read_in_window };
        let read_per_second = rate(counted, window);
        Self {
            read: group.read,
            read_per_second,
            read_mb_per_second: megabytes(read_per_second, plan.record_bytes),
            duplicates: group.duplicates,
            earlier: group.earlier,
            caught_up_s: group.caught_up.map(|at| milliseconds(at) / 1e3),
            end_to_end: group.latency.summary(),
        }
    }
}

fn window_seconds(stats: &RunStats) -> f64 {
    milliseconds(stats.window().end - stats.window().start) / 1e3
}

#[expect(clippy::cast_precision_loss, reason = "counts of a run fit a float")]
fn rate(count: u64, seconds: f64) -> f64 {
    count as f64 / seconds
}

#[expect(clippy::cast_precision_loss, reason = "sizes of records fit a float")]
fn megabytes(per_second: f64, record_bytes: usize) -> f64 {
    per_second * record_bytes as f64 / 1e6
}
