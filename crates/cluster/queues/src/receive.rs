//! Locks records and reads them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use quipu_delivery::{Command, Delivery, Reply, Rules, Settlement};
use quipu_node::long_poll::{self, Woken};
use quipu_runtime::{Deadline, OnExit};
use quipu_shard::ControlError;
use quipu_types::limits::{
    QUEUE_CALL_ITEMS_MAX, QUEUE_RECEIVE_BYTES_MAX, QUEUE_RECEIVER_BYTES_MAX,
};
use quipu_types::queue::{QueueSettings, Verdict};
use quipu_types::record::{IndexedRecords, Record};
use quipu_types::{Offset, PartitionIndex, QueueId};
use tokio::sync::oneshot;

use crate::error::{QueueError, check_bounds};
use crate::led::LedPartition;
use crate::queues::{QueueRef, Queues};
use crate::reader::{LOADS_MAX, NO_READ_AHEAD, Reuse};

/// How long a call that finds nothing ready waits for an admission in progress.
const ADMISSION_TIMEOUT: Duration = Duration::from_millis(250);
/// After this time a call starts no further read, and returns the records that it has. It is a
/// quarter of the shortest lock.
const READ_TIME_MAX: Duration = Duration::from_millis(250);
/// How many bytes of later batches a read also caches, if the next locked record is at most
/// [`NEAR_OFFSETS`] offsets away.
const AHEAD_BYTES: usize = 128 << 10;
const NEAR_OFFSETS: u64 = 16;
/// How long a record is deferred if it was locked but not delivered, because it could not be read
/// or the caller has left.
const UNDELIVERED_PAUSE_MS: u64 = 1_000;
/// How long a call waits for the archive, if it has no other record.
const LOAD_TIMEOUT: Duration = Duration::from_secs(1);
/// How long archived records are deferred while the archive is unavailable.
const OUTAGE_PAUSE_MS: u64 = 5_000;

#[derive(Clone, Debug)]
pub struct ReceiveCommand {
    pub queue: QueueRef,
    pub partition: PartitionIndex,
    pub records_max: u32,
    /// Maximum total size of the records. 0 selects [`QUEUE_RECEIVE_BYTES_MAX`].
    pub bytes_max: u32,
    /// The receiver's name. Descriptions of the queue show it as the holder of the locks.
    pub receiver: String,
}

#[derive(Debug)]
pub struct Received {
    /// The locked records, in offset order.
    pub records: Vec<(Delivery, Record)>,
    pub settings: QueueSettings,
    /// Whether the topic is a store.
    pub is_store: bool,
    /// More records are ready, or are being admitted.
    pub has_more: bool,
    /// The size of the records.
    pub bytes: usize,
}

/// Locked records that no receiver has got yet. Dropping it defers them.
struct Locks {
    led: Arc<LedPartition>,
    queue: QueueId,
    rules: Rules,
    unread: VecDeque<Delivery>,
    read: Vec<(Delivery, Record)>,
    unreadable: Vec<Delivery>,
    /// The records that the next call may read. They are deferred without a pause.
    skipped: Vec<Delivery>,
}

/// Why some locked records were not read.
#[derive(Default)]
struct Misses {
    /// The offsets that had to be requested from the archive.
    cold: Vec<Offset>,
    /// The first failure, or else [`QueueError::Loading`].
    error: Option<QueueError>,
}

impl Misses {
    /// Sets aside the next unread record, whose read has returned `error`.
    fn add(&mut self, locks: &mut Locks, error: QueueError) {
        let delivery = locks.unread.pop_front().expect("its offset was just read");
        if error.is_loading() || matches!(error, QueueError::ArchiveUnavailable { .. }) {
            self.cold.push(delivery.offset);
        }

        if error.is_loading() {
            locks.skipped.push(delivery);
        } else {
            locks.unreadable.push(delivery);
        }

        let is_trimmed = matches!(error, QueueError::OffsetOutOfRange { .. });
        if !is_trimmed && self.error.as_ref().is_none_or(QueueError::is_loading) {
            self.error = Some(error);
        }
    }
}

impl Locks {
    /// Proposes a verdict for locked records, without waiting for the outcome. If the command
    /// fails, the locks expire.
    fn settle<'a>(
        &self,
        records: impl IntoIterator<Item = &'a Delivery>,
        verdict: Verdict,
        pause_ms: Option<u64>,
    ) {
        let settlements: Vec<_> = records
            .into_iter()
            .map(|delivery| Settlement {
                offset: delivery.offset,
                lock: delivery.lock,
                verdict,
                pause_ms,
            })
            .collect();
        if !settlements.is_empty() {
            let queue = self.queue;
            let rules = self.rules;
            let now = self.led.node.cluster_time();
            let command = Command::Settle { queue, now, rules, settlements };
            drop(self.led.propose(command, self.led.node.commit_deadline()));
        }
    }
}

impl Drop for Locks {
    fn drop(&mut self) {
        let undelivered = self
            .read
            .iter()
            .map(|(delivery, _)| delivery)
            .chain(&self.unread)
            .chain(&self.unreadable);
        self.settle(undelivered, Verdict::Defer, Some(UNDELIVERED_PAUSE_MS));
        self.settle(&self.skipped, Verdict::Defer, None);
    }
}

