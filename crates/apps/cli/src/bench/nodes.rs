//! The nodes' resource usage according to their metrics: CPU time, flushes and bundles.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep_until, timeout};

use super::outcome::Window;
use crate::output;

/// How long a node may take to send its metrics.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The limit on the size of a node's metrics.
const PAGE_BYTES_MAX: u64 = 64 << 20;

/// Sums over all nodes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Counters {
    nodes: usize,
    /// The sum of the times at which the processes started, which only a restart raises.
    starts_seconds: f64,
    cpu_ms: f64,
    flushes: f64,
    journal_bytes: f64,
    bundles: f64,
    batches: f64,
}

impl Counters {
    /// The increase since `before`. It is unknown after a restart, which resets the counters.
    fn since(self, before: Self) -> anyhow::Result<Self> {
        ensure!(self.starts_seconds <= before.starts_seconds, "a node has restarted");
        Ok(Self {
            cpu_ms: self.cpu_ms - before.cpu_ms,
            flushes: self.flushes - before.flushes,
            journal_bytes: self.journal_bytes - before.journal_bytes,
            bundles: self.bundles - before.bundles,
            batches: self.batches - before.batches,
            ..self
        })
    }

    /// The main figures, in one line.
    pub(super) fn summary(self, seconds: f64) -> String {
        let cores = self.cpu_ms / 1e3 / seconds;
        let flushes = self.flushes / seconds / self.nodes as f64;
        format!("{cores:.2} CPU cores in total, {flushes:.0} flushes/s per node")
    }

    /// The figures that guide performance work, such as the CPU time per replicated batch.
    pub(super) fn document(self, payload_bytes: f64, seconds: f64) -> serde_json::Value {
        let per = |value: f64, count: f64| if count > 0.0 { value / count } else { 0.0 };
        serde_json::json!({
            "cpu_seconds": self.cpu_ms / 1e3,
            "cpu_seconds_per_gb": per(self.cpu_ms / 1e3, payload_bytes / 1e9),
            "flushes_per_second_and_node": self.flushes / seconds / self.nodes as f64,
            "bytes_per_flush": per(self.journal_bytes, self.flushes),
            "bundles_per_second": self.bundles / seconds,
            "batches_per_bundle": per(self.batches, self.bundles),
            "cpu_us_per_batch": per(self.cpu_ms * 1e3, self.batches),
            "cpu_us_per_bundle": per(self.cpu_ms * 1e3, self.bundles),
        })
    }
}

/// The metrics addresses that were given. Without them, returns the addresses of the local cluster
/// in `.quipu`, if there is one.
pub(super) fn addresses(given: Option<&str>) -> anyhow::Result<Vec<String>> {
    if let Some(list) = given {
        return Ok(list.split(',').map(|address| address.trim().to_owned()).collect());
    }
    let Ok(text) = std::fs::read(Path::new(".quipu/cluster.json")) else {
        return Ok(Vec::new());
    };
    let layout: serde_json::Value = quipu_json::from_slice(&text)?;
    let nodes = layout["nodes"].as_array().context("cluster.json has no nodes")?;
    Ok(nodes.iter().filter_map(|node| node["metrics"].as_str().map(str::to_owned)).collect())
}

/// How much the counters grow during the window, if there are addresses. A node that is down does
/// not fail the run.
pub(super) async fn usage_during(window: Window, addresses: &[String]) -> Option<Counters> {
    if addresses.is_empty() {
        return None;
    }

    let measuring = async {
        sleep_until(window.start).await;
        let before = read(addresses).await?;
        sleep_until(window.end).await;
        read(addresses).await?.since(before)
    };
    let warn = |error: &anyhow::Error| {
        output::note(&format!("warning: the result omits what the nodes used: {error:#}"));
    };
    measuring.await.inspect_err(warn).ok()
}

async fn read(addresses: &[String]) -> anyhow::Result<Counters> {
    let mut total = Counters {
        nodes: addresses.len(),
        starts_seconds: 0.0,
        cpu_ms: 0.0,
        flushes: 0.0,
        journal_bytes: 0.0,
        bundles: 0.0,
        batches: 0.0,
    };

    for address in addresses {
        let fetching = async { timeout(FETCH_TIMEOUT, fetch_metrics(address)).await? };
        let page = fetching.await.with_context(|| format!("read metrics of {address}"))?;
        total.starts_seconds += sum(&page, "process_start_time_seconds");
        total.cpu_ms += sum(&page, "process_cpu_seconds_total") * 1_000.0;
        total.flushes += sum(&page, "quipu_journal_flushes_total");
        total.journal_bytes += sum(&page, "quipu_journal_bytes_total");
        total.bundles += sum(&page, "quipu_shard_bundles_total");
        total.batches += sum(&page, "quipu_shard_bundle_commands_sum");
    }
    Ok(total)
}

async fn fetch_metrics(address: &str) -> anyhow::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    let request = format!("GET /metrics HTTP/1.0\r\nHost: {address}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;

    let mut response = String::new();
    let mut stream = stream.take(PAGE_BYTES_MAX);
    stream.read_to_string(&mut response).await?;
    ensure!(stream.limit() > 0, "the response has more than {PAGE_BYTES_MAX} bytes");
    let (head, body) = response.split_once("\r\n\r\n").context("not an HTTP response")?;
    ensure!(head.contains(" 200 "), "{}", head.lines().next().unwrap_or_default());
    Ok(body.to_owned())
}

/// The sum of a metric over its label sets.
fn sum(page: &str, name: &str) -> f64 {
    page.lines()
        .filter_map(|line| line.strip_prefix(name))
        .filter(|rest| rest.starts_with([' ', '{']))
        .filter_map(|rest| rest.rsplit(' ').next()?.parse::<f64>().ok())
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_makes_the_usage_unknown() {
        let counters = |starts_seconds, cpu_ms| Counters {
            nodes: 3,
            starts_seconds,
            cpu_ms,
            flushes: 0.0,
            journal_bytes: 0.0,
            bundles: 0.0,
            batches: 0.0,
        };
        assert!(counters(300.0, 9.0).since(counters(300.0, 5.0)).is_ok());
        assert!(counters(360.0, 9.0).since(counters(300.0, 5.0)).is_err());
    }

    #[test]
    fn a_metric_is_summed_over_its_labels_but_not_over_longer_names() {
        let page =
            "# TYPE a_total counter\na_total{x=\"1\"} 2\na_total{x=\"2\"} 3\na_total_more 100\n";
        assert!((sum(page, "a_total") - 5.0).abs() < 1e-9);
    }
}
