//! The state that the task and the calls of this crate share, and the steps that all calls take.

use std::collections::BTreeMap;
use std::iter::once;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_kv::IndexLocation;
use quipu_node::error::RouteError;
use quipu_node::{Node, Route};
use quipu_partition::{PartitionHandle, Slot};
use quipu_runtime::{Deadline, run_blocking};
use quipu_types::stream::{self, StreamError};
use quipu_types::{Offset, PartitionId, ShardId};
use tokio::sync::{Mutex as AsyncMutex, Semaphore};

use crate::database::Database;
use crate::error::StreamsError;
use crate::index::{Index, Role};

/// Maximum number of blocking threads that calls for streams use, so that they do not delay
/// fetches. One partition gets at most [`PARTITION_THREADS_MAX`], so that a slow partition does not
/// delay the others.
const THREADS_MAX: usize = 32;
const PARTITION_THREADS_MAX: usize = 4;
/// How long a call waits for an index that is behind.
const INDEXING_TIMEOUT: Duration = Duration::from_secs(2);

type Repair = Box<dyn Fn(PartitionId, Offset) + Send + Sync>;

/// The streams in the stores of a node.
pub struct Streams {
    pub(crate) node: Arc<Node>,
    pub(crate) database: Database,
    pub(crate) callers: Mutex<BTreeMap<PartitionId, Arc<Callers>>>,
    /// The result of the indexer's last step in each local partition. An error means that the index
    /// has failed, or is too far behind to serve calls promptly.
    pub(crate) health: Mutex<BTreeMap<PartitionId, Result<(), StreamsError>>>,
    confirmations: Mutex<BTreeMap<ShardId, Arc<Confirmations>>>,
    threads: Arc<Semaphore>,
    repair: OnceLock<Repair>,
}

/// What the calls for one partition share: a write lock for each slot, and the permits for blocking
/// threads.
pub(crate) struct Callers {
    pub(crate) slots: Mutex<BTreeMap<Slot, Arc<AsyncMutex<()>>>>,
    threads: Arc<Semaphore>,
}

/// Lets concurrent calls share one confirmation of a shard's leadership. Each call takes a number
/// from `requested`. `served` is the highest number that was taken before a successful confirmation
/// started.
#[derive(Default)]
struct Confirmations {
    requested: AtomicU64,
    served: AsyncMutex<u64>,
}

impl Streams {
    pub(crate) fn new(node: Arc<Node>, location: IndexLocation) -> Self {
        Self {
            node,
            database: Database::new(location),
            callers: Mutex::default(),
            health: Mutex::default(),
            confirmations: Mutex::default(),
            threads: Arc::new(Semaphore::new(THREADS_MAX)),
            repair: OnceLock::new(),
        }
    }

    /// Sets the callback that requests the repair of a corrupt offset. Only the first call has an
    /// effect.
    pub fn on_damage(&self, repair: impl Fn(PartitionId, Offset) + Send + Sync + 'static) {
        let _ = self.repair.set(Box::new(repair));
    }

    /// Finds a partition, and checks that it belongs to a store and is the place of the stream.
    pub async fn route(
        &self,
        partition: PartitionId,
        name: &str,
        deadline: Deadline,
    ) -> Result<Route, StreamsError> {
        let known = self.node.image_with_partitions(once(partition), deadline).await;
        let route = known.route(partition.topic, partition.index)?;
        if !route.topic.config.is_store {
            return Err(StreamError::NotAStore { topic: route.topic.name.to_string() }.into());
        }
        // A store never gains partitions, so `partitions_first` is its current partition count.
        stream::check_place(name, partition.index.get(), route.topic.partitions_first)?;
        Ok(route)
    }

    pub(crate) fn repair_if_damaged(&self, partition: PartitionId, error: &StreamsError) {
        if let StreamsError::Corrupt { offset, .. } = error
            && let Some(repair) = self.repair.get()
        {
            repair(partition, *offset);
        }
    }

