//! Resource usage during the measurement window: CPU time of the servers, the generator and all
//! other processes; disk flushes and bytes; and the servers' own metrics.

#![expect(missing_docs, reason = "the names of most counters say what they count")]

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

/// The flag that marks kernel threads (PF_KTHREAD).
const KERNEL_THREAD: u64 = 0x0020_0000;
/// Number of unrelated processes that a report lists.
const FOREIGN_SHOWN: usize = 5;
const SECTOR_BYTES: u64 = 512;

/// The machine at one moment.
#[derive(Debug)]
pub struct Snapshot {
    at: Instant,
    processes: BTreeMap<u32, Process>,
    cpu: Vec<u64>,
    disk: Option<Disk>,
    pages: Vec<String>,
    /// The bytes that each server has written.
    servers: BTreeMap<u32, u64>,
}

/// A process, as `/proc/PID/stat` describes it.
#[derive(Clone, Debug)]
pub struct Process {
    pub name: String,
    pub is_kernel: bool,
    /// Clock ticks of the process itself.
    pub own: u64,
    /// Clock ticks of its exited children.
    children: u64,
    resident_bytes: u64,
}

/// What changed between two moments.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Usage {
    pub seconds: f64,
    pub server_cpu_s: f64,
    pub server_resident_bytes: u64,
    /// Bytes that the servers wrote to disks or left dirty in the page cache.
    pub server_written_bytes: Option<u64>,
    pub generator_cpu_s: f64,
    pub kernel_thread_cpu_s: f64,
    /// CPU time of processes that are unrelated to the benchmark.
    pub foreign_cpu_s: f64,
    /// The unrelated processes that used the most CPU time.
    pub foreign: Vec<Foreign>,
    /// CPU time that the host gave to other virtual machines.
    pub steal_s: f64,
    pub idle_s: f64,
    /// The kernel's counters for the whole device.
    pub disk: Option<Disk>,
    /// The increase of each metric, summed over all servers.
    pub metrics: BTreeMap<String, f64>,
}

/// A process that is unrelated to the benchmark.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Foreign {
    pub pid: u32,
    pub name: String,
    pub cpu_s: f64,
}

/// The I/O that a disk performed.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Disk {
    pub name: String,
    pub flushes: u64,
    pub writes: u64,
    pub written_bytes: u64,
}

impl Snapshot {
    /// Reads `/proc`. `disk` is a directory on the disk to watch, and `pages` are the servers'
    /// metrics in the text format of Prometheus.
    pub fn take(servers: &[u32], disk: Option<&Path>, pages: Vec<String>) -> Result<Self> {
        let disk = disk.map(disk_of).transpose()?.flatten();
        let servers = servers.iter().map(|pid| (*pid, written_bytes(*pid).unwrap_or(0))).collect();
        Ok(Self { at: Instant::now(), processes: processes()?, cpu: cpu()?, disk, pages, servers })
    }

