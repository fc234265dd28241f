//! Checks whether other processes are using the machine.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

const SAMPLE_DURATION: Duration = Duration::from_secs(2);
/// Maximum CPU use by unrelated processes, as a fraction of one processor. Above this, results are
/// unreliable.
pub(crate) const FOREIGN_CPU_MAX: f64 = 0.02;
const KERNEL_THREAD: u64 = 0x0020_0000;

/// Samples the CPU use of other processes for two seconds, except that of an idle `client`.
pub(crate) fn check(even_if_busy: bool, client: Option<u32>) -> Result<Option<String>> {
    let before = ticks()?;
    std::thread::sleep(SAMPLE_DURATION);
    let after = ticks()?;
    let mut busy: Vec<(f64, String)> = after
        .iter()
        .filter(|(pid, _)| **pid != std::process::id() && Some(**pid) != client)
        .map(|(pid, (name, now))| {
            let earlier = before.get(pid).map_or(0, |(_, ticks)| *ticks);
            (share(now.saturating_sub(earlier)), format!("{name} ({pid})"))
        })
        .filter(|(share, _)| *share > 0.0)
        .collect();
    busy.sort_by(|one, other| other.0.total_cmp(&one.0));
    let total: f64 = busy.iter().map(|(share, _)| share).sum();
    if total <= FOREIGN_CPU_MAX {
        return Ok(None);
    }
    let named: Vec<String> =
        busy.iter().take(4).map(|(share, name)| format!("{name} {:.0} %", share * 100.0)).collect();
    let text =
        format!("other processes use {:.0} % of a processor: {}", total * 100.0, named.join(", "));
    ensure!(
        even_if_busy,
        "{text}; stop them, or pass --even-if-busy to measure anyway and mark the run as \
         unreliable"
    );
    Ok(Some(text))
}

#[expect(clippy::cast_precision_loss, reason = "the clock ticks of a few seconds fit in a float")]
fn share(ticks: u64) -> f64 {
    let per_second = rustix::param::clock_ticks_per_second() as f64;
    ticks as f64 / per_second / SAMPLE_DURATION.as_secs_f64()
}

/// Clock ticks of every process except kernel threads. Ticks of exited children are excluded: the
/// process that reaps orphans would be charged a child's entire CPU time at the moment it exits.
fn ticks() -> Result<BTreeMap<u32, (String, u64)>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir("/proc").context("list processes")? {
        let name = entry?.file_name();
        let Some(pid) = name.to_str().and_then(|name| name.parse().ok()) else { continue };
        // The process may have exited since the directory was listed.
        let Ok(stat) = std::fs::read_to_string(format!("/proc/{pid}/stat")) else { continue };
        if let Some(process) = parse(&stat) {
            found.insert(pid, process);
        }
    }
    Ok(found)
}

/// Parses the name and the clock ticks of a process from `/proc/PID/stat`. See proc(5).
fn parse(stat: &str) -> Option<(String, u64)> {
    let (before, after) = stat.rsplit_once(") ")?;
    let fields: Vec<&str> = after.split_whitespace().collect();
    let count = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
    let is_kernel = count(9)? & KERNEL_THREAD != 0;
    let ticks = (14..=15).filter_map(count).sum();
    (!is_kernel).then(|| (before.split_once('(').map_or("", |it| it.1).to_owned(), ticks))
}
