//! Divides requests and memory among readers. All sequential readers together get half of what the
//! node has, and any one reader gets a quarter.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use quipu_partition::ArchiveError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::unavailable;

/// The requests that one reader may have in flight.
const READER_REQUESTS_MAX: usize = 16;
/// The loads that one reader may have queued. A fetch starts one for each cold partition.
const READER_QUEUE_MAX: usize = 4_096;
/// The reads of one reader that may pin loaded pieces while they wait for another.
pub(super) const READER_TURNS_MAX: usize = 32;
/// The sizes of the shared pools, as multiples of one reader's.
const SEQUENTIAL_SHARES: usize = 2;
const PINNED_SHARES: usize = 2;
const NODE_SHARES: usize = 4;
/// A reader can always have this many loads in memory, whatever their sizes. A fetch needs the
/// batch before its offset, and the batch at it.
const READER_LOADS_MIN: usize = 2;
const KIB: u64 = 1 << 10;

/// The principal, queue or task for which a piece is loaded.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reader {
    pub(super) name: Arc<str>,
    pub(super) is_sequential: bool,
}

impl Reader {
    /// A reader that continues where it stopped. The following blocks are loaded in advance.
    #[must_use]
    pub fn sequential(name: &str) -> Self {
        Self { name: name.into(), is_sequential: true }
    }

    /// A reader of scattered records. Only the blocks that it needs are loaded.
    #[must_use]
    pub fn random(name: &str) -> Self {
        Self { name: name.into(), is_sequential: false }
    }

    /// Marks the name as a principal's, so that a task of the same name keeps its own share.
    #[must_use]
    pub fn of_principal(self) -> Self {
        let name = format!("principal {}", self.name);
        Self { name: name.into(), ..self }
    }
}

pub(super) type Permits = Vec<OwnedSemaphorePermit>;

struct Pool {
    queue: Arc<Semaphore>,
    requests: Arc<Semaphore>,
    memory_kib: Arc<Semaphore>,
    turns: Arc<Semaphore>,
}

pub(super) struct Shares {
    /// The most that one load is charged.
    load_kib_max: u32,
    node: Arc<Pool>,
    sequential: Arc<Pool>,
    /// The memory for pieces that are pinned until their reader returns. No load waits for it.
    pinned_kib: Arc<Semaphore>,
    readers: BTreeMap<Reader, Arc<Pool>>,
}

/// A load's place in the queues.
pub(super) struct Admission {
    /// The reader's own pool is first, so that its backlog does not wait in the shared pools.
    pools: Vec<Arc<Pool>>,
    kib: u32,
    queued: Permits,
}

/// The memory and the request that a load has waited for.
pub(super) struct Grant {
    pub(super) memory: Permits,
    pub(super) request: Permits,
}

/// What a load keeps until its reader returns.
pub(super) struct Reservation<T> {
    _reader_memory: OwnedSemaphorePermit,
    _pinned: Option<(T, OwnedSemaphorePermit)>,
}

/// Allows one read to pin the pieces of several loads.
pub(super) struct Turn {
    _permits: Permits,
    /// Keeps the reader from being forgotten.
    _pools: Vec<Arc<Pool>>,
}

impl Pool {
    fn new(shares: usize, load_kib_max: u32) -> Arc<Self> {
        let semaphore = |per_share: usize| Arc::new(Semaphore::new(shares * per_share));
        Arc::new(Self {
            queue: semaphore(READER_QUEUE_MAX),
            requests: semaphore(READER_REQUESTS_MAX),
            memory_kib: semaphore(READER_LOADS_MIN * load_kib_max as usize),
            turns: semaphore(READER_TURNS_MAX),
        })
    }
}

impl Shares {
    pub(super) fn new(memory_bytes: u64) -> Self {
        let node_loads_min = (NODE_SHARES * READER_LOADS_MIN) as u64;
        let load_kib_max = to_kib(memory_bytes / node_loads_min);
        let pinned_kib = PINNED_SHARES * READER_LOADS_MIN * load_kib_max as usize;
        Self {
            load_kib_max,
            node: Pool::new(NODE_SHARES, load_kib_max),
            sequential: Pool::new(SEQUENTIAL_SHARES, load_kib_max),
            pinned_kib: Arc::new(Semaphore::new(pinned_kib)),
            readers: BTreeMap::new(),
        }
    }

