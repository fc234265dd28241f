//! Reads records by offset, through the node's cache of decompressed batches.

mod loads;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_compression::with_decompressed;
use quipu_node::error::RouteError;
use quipu_node::{ColdReader, Node};
use quipu_partition::{ArchiveError, PartitionHandle, ReadError};
use quipu_runtime::{Deadline, LogLimiter, OnExit, run_blocking};
use quipu_types::limits::{BATCH_CHECKS_MAX, DECOMPRESSED_BYTES_MAX};
use quipu_types::record::{BatchHeader, HEADER_BYTES, IndexedRecords, ValidatedBatch};
use quipu_types::{Offset, PartitionId};
use tokio::sync::{Notify, Semaphore};

pub(crate) use self::loads::LOADS_MAX;
use self::loads::{LOAD_FAILURE_SHOWN, Loads};
use crate::error::QueueError;

/// The sizes of the two parts of the cache; see [`Reuse`].
const LIKELY_BYTES_MAX: usize = 64 << 20;
const UNLIKELY_BYTES_MAX: usize = 16 << 20;
/// An older batch is evicted even if there is room. Otherwise a light load would fill the cache with
/// delivered records, and the node's memory would grow for hours.
const CACHED_TIME_MAX: Duration = Duration::from_mins(2);
/// Estimated memory of a cached batch in addition to its own size, for the cache's structures and
/// the allocator.
const CACHE_OVERHEAD_BYTES: usize = 256;
/// The largest batch that is decompressed without a change of thread. It takes a fraction of a
/// millisecond.
const INLINE_BYTES_MAX: usize = 128 << 10;
/// How long a failed read is reported as a health problem. Queues retry sooner than that, so a
/// lasting failure is reported without interruption.
const FAILURE_SHOWN: Duration = Duration::from_secs(5);

/// With this limit, a read returns only the batch that contains the offset.
pub(crate) const NO_READ_AHEAD: usize = 0;

/// Whether a batch will soon be read again. Each kind evicts only its own kind from the cache, so a
/// long scan does not evict the batches that are about to be delivered.
#[derive(Clone, Copy)]
pub(crate) enum Reuse {
    Likely,
    Unlikely,
}

type Repair = Box<dyn Fn(PartitionId, Offset) + Send + Sync>;

pub(crate) struct Reader {
    node: Arc<Node>,
    cache: Mutex<Cache>,
    /// Bounds the memory and the threads of concurrent reads.
    reads: Arc<Semaphore>,
    loads: Mutex<Loads>,
    load_ended: Notify,
    failure: Mutex<Option<Failure>>,
    pub(crate) log: LogLimiter,
    pub(crate) repair: OnceLock<Repair>,
}

/// The last read that failed.
#[derive(Clone)]
struct Failure {
    partition: PartitionId,
    reason: String,
    shown_until: Deadline,
}

impl Reader {
    pub(crate) fn new(node: &Arc<Node>) -> Self {
        Self {
            node: Arc::clone(node),
            cache: Mutex::default(),
            reads: Arc::new(Semaphore::new(BATCH_CHECKS_MAX)),
            loads: Mutex::default(),
            load_ended: Notify::new(),
            failure: Mutex::default(),
            log: LogLimiter::default(),
            repair: OnceLock::new(),
        }
    }

    pub(crate) fn clear(&self) {
        let mut cache = self.cache.lock();
        *cache = Cache { generation: cache.generation + 1, ..Cache::default() };
    }

    pub(crate) fn cached(
        &self,
        partition: PartitionId,
        offset: Offset,
    ) -> Option<Arc<IndexedRecords>> {
        self.cache.lock().get(partition, offset)
    }