    pub(crate) fn callers(&self, partition: PartitionId) -> Arc<Callers> {
        Arc::clone(self.callers.lock().entry(partition).or_insert_with(|| {
            let threads = Arc::new(Semaphore::new(PARTITION_THREADS_MAX));
            Arc::new(Callers { slots: Mutex::default(), threads })
        }))
    }

    /// Waits until the shard has applied everything that was committed before the call. That does
    /// not prove that it still has a partition, which [`Self::look_up`] checks afterwards.
    pub(crate) async fn confirm_leader(
        &self,
        shard: ShardId,
        deadline: Deadline,
    ) -> Result<(), StreamsError> {
        self.node.led_shard(shard)?;
        // A test can plant a deliberate bug that skips the confirmation.
        if quipu_failpoint::is_planted("plant.streams.read-unconfirmed") {
            return Ok(());
        }

        let confirmations = Arc::clone(self.confirmations.lock().entry(shard).or_default());
        let number = confirmations.requested.fetch_add(1, Ordering::SeqCst) + 1;
        let mut served = deadline
            .timeout(&self.node.clock, confirmations.served.lock())
            .await
            .map_err(|_| StreamsError::Unconfirmed)?;

        if *served < number {
            let requested = confirmations.requested.load(Ordering::SeqCst);
            if self.node.led_shard(shard)?.group().ensure_linearizable(deadline).await.is_err() {
                // If another node leads now, report that, so that the client is redirected.
                self.node.led_shard(shard)?;
                return Err(StreamsError::Unconfirmed);
            }
            *served = requested;
        }
        Ok(())
    }

    /// Indexes a partition that this node leads up to its high watermark, and then calls `find`.
    /// The index does not change during that call.
    pub(crate) async fn look_up<T: Send + 'static>(
        self: &Arc<Self>,
        route: &Route,
        deadline: Deadline,
        find: impl Fn(&Index, PartitionHandle) -> Result<T, StreamsError> + Send + Sync + 'static,
    ) -> Result<T, StreamsError> {
        let partition = route.partition;
        let route = route.clone();
        let clock = &self.node.clock;
        let attempt = Arc::new(move |streams: &Self| {
            streams.database.with(partition, |index| {
                let handle = route.find(&streams.node.led_shard(route.shard)?)?;
                match index.step(&handle, Role::Leader)? {
                    0 => find(index, handle),
                    lag => Err(StreamsError::Indexing { lag }),
                }
            })
        });

        // The wait ends before the deadline, so that the caller learns the cause.
        let wait = Deadline::after(clock, INDEXING_TIMEOUT.min(deadline.remaining(clock) / 2));
        loop {
            let attempt = Arc::clone(&attempt);
            match self.run_job(partition, deadline, move |streams| attempt(streams)).await {
                Err(StreamsError::Indexing { .. }) if !wait.is_past(clock) => {}
                result => return result,
            }
        }
    }

    /// Runs a job that may wait for the disk. It keeps its permits if the future is dropped.
    pub(crate) async fn run_job<T: Send + 'static>(
        self: &Arc<Self>,
        partition: PartitionId,
        deadline: Deadline,
        job: impl FnOnce(&Self) -> Result<T, StreamsError> + Send + 'static,
    ) -> Result<T, StreamsError> {
        let streams = Arc::clone(self);
        let threads = Arc::clone(&self.callers(partition).threads);
        let running = async {
            let partition_permit = threads.acquire_owned().await;
            let node_permit = Arc::clone(&streams.threads).acquire_owned().await;
            let job = move || {
                let _permits = (partition_permit, node_permit);
                job(&streams)
            };
            run_blocking(job).await.map_err(|_| RouteError::Stopping)?
        };

        let result: Result<T, StreamsError> = deadline
            .timeout(&self.node.clock, running)
            .await
            .map_err(|_| StreamsError::Deadline)?;
        if let Err(error) = &result {
            self.repair_if_damaged(partition, error);
        }
        result
    }
}
