//! The long polls. They change nothing, so their futures may be dropped at any time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::select_all;
use quipu_delivery::{Queue, Subject};
use quipu_node::Known;
use quipu_node::error::RouteError;
use quipu_runtime::{Clock, Deadline};
use quipu_types::limits::{QUEUE_CALL_ITEMS_MAX, QUEUE_WAIT_MS_MAX};
use quipu_types::queue::Handling;
use quipu_types::{Offset, PartitionId, PartitionIndex, QueueId, TimestampMs, TopicId};

use crate::error::{QueueError, check_bounds};
use crate::led::{LedPartition, SLEEP_MAX, shorter, stable_log, subject};
use crate::queues::{Activity, CATCH_UP_POLL, CATCH_UP_TIMEOUT, QueueRef, Queues};
use crate::runner::Runner;

/// How long records may stay ready before all waiting receivers are woken. At first only one
/// receiver per record is woken, and that receiver may never request the record.
const WAKE_ALL_AFTER: Duration = Duration::from_millis(100);
/// The shortest time between two reads for a call that waits for a record without an entry.
const INQUIRY_INTERVAL: Duration = Duration::from_millis(50);
/// The time that even the shortest wait has for one such read.
const INQUIRY_TIMEOUT: Duration = Duration::from_secs(1);

/// Counts as a waiting receiver until it is dropped.
struct Waiter<'a> {
    activity: Arc<Activity>,
    clock: &'a Clock,
}