    /// The batch that covers `offset`. A read from the disk also caches about `ahead_bytes` of
    /// later batches. Do not hold the result during a long wait, or its memory has no bound.
    ///
    /// It never waits for the archive. It starts a load, and returns [`QueueError::Loading`] or the
    /// failure of an earlier load.
    pub(crate) async fn batch(
        self: &Arc<Self>,
        handle: &PartitionHandle,
        offset: Offset,
        ahead_bytes: usize,
        reuse: Reuse,
    ) -> Result<Arc<IndexedRecords>, QueueError> {
        let partition = handle.id();
        if let Some(batch) = self.cached(partition, offset) {
            return Ok(batch);
        }

        // After an error, the read from the disk below reports the cause.
        let tail = handle.read_in_memory(offset, NO_READ_AHEAD).ok().flatten().unwrap_or_default();
        if let Some(batch) = tail.first().and_then(|stored| decode(stored, INLINE_BYTES_MAX)) {
            let now = self.node.clock.monotonic();
            return Ok(self.cache.lock().insert(partition, batch, reuse, now));
        }
        drop(tail);

        let permit = Arc::clone(&self.reads).acquire_owned().await;
        if let Some(batch) = self.cached(partition, offset) {
            return Ok(batch);
        }

        let log = handle.clone();
        let job = move || {
            let read = log.read_committed(offset, ahead_bytes);
            (read.map(|stored| decode_run(&stored, ahead_bytes)), permit)
        };
        let (read, _permit) = run_blocking(job).await.map_err(|_| RouteError::Stopping)?;
        if matches!(read, Err(ReadError::Cold(_))) {
            return Err(self.start_load(handle, offset, ahead_bytes, reuse));
        }
        let batches = read.map_err(|error| self.report_failure(partition, offset, &error))?;

        let now = self.node.clock.monotonic();
        let mut cache = self.cache.lock();
        let mut first = None;
        for batch in batches {
            let cached = cache.insert(partition, batch, reuse, now);
            first.get_or_insert(cached);
        }
        if let Some(first) = first {
            return Ok(first);
        }

        let progress = handle.progress();
        if offset < progress.high_watermark() {
            // The record is behind an open transaction.
            return Err(RouteError::NotReady.into());
        }
        let log_start = progress.log_start();
        Err(QueueError::OffsetOutOfRange { offset, log_start, high_watermark: offset })
    }

    /// Waits after [`QueueError::Loading`], until [`Self::batch`] may do better.
    pub(crate) async fn wait_for_load(&self, partition: PartitionId, offset: Offset) {
        loop {
            let ended = self.load_ended.notified();
            let is_pending = self.loads.lock().is_pending((partition, offset));
            if !is_pending || self.cached(partition, offset).is_some() {
                return;
            }
            ended.await;
        }
    }

    /// Loads a batch in a task, so that even callers that cannot wait make progress. Returns the
    /// error for the caller.
    fn start_load(
        self: &Arc<Self>,
        handle: &PartitionHandle,
        offset: Offset,
        ahead_bytes: usize,
        reuse: Reuse,
    ) -> QueueError {
        let key = (handle.id(), offset);
        let now = self.node.clock.monotonic();
        let is_new = self.loads.lock().start(key, now);
        if is_new {
            let reader = Arc::clone(self);
            let handle = handle.clone();
            self.node.tasks.spawn("queue-load", OnExit::Log, async move {
                let result = reader.load(handle, offset, ahead_bytes, reuse).await;
                reader.loads.lock().end(key, result, reader.node.clock.monotonic());
                reader.load_ended.notify_waiters();
            });
        }
        self.loads.lock().error(key, now)
    }

    /// Reads batches from the archive into the cache. It holds no permit while it waits.
    async fn load(
        &self,
        handle: PartitionHandle,
        offset: Offset,
        ahead_bytes: usize,
        reuse: Reuse,
    ) -> Result<(), QueueError> {
        let partition = handle.id();
        let generation = self.cache.lock().generation;
        let reader = self.cold_reader(partition, offset);
        let read = move || handle.read_committed(offset, ahead_bytes);
        let result = Box::pin(self.node.read(&reader, None, read)).await;
        let stored = result.map_err(|error| self.report_failure(partition, offset, &error))?;

        let _permit = self.reads.acquire().await;
        let decoding = run_blocking(move || decode_run(&stored, ahead_bytes));
        let batches = decoding.await.map_err(|_| RouteError::Stopping)?;

        let now = self.node.clock.monotonic();
        let mut cache = self.cache.lock();
        if cache.generation == generation {
            for batch in batches {
                cache.insert(partition, batch, reuse, now);
            }
        }
        Ok(())
    }

    /// The queues of a topic share their batches, and therefore their share of the node's loads.
    fn cold_reader(&self, partition: PartitionId, offset: Offset) -> ColdReader {
        let name = format!("queues of {}", partition.topic);
        let previous = Offset::new(offset.get().saturating_sub(1));
        let continues_scan = self.cached(partition, previous).is_some();
        if continues_scan { ColdReader::sequential(&name) } else { ColdReader::random(&name) }
    }

