//! The progress of the snapshot that this replica is receiving.

use std::sync::Arc;
use std::time::{Duration, Instant};

use metrics::Gauge;
use parking_lot::{Mutex, MutexGuard};
use quipu_runtime::Clock;

/// The progress of an incoming snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotProgress {
    /// Bytes received since the transfer began. They also count in `quipu_snapshot_bytes_total`.
    pub bytes: u64,
    /// The number of records in those bytes.
    pub records: u64,
    /// Records still to be received, as also reported by `quipu_shard_snapshot_records_missing`.
    pub missing: u64,
    /// Time since the transfer began.
    pub elapsed: Duration,
}

/// Holds the progress of the current snapshot transfer. Clones share the same state.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotProgressTracker {
    missing: Gauge,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// The number of transfers so far. A newer transfer supersedes an older one.
    transfers: u64,
    current: Option<(Instant, SnapshotProgress)>,
}

/// The receiver's handle for reporting the progress of one transfer. It is dropped when the
/// transfer ends.
#[derive(Debug)]
pub(crate) struct SnapshotProgressReporter {
    progress_tracker: SnapshotProgressTracker,
    transfer: u64,
}

impl SnapshotProgressTracker {
    pub(crate) fn new(missing: Gauge) -> Self {
        Self { missing, state: Arc::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Starts tracking a new transfer.
    pub(crate) fn begin(&self) -> SnapshotProgressReporter {
        let mut state = self.state();
        state.transfers += 1;
        state.current = Some((Clock::thread_instant(), SnapshotProgress::default()));
        SnapshotProgressReporter { progress_tracker: self.clone(), transfer: state.transfers }
    }

    /// The progress of the current transfer.
    pub(crate) fn current(&self) -> Option<SnapshotProgress> {
        let current = self.state().current;
        current.map(|(started_at, progress)| SnapshotProgress {
            elapsed: started_at.elapsed(),
            ..progress
        })
    }
}

impl SnapshotProgressReporter {
    /// Records that `bytes` more bytes were received, and that `missing` records remain.
    pub(crate) fn report(&self, bytes: usize, missing: u64) {
        let mut state = self.progress_tracker.state();
        if state.transfers != self.transfer {
            return;
        }

        if let Some((_, progress)) = &mut state.current {
            if bytes > 0 {
                progress.records += progress.missing.saturating_sub(missing);
            }
            progress.bytes += u64::try_from(bytes).expect("a length fits in u64");
            progress.missing = missing;
        }
        self.progress_tracker.missing.set(missing as f64);
    }
}

impl Drop for SnapshotProgressReporter {
    fn drop(&mut self) {
        let mut state = self.progress_tracker.state();
        if state.transfers == self.transfer {
            state.current = None;
            self.progress_tracker.missing.set(0.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_progress_of_the_newest_transfer_is_reported() {
        let progress_tracker = SnapshotProgressTracker::new(metrics::gauge!("test"));
        assert_eq!(progress_tracker.current(), None);
        let first = progress_tracker.begin();
        first.report(0, 100);
        first.report(500, 70);
        first.report(500, 60);
        let current = progress_tracker.current().unwrap();
        assert_eq!((current.bytes, current.records, current.missing), (1_000, 40, 60));
        let second = progress_tracker.begin();
        second.report(0, 60);
        first.report(500, 50);
        drop(first);
        let current = progress_tracker.current().unwrap();
        assert_eq!((current.bytes, current.records, current.missing), (0, 0, 60));
        drop(second);
        assert_eq!(progress_tracker.current(), None);
    }
}
