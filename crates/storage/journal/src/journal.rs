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
use crate::recovery::{Found, Gap, Recovered, find, recover};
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
    drive: Driver,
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
        journal.drive = Driver::Threads {
            writer: spawn("journal-writer", move || write(&mut writer))?,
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
        journal.drive = Driver::Steps(Box::new(Mutex::new(writer)));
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
        let Found { ids, next, files, ledger, indexes, gaps } = find(&*disk, &dir, checkpoints)?;

        let tail_bytes = TailBytes::default();
        let groups = groups(&ledger.groups, indexes, &tail_bytes);
        let config = Config::default();
        let shared = Arc::new(Shared::new(&config, Arc::clone(&tail_bytes), groups, files));
        // There is no writer, so mutating calls fail.
        drop(shared.queue.close());

        let part = |shard, index| {
            let nothing = RaftGroupLedger::default();
            let group = RaftGroup::recovered(shard, &nothing, index, Arc::clone(&tail_bytes));
            RaftGroupJournal::new(Arc::clone(&shared), Arc::new(group))
        };
        let lost = gaps.into_iter().map(|(shard, Gap { first, last, rest })| {
            let readable = rest.into_iter().map(|index| part(shard, index)).collect();
            (shard, LostEntries { first, last, readable })
        });
        let lost = lost.collect();

        let preparer = Preparer::new(Arc::clone(&disk), dir.clone(), &config, next, Vec::new());
        let remains = SalvagedJournal { disk, dir, files: ids, next, ledger, lost };
        Ok((Self { shared, preparer: Arc::new(preparer), drive: Driver::Closed }, remains))
    }

    fn prepare(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        config: Config,
        on_fatal: OnFatal,
    ) -> Result<(Self, Writer, RecoveryReport), OpenError> {
        config.validate().map_err(OpenError::Config)?;
        let failed = |action, source| OpenError::Io { action, path: dir.clone(), source };
        disk.create_dir_all(&dir).map_err(|error| failed("make", error))?;

        let recovered = recover(&*disk, &dir)?;
        let Recovered { ledger, indexes, files, newest, spares, next, report } = recovered;
        log_report(&dir, &report);

        let tail_bytes = TailBytes::default();
        let groups = groups(&ledger.groups, indexes, &tail_bytes);
        for ambiguous in &report.ambiguous {
            if let Some(group) = groups.get(&ambiguous.shard) {
                group.lock().doubted = ambiguous.entry;
            }
        }

        let shared = Arc::new(Shared::new(&config, tail_bytes, groups, files));
        let preparer = Preparer::new(disk, dir.clone(), &config, next, spares);
        let preparer = Arc::new(preparer);
        let writer = Writer::new(
            Arc::clone(&shared),
            Arc::clone(&preparer),
            config,
            on_fatal,
            ledger,
            newest,
        )
        .map_err(|error| failed("start a file in", error))?;
        Ok((Self { shared, preparer, drive: Driver::Closed }, writer, report))
    }

    /// The handle of a Raft group, which is created if it is new.
    #[must_use]
    pub fn group(&self, shard: ShardId) -> RaftGroupJournal {
        RaftGroupJournal::new(Arc::clone(&self.shared), self.shared.group(shard))
    }

    /// The Raft groups that have any state, in order.
    #[must_use]
    pub fn groups(&self) -> Vec<ShardId> {
        let all = self.shared.all_groups().into_iter();
        all.map(|group| RaftGroupJournal::new(Arc::clone(&self.shared), group))
            .filter(|group| {
                let held = RaftGroupState { doubted: None, ..group.state() };
                held != RaftGroupState::default()
            })
            .map(|group| group.shard())
            .collect()
    }

    /// Counters since the start.
    #[must_use]
    pub fn stats(&self) -> JournalStats {
        self.shared.stats()
    }

    /// Does the pending work of a journal without threads. Returns whether there was any.
    pub fn step(&self) -> bool {
        match &self.drive {
            Driver::Steps(writer) => {
                let has_written = writer.lock().step();
                self.preparer.work() || has_written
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
        let (sender, flushed) = mpsc::channel();
        let on_flushed = Box::new(move |result| drop(sender.send(result)));
        if let Err(op) = self.shared.queue.push(Op::Barrier { on_flushed }) {
            op.fail(&FlushFailed::new("the journal is closed"));
        }

        while self.step() {}
        flushed.recv().unwrap_or_else(|_| Err(FlushFailed::new("the journal has stopped")))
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
        match std::mem::replace(&mut self.drive, Driver::Closed) {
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

fn groups(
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
/// flush.
fn write(writer: &mut Writer) -> Result<(), FlushFailed> {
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
