//! Logs and metrics of the process.

use std::io::IsTerminal;
use std::time::Duration;

use anyhow::Context;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use quipu_runtime::LOG_ALWAYS;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use crate::config::{LogConfig, LogFormat};
use crate::{disk_gauge, log_filter};

/// Upper bounds of latency histograms, in seconds.
const LATENCY_BUCKETS: &[f64] = &[
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0,
];
/// Upper bounds of size and count histograms.
const SIZE_BUCKETS: &[f64] =
    &[1.0, 4.0, 16.0, 64.0, 256.0, 1024.0, 4096.0, 16384.0, 65536.0, 262_144.0, 1_048_576.0];
/// Interval between upkeep runs of the recorder.
pub(crate) const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Starts logging to stderr. A second call in one process changes nothing.
///
/// # Errors
/// Fails if the filter is not valid.
pub(crate) fn start_logging(config: &LogConfig) -> anyhow::Result<()> {
    let filter = log_filter::layer(&config.filter)
        .map_err(|reason| anyhow::anyhow!("log.filter {:?}: {reason}", config.filter))?;

    // The process that reads the log may exit, or the log's disk may be full. By default the
    // subscriber reports a failed write on stderr, and if that fails too, the task that is logging
    // panics. Turn that report off.
    let lines =
        tracing_subscriber::fmt::layer().with_writer(std::io::stderr).log_internal_errors(false);
    let subscriber = tracing_subscriber::registry().with(filter);
    if !is_json(config) {
        // This fails only if the process already has a subscriber, which then stays.
        let _ = subscriber.with(lines.with_ansi(std::io::stderr().is_terminal())).try_init();
        return Ok(());
    }

    let installation = subscriber.with(lines.json().flatten_event(true)).try_init();
    if installation.is_ok() {
        // The default hook would print a panic as plain text between the lines of JSON.
        std::panic::set_hook(Box::new(|panic| {
            let backtrace = std::backtrace::Backtrace::capture();
            tracing::error!(target: LOG_ALWAYS, %backtrace, "{panic}");
        }));
    }
    Ok(())
}

fn is_json(config: &LogConfig) -> bool {
    match config.format {
        LogFormat::Auto => !std::io::stderr().is_terminal(),
        LogFormat::Text => false,
        LogFormat::Json => true,
    }
}

/// Logs the error that ended [`crate::run`] if the log is JSON, because a collector may drop a line
/// of plain text. Returns whether it did.
#[must_use]
pub fn log_fatal(config: &LogConfig, error: &anyhow::Error) -> bool {
    let is_logged = is_json(config);
    if is_logged {
        tracing::error!(target: LOG_ALWAYS, "{error:#}");
    }
    is_logged
}

/// Installs the process's metrics recorder.
///
/// # Errors
/// Fails if a recorder is already installed.
pub(crate) fn start_metrics() -> anyhow::Result<PrometheusHandle> {
    let handle = PrometheusBuilder::new()
        .set_buckets_for_metric(suffix("_seconds"), LATENCY_BUCKETS)?
        .set_buckets(SIZE_BUCKETS)?
        .install_recorder()
        .context("install the metrics recorder")?;
    describe();
    metrics::gauge!("quipu_build_info", "version" => env!("CARGO_PKG_VERSION")).set(1.0);
    Ok(handle)
}

/// Registers the help texts of all of a node's metrics.
pub fn describe() {
    metrics::describe_gauge!("quipu_build_info", "Version of the running binary; always 1.");
    process::describe();
    disk_gauge::describe();
    crate::security::describe();
    quipu_journal::describe_metrics();
    quipu_segment::describe();
    quipu_partition::describe();
    quipu_connections::describe_metrics();
    quipu_consensus::describe_metrics();
    quipu_shard::describe_metrics();
    quipu_metadata::describe_metrics();
    quipu_bucket::describe_metrics();
    quipu_node::describe_metrics();
    quipu_archive::describe_metrics();
    quipu_hosting::describe_metrics();
    quipu_groups::describe_metrics();
    quipu_indexes::describe_metrics();
    quipu_queues::describe_metrics();
    quipu_streams::describe_metrics();
    quipu_registry::describe_metrics();
    quipu_broker::describe_metrics();
    quipu_listener::describe_metrics();
}

fn suffix(text: &str) -> metrics_exporter_prometheus::Matcher {
    metrics_exporter_prometheus::Matcher::Suffix(text.to_owned())
}

/// The kernel's statistics for this process, under the standard metric names.
pub(crate) mod process {
    use std::fs;

    use metrics::{Unit, describe_counter, describe_gauge, gauge};

    /// Clock ticks per second of `/proc`, fixed by Linux's interface.
    const TICKS_PER_SECOND: f64 = 100.0;
    const CPU: &str = "process_cpu_seconds_total";
    const CPU_HELP: &str = "CPU time of the process, user and system.";

    // Indexes of the fields of `/proc/self/stat` that follow the process's name (proc_pid_stat(5)).
    const USER_TICKS: usize = 11;
    const SYSTEM_TICKS: usize = 12;
    const THREADS: usize = 17;
    const START_TICKS: usize = 19;
    const RESIDENT_PAGES: usize = 21;

    pub(super) fn describe() {
        describe_counter!(CPU, Unit::Seconds, CPU_HELP);
        describe_gauge!("process_resident_memory_bytes", Unit::Bytes, "Memory in use.");
        describe_gauge!("process_open_fds", Unit::Count, "Open file descriptors.");
        describe_gauge!("process_threads", Unit::Count, "Threads.");
        describe_gauge!(
            "process_start_time_seconds",
            Unit::Seconds,
            "Start time of the process since the Unix epoch."
        );
    }

    /// Reads `/proc/self` into the gauges, and returns the CPU counter as text, because the
    /// recorder's counters are integers and CPU time has fractions of a second.
    pub(crate) fn refresh() -> String {
        // On a system without `/proc`, these metrics are absent.
        let Ok(stat) = fs::read_to_string("/proc/self/stat") else { return String::new() };
        // Fields are counted after the name, which may contain blanks.
        let fields: Vec<&str> =
            stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
        let number = |index: usize| fields.get(index).and_then(|text| text.parse::<f64>().ok());

        if let Some(threads) = number(THREADS) {
            gauge!("process_threads").set(threads);
        }
        if let (Some(ticks), Some(boot)) = (number(START_TICKS), boot_seconds()) {
            gauge!("process_start_time_seconds").set(boot + ticks / TICKS_PER_SECOND);
        }
        if let Some(pages) = number(RESIDENT_PAGES) {
            gauge!("process_resident_memory_bytes").set(pages * rustix::param::page_size() as f64);
        }
        if let Ok(fds) = fs::read_dir("/proc/self/fd") {
            let count = u32::try_from(fds.count()).unwrap_or(u32::MAX);
            gauge!("process_open_fds").set(f64::from(count));
        }

        let user_ticks = number(USER_TICKS).unwrap_or_default();
        let system_ticks = number(SYSTEM_TICKS).unwrap_or_default();
        cpu_text((user_ticks + system_ticks) / TICKS_PER_SECOND)
    }

    fn cpu_text(seconds: f64) -> String {
        format!("# HELP {CPU} {CPU_HELP}\n# TYPE {CPU} counter\n{CPU} {seconds}\n")
    }

    /// When the machine started, in seconds since 1970.
    fn boot_seconds() -> Option<f64> {
        let stat = fs::read_to_string("/proc/stat").ok()?;
        stat.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()
    }
}
