//! The parts of the load generator's output that reports need.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result};
use quipu_usage::Usage;
use serde::{Deserialize, Serialize};

/// One run of the generator.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Outcome {
    pub(crate) is_open_loop: bool,
    pub(crate) started_unix_ms: u64,
    pub(crate) sent: u64,
    pub(crate) acked: u64,
    pub(crate) failed: u64,
    pub(crate) errors: BTreeMap<String, u64>,
    pub(crate) is_drained: bool,
    pub(crate) is_read: bool,
    pub(crate) acked_not_read: u64,
    pub(crate) in_flight_most: u64,
    pub(crate) acked_per_second: f64,
    pub(crate) acked_mb_per_second: f64,
    pub(crate) publish: Summary,
    pub(crate) lag: Summary,
    pub(crate) groups: Vec<Read>,
    pub(crate) usage: Usage,
    pub(crate) gaps: Vec<Gap>,
    pub(crate) series: Vec<Second>,
}

/// Latencies. A figure that was not measured is zero.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct Summary {
    pub(crate) count: u64,
    pub(crate) mean_ms: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p90_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) p999_ms: f64,
    pub(crate) p9999_ms: f64,
    pub(crate) max_ms: f64,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Read {
    pub(crate) read: u64,
    pub(crate) read_per_second: f64,
    pub(crate) read_mb_per_second: f64,
    pub(crate) duplicates: u64,
    pub(crate) caught_up_s: Option<f64>,
    pub(crate) end_to_end: Summary,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Gap {
    pub(crate) partition: u32,
    pub(crate) from_ms: f64,
    pub(crate) ms: f64,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Second {
    pub(crate) second: u64,
    pub(crate) sent: u64,
    pub(crate) acked: u64,
    pub(crate) read: u64,
    pub(crate) publish_p99_ms: f64,
}

impl Outcome {
    pub(crate) fn load(dir: &Path) -> Result<Self> {
        let path = dir.join("outcome.json");
        let text = std::fs::read_to_string(&path);
        let text = text.with_context(|| format!("read {}", path.display()))?;
        serde_json::from_str(&text).with_context(|| format!("parse {}", path.display()))
    }

    /// Records and megabytes per second: those acknowledged, or those read if none were sent.
    pub(crate) fn throughput(&self) -> (f64, f64) {
        match self.groups.first().filter(|_| self.sent == 0) {
            Some(group) => (group.read_per_second, group.read_mb_per_second),
            None => (self.acked_per_second, self.acked_mb_per_second),
        }
    }

    /// Server CPU seconds per gigabyte of payload written and read.
    pub(crate) fn cpu_s_per_gb(&self) -> Option<f64> {
        let megabytes = self.throughput().1 * self.usage.seconds;
        (megabytes > 0.0).then(|| self.usage.server_cpu_s / megabytes * 1e3)
    }

    /// Bytes that all servers together wrote, or left dirty, per byte of payload.
    #[expect(clippy::cast_precision_loss, reason = "counts of a run fit a float")]
    pub(crate) fn written_per_byte(&self) -> Option<f64> {
        let written = self.usage.server_written_bytes.filter(|bytes| *bytes > 0)?;
        let payload = self.acked_mb_per_second * 1e6 * self.usage.seconds;
        (payload > 0.0).then(|| written as f64 / payload)
    }

    /// Server CPU microseconds per record.
    pub(crate) fn cpu_us_per_record(&self) -> Option<f64> {
        let records = self.acked_per_second * self.usage.seconds;
        (records > 0.0).then(|| self.usage.server_cpu_s / records * 1e6)
    }

    /// Records acknowledged for each flush of the disk.
    #[expect(clippy::cast_precision_loss, reason = "counts of a run fit a float")]
    pub(crate) fn acks_per_flush(&self) -> Option<f64> {
        let flushes = self.usage.disk.as_ref()?.flushes;
        (flushes > 0).then(|| self.acked_per_second * self.usage.seconds / flushes as f64)
    }
}