    fn report_failure(
        &self,
        partition: PartitionId,
        offset: Offset,
        error: &ReadError,
    ) -> QueueError {
        let reason = error.to_string();
        let queue_error = match *error {
            ReadError::Closed => return RouteError::NotReady.into(),
            ReadError::OffsetOutOfRange { log_start, high_watermark, .. } => {
                return QueueError::OffsetOutOfRange { offset, log_start, high_watermark };
            }
            ReadError::Corrupt(_) => {
                if let Some(repair) = self.repair.get() {
                    repair(partition, offset);
                }
                QueueError::Corrupt { offset, reason }
            }
            ReadError::Io(_) => QueueError::Io { offset, reason },
            ReadError::Archive(ArchiveError::Damaged { .. }) => {
                QueueError::Corrupt { offset, reason }
            }
            ReadError::Archive(ArchiveError::Unavailable { .. }) | ReadError::Cold(_) => {
                QueueError::ArchiveUnavailable { reason }
            }
        };

        if let Some(suppressed) = self.log.admit(&self.node.clock) {
            tracing::warn!(%partition, %offset, %error, suppressed, "a queue cannot read a record; retrying");
        }
        let is_load = matches!(error, ReadError::Archive(_));
        let shown_for = if is_load { LOAD_FAILURE_SHOWN } else { FAILURE_SHOWN };
        let shown_until = Deadline::after(&self.node.clock, shown_for);
        *self.failure.lock() = Some(Failure { partition, reason: error.to_string(), shown_until });
        queue_error
    }

    pub(crate) fn recent_failure(&self) -> Option<(PartitionId, String)> {
        let failure = self.failure.lock().clone()?;
        if failure.shown_until.is_past(&self.node.clock) {
            return None;
        }
        Some((failure.partition, failure.reason))
    }
}

/// `None` if the batch cannot be decompressed within `bytes_max`.
/// The result is a copy, because `stored` may be a slice of a much larger buffer.
fn decode(stored: &Bytes, bytes_max: usize) -> Option<IndexedRecords> {
    let header = BatchHeader::decode(stored)?;
    if header.is_control() {
        return Some(IndexedRecords::new(*ValidatedBatch::emptied(&header).header(), Bytes::new()));
    }
    let stream = stored.slice(HEADER_BYTES..);
    let section = with_decompressed(header.codec()?, &stream, bytes_max, Bytes::copy_from_slice);
    Some(IndexedRecords::new(header, section.ok()?))
}

/// Decodes batches until they exceed `bytes_max`. One that cannot be decompressed keeps its offsets,
/// and has no records.
fn decode_run(stored: &[Bytes], bytes_max: usize) -> Vec<IndexedRecords> {
    let mut batches = Vec::new();
    let mut decoded_bytes = 0;
    for encoded in stored {
        if decoded_bytes > bytes_max {
            break;
        }
        let Some(header) = BatchHeader::decode(encoded) else { break };
        let batch = decode(encoded, DECOMPRESSED_BYTES_MAX)
            .unwrap_or_else(|| IndexedRecords::new(header, Bytes::new()));
        decoded_bytes += batch.size_bytes();
        batches.push(batch);
    }
    batches
}

/// Evicts the oldest batch first, because queues read a batch when they admit it and deliver it
/// soon afterwards. Only an erasure changes committed records, and it clears the cache.
#[derive(Default)]
struct Cache {
    batches: BTreeMap<(PartitionId, Offset), Arc<IndexedRecords>>,
    likely: CachePart,
    unlikely: CachePart,
    /// Rises when the cache is cleared. A load that started earlier may have erased records.
    generation: u64,
}

#[derive(Default)]
struct CachePart {
    /// Oldest first.
    order: VecDeque<CacheEntry>,
    bytes: usize,
}

struct CacheEntry {
    key: (PartitionId, Offset),
    bytes: usize,
    /// On the monotonic clock.
    expires_at: Duration,
}

impl Cache {
    fn get(&self, partition: PartitionId, offset: Offset) -> Option<Arc<IndexedRecords>> {
        let (_, batch) =
            self.batches.range((partition, Offset::ZERO)..=(partition, offset)).next_back()?;
        if offset < batch.offsets().end { Some(Arc::clone(batch)) } else { None }
    }

    fn insert(
        &mut self,
        partition: PartitionId,
        batch: IndexedRecords,
        reuse: Reuse,
        now: Duration,
    ) -> Arc<IndexedRecords> {
        let (part, bytes_max) = match reuse {
            Reuse::Likely => (&mut self.likely, LIKELY_BYTES_MAX),
            Reuse::Unlikely => (&mut self.unlikely, UNLIKELY_BYTES_MAX),
        };
        let key = (partition, batch.offsets().start);
        let bytes = batch.size_bytes() + CACHE_OVERHEAD_BYTES;
        let batch = Arc::new(batch);
        let replaced = self.batches.insert(key, Arc::clone(&batch));
        if replaced.is_none() {
            part.bytes += bytes;
            while let Some(oldest) =
                part.order.pop_front_if(|oldest| part.bytes > bytes_max || oldest.expires_at <= now)
            {
                self.batches.remove(&oldest.key);
                part.bytes -= oldest.bytes;
            }
            part.order.push_back(CacheEntry { key, bytes, expires_at: now + CACHED_TIME_MAX });
        }
        batch
    }
}

#[cfg(test)]
mod tests;