    /// The resources used between `earlier` and this snapshot. The processes `own_pids` belong to
    /// the benchmark, but are neither servers nor the generator.
    pub fn since(&self, earlier: &Self, generator: u32, own_pids: &[u32]) -> Usage {
        let tick = 1.0 / ticks_per_second();
        let spent = |pid: u32, with_children: bool| {
            let ticks =
                |process: &Process| process.own + if with_children { process.children } else { 0 };
            let now = self.processes.get(&pid).map_or(0, ticks);
            let before = earlier.processes.get(&pid).map_or(0, ticks);
            seconds(now.saturating_sub(before), tick)
        };
        let is_ours = |pid: u32| {
            pid == generator || self.servers.contains_key(&pid) || own_pids.contains(&pid)
        };
        let others = self.processes.iter().filter(|(pid, _)| !is_ours(**pid));
        let (kernel, foreign): (Vec<_>, Vec<_>) = others.partition(|(_, it)| it.is_kernel);
        let mut foreign: Vec<Foreign> = foreign
            .into_iter()
            .map(|(pid, it)| (*pid, it.name.clone(), spent(*pid, true)))
            .map(|(pid, name, cpu_s)| Foreign { pid, name, cpu_s })
            .collect();
        foreign.sort_by(|one, other| other.cpu_s.total_cmp(&one.cpu_s));
        let named: f64 = foreign.iter().map(|it| it.cpu_s).sum();
        foreign.truncate(FOREIGN_SHOWN);
        foreign.retain(|it| it.cpu_s > 0.0);
        let cpu = |field: usize| {
            let at = |cpu: &[u64]| cpu.get(field).copied().unwrap_or(0);
            seconds(at(&self.cpu).saturating_sub(at(&earlier.cpu)), tick)
        };
        let servers = self.servers.keys();
        let server_cpu_s = servers.clone().map(|pid| spent(*pid, false)).sum();
        let generator_cpu_s = spent(generator, false);
        let kernel_thread_cpu_s = kernel.iter().map(|(pid, _)| spent(**pid, false)).sum();
        // An exited child also contributes CPU time from before the window. Cap the result at the
        // total CPU time used within the window.
        let ours: f64 = server_cpu_s + generator_cpu_s + kernel_thread_cpu_s;
        let left = (cpu(0) + cpu(1) + cpu(2) - ours).max(0.0);
        let resident = |pid: &u32| self.processes.get(pid).map(|it| it.resident_bytes);
        // The counter of a server that was killed is lost, and so the sum is unknown.
        let written =
            self.servers.iter().map(|(pid, now)| now.checked_sub(*earlier.servers.get(pid)?));
        Usage {
            seconds: self.at.duration_since(earlier.at).as_secs_f64(),
            server_cpu_s,
            server_resident_bytes: servers.filter_map(resident).sum(),
            server_written_bytes: written.sum(),
            generator_cpu_s,
            kernel_thread_cpu_s,
            foreign_cpu_s: named.min(left),
            foreign,
            steal_s: cpu(7),
            idle_s: cpu(3) + cpu(4),
            disk: self.disk_since(earlier),
            metrics: self.metrics_since(earlier),
        }
    }

    fn disk_since(&self, earlier: &Self) -> Option<Disk> {
        let (now, before) = (self.disk.as_ref()?, earlier.disk.as_ref()?);
        Some(Disk {
            name: now.name.clone(),
            flushes: now.flushes - before.flushes,
            writes: now.writes - before.writes,
            written_bytes: now.written_bytes - before.written_bytes,
        })
    }

    fn metrics_since(&self, earlier: &Self) -> BTreeMap<String, f64> {
        let mut rises: BTreeMap<String, f64> = BTreeMap::new();
        for (pages, sign) in [(&self.pages, 1.0), (&earlier.pages, -1.0)] {
            for (name, value) in pages.iter().flat_map(|page| page.lines()).filter_map(metric) {
                *rises.entry(name).or_default() += sign * value;
            }
        }
        rises.retain(|_, rise| rise.abs() > f64::EPSILON);
        rises
    }
}

/// Parses a metric's name (without labels) and value. Histogram buckets are skipped, because the
/// sums and counts are enough.
fn metric(line: &str) -> Option<(String, f64)> {
    let name = line.split(['{', ' ']).next()?;
    let is_wanted = !line.starts_with('#') && !name.ends_with("_bucket");
    let value = line.rsplit(' ').next()?.parse().ok()?;
    (is_wanted && !line.contains("quantile=")).then(|| (name.to_owned(), value))
}

#[expect(clippy::cast_precision_loss, reason = "ticks of years fit a float")]
fn seconds(ticks: u64, tick: f64) -> f64 {
    ticks as f64 * tick
}

#[expect(clippy::cast_precision_loss, reason = "there are at most a few hundred ticks per second")]
fn ticks_per_second() -> f64 {
    rustix::param::clock_ticks_per_second() as f64
}

/// All processes of the machine, by id.
pub fn processes() -> Result<BTreeMap<u32, Process>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir("/proc").context("list processes")? {
        let name = entry?.file_name();
        let Some(pid) = name.to_str().and_then(|name| name.parse().ok()) else { continue };
        // The process may have exited since the directory was listed.
        let Ok(stat) = std::fs::read_to_string(format!("/proc/{pid}/stat")) else { continue };
        if let Some(process) = parse_stat(&stat) {
            found.insert(pid, process);
        }
    }
    Ok(found)
}

