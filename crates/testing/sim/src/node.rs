//! One run of the simulated process, from start to exit, and the storage that it has opened.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use quipu_disk::{Disk, Faults, FaultyDisk};
use quipu_journal::{Journal, OpenError};
use quipu_kv::{FaultHook, SimTables, Store};
use quipu_partition::PartitionEnv;
use quipu_runtime::Rng;
use quipu_shard::LocalReplicas;
use quipu_shard::sim::SimEnv;
use quipu_types::{ReplicaId, ShardId};

use crate::disk::SimDisk;
use crate::plan::Plan;
use crate::plant::Plant;
use crate::stop::{Step, Stop};
use crate::trace::Trace;

const ROOT: &str = "/node";

/// The state that survives a process exit: the disk and the tables on it.
#[derive(Clone)]
pub(crate) struct DurableState {
    pub(crate) disk: FaultyDisk,
    pub(crate) tables: SimTables,
}

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Kill,
    PowerCut,
}

impl DurableState {
    /// Creates an empty disk.
    pub(crate) fn new(seed: u64) -> Self {
        let disk = FaultyDisk::new(seed, Faults::default());
        Self { disk, tables: SimTables::new(Arc::new(|_| Ok(()))) }
    }

    /// Computes the state that survives when the process with these tables ends.
    pub(crate) fn left(&mut self, tables: &SimTables, end: End, process: &mut Leaving<'_>) {
        let end = if self.disk.is_dead() { End::PowerCut } else { end };
        let unflushed = u64::try_from(tables.unflushed()).expect("the value is small");
        let kept = usize::try_from(process.rng.below(unflushed + 1)).expect("the value is small");
        let what = format_args!("{end:?}, {kept} of {unflushed} unflushed table writes survive");
        process.trace.note(what);
        self.disk = match end {
            End::Kill => self.disk.restart(),
            End::PowerCut => self.disk.power_cut(),
        };
        if process.plant != Some(Plant::TablesFlushLies) {
            self.tables = tables.crash(kept, Arc::new(|_| Ok(())));
        }
    }
}

/// The random source and planted bug that determine the effects of a process exit, and the trace
/// that records them.
pub(crate) struct Leaving<'a> {
    pub(crate) rng: &'a mut Rng,
    pub(crate) trace: &'a Trace,
    pub(crate) plant: Option<Plant>,
}

/// A running process.
pub(crate) struct Node {
    pub(crate) disk: SimDisk,
    pub(crate) tables: SimTables,
    pub(crate) journal: Arc<Journal>,
    pub(crate) trace: Trace,
    pub(crate) plant: Option<Plant>,
    plan: Plan,
    store: Store,
    segment: quipu_segment::Config,
    /// The fatal error that stopped the journal, if any.
    fatal: Arc<Mutex<Option<String>>>,
}

impl Node {
    /// Starts a process on the state that the previous process left behind.
    pub(crate) fn open(
        remains: &DurableState,
        plan: Plan,
        trace: &Trace,
        plant: Option<Plant>,
    ) -> Step<Self> {
        let disk = SimDisk::new(remains.disk.clone(), trace.clone(), plant);
        disk.create_dir_all(&tables_dir()).map_err(|error| disk.stop(error))?;
        let tables = remains.tables.crash(0, gate(&disk));
        let store = Store::simulated(&tables).map_err(|error| disk.stop(error))?;
        let fatal = Arc::new(Mutex::new(None));
        let (journal, report) = Journal::open_stepped(
            Arc::new(disk.clone()),
            Path::new(ROOT).join("journal"),
            plan.journal,
            on_fatal(&fatal),
        )
        .map_err(|error| {
            if matches!(error, OpenError::Io { .. }) {
                disk.stop(error)
            } else {
                Stop::violation(format!("the journal reports damage after a crash: {error}"))
            }
        })?;
        trace.note(format_args!("journal recovered: {report:?}"));
        let (segment, trace) = (plan.segment(), trace.clone());
        Ok(Self {
            disk,
            tables,
            journal: Arc::new(journal),
            trace,
            plant,
            plan,
            store,
            segment,
            fatal,
        })
    }

    /// The storage environment of a shard in this process.
    pub(crate) fn shard_env(&self, shard: ShardId) -> SimEnv {
        let dir = Path::new(ROOT).join(format!("shard-{shard}"));
        SimEnv {
            kv: self.store.clone(),
            partitions: PartitionEnv {
                disk: Arc::new(self.disk.clone()),
                root_dir: dir.join("partitions"),
                segment: self.segment.clone(),
            },
            snapshot_dir: dir.join("snapshots"),
        }
    }

    /// Tracks which replica of a shard has its data on this disk.
    pub(crate) fn residence(&self, shard: ShardId) -> LocalReplicas {
        let SimEnv { kv, partitions, snapshot_dir } = self.shard_env(shard);
        let first = ReplicaId::default();
        LocalReplicas::new(kv, Arc::clone(&self.journal), partitions, snapshot_dir, first)
    }

    /// The tables.
    pub(crate) fn store(&self) -> Store {
        self.store.clone()
    }

    /// Lists the files of partially received snapshots of a shard.
    pub(crate) fn staged_of(&self, shard: ShardId) -> Vec<PathBuf> {
        let mut dirs = vec![self.shard_env(shard).snapshot_dir];
        let mut files = Vec::new();
        while let Some(dir) = dirs.pop() {
            for entry in self.disk.read_dir(&dir).unwrap_or_default() {
                let path = dir.join(&entry.name);
                if entry.is_dir { dirs.push(path) } else { files.push(path) }
            }
        }
        files
    }

    pub(crate) fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Classifies a failed call as an injected fault or as a violation.
    pub(crate) fn stop(&self, what: impl ToString) -> Stop {
        self.disk.stop(what)
    }

    /// Makes the journal write and flush all pending records.
    pub(crate) fn step_journal(&self) -> Step {
        while self.journal.step() {}
        let fatal = self.fatal.lock().clone();
        fatal.map_or(Ok(()), |reason| Err(self.stop(reason)))
    }

    /// Whether the given bug is planted.
    pub(crate) fn has(&self, plant: Plant) -> bool {
        self.plant == Some(plant)
    }
}

fn tables_dir() -> PathBuf {
    Path::new(ROOT).join("tables")
}

/// Counts table writes and flushes as disk operations, so that a power cut can occur at them.
fn gate(disk: &SimDisk) -> FaultHook {
    let disk = disk.clone();
    Arc::new(move |_| disk.sync_dir(&tables_dir()).map_err(|error| error.to_string()))
}

fn on_fatal(fatal: &Arc<Mutex<Option<String>>>) -> Arc<dyn Fn(String) + Send + Sync> {
    let fatal = Arc::clone(fatal);
    Arc::new(move |reason| {
        *fatal.lock() = Some(reason);
    })
}
