//! Reads records by offset, through the node's cache of decompressed batches.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_compression::with_decompressed;
use quipu_node::error::RouteError;
use quipu_partition::{PartitionHandle, ReadError};
use quipu_runtime::{Clock, Deadline, LogLimiter, run_blocking};
use quipu_types::limits::{BATCH_CHECKS_MAX, DECOMPRESSED_BYTES_MAX};
use quipu_types::record::{BatchHeader, HEADER_BYTES, IndexedRecords, ValidatedBatch};
use quipu_types::{Offset, PartitionId};
use tokio::sync::Semaphore;

use crate::error::QueueError;

const CACHE_BYTES_MAX: usize = 64 << 20;
/// What the cache's own structures and the allocator add to a batch.
const CACHE_OVERHEAD_BYTES: usize = 256;
/// The largest batch that is decompressed without a change of thread. It takes a fraction of a
/// millisecond.
const INLINE_BYTES_MAX: usize = 128 << 10;
/// How long a failed read counts as a problem. Queues repeat it sooner than that.
const FAILURE_SHOWN: Duration = Duration::from_secs(5);

type Repair = Box<dyn Fn(PartitionId, Offset) + Send + Sync>;

pub(crate) struct Reader {
    clock: Clock,
    cache: Mutex<Cache>,
    /// Bounds the memory and the threads of concurrent reads.
    reads: Arc<Semaphore>,
    failure: Mutex<Option<(Deadline, PartitionId, String)>>,
    pub(crate) log: LogLimiter,
    pub(crate) repair: OnceLock<Repair>,
}

impl Reader {
    pub(crate) fn new(clock: Clock) -> Self {
        Self {
            clock,
            cache: Mutex::default(),
            reads: Arc::new(Semaphore::new(BATCH_CHECKS_MAX)),
            failure: Mutex::default(),
            log: LogLimiter::default(),
            repair: OnceLock::new(),
        }
    }

    pub(crate) fn clear(&self) {
        *self.cache.lock() = Cache::default();
    }

    pub(crate) fn cached(
        &self,
        partition: PartitionId,
        offset: Offset,
    ) -> Option<Arc<IndexedRecords>> {
        self.cache.lock().get(partition, offset)
    }

    /// The batch that covers `offset`. A read from the disk also caches about `ahead_bytes` of
    /// later batches. Do not hold the result across an await, or its memory has no bound.
    pub(crate) async fn batch(
        &self,
        handle: &PartitionHandle,
        offset: Offset,
        ahead_bytes: usize,
    ) -> Result<Arc<IndexedRecords>, QueueError> {
        let partition = handle.id();
        if let Some(batch) = self.cached(partition, offset) {
            return Ok(batch);
        }

        let tail = handle.read_in_memory(offset, 0).ok().flatten().unwrap_or_default();
        if let Some(batch) = tail.first().and_then(|stored| decode(stored, INLINE_BYTES_MAX)) {
            return Ok(self.cache.lock().insert(partition, batch));
        }
        drop(tail);

        let permit = Arc::clone(&self.reads).acquire_owned().await;
        if let Some(batch) = self.cached(partition, offset) {
            return Ok(batch);
        }

        let log = handle.clone();
        let job = move || {
            let read = log.read_committed(offset, ahead_bytes);
            (read.map(|it| decode_run(&it, ahead_bytes)), permit)
        };
        let (read, _permit) = run_blocking(job).await.map_err(|_| RouteError::Stopping)?;
        let batches = read.map_err(|error| self.report(partition, offset, &error))?;

        let mut cache = self.cache.lock();
        let batches: Vec<_> = batches.into_iter().map(|it| cache.insert(partition, it)).collect();
        batches.into_iter().next().ok_or_else(|| {
            let progress = handle.progress();
            if offset < progress.high_watermark() {
                // The record is behind an open transaction.
                return RouteError::NotReady.into();
            }
            let log_start = progress.log_start();
            QueueError::OffsetOutOfRange { offset, log_start, high_watermark: offset }
        })
    }

    fn report(&self, partition: PartitionId, offset: Offset, error: &ReadError) -> QueueError {
        let reason = error.to_string();
        let reported = match *error {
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
        };

        if let Some(suppressed) = self.log.admit(&self.clock) {
            tracing::warn!(%partition, %offset, %error, suppressed, "a queue cannot read a record; retrying");
        }
        let until = Deadline::after(&self.clock, FAILURE_SHOWN);
        *self.failure.lock() = Some((until, partition, error.to_string()));
        reported
    }

    pub(crate) fn recent_failure(&self) -> Option<(PartitionId, String)> {
        let (until, partition, reason) = self.failure.lock().clone()?;
        (!until.is_past(&self.clock)).then_some((partition, reason))
    }
}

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
    let mut bytes = 0;
    let batches = stored.iter().map_while(|stored| {
        let header = BatchHeader::decode(stored).filter(|_| bytes <= bytes_max)?;
        let batch = decode(stored, DECOMPRESSED_BYTES_MAX)
            .unwrap_or_else(|| IndexedRecords::new(header, Bytes::new()));
        bytes += batch.size_bytes();
        Some(batch)
    });
    batches.collect()
}

/// Evicts the oldest batch first, because queues read a batch when they admit it and deliver it
/// soon afterwards. Only an erasure changes committed records, and it clears the cache.
#[derive(Default)]
struct Cache {
    batches: BTreeMap<(PartitionId, Offset), Arc<IndexedRecords>>,
    order: VecDeque<((PartitionId, Offset), usize)>,
    bytes: usize,
}

impl Cache {
    fn get(&self, partition: PartitionId, offset: Offset) -> Option<Arc<IndexedRecords>> {
        let mut before = self.batches.range((partition, Offset::ZERO)..=(partition, offset));
        before.next_back().map(|(_, it)| it).filter(|it| offset < it.offsets().end).cloned()
    }

    fn insert(&mut self, partition: PartitionId, batch: IndexedRecords) -> Arc<IndexedRecords> {
        let key = (partition, batch.offsets().start);
        let bytes = batch.size_bytes() + CACHE_OVERHEAD_BYTES;
        let batch = Arc::new(batch);
        if self.batches.insert(key, Arc::clone(&batch)).is_none() {
            self.bytes += bytes;
            while self.bytes > CACHE_BYTES_MAX
                && let Some((oldest, freed)) = self.order.pop_front()
            {
                self.batches.remove(&oldest);
                self.bytes -= freed;
            }
            self.order.push_back((key, bytes));
        }
        batch
    }
}

#[cfg(test)]
mod tests;
