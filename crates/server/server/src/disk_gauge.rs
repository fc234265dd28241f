//! Measures and reports free disk space, so that writes can be refused before the disk is full.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ::metrics::{Unit, describe_gauge, gauge};
use quipu_consensus::{Consensus, DiskState};
use quipu_runtime::{grid, run_blocking};

use crate::reserve;

/// Interval between measurements.
const INTERVAL: Duration = Duration::from_millis(250);
/// Minimum interval between measurements. It applies when an early measurement has been requested.
const INTERVAL_MIN: Duration = Duration::from_millis(20);
/// The required free space is capped at the disk size divided by this number, whatever
/// `storage.min-free` is set to.
const PART_OF_DISK: u64 = 10;
const FREE: &str = "quipu_disk_free_bytes";
const REQUIRED: &str = "quipu_disk_required_bytes";
const TOTAL: &str = "quipu_disk_total_bytes";
const STATE: &str = "quipu_disk_state";
const JOURNAL_FREE: &str = "quipu_journal_disk_free_bytes";
const JOURNAL_TOTAL: &str = "quipu_journal_disk_total_bytes";

/// The directory to measure, and the consensus layer that receives the result.
pub(crate) struct DiskGauge {
    pub(crate) dir: PathBuf,
    /// The journal's directory, which may be on another disk.
    pub(crate) journal_dir: PathBuf,
    /// The configured `journal.file-bytes`.
    pub(crate) journal_file_bytes: u64,
    /// The configured `storage.min-free`.
    pub(crate) min_free: u64,
    pub(crate) consensus: Arc<Consensus>,
}

/// The free and total bytes of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Space {
    pub(crate) free: u64,
    pub(crate) total: u64,
}

/// Registers descriptions.
pub(crate) fn describe() {
    describe_gauge!(FREE, Unit::Bytes, "Bytes free on the disk of the data directory.");
    describe_gauge!(REQUIRED, Unit::Bytes, "Bytes that must be free, or writes are refused.");
    describe_gauge!(TOTAL, Unit::Bytes, "Total bytes of the disk of the data directory.");
    describe_gauge!(JOURNAL_FREE, Unit::Bytes, "Bytes free on the disk of the journal.");
    describe_gauge!(JOURNAL_TOTAL, Unit::Bytes, "Total bytes of the disk of the journal.");
    describe_gauge!(
        STATE,
        "Free space on the disk of the data directory. 0: enough; 1: less than twice the required \
         free space; 2: writes are refused."
    );
}

impl DiskGauge {
    /// Measures the disk until cancelled.
    pub(crate) async fn run(self) {
        loop {
            self.consensus.disk().begin_measuring();
            let dir = self.dir.clone();
            let keeps_reserve = self.min_free > 0;
            let journal_dir = self.journal_dir.clone();
            let measurement = run_blocking(move || {
                let data = measure_and_reserve(&dir, keeps_reserve)?;
                let journal = measure_journal(&dir, &journal_dir, keeps_reserve);
                Ok::<_, std::io::Error>((data, journal))
            });

            match measurement.await {
                Ok(Ok((data, journal))) => {
                    match journal {
                        Ok(Some(space)) => self.record_journal_space(space),
                        Ok(None) => {}
                        Err(error) => tracing::warn!(%error, "the journal cannot be measured"),
                    }
                    self.publish_space(data);
                }
                Ok(Err(error)) => tracing::warn!(%error, "the disk cannot be measured"),
                Err(_job_lost) => return,
            }

            let earliest = tokio::time::Instant::now() + INTERVAL_MIN;
            // The next measurement follows a request for one or the timeout, whichever is first.
            let due = self.consensus.disk().measurement_due();
            if tokio::time::timeout(grid::round(INTERVAL), due).await.is_ok() {
                // Only a request needs this timer, so an idle node does not wake up for it.
                tokio::time::sleep_until(earliest).await;
            }
        }
    }