impl Queues {
    /// Locks ready records of one partition and returns them. Dropping the future defers them.
    ///
    /// A record whose batch has a valid checksum but cannot be decoded is returned empty and
    /// exhausted, so that its dead letter names its offset. An erased record is acknowledged.
    ///
    /// # Errors
    /// [`QueueError`]. A failed read is an error only if no other record was read.
    pub async fn receive(
        &self,
        command: ReceiveCommand,
        deadline: Deadline,
    ) -> Result<Received, QueueError> {
        check_bounds("max_records", command.records_max, 1..=QUEUE_CALL_ITEMS_MAX)?;
        check_bounds("max_bytes", command.bytes_max, 0..=QUEUE_RECEIVE_BYTES_MAX)?;
        let name_bytes = command.receiver.len();
        check_bounds("the length of receiver", name_bytes, 0..=QUEUE_RECEIVER_BYTES_MAX)?;

        let (led, queue) = self.route(&command.queue, command.partition, deadline).await?;
        let clock = &self.node.clock;
        *self.activity(queue.id).called_at.lock() = Some(clock.monotonic());

        let mut records = Vec::new();
        if wait_until_ready(&led, queue.id, deadline).await {
            let read = self.lock_and_read(&led, &command, &queue.settings, deadline);
            records = deadline.timeout(clock, read).await.map_err(|_| ControlError::Deadline)??;
        }

        if let Some((first, _)) = records.first() {
            led.record_holder(queue.id, first.lock, &command.receiver);
        }

        let bytes = records.iter().map(|(_, record)| quipu_delivery::size(record) as usize).sum();
        self.node.metrics.topic(&led.topic.borrow()).count_fetched(bytes);
        let has_more = led.has_ready(queue.id) || led.is_admitting(queue.id, led.end());
        let is_store = led.topic.borrow().config.is_store;
        Ok(Received { records, settings: queue.settings.clone(), is_store, has_more, bytes })
    }

    /// Drops the cached batches, which may have records that were erased since.
    pub fn forget_erased(&self) {
        self.reader.clear();
    }

    async fn lock_and_read(
        &self,
        led: &Arc<LedPartition>,
        command: &ReceiveCommand,
        settings: &QueueSettings,
        deadline: Deadline,
    ) -> Result<Vec<(Delivery, Record)>, QueueError> {
        let rules = led.rules(settings);
        let locks = self.lock(led, command, rules).await?;

        // The wait ends long before the locks, because an expired lock counts as a delivery.
        let remaining = deadline.remaining(&self.node.clock);
        let load_timeout = LOAD_TIMEOUT.min(settings.lock / 4).min(remaining / 2);
        let result = self.read(locks, load_timeout).await;

        if matches!(result, Err(QueueError::ArchiveUnavailable { .. })) {
            self.defer_archived(led, command, rules).await?;
        }
        result
    }

    /// Defers the archived records at the front of the queue together. Otherwise, a local record
    /// behind them might wait for one failed call for each.
    async fn defer_archived(
        &self,
        led: &Arc<LedPartition>,
        command: &ReceiveCommand,
        rules: Rules,
    ) -> Result<(), QueueError> {
        let records_max = u32::try_from(QUEUE_CALL_ITEMS_MAX).expect("it is 1,000");
        let largest = ReceiveCommand { records_max, bytes_max: 0, ..command.clone() };
        let mut locks = self.lock(led, &largest, rules).await?;

        let released_end = led.handle.released_end();
        let (archived, local): (Vec<_>, Vec<_>) =
            locks.unread.drain(..).partition(|delivery| delivery.offset < released_end);
        locks.settle(&archived, Verdict::Defer, Some(OUTAGE_PAUSE_MS));
        locks.settle(&local, Verdict::Defer, None);
        Ok(())
    }

    /// Locks ready records. A separate task awaits the command's outcome, so that the records are
    /// deferred even if the caller has left by then.
    async fn lock(
        &self,
        led: &Arc<LedPartition>,
        command: &ReceiveCommand,
        rules: Rules,
    ) -> Result<Locks, QueueError> {
        let queue = command.queue.id;
        let now = self.node.cluster_time();
        let records_max = command.records_max;
        let limit = u32::try_from(QUEUE_RECEIVE_BYTES_MAX).expect("it is 8 MiB");
        let bytes_max = if command.bytes_max == 0 { limit } else { command.bytes_max };

        let command = Command::Receive { queue, now, rules, records_max, bytes_max };
        let proposal = led.propose(command, led.node.commit_deadline());

        let shard = led.shard.id();
        let led = Arc::clone(led);
        let (responder, response) = oneshot::channel::<Result<Locks, QueueError>>();
        self.node.tasks.spawn("queue-receive", OnExit::Log, async move {
            let result = proposal.await.and_then(|reply| {
                let Reply::Received(locked) = reply else { return Err(ControlError::Reply.into()) };
                let read = Vec::with_capacity(locked.len());
                let unreadable = Vec::new();
                let skipped = Vec::new();
                Ok(Locks { led, queue, rules, unread: locked.into(), read, unreadable, skipped })
            });
            // If the caller has left, this drops the locks, which defers their records.
            let _ = responder.send(result);
        });

        let response = self.node.wait_for_commit(shard, response).await;
        response.and_then(Result::ok).ok_or(ControlError::LeadershipLost)?
    }

