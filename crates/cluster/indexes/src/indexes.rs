//! The state that the task and the calls of this crate share.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use quipu_kv::IndexLocation;
use quipu_node::Node;
use quipu_node::error::RouteError;
use quipu_runtime::run_blocking;
use quipu_types::{Offset, PartitionId};
use tokio::sync::Semaphore;

use crate::cold::ColdSteps;
use crate::database::Database;
use crate::error::{IndexError, Result};
use crate::kind::{IndexId, Kind};
use crate::lookups::Lookups;
use crate::pacer::Pacer;

/// Maximum number of blocking threads that lookups use, so that they do not delay
/// fetches. One partition gets at most [`PARTITION_THREADS_MAX`], so that a slow partition does not
/// delay the others.
const THREADS_MAX: usize = 32;
const PARTITION_THREADS_MAX: usize = 4;
/// Maximum number of calls that take a step in an index that is far behind. The others wait in order.
const REBUILDS_MAX: usize = 2;

type Repair = Box<dyn Fn(PartitionId, Offset) + Send + Sync>;

/// The indexes of a node.
pub struct Indexes {
    pub(crate) node: Arc<Node>,
    pub(crate) database: Database,
    /// The result of the indexer's last step in each index. An error means that the index has
    /// failed, or is too far behind to serve calls promptly.
    pub(crate) health: Mutex<BTreeMap<IndexId, Result<()>>>,
    /// Has every index that a call has used since the last cleanup.
    pub(crate) partition_threads: Mutex<BTreeMap<IndexId, Arc<Semaphore>>>,
    threads: Arc<Semaphore>,
    lookups: Mutex<BTreeMap<IndexId, Weak<Lookups>>>,
    pub(crate) rebuilds: Semaphore,
    pub(crate) cold_steps: ColdSteps,
    pub(crate) census_pacer: Pacer,
    repair: OnceLock<Repair>,
}

impl Indexes {
    /// Nothing is indexed in the background until [`Self::start`].
    #[must_use]
    pub fn new(node: &Arc<Node>, location: IndexLocation) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            database: Database::new(location),
            health: Mutex::default(),
            partition_threads: Mutex::default(),
            threads: Arc::new(Semaphore::new(THREADS_MAX)),
            lookups: Mutex::default(),
            rebuilds: Semaphore::new(REBUILDS_MAX),
            cold_steps: ColdSteps::new(),
            census_pacer: Pacer::new(node.clock.clone()),
            repair: OnceLock::new(),
        })
    }

    /// Sets the callback that requests the repair of a corrupt offset. Only the first call has an
    /// effect.
    pub fn on_damage(&self, repair: impl Fn(PartitionId, Offset) + Send + Sync + 'static) {
        let _ = self.repair.set(Box::new(repair));
    }

    pub(crate) fn repair_if_damaged(&self, partition: PartitionId, error: &IndexError) {
        if let IndexError::Corrupt { offset, .. } = error
            && let Some(repair) = self.repair.get()
        {
            repair(partition, *offset);
        }
    }

    /// Has the database rebuilt, because a row is wrong. Returns the error for the caller. Blocks.
    pub fn report_damage(&self, reason: &str) -> IndexError {
        let damage = IndexError::damaged(reason);
        self.database.fail(damage.clone());
        damage
    }

    /// Runs a job that may wait for the disk. It keeps its permits if the future is dropped.
    pub async fn run_job<T: Send + 'static>(
        self: &Arc<Self>,
        kind: Kind,
        partition: PartitionId,
        job: impl FnOnce(&Self) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let partition_permit = self.threads_of((kind, partition)).acquire_owned().await;
        let node_permit = Arc::clone(&self.threads).acquire_owned().await;
        let indexes = Arc::clone(self);
        let job = move || {
            let _permits = (partition_permit, node_permit);
            job(&indexes)
        };

        let result = run_blocking(job).await.map_err(|_| RouteError::Stopping)?;
        if let Err(error) = &result {
            self.repair_if_damaged(partition, error);
        }
        result
    }

    /// Like [`Self::run_job`], for a short job that holds the lock of its index throughout. Such
    /// jobs cannot run in parallel, so those that wait share one thread.
    pub async fn run_lookup<T: Send + 'static>(
        self: &Arc<Self>,
        kind: Kind,
        partition: PartitionId,
        job: impl FnOnce(&Self) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let indexes = Arc::clone(self);
        let lookups = self.lookups_of((kind, partition));
        let result = lookups.run(&self.threads, move || job(&indexes)).await;
        let result = result.map_err(|_| RouteError::Stopping)?;
        result.inspect_err(|error| self.repair_if_damaged(partition, error))
    }

    fn lookups_of(&self, id: IndexId) -> Arc<Lookups> {
        let mut by_index = self.lookups.lock();
        if let Some(lookups) = by_index.get(&id).and_then(Weak::upgrade) {
            return lookups;
        }
        by_index.retain(|_, lookups| lookups.strong_count() > 0);
        let lookups = Arc::<Lookups>::default();
        by_index.insert(id, Arc::downgrade(&lookups));
        lookups
    }

    fn threads_of(&self, id: IndexId) -> Arc<Semaphore> {
        let new_threads = || Arc::new(Semaphore::new(PARTITION_THREADS_MAX));
        Arc::clone(self.partition_threads.lock().entry(id).or_insert_with(new_threads))
    }
}
