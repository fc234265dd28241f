//! The state that callers share with the sender task.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

use super::buffer::{Buffer, RecordToAppend};
use super::delivery::{BatchResultReceiver, Delivery, batch_result};
use super::topic::TopicState;
use crate::cluster_view::Topic;
use crate::{Error, Result};

/// The interface between callers and the sender. Its locks are held only briefly.
#[derive(Debug)]
pub(crate) struct Inbox {
    started_at: Instant,
    /// Bytes that are free in the buffer.
    free_bytes: Semaphore,
    next_batch_id: AtomicU64,
    topics: Mutex<HashMap<Arc<str>, Arc<TopicState>>>,
    /// The batches that are not settled (stored or failed) yet. A flush waits for them.
    outstanding: Mutex<BTreeMap<u64, BatchResultReceiver>>,
    /// Buffers that the sender must check.
    announced: Mutex<Vec<Arc<Buffer>>>,
    wake: Notify,
    /// Batches whose id is below this value are sent without lingering, because a flush awaits
    /// them.
    flush_below: AtomicU64,
    is_closed: AtomicBool,
    /// Whether the sender task has ended.
    is_abandoned: AtomicBool,
    /// The timeout of `close`, once it has expired. Nothing more is delivered then.
    expired_close_timeout: Mutex<Option<Duration>>,
    last_error: Mutex<Option<Error>>,
    /// Whether the producer stops at the first failure.
    stops_at_failure: bool,
    /// The failure that stopped the producer.
    stopped_by: OnceLock<Error>,
}

impl Inbox {
    pub(crate) fn new(buffer_bytes: usize, stops_at_failure: bool) -> Self {
        Self {
            started_at: Instant::now(),
            free_bytes: Semaphore::new(buffer_bytes),
            next_batch_id: AtomicU64::new(0),
            topics: Mutex::default(),
            outstanding: Mutex::default(),
            announced: Mutex::default(),
            wake: Notify::new(),
            flush_below: AtomicU64::new(0),
            is_closed: AtomicBool::new(false),
            is_abandoned: AtomicBool::new(false),
            expired_close_timeout: Mutex::default(),
            last_error: Mutex::default(),
            stops_at_failure,
            stopped_by: OnceLock::new(),
        }
    }

    /// Time since the producer was created. All its deadlines use this time base.
    pub(crate) fn now(&self) -> Duration {
        self.started_at.elapsed()
    }

    /// Converts a time from [`Self::now`] to an instant.
    pub(crate) fn instant(&self, at: Duration) -> Instant {
        self.started_at + at
    }

    /// Whether the producer accepts no more records.
    pub(crate) fn is_over(&self) -> bool {
        self.is_closed() || self.is_abandoned.load(Ordering::Acquire)
    }

    pub(crate) fn try_reserve(&self, bytes: usize) -> bool {
        match self.free_bytes.try_acquire_many(permits(bytes)) {
            Ok(permit) => {
                permit.forget();
                true
            }
            Err(_) => false,
        }
    }

    pub(crate) async fn reserve(&self, bytes: usize) -> Result<()> {
        let permit =
            self.free_bytes.acquire_many(permits(bytes)).await.map_err(|_| Error::Closed)?;
        permit.forget();
        Ok(())
    }

    pub(crate) fn release(&self, bytes: usize) {
        self.free_bytes.add_permits(bytes);
    }

    /// The state of a topic, created or updated from `metadata`.
    pub(crate) fn topic(&self, metadata: Arc<Topic>, service: &str) -> Arc<TopicState> {
        let mut topics = self.topics.lock();
        let name = metadata.name.clone();
        let new_state = match topics.get(&name) {
            Some(state) if Arc::ptr_eq(state.metadata(), &metadata) => return state.clone(),
            Some(state) if state.metadata().id == metadata.id => state.with_metadata(metadata),
            _ => TopicState::new(metadata, service),
        };
        let state = Arc::new(new_state);
        topics.insert(name, state.clone());
        state
    }

