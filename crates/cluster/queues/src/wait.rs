//! The long polls. They change nothing, so their futures may be dropped at any time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::select_all;
use quipu_node::Known;
use quipu_node::error::RouteError;
use quipu_runtime::{Clock, Deadline};
use quipu_types::limits::{QUEUE_CALL_ITEMS_MAX, QUEUE_WAIT_MS_MAX};
use quipu_types::queue::Handling;
use quipu_types::{Offset, PartitionId, PartitionIndex, QueueId, TopicId};

use crate::error::{QueueError, check_bounds};
use crate::led::LedPartition;
use crate::queues::{Activity, CATCH_UP_POLL, CATCH_UP_WAIT, QueueRef, Queues};

/// A receiver that was woken may never receive, so after this time all others are woken too.
const WAKE_ALL_AFTER: Duration = Duration::from_millis(100);
/// The longest sleep until a record is due, because the cluster's time can jump.
const SLEEP_MAX: Duration = Duration::from_secs(5);

/// Counts as a waiting receiver until it is dropped.
struct Waiter<'a>(Arc<Activity>, &'a Clock);

impl<'a> Waiter<'a> {
    fn new(activity: Arc<Activity>, clock: &'a Clock) -> Self {
        activity.waiters.fetch_add(1, Ordering::SeqCst);
        Self(activity, clock)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        *self.0.called_at.lock() = Some(self.1.monotonic());
        self.0.waiters.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Queues {
    /// Returns the partitions in which this node has ready records for the queues, or none when
    /// `wait` has passed or the node has lost one of the partitions. Even a wait of zero sees the
    /// records that were published before it, unless their admission is slow.
    ///
    /// # Errors
    /// [`QueueError`], also when a queue is reset or deleted during the wait.
    pub async fn wait(
        &self,
        queues: &[QueueRef],
        wait: Duration,
    ) -> Result<Vec<(QueueId, PartitionIndex)>, QueueError> {
        check_bounds("the number of queues", queues.len(), 1..=QUEUE_CALL_ITEMS_MAX)?;
        let clock = &self.node.clock;
        let until = self.end_of(wait)?;
        let catch_up = Deadline::after(clock, CATCH_UP_WAIT);

        let topics: BTreeMap<_, _> = queues.iter().map(|queue| (queue.id, queue.topic)).collect();
        let waiters: Vec<_> =
            topics.keys().map(|id| Waiter::new(self.activity(*id), clock)).collect();
        let mut images = self.node.metadata.watch();
        let mut led_before = 0;
        let mut ends = BTreeMap::new();

        loop {
            images.mark_unchanged();
            let find = |known: &Known| queues.iter().try_for_each(|it| it.find(known).map(drop));
            self.look_up(Deadline::after(clock, CATCH_UP_WAIT), find).await?;

            let mut woken: Vec<_> =
                waiters.iter().map(|it| Box::pin(it.0.wake.notified())).collect();
            for notified in &mut woken {
                notified.as_mut().enable();
            }

            let is_over = until.is_past(clock)
                && (catch_up.is_past(clock) || !self.is_catching_up(&topics, &mut ends));
            let (ready, led) = self.ready(&topics);
            if !ready.is_empty() || is_over || led < led_before {
                return Ok(ready);
            }
            led_before = led;

            tokio::select! {
                biased;
                _ = select_all(woken) => {}
                changed = images.changed() => changed.map_err(|_| RouteError::Stopping)?,
                () = tokio::time::sleep(until.remaining(clock).max(CATCH_UP_POLL)) => {}
            }
        }
    }

    /// The partitions with ready records, and the number of those that were checked.
    fn ready(
        &self,
        topics: &BTreeMap<QueueId, TopicId>,
    ) -> (Vec<(QueueId, PartitionIndex)>, usize) {
        let all = self.led.read();
        let mut ready = Vec::new();
        let mut checked = 0;
        for (&queue, &topic) in topics {
            let at = |index| PartitionId::new(topic, PartitionIndex::new(index));
            for (partition, led) in all.range(at(0)..=at(u32::MAX)) {
                if led.has_ready(queue) {
                    ready.push((queue, partition.index));
                }
                checked += 1;
            }
        }
        (ready, checked)
    }

    /// Whether this node still admits records below `ends`, which it fills in at the first call.
    fn is_catching_up(
        &self,
        topics: &BTreeMap<QueueId, TopicId>,
        ends: &mut BTreeMap<PartitionId, Offset>,
    ) -> bool {
        let image = self.node.image();
        let all = self.led.read();
        topics.iter().any(|(queue, topic)| {
            let mut placed = image.topic_by_id(topic).into_iter().flat_map(|topic| topic.placed());
            placed.any(|(partition, shard)| match all.get(&partition) {
                Some(led) => {
                    let end = *ends.entry(partition).or_insert_with(|| led.end());
                    led.is_admitting(*queue, end)
                }
                None => self.node.shards.get(shard).is_some_and(|shard| shard.is_ready_leader()),
            })
        })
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
        let until = self.end_of(wait)?;
        loop {
            let (led, _) =
                self.route(queue, partition, Deadline::after(clock, CATCH_UP_WAIT)).await?;

            let mut state = led.handle.queues().clone();
            let mut topic = led.topic.clone();
            let handling =
                |state: &quipu_delivery::Queues| Some(state.get(queue.id)?.handling(offset));
            let left = async {
                let state =
                    state.wait_for(|state| handling(state) != Some(Handling::Pending)).await;
                state.map(|state| handling(&state))
            };

            tokio::select! {
                biased;
                left = left => if let Some(handling) = left.map_err(|_| RouteError::NotReady)? {
                    return Ok(handling);
                },
                () = async { while topic.changed().await.is_ok() {} } => {}
                () = tokio::time::sleep(until.remaining(clock)) => return Ok(Handling::Pending),
            }
        }
    }

    fn end_of(&self, wait: Duration) -> Result<Deadline, QueueError> {
        check_bounds("wait_ms", wait.as_millis(), 0..=QUEUE_WAIT_MS_MAX as usize)?;
        Ok(Deadline::after(&self.node.clock, wait))
    }
}

/// Wakes one waiting receiver for each ready record, when the state changes or a record is due.
pub(crate) async fn wake_receivers(queues: &Queues, led: &LedPartition) {
    let clock = &led.node.clock;
    let mut changes = led.handle.queues().clone();
    let mut counter = None;
    let mut activities = Vec::new();

    loop {
        let sleep = {
            let state = changes.borrow_and_update();
            let now = led.node.cluster_time();
            if counter.replace(state.counter()) != Some(state.counter()) {
                activities = state.ids().map(|id| (id, queues.activity(id), None)).collect();
            }

            let sleeps = activities.iter_mut().filter_map(|(id, activity, wake_all)| {
                let queue = state.get(*id)?;
                let ready = queue.ready(now, activity.waiters.load(Ordering::SeqCst));
                for _ in 0..ready {
                    activity.wake.notify_one();
                }

                *wake_all = match *wake_all {
                    _ if ready == 0 => None,
                    None => Some(Deadline::after(clock, WAKE_ALL_AFTER)),
                    pending @ Some(_) => pending,
                };
                if wake_all.take_if(|at| at.is_past(clock)).is_some() {
                    activity.wake.notify_waiters();
                }

                let due_ms = queue.next_ready_at(now).map(|at| at.get().abs_diff(now.get()));
                let others = wake_all.map(|at| at.remaining(clock));
                due_ms.map(Duration::from_millis).into_iter().chain(others).min()
            });
            sleeps.min()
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
