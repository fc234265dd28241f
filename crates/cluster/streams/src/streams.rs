//! The state that the calls of this crate share, and the steps that all calls take.

use std::collections::BTreeMap;
use std::iter::once;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_indexes::{IndexError, Indexes, Kind, StreamRows};
use quipu_node::error::RETRY_SOON;
use quipu_node::{Node, Route};
use quipu_partition::{PartitionHandle, Slot};
use quipu_runtime::Deadline;
use quipu_types::stream::{self, StreamError};
use quipu_types::{PartitionId, ShardId};
use tokio::sync::Mutex as AsyncMutex;

use crate::error::StreamsError;
use crate::metrics::Census;

/// How long a call waits for an index that is behind.
const INDEXING_TIMEOUT: Duration = Duration::from_secs(2);
/// Unused write locks are freed when the number of locks reaches a multiple of this.
const LOCKS_PER_CLEANUP: usize = 1_024;

type WriteLock = Arc<AsyncMutex<()>>;

/// The streams in the stores of a node.
pub struct Streams {
    pub(crate) node: Arc<Node>,
    pub(crate) indexes: Arc<Indexes>,
    write_locks: Mutex<BTreeMap<(PartitionId, Slot), WriteLock>>,
    confirmations: Mutex<BTreeMap<ShardId, Arc<Confirmations>>>,
    pub(crate) census: Mutex<BTreeMap<PartitionId, Census>>,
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
    #[must_use]
    pub fn new(node: &Arc<Node>, indexes: &Arc<Indexes>) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            indexes: Arc::clone(indexes),
            write_locks: Mutex::default(),
            confirmations: Mutex::default(),
            census: Mutex::default(),
        })
    }

    /// Finds a partition, and checks that it belongs to a store and is the place of the stream.
    pub async fn route(
        &self,
        partition: PartitionId,
        name: &str,
        deadline: Deadline,
    ) -> Result<Route, StreamsError> {
        let route = self.route_to_store(partition, deadline).await?;
        // A store never gains partitions, so `partitions_first` is its current partition count.
        stream::check_place(name, partition.index.get(), route.topic.partitions_first)?;
        Ok(route)
    }

    /// Finds a partition, and checks that it belongs to a store.
    pub async fn route_to_store(
        &self,
        partition: PartitionId,
        deadline: Deadline,
    ) -> Result<Route, StreamsError> {
        let known = self.node.image_with_partitions(once(partition), deadline).await;
        let route = known.route(partition.topic, partition.index)?;
        if !route.topic.config.is_store {
            return Err(StreamError::NotAStore { topic: route.topic.name.to_string() }.into());
        }
        Ok(route)
    }

    pub(crate) fn write_lock(&self, partition: PartitionId, slot: Slot) -> WriteLock {
        let mut locks = self.write_locks.lock();
        if locks.len().is_multiple_of(LOCKS_PER_CLEANUP) {
            locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        }
        Arc::clone(locks.entry((partition, slot)).or_default())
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
        find: impl Fn(&StreamRows<'_>, PartitionHandle) -> Result<T, StreamsError>
        + Send
        + Sync
        + 'static,
    ) -> Result<T, StreamsError> {
        let partition = route.partition;
        let route = route.clone();
        let clock = &self.node.clock;
        let attempt = Arc::new(move |indexes: &Indexes| {
            indexes.streams(&route, |rows, handle| split_index_error(find(rows, handle)))
        });

        // The wait ends before the deadline, so that the caller learns the cause.
        let wait = Deadline::after(clock, INDEXING_TIMEOUT.min(deadline.remaining(clock) / 2));
        loop {
            let attempt = Arc::clone(&attempt);
            let job = move |indexes: &Indexes| attempt(indexes);
            let running = self.indexes.run_lookup(Kind::Streams, partition, job);
            match deadline.timeout(clock, running).await.map_err(|_| StreamsError::Deadline)? {
                Err(IndexError::Indexing { .. }) if !wait.is_past(clock) => {}
                // The indexer loads the records.
                Err(IndexError::Cold { .. }) if !wait.is_past(clock) => {
                    tokio::time::sleep(RETRY_SOON).await;
                }
                result => return result?,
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
        let job = move |_: &Indexes| split_index_error(job(&streams));
        let running = self.indexes.run_job(Kind::Streams, partition, job);
        let Ok(result) = deadline.timeout(&self.node.clock, running).await else {
            return Err(StreamsError::Deadline);
        };
        result?
    }
}

/// Makes an error of the index the outer one, because [`Indexes`] must see it to repair its cause.
pub(crate) fn split_index_error<T>(
    result: Result<T, StreamsError>,
) -> Result<Result<T, StreamsError>, IndexError> {
    match result {
        Err(StreamsError::Index(error)) => Err(error),
        other => Ok(other),
    }
}
