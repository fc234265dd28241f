//! Opening and closing the journal, and running its threads.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};

use parking_lot::Mutex;
use quipu_disk::Disk;
use quipu_types::{EntryId, ShardId};

use crate::group::{RaftGroup, TailBytes};
use crate::ledger::RaftGroupLedger;
use crate::prepare::Preparer;
use crate::queue::Op;
use crate::recovery::{Gap, Recovered, Salvage, recover, salvage};
use crate::shared::Shared;
use crate::writer::Writer;
use crate::{
    Config, FlushFailed, JournalStats, LostEntries, OpenError, RaftGroupJournal, RaftGroupState,
    RecoveryReport, SalvagedJournal,
};

/// Called once, with the reason, when the journal can no longer write. The node must then stop.
pub type OnFatal = Arc<dyn Fn(String) + Send + Sync>;

/// The write-ahead log of a node, shared by all its Raft groups.
///
/// Dropping it flushes and stops like [`Self::close`], but discards the result.
pub struct Journal {
    shared: Arc<Shared>,
    preparer: Arc<Preparer>,
    driver: Driver,
}

/// How the journal's work is executed.
enum Driver {
    Threads { writer: JoinHandle<Result<(), FlushFailed>>, preparer: JoinHandle<()> },
    Steps(Box<Mutex<Writer>>),
    Closed,
}

impl Journal {
    /// Recovers the journal in `dir`, creating it if it is missing, and starts its writer.
    ///
    /// This process must have exclusive use of the directory, so the caller must hold its lock.
    ///
    /// # Errors
    /// `Damaged`, `Missing` and `NewestLost` if entries that were once durable cannot be read, in
    /// which case nothing was changed. `Io` if a disk operation failed, in which case a retry may
    /// succeed.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        config: Config,
        on_fatal: OnFatal,
    ) -> Result<(Self, RecoveryReport), OpenError> {
        let (mut journal, mut writer, report) = Self::prepare(disk, dir, config, on_fatal)?;
        let preparer = Arc::clone(&journal.preparer);
        journal.driver = Driver::Threads {
            writer: spawn("journal-writer", move || run_writer(&mut writer))?,
            preparer: spawn("journal-files", move || preparer.run())?,
        };
        Ok((journal, report))
    }

    /// Like [`Self::open`], without threads: all work happens in [`Self::step`]. For simulators.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_stepped(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        config: Config,
        on_fatal: OnFatal,
    ) -> Result<(Self, RecoveryReport), OpenError> {
        let (mut journal, writer, report) = Self::prepare(disk, dir, config, on_fatal)?;
        journal.driver = Driver::Steps(Box::new(Mutex::new(writer)));
        Ok((journal, report))
    }

    /// Opens the intact parts of a damaged journal read-only, without changing anything on disk.
    /// Every write fails. Each Raft group starts after its checkpoint and ends before its first
    /// missing entry.
    ///
    /// # Errors
    /// `Format` and `Io`. Damage is not an error.
    pub fn open_damaged(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        checkpoints: &BTreeMap<ShardId, EntryId>,
    ) -> Result<(Self, SalvagedJournal), OpenError> {
        let Salvage { ids, next, files, ledger, indexes, gaps } =
            salvage(&*disk, &dir, checkpoints)?;

        let tail_bytes = TailBytes::default();
        let groups = recovered_groups(&ledger.groups, indexes, &tail_bytes);
        let config = Config::default();
        let shared = Arc::new(Shared::new(&config, Arc::clone(&tail_bytes), groups, files));
        // There is no writer, so mutating calls fail.
        drop(shared.queue.close());

        let mut lost = BTreeMap::new();
        for (shard, Gap { first, last, later_runs }) in gaps {
            // Each run of entries is read through a Raft group of its own.
            let mut readable = Vec::new();
            for run in later_runs {
                let group = RaftGroup::recovered(
                    shard,
                    &RaftGroupLedger::default(),
                    run,
                    Arc::clone(&tail_bytes),
                );
                readable.push(RaftGroupJournal::new(Arc::clone(&shared), Arc::new(group)));
            }
            lost.insert(shard, LostEntries { first, last, readable });
        }

        let preparer = Preparer::new(Arc::clone(&disk), dir.clone(), &config, next, Vec::new());
        let salvaged = SalvagedJournal { disk, dir, files: ids, next, ledger, lost };
        Ok((Self { shared, preparer: Arc::new(preparer), driver: Driver::Closed }, salvaged))
    }

    fn prepare(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        config: Config,
        on_fatal: OnFatal,
    ) -> Result<(Self, Writer, RecoveryReport), OpenError> {
        config.validate().map_err(OpenError::Config)?;
        let io_error = |action, source| OpenError::Io { action, path: dir.clone(), source };
        disk.create_dir_all(&dir).map_err(|error| io_error("make", error))?;

        let recovered = recover(&*disk, &dir)?;
        let Recovered { ledger, indexes, files, newest, spares, next, report } = recovered;
        log_report(&dir, &report);

        let tail_bytes = TailBytes::default();
        let groups = recovered_groups(&ledger.groups, indexes, &tail_bytes);
        for ambiguous in &report.ambiguous {
            if let Some(group) = groups.get(&ambiguous.shard) {
                group.lock().doubted = ambiguous.entry;
            }
        }

        let shared = Arc::new(Shared::new(&config, tail_bytes, groups, files));
        let preparer = Arc::new(Preparer::new(disk, dir.clone(), &config, next, spares));
        let writer = Writer::new(
            Arc::clone(&shared),
            Arc::clone(&preparer),
            config,
            on_fatal,
            ledger,
            newest,
        )
        .map_err(|error| io_error("start a file in", error))?;
        Ok((Self { shared, preparer, driver: Driver::Closed }, writer, report))
    }

    /// The handle of a Raft group, which is created if it is new.
    #[must_use]
    pub fn group(&self, shard: ShardId) -> RaftGroupJournal {
        RaftGroupJournal::new(Arc::clone(&self.shared), self.shared.group(shard))
    }

    /// The Raft groups that have any state, in order.
    #[must_use]
    pub fn groups(&self) -> Vec<ShardId> {
        let mut shards = Vec::new();
        for group in self.shared.all_groups() {
            let handle = RaftGroupJournal::new(Arc::clone(&self.shared), group);
            let stored_state = RaftGroupState { doubted: None, ..handle.state() };
            if stored_state != RaftGroupState::default() {
                shards.push(handle.shard());
            }
        }
        shards
    }

    /// Counters since the start.
    #[must_use]
    pub fn stats(&self) -> JournalStats {
        self.shared.stats()
    }

    /// Does the pending work of a journal without threads. Returns whether there was any.
    pub fn step(&self) -> bool {
        match &self.driver {
            Driver::Steps(writer) => {
                let has_written = writer.lock().step();
                let has_prepared = self.preparer.step();
                has_written || has_prepared
            }
            Driver::Threads { .. } | Driver::Closed => false,
        }
    }

    /// Blocks until everything submitted before is durable, under every flush policy. A journal
    /// without threads does the work in this call.
    ///
    /// # Errors
    /// When this or an earlier write or flush failed, or the journal was closed.
    pub fn flush(&self) -> Result<(), FlushFailed> {
        let (sender, receiver) = mpsc::channel();
        // The send cannot fail, because this function waits for it.
        let on_flushed = Box::new(move |result| drop(sender.send(result)));
        if let Err(op) = self.shared.queue.push(Op::Barrier { on_flushed }) {
            op.fail(&FlushFailed::new("the journal is closed"));
        }

        while self.step() {}
        receiver.recv().unwrap_or_else(|_| Err(FlushFailed::new("the journal has stopped")))
    }

    /// Writes and flushes all queued operations, then stops. Later calls on handles fail.
    ///
    /// # Errors
    /// When this or an earlier write or flush failed.
    pub fn close(mut self) -> Result<(), FlushFailed> {
        self.finish()
    }

    fn finish(&mut self) -> Result<(), FlushFailed> {
        self.shared.queue.stop();
        self.preparer.stop();
        match std::mem::replace(&mut self.driver, Driver::Closed) {
            Driver::Threads { writer, preparer } => {
                let result = writer.join();
                // The thread exits on its own. A panic in it was already reported.
                let _ = preparer.join();
                result.unwrap_or_else(|_| Err(FlushFailed::new("the journal's writer panicked")))
            }
            Driver::Steps(writer) => writer.into_inner().finish(),
            Driver::Closed => Ok(()),
        }
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        // Callers that need the result use `close`. A failure was already reported as fatal.
        let _ = self.finish();
    }
}