    /// Whether the reader has fewer loads than it may have in flight.
    pub(super) fn has_spare_request(&self, reader: &Reader) -> bool {
        let Some(pool) = self.readers.get(reader) else { return true };
        let queued_count = READER_QUEUE_MAX - pool.queue.available_permits();
        queued_count < READER_REQUESTS_MAX
    }

    /// Queues a load of this size.
    pub(super) fn admit(&mut self, reader: &Reader, bytes: u64) -> Result<Admission, ArchiveError> {
        let pools = self.pools_of(reader);
        let mut queued = Vec::new();
        for pool in &pools {
            let permit = Arc::clone(&pool.queue).try_acquire_owned();
            queued.push(permit.map_err(|_| queue_is_full())?);
        }
        Ok(Admission { pools, kib: to_kib(bytes).min(self.load_kib_max), queued })
    }

    /// Returns the memory of a load, except for `kept_bytes` in the reader's own pool. A reader that
    /// never returns therefore delays only itself. Keeps `pins` if the node has memory for them.
    pub(super) fn reserve<T>(
        &self,
        mut memory: Permits,
        kept_bytes: u64,
        pins: T,
    ) -> Reservation<T> {
        let kept_kib = to_kib(kept_bytes).min(self.load_kib_max);
        let mut own = memory.swap_remove(0);
        let kept = own.split(kept_kib as usize).unwrap_or(own);

        let permit = Arc::clone(&self.pinned_kib).try_acquire_many_owned(kept_kib).ok();
        Reservation { _reader_memory: kept, _pinned: permit.map(|permit| (pins, permit)) }
    }

    /// Waits until another read of this reader may pin the pieces of several loads.
    pub(super) fn turn(&mut self, reader: &Reader) -> BoxFuture<'static, Turn> {
        let pools = self.pools_of(reader);
        Box::pin(async move {
            let permits = acquire(&pools, |pool| &pool.turns, 1).await;
            Turn { _permits: permits, _pools: pools }
        })
    }

    fn pools_of(&mut self, reader: &Reader) -> Vec<Arc<Pool>> {
        let mut pools = vec![self.pool_of(reader)];
        if reader.is_sequential {
            pools.push(Arc::clone(&self.sequential));
        }
        pools.push(Arc::clone(&self.node));
        pools
    }

    fn pool_of(&mut self, reader: &Reader) -> Arc<Pool> {
        if let Some(pool) = self.readers.get(reader) {
            return Arc::clone(pool);
        }

        // Forget the readers that have no load and no memory.
        self.readers.retain(|_, pool| {
            Arc::strong_count(pool) > 1 || Arc::strong_count(&pool.memory_kib) > 1
        });
        let pool = Pool::new(1, self.load_kib_max);
        self.readers.insert(reader.clone(), Arc::clone(&pool));
        pool
    }
}

impl Admission {
    /// Waits for the memory of the load, and until another request may be sent.
    pub(super) async fn grant(self) -> Grant {
        let memory = acquire(&self.pools, |pool| &pool.memory_kib, self.kib).await;
        let mut request = acquire(&self.pools, |pool| &pool.requests, 1).await;

        // A load keeps its place in the queues until its request has ended.
        request.extend(self.queued);
        Grant { memory, request }
    }
}

async fn acquire(
    pools: &[Arc<Pool>],
    resource: fn(&Pool) -> &Arc<Semaphore>,
    count: u32,
) -> Permits {
    let mut permits = Vec::new();
    for pool in pools {
        let permit = Arc::clone(resource(pool)).acquire_many_owned(count).await;
        permits.push(permit.expect("the semaphore is never closed"));
    }
    permits
}

fn to_kib(bytes: u64) -> u32 {
    u32::try_from(bytes.div_ceil(KIB)).unwrap_or(u32::MAX).max(1)
}

fn queue_is_full() -> ArchiveError {
    unavailable(format!(
        "too many loads are queued (at most {READER_QUEUE_MAX} per reader, and fewer if there are \
         many readers); retry, or read fewer partitions concurrently"
    ))
}