impl<'a> Waiter<'a> {
    fn new(activity: Arc<Activity>, clock: &'a Clock) -> Self {
        activity.waiters.fetch_add(1, Ordering::SeqCst);
        Self { activity, clock }
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        *self.activity.called_at.lock() = Some(self.clock.monotonic());
        self.activity.waiters.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Queues {
    /// Returns the partitions in which this node has ready records for the queues, or none when
    /// `wait` has passed or the node has lost one of the partitions. Even a wait of zero sees the
    /// records that were published before it, unless their admission is slow.
    ///
    /// # Errors
    /// [`QueueError`], also when a queue is deleted during the wait.
    pub async fn wait(
        &self,
        queues: &[QueueRef],
        wait: Duration,
    ) -> Result<Vec<(QueueId, PartitionIndex)>, QueueError> {
        check_bounds("the number of queues", queues.len(), 1..=QUEUE_CALL_ITEMS_MAX)?;
        let clock = &self.node.clock;
        let deadline = self.deadline_after(wait)?;
        let catch_up_deadline = Deadline::after(clock, CATCH_UP_TIMEOUT);

        let topics: BTreeMap<_, _> = queues.iter().map(|queue| (queue.id, queue.topic)).collect();
        let waiters: Vec<_> =
            topics.keys().map(|id| Waiter::new(self.activity(*id), clock)).collect();
        let mut images = self.node.metadata.watch();
        let mut led_count_before = 0;
        let mut ends = BTreeMap::new();

        loop {
            images.mark_unchanged();
            let find_all =
                |known: &Known| queues.iter().try_for_each(|queue| queue.find(known).map(drop));
            self.look_up(Deadline::after(clock, CATCH_UP_TIMEOUT), find_all).await?;

            // Register for the wake-ups before the check below, so that none is missed.
            let mut wake_ups: Vec<_> =
                waiters.iter().map(|waiter| Box::pin(waiter.activity.wake.notified())).collect();
            for notified in &mut wake_ups {
                notified.as_mut().enable();
            }

            let is_over = deadline.is_past(clock)
                && (catch_up_deadline.is_past(clock) || !self.poll_catching_up(&topics, &mut ends));
            let (ready, led_count) = self.ready(&topics);
            if !ready.is_empty() || is_over || led_count < led_count_before {
                return Ok(ready);
            }
            led_count_before = led_count;

            tokio::select! {
                biased;
                _ = select_all(wake_ups) => {}
                changed = images.changed() => changed.map_err(|_| RouteError::Stopping)?,
                () = tokio::time::sleep(deadline.remaining(clock).max(CATCH_UP_POLL)) => {}
            }
        }
    }

    /// The partitions with ready records, and the number of partitions of the queues that this node
    /// leads.
    fn ready(
        &self,
        topics: &BTreeMap<QueueId, TopicId>,
    ) -> (Vec<(QueueId, PartitionIndex)>, usize) {
        let led_partitions = self.led.read();
        let mut ready = Vec::new();
        let mut led_count = 0;
        for (&queue, &topic) in topics {
            let partition_at = |index| PartitionId::new(topic, PartitionIndex::new(index));
            for (partition, led) in led_partitions.range(partition_at(0)..=partition_at(u32::MAX)) {
                if led.has_ready(queue) {
                    ready.push((queue, partition.index));
                }
                led_count += 1;
            }
        }
        (ready, led_count)
    }

    /// Returns whether this node still admits records below `ends`. When a partition is first
    /// checked, its current end is added to `ends`, so that later records do not extend the wait.
    fn poll_catching_up(
        &self,
        topics: &BTreeMap<QueueId, TopicId>,
        ends: &mut BTreeMap<PartitionId, Offset>,
    ) -> bool {
        let image = self.node.image();
        let led_partitions = self.led.read();
        for (queue, topic_id) in topics {
            let Some(topic) = image.topic_by_id(topic_id) else { continue };
            for (partition, shard) in topic.placed() {
                let is_behind = match led_partitions.get(&partition) {
                    Some(led) => {
                        let end = *ends.entry(partition).or_insert_with(|| led.end());
                        led.is_admitting(*queue, end)
                    }
                    // If this node leads the shard, the partition's task is about to start.
                    None => {
                        self.node.shards.get(shard).is_some_and(|shard| shard.is_ready_leader())
                    }
                };
                if is_behind {
                    return true;
                }
            }
        }
        false
    }

    /// Waits until a record has left a queue, but at most for `wait`.
    ///
    /// # Errors
    /// [`QueueError`], also when this node loses the partition or the queue during the wait.
    pub async fn wait_settled(
        &self,
        queue: &QueueRef,
        partition: PartitionIndex,
        offset: Offset,
        wait: Duration,
    ) -> Result<Handling, QueueError> {
        let clock = &self.node.clock;
        let deadline = self.deadline_after(wait)?;
        loop {
            let (led, record) =
                self.route(queue, partition, Deadline::after(clock, CATCH_UP_TIMEOUT)).await?;

            let mut topic = led.topic.clone();
            let settled =
                Box::pin(self.watch_record(&led, subject(&queue.name, &record), offset, deadline));
            tokio::select! {
                biased;
                result = settled => {
                    if let Some(handling) = result? {
                        return Ok(handling);
                    }
                }
                // The channel closes when this node no longer leads the partition.
                () = async { while topic.changed().await.is_ok() {} } => {}
            }
        }
    }

    /// Returns `None` if the partition no longer has the queue.
    async fn watch_record(
        &self,
        led: &LedPartition,
        queue: Subject<'_>,
        offset: Offset,
        deadline: Deadline,
    ) -> Result<Option<Handling>, QueueError> {
        let clock = &self.node.clock;
        let mut changes = led.changes();
        loop {
            if led.state().get(queue.id).is_none() {
                return Ok(None);
            }
            let known = led.state().handling(queue.id, offset);
            let handling = match known {
                Some(handling) => handling,
                None => self.inquire(led, queue, offset, deadline).await?,
            };
            if handling != Handling::Pending || deadline.is_past(clock) {
                return Ok(Some(handling));
            }

            if known.is_none() {
                tokio::time::sleep(INQUIRY_INTERVAL.min(deadline.remaining(clock))).await;
            }
            let Ok(changed) = deadline.timeout(clock, changes.next()).await else {
                return Ok(Some(Handling::Pending));
            };
            changed?;
        }
    }

    /// Places a record that has no entry. It counts as pending while the index is behind.
    async fn inquire(
        &self,
        led: &LedPartition,
        queue: Subject<'_>,
        offset: Offset,
        deadline: Deadline,
    ) -> Result<Handling, QueueError> {
        let log = stable_log(&led.handle);
        let inquiry = led.state().inquiry(queue, log, offset);
        let runner = Runner::new(self, &led.handle, inquiry.ok_or(RouteError::NotReady)?);
        let wait = deadline.remaining(&self.node.clock).max(INQUIRY_TIMEOUT);
        match tokio::time::timeout(wait, Box::pin(runner.finish())).await {
            Ok(inquiry) => Ok(inquiry?.handling()),
            Err(_elapsed) => Ok(Handling::Pending),
        }
    }

    fn deadline_after(&self, wait: Duration) -> Result<Deadline, QueueError> {
        check_bounds("wait_ms", wait.as_millis(), 0..=QUEUE_WAIT_MS_MAX as usize)?;
        Ok(Deadline::after(&self.node.clock, wait))
    }
}

/// Wakes the receivers of one queue for the records of one partition.
struct QueueWaker {
    id: QueueId,
    activity: Arc<Activity>,
    /// When all receivers are woken, if records are still ready by then.
    wake_all_at: Option<Deadline>,
}

impl QueueWaker {
    /// Wakes one waiting receiver for each ready record. Returns the time after which this function
    /// must be called again, even if the queue does not change.
    fn wake(&mut self, queue: &Queue, now: TimestampMs, clock: &Clock) -> Option<Duration> {
        let ready_count = queue.ready(now, self.activity.waiters.load(Ordering::SeqCst));
        for _ in 0..ready_count {
            self.activity.wake.notify_one();
        }

        if ready_count == 0 {
            self.wake_all_at = None;
        } else if self.wake_all_at.is_none() {
            self.wake_all_at = Some(Deadline::after(clock, WAKE_ALL_AFTER));
        }
        if self.wake_all_at.is_some_and(|at| at.is_past(clock)) {
            self.wake_all_at = None;
            self.activity.wake.notify_waiters();
        }

        let until_due = queue
            .next_ready_at(now)
            .map(|due| Duration::from_millis(due.get().abs_diff(now.get())));
        let until_wake_all = self.wake_all_at.map(|at| at.remaining(clock));
        shorter(until_due, until_wake_all)
    }
}

/// Wakes one waiting receiver for each ready record, when the state changes or a record is due.
pub(crate) async fn wake_receivers(queues: &Queues, led: &LedPartition) {
    let clock = &led.node.clock;
    let mut changes = led.handle.queues().clone();
    let mut counter = None;
    let mut wakers: Vec<QueueWaker> = Vec::new();

    loop {
        let sleep = {
            let state = changes.borrow_and_update();
            let now = led.node.cluster_time();
            // The counter changes when queues are created or removed.
            if counter != Some(state.counter()) {
                counter = Some(state.counter());
                wakers = state
                    .ids()
                    .map(|id| QueueWaker { id, activity: queues.activity(id), wake_all_at: None })
                    .collect();
            }

            let mut sleep = None;
            for waker in &mut wakers {
                if let Some(queue) = state.get(waker.id) {
                    let wake_again_in = waker.wake(queue, now, clock);
                    sleep = shorter(sleep, wake_again_in);
                }
            }
            sleep
        };

        tokio::select! {
            biased;
            changed = changes.changed() => if changed.is_err() {
                return;
            },
            () = tokio::time::sleep(sleep.unwrap_or_default().min(SLEEP_MAX)), if sleep.is_some() => {}
        }
    }
}