    /// Adds a record, and wakes the sender if necessary.
    pub(crate) fn append(
        &self,
        buffer: &Arc<Buffer>,
        new_record: &RecordToAppend<'_>,
    ) -> Result<Delivery> {
        let appended = buffer.append(new_record, |receiver| {
            let mut outstanding = self.outstanding.lock();
            // Check for a close under the lock, because the sender exits as soon as it sees that
            // the producer is closed and no batch is outstanding.
            if self.is_closed() {
                return Err(Error::Closed);
            }
            let id = self.next_batch_id.fetch_add(1, Ordering::Relaxed);
            outstanding.insert(id, receiver);
            Ok(id)
        })?;

        if appended.must_announce {
            self.announced.lock().push(buffer.clone());
            self.wake.notify_one();
            // If the sender has ended meanwhile, nothing else would fail this batch.
            if self.is_abandoned.load(Ordering::Acquire) {
                self.drop_batches(self.take_announced());
            }
        }
        Ok(appended.delivery)
    }

    /// Waits for all current batches.
    pub(crate) async fn flush(&self) -> Result<()> {
        let receivers: Vec<BatchResultReceiver> = {
            let outstanding = self.outstanding.lock();
            let next_id = self.next_batch_id.load(Ordering::Relaxed);
            self.flush_below.fetch_max(next_id, Ordering::AcqRel);
            outstanding.values().cloned().collect()
        };
        self.wake.notify_one();

        let mut outcome = Ok(());
        for receiver in receivers {
            let result = batch_result(receiver).await;
            outcome = outcome.and(result);
        }
        outcome
    }

    /// Stops accepting records.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        self.free_bytes.close();
        self.wake.notify_one();
    }

    /// Abandons the batches that were not delivered within `deadline`.
    pub(crate) fn give_up(&self, deadline: Duration) {
        *self.expired_close_timeout.lock() = Some(deadline);
        self.wake.notify_one();
    }

    pub(crate) fn last_error(&self) -> Option<Error> {
        self.last_error.lock().clone()
    }

    pub(crate) async fn woken(&self) {
        self.wake.notified().await;
    }

    pub(crate) fn take_announced(&self) -> Vec<Arc<Buffer>> {
        std::mem::take(&mut self.announced.lock())
    }

    pub(crate) fn flush_below(&self) -> u64 {
        self.flush_below.load(Ordering::Acquire)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    pub(crate) fn expired_close_timeout(&self) -> Option<Duration> {
        *self.expired_close_timeout.lock()
    }

    /// Called when the sender ends. Fails every caller that waits for a batch, and returns the
    /// number of records that were still buffered.
    pub(crate) fn abandon(&self, buffers: impl Iterator<Item = Arc<Buffer>>) -> u64 {
        self.close();
        self.is_abandoned.store(true, Ordering::Release);
        self.drop_batches(buffers.chain(self.take_announced()))
    }

    /// Drops the buffered batches, and with them the channels that report to their records.
    /// Returns the number of these records.
    fn drop_batches(&self, buffers: impl IntoIterator<Item = Arc<Buffer>>) -> u64 {
        let mut records = 0;
        for buffer in buffers {
            while let Some(batch) = buffer.take() {
                self.outstanding.lock().remove(&batch.id);
                records += u64::from(batch.builder.record_count());
            }
        }
        records
    }

    /// Whether no batch is outstanding.
    pub(crate) fn is_settled(&self) -> bool {
        self.outstanding.lock().is_empty()
    }

    /// Records that a batch is settled, and releases its buffer space.
    pub(crate) fn record_settled(&self, batch: u64, reserved_bytes: usize) {
        self.outstanding.lock().remove(&batch);
        self.release(reserved_bytes);
    }

    /// Records a failed batch. A producer that stops at the first failure is closed.
    pub(crate) fn record_failure(&self, error: &Error) {
        *self.last_error.lock() = Some(error.clone());
        if self.stops_at_failure {
            let is_first_failure = self.stopped_by.set(error.clone()).is_ok();
            if is_first_failure {
                self.close();
            }
        }
    }

    /// The failure that stopped the producer.
    pub(crate) fn stopped_by(&self) -> Option<&Error> {
        self.stopped_by.get()
    }
}

fn permits(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("bounded by the size of an event")
}
