//! Saves the latest trusted time on disk, so that the node can check its clock against the saved
//! value after a restart. The *trusted time* ([`Node::trusted_time`]) is the time that the clocks
//! of a majority of nodes have reached. The node uses it to decide when to delete data.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quipu_disk::{Disk, OpenMode};
use quipu_node::Node;
use quipu_runtime::run_blocking;
use quipu_types::TimestampMs;

/// Interval between saves.
const INTERVAL: Duration = Duration::from_secs(60);
/// Poll interval until there is a trusted time to save.
const INTERVAL_FIRST: Duration = Duration::from_secs(1);
/// Digits of the saved time, in milliseconds since the Unix epoch. The width is fixed, so that a
/// new value overwrites the old one completely.
const DIGITS: usize = 20;

/// The file in which the time is saved.
#[derive(Clone, Debug)]
pub(crate) struct SavedClock {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl SavedClock {
    pub(crate) fn new(disk: Arc<dyn Disk>, data_dir: &std::path::Path) -> Self {
        Self { disk, path: data_dir.join("clock") }
    }

    /// The time that the previous process saved. An unreadable file counts as missing.
    pub(crate) fn read(&self) -> Option<TimestampMs> {
        let file = self.disk.open(&self.path, OpenMode::Read).ok()?;
        let mut digits = [0; DIGITS];
        file.read_exact_at(&mut digits, 0).ok()?;
        std::str::from_utf8(&digits).ok()?.parse().ok().map(TimestampMs::new)
    }

    /// Saves the time without flushing it. After a power cut the file may have an older time, which
    /// works equally well.
    fn write(&self, time: TimestampMs) -> io::Result<()> {
        let exists = self.disk.exists(&self.path)?;
        let mode = if exists { OpenMode::ReadWrite } else { OpenMode::CreateNew };
        let digits = format!("{:0DIGITS$}", time.get().max(0));
        self.disk.open(&self.path, mode)?.write_all_at(digits.as_bytes(), 0)
    }

    /// Saves the time periodically until cancelled.
    pub(crate) async fn run(self, node: Arc<Node>) {
        loop {
            let Some(time) = node.trusted_time() else {
                tokio::time::sleep(INTERVAL_FIRST).await;
                continue;
            };

            let file = self.clone();
            // If the job is lost, the file keeps an older time, as it does after a power cut.
            if let Ok(Err(error)) = run_blocking(move || file.write(time)).await {
                tracing::warn!(%error, "cannot save the current time to disk");
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn the_last_saved_time_is_read_and_an_invalid_file_is_ignored() {
        let dir = tempfile::tempdir().expect("scratch");
        let noted = SavedClock::new(quipu_disk::real(), dir.path());
        assert_eq!(noted.read(), None);
        for time in [1_797_861_105_158, 12] {
            noted.write(TimestampMs::new(time)).expect("write");
            assert_eq!(noted.read(), Some(TimestampMs::new(time)));
        }
        std::fs::write(dir.path().join("clock"), "not a time, though long").expect("write");
        assert_eq!(noted.read(), None);
        assert_eq!(SavedClock::new(quipu_disk::real(), Path::new("/nowhere")).read(), None);
    }
}