    async fn read(
        &self,
        mut locks: Locks,
        load_timeout: Duration,
    ) -> Result<Vec<(Delivery, Record)>, QueueError> {
        let mut misses = self.read_available(&mut locks).await;
        if locks.read.is_empty() && misses.error.as_ref().is_some_and(QueueError::is_loading) {
            let loads = self.wait_for_loads(&locks.led, &misses.cold);
            let _ = tokio::time::timeout(load_timeout, loads).await;

            locks.unread = std::mem::take(&mut locks.skipped).into();
            misses = self.read_available(&mut locks).await;
        }

        match misses.error {
            Some(error) if locks.read.is_empty() => Err(error),
            Some(_) | None => Ok(std::mem::take(&mut locks.read)),
        }
    }

    async fn wait_for_loads(&self, led: &LedPartition, offsets: &[Offset]) {
        for &offset in offsets {
            self.reader.wait_for_load(led.handle.id(), offset).await;
        }
    }

    /// Reads the unread records that are in memory or on the disk, and starts loads for some others.
    async fn read_available(&self, locks: &mut Locks) -> Misses {
        let clock = &self.node.clock;
        let partition = locks.led.handle.id();
        let released_end = locks.led.handle.released_end();
        let mut read_deadline = None::<Deadline>;
        let mut misses = Misses::default();

        while let Some(offset) = locks.unread.front().map(|it| it.offset) {
            let has_too_many_loads = offset < released_end && misses.cold.len() >= LOADS_MAX;
            let batch = match self.reader.cached(partition, offset) {
                Some(batch) => Ok(batch),
                None if has_too_many_loads || read_deadline.is_some_and(|it| it.is_past(clock)) => {
                    // Later records may be cached, and must not wait for scattered old ones.
                    locks.skipped.extend(locks.unread.pop_front());
                    continue;
                }
                None => {
                    read_deadline.get_or_insert_with(|| Deadline::after(clock, READ_TIME_MAX));
                    let is_next_near = locks
                        .unread
                        .get(1)
                        .is_some_and(|next| next.offset <= offset.plus(NEAR_OFFSETS));
                    let ahead_bytes = if is_next_near { AHEAD_BYTES } else { NO_READ_AHEAD };
                    let is_scattered = !is_next_near && locks.unread.len() > 1;
                    let reuse = if is_scattered { Reuse::Unlikely } else { Reuse::Likely };
                    self.reader.batch(&locks.led.handle, offset, ahead_bytes, reuse).await
                }
            };

            match batch {
                Ok(batch) => self.read_from_batch(locks, &batch),
                Err(error) => misses.add(locks, error),
            }
        }
        misses
    }

    /// Reads the unread records that a batch covers, and acknowledges those that were erased.
    fn read_from_batch(&self, locks: &mut Locks, batch: &IndexedRecords) {
        let count = locks.unread.partition_point(|delivery| delivery.offset < batch.offsets().end);
        let (erased, present): (Vec<_>, Vec<_>) =
            locks.unread.drain(..count).partition(|delivery| batch.is_gap(delivery.offset));
        locks.settle(&erased, Verdict::Ack, None);

        for delivery in present {
            let received = match batch.get(delivery.offset) {
                Some(record) => (delivery, record),
                None => self.reject_undecodable(locks, delivery),
            };
            locks.read.push(received);
        }
    }

    fn reject_undecodable(&self, locks: &Locks, delivery: Delivery) -> (Delivery, Record) {
        if let Some(suppressed) = self.reader.log.admit(&self.node.clock) {
            let partition = locks.led.handle.id();
            let offset = delivery.offset;
            tracing::error!(%partition, %offset, suppressed, "a record cannot be decoded, and becomes an empty dead letter");
        }
        locks.settle([&delivery], Verdict::Reject, None);
        (Delivery { is_exhausted: true, ..delivery }, Record::default())
    }
}

/// Whether a record is ready, once those that are in the log now have been admitted.
async fn wait_until_ready(led: &LedPartition, queue: QueueId, deadline: Deadline) -> bool {
    let clock = &led.node.clock;
    let end = led.end();
    let deadline = deadline.earlier(Deadline::after(clock, ADMISSION_TIMEOUT));
    let mut state = led.handle.queues().clone();
    let mut scanned = [led.scanned.subscribe()];

    while !led.has_ready(queue) && led.is_admitting(queue, end) && state.has_changed().is_ok() {
        let changed = long_poll::wait(std::iter::once(&mut state), &mut scanned, clock, deadline);
        if changed.await == Woken::Deadline {
            break;
        }
    }
    led.has_ready(queue)
}