    fn record_journal_space(&self, Space { free, total }: Space) {
        // The journal takes its space a whole file at a time.
        let required = match required_bytes(self.min_free, total) {
            0 => 0,
            bytes => bytes.max(self.journal_file_bytes),
        };

        let new_state = self.consensus.record_journal_space(free, required);
        self.consensus.disk().record_journal_size(total);
        match new_state {
            None => {}
            Some(DiskState::Enough) => {
                tracing::info!(free, required, "the journal's disk has enough free space again")
            }
            Some(DiskState::Short | DiskState::Critical) => tracing::warn!(
                free,
                required,
                "the journal's disk is low on space: writes are refused until checkpoints free \
                 some; grow that disk, or delete other files on it"
            ),
        }
    }

    fn publish_space(&self, space: Space) {
        let required = required_bytes(self.min_free, space.total);
        let free = space.free;
        gauge!(FREE).set(free as f64);
        gauge!(REQUIRED).set(required as f64);
        gauge!(TOTAL).set(space.total as f64);

        let new_state = self.consensus.record_disk_space(free, required);
        self.consensus.disk().record_data_size(space.total);
        gauge!(STATE).set(state(space.free, required, self.consensus.disk().full().is_some()));
        match new_state {
            None => {}
            Some(DiskState::Enough) => {
                tracing::info!(free, required, "the disk has enough free space again")
            }
            Some(DiskState::Short) => tracing::warn!(
                free,
                required,
                "the disk is low on space: writes are refused until there is more; delete topics \
                 or records, shorten retention, or grow the disk"
            ),
            Some(DiskState::Critical) => tracing::error!(
                free,
                required,
                "the disk is nearly full: entries of other leaders are refused too"
            ),
        }
    }
}

/// Sets the gauges of the journal's disk. Returns its space, unless it is the disk of `dir`.
fn measure_journal(
    dir: &Path,
    journal_dir: &Path,
    keeps_reserve: bool,
) -> std::io::Result<Option<Space>> {
    let has_own_disk = journal_dir.metadata()?.dev() != dir.metadata()?.dev();
    let space = measure_and_reserve(journal_dir, keeps_reserve && has_own_disk)?;
    gauge!(JOURNAL_FREE).set(space.free as f64);
    gauge!(JOURNAL_TOTAL).set(space.total as f64);
    Ok(has_own_disk.then_some(space))
}

fn measure_and_reserve(dir: &Path, keeps_reserve: bool) -> std::io::Result<Space> {
    let space = measure(dir)?;
    if keeps_reserve && let Err(error) = reserve::adjust(dir, space) {
        tracing::debug!(%error, "cannot adjust the disk reserve");
    }
    Ok(space)
}

pub(crate) fn measure(dir: &Path) -> std::io::Result<Space> {
    let stats = rustix::fs::statvfs(dir)?;
    let bytes = |blocks: u64| blocks.saturating_mul(stats.f_frsize);
    Ok(Space { free: bytes(stats.f_bavail), total: bytes(stats.f_blocks) })
}

/// The value of the [`STATE`] gauge.
fn state(free: u64, required: u64, is_full: bool) -> f64 {
    const ENOUGH: f64 = 0.0;
    const LOW: f64 = 1.0;
    const FULL: f64 = 2.0;
    if is_full {
        FULL
    } else if free < required.saturating_mul(2) {
        LOW
    } else {
        ENOUGH
    }
}

/// The free bytes below which writes are refused, on a disk of `total` bytes.
pub(crate) fn required_bytes(min_free: u64, total: u64) -> u64 {
    min_free.min(total / PART_OF_DISK)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_setting_counts_unless_the_disk_is_small() {
        assert_eq!(required_bytes(1_000, 1 << 40), 1_000);
        assert_eq!(required_bytes(1_000, 5_000), 500);
        assert_eq!(required_bytes(0, 5_000), 0);
    }

    #[test]
    fn the_gauge_reports_low_space_before_writes_are_refused() {
        let states = [(300, false), (200, false), (199, false), (120, true), (99, true)];
        let states = states.map(|(free, is_full)| state(free, 100, is_full));
        assert_eq!(
            states,
            [0.0, 0.0, 1.0, 2.0, 2.0],
            "the disk counts as full until it has space to spare"
        );
    }

    #[test]
    fn a_directory_is_measured() {
        let space = measure(Path::new("/")).expect("the root directory can be measured");
        assert!(space.total > 0 && space.free <= space.total, "{space:?}");
        assert!(measure(Path::new("/nowhere/at/all")).is_err());
    }
}