impl fmt::Debug for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Journal").field("stats", &self.stats()).finish_non_exhaustive()
    }
}

fn recovered_groups(
    ledgers: &BTreeMap<ShardId, RaftGroupLedger>,
    mut indexes: BTreeMap<ShardId, crate::index::Index>,
    tail_bytes: &TailBytes,
) -> BTreeMap<ShardId, Arc<RaftGroup>> {
    ledgers
        .iter()
        .map(|(shard, ledger)| {
            let index = indexes.remove(shard).unwrap_or_default();
            let group = RaftGroup::recovered(*shard, ledger, index, Arc::clone(tail_bytes));
            (*shard, Arc::new(group))
        })
        .collect()
}

/// The body of the writer thread. A panic in it fails the journal in the same way as a failed
/// flush. The writer then runs again, so that later operations get that failure.
fn run_writer(writer: &mut Writer) -> Result<(), FlushFailed> {
    loop {
        match catch_unwind(AssertUnwindSafe(|| writer.run())) {
            Ok(result) => return result,
            Err(_) => writer.fail("the journal's writer panicked".to_owned()),
        }
    }
}

fn spawn<T: Send + 'static>(
    name: &str,
    run: impl FnOnce() -> T + Send + 'static,
) -> Result<JoinHandle<T>, OpenError> {
    thread::Builder::new().name(name.to_owned()).spawn(run).map_err(|source| OpenError::Io {
        action: "start a thread for",
        path: PathBuf::from(name),
        source,
    })
}

fn log_report(dir: &std::path::Path, report: &RecoveryReport) {
    let dir = dir.display();
    tracing::info!(%dir, ?report, "journal recovered");
    if let Some(torn) = report.torn {
        tracing::warn!(%dir, %torn, "journal ended in an incomplete write, which was truncated");
    }
    for ambiguous in &report.ambiguous {
        tracing::warn!(
            %dir,
            shard = %ambiguous.shard,
            position = %ambiguous.position,
            "a frame truncated here may once have been complete"
        );
    }
}
