//! Checks whether other processes are using the machine.

use std::time::Duration;

use anyhow::{Result, ensure};
use quipu_usage::processes;

const SAMPLE_DURATION: Duration = Duration::from_secs(2);
/// Maximum CPU use by unrelated processes, as a fraction of one processor. Above this, results are
/// unreliable.
pub(crate) const FOREIGN_CPU_MAX: f64 = 0.02;

/// Samples the CPU use of other processes for two seconds, except that of an idle `client`.
pub(crate) fn check(even_if_busy: bool, client: Option<u32>) -> Result<Option<String>> {
    let before = processes()?;
    std::thread::sleep(SAMPLE_DURATION);
    let after = processes()?;
    let mut busy: Vec<(f64, String)> = after
        .iter()
        .filter(|(pid, it)| !it.is_kernel && **pid != std::process::id() && Some(**pid) != client)
        .map(|(pid, now)| {
            // Exited children are left out: their parent is charged all their time when they exit.
            let earlier = before.get(pid).map_or(0, |it| it.own);
            (share(now.own.saturating_sub(earlier)), format!("{} ({pid})", now.name))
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