/// Parses `/proc/PID/stat` (see proc(5)). The name is in parentheses and may contain any character.
/// The remaining fields, starting with the third, follow it.
fn parse_stat(stat: &str) -> Option<Process> {
    let (before, after) = stat.rsplit_once(") ")?;
    let name = before.split_once('(')?.1.to_owned();
    let fields: Vec<&str> = after.split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3)?.parse::<i64>().ok();
    let count = |number: usize| u64::try_from(field(number)?).ok();
    Some(Process {
        name,
        is_kernel: count(9)? & KERNEL_THREAD != 0,
        own: count(14)? + count(15)?,
        children: count(16).unwrap_or(0) + count(17).unwrap_or(0),
        resident_bytes: count(24).unwrap_or(0) * u64::try_from(rustix::param::page_size()).ok()?,
    })
}

/// The machine's CPU time from `/proc/stat`, in clock ticks: user, nice, system, idle, iowait, irq,
/// softirq, steal.
fn cpu() -> Result<Vec<u64>> {
    let stat = std::fs::read_to_string("/proc/stat").context("read /proc/stat")?;
    let line = stat.lines().next().unwrap_or_default();
    Ok(line.split_whitespace().skip(1).filter_map(|word| word.parse().ok()).collect())
}

/// The counters of the disk that holds a directory, from /proc/diskstats
/// (Documentation/admin-guide/iostats.rst). A file system in memory has none.
fn disk_of(dir: &Path) -> Result<Option<Disk>> {
    let device = std::fs::metadata(dir)
        .with_context(|| format!("read the metadata of {}", dir.display()))?;
    let (major, minor) = (rustix::fs::major(device.dev()), rustix::fs::minor(device.dev()));
    let stats = std::fs::read_to_string("/proc/diskstats").context("read /proc/diskstats")?;
    let of_device = |line: &&str| {
        let mut words = line.split_whitespace();
        let number = |word: Option<&str>| word.and_then(|word| word.parse::<u32>().ok());
        number(words.next()) == Some(major) && number(words.next()) == Some(minor)
    };
    let Some(line) = stats.lines().find(of_device) else { return Ok(None) };
    let words: Vec<&str> = line.split_whitespace().collect();
    let number = |column: usize| -> Result<u64> {
        let word = words.get(column - 1).with_context(|| {
            format!("/proc/diskstats has no column {column}: this kernel does not count flushes")
        })?;
        word.parse().with_context(|| format!("column {column} of /proc/diskstats"))
    };
    Ok(Some(Disk {
        name: words[2].to_owned(),
        writes: number(8)?,
        written_bytes: number(10)? * SECTOR_BYTES,
        flushes: number(19)?,
    }))
}

/// The kernel counts a page when the process makes it dirty, not when it reaches the disk.
fn written_bytes(pid: u32) -> Option<u64> {
    let counters = std::fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
    counters.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_may_have_any_name() {
        let stat = "42 (a) b (c)) S 1 42 42 0 -1 4194304 100 0 0 0 250 50 7 3 20 0 1 0 5 1000 200";
        let process = parse_stat(stat).expect("the line is well formed");
        assert_eq!(process.name, "a) b (c)");
        assert_eq!((process.own, process.children, process.is_kernel), (300, 10, false));
    }

    #[test]
    fn labels_and_buckets_are_left_out_of_metrics() {
        let cases = [
            ("# HELP a b", None),
            ("flushes_total 3", Some(("flushes_total".to_owned(), 3.0))),
            ("in_total{topic=\"a b\"} 4.5", Some(("in_total".to_owned(), 4.5))),
            ("took_bucket{le=\"1\"} 4", None),
            ("took{quantile=\"0.5\"} 4", None),
        ];
        for (line, expected) in cases {
            assert_eq!(metric(line), expected, "{line}");
        }
    }
}
