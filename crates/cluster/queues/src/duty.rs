//! Runs a task for each partition that has queues, while this node leads its shard.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quipu_metadata::{Image, TopicRecord};
use quipu_node::{Route, ShardDuty};
use quipu_partition::PartitionHandle;
use quipu_runtime::{Deadline, OnExit, TaskGroup};
use quipu_shard::Shard;
use quipu_types::PartitionId;
use tokio::sync::watch;

use crate::led::LedPartition;
use crate::queues::{CATCH_UP_POLL, Queues};
use crate::{admission, census, metrics, stalls, sync, wait};

/// The longest interval between checks whether a partition of the image has opened.
const OPEN_POLL_MAX: Duration = Duration::from_millis(500);
/// How long a partition waits for a trusted time before it is served with this node's own clock. It
/// is long enough for two comparisons of clocks in which one node does not respond.
const CLOCK_TIMEOUT: Duration = Duration::from_secs(5);

type StateWatch = watch::Receiver<Arc<quipu_delivery::Queues>>;

impl ShardDuty for Queues {
    fn start(self: Arc<Self>, shard: &Shard, tasks: &TaskGroup) {
        let duty = Duty {
            queues: self,
            shard: shard.clone(),
            tasks: tasks.clone(),
            entries: Arc::default(),
            running: BTreeMap::new(),
        };
        tasks.spawn("queues", OnExit::StopNode, duty.run());
    }
}

struct Duty {
    queues: Arc<Queues>,
    shard: Shard,
    tasks: TaskGroup,
    entries: Arc<AtomicUsize>,
    running: BTreeMap<PartitionId, Running>,
}

/// The handle of a partition's task. Dropping it stops the task, and wakes the calls that wait for
/// the partition.
struct Running {
    queues: Arc<Queues>,
    led: Arc<LedPartition>,
    topic: watch::Sender<Arc<TopicRecord>>,
    tasks: TaskGroup,
}

impl Duty {
    async fn run(mut self) {
        let mut images = self.queues.node.metadata.watch();
        let mut status = self.shard.group().status();
        let mut pause = Duration::ZERO;

        loop {
            status.mark_unchanged();
            let image = Arc::clone(&images.borrow_and_update());
            let mut unserved = Vec::new();
            let poll = self.reconcile(&image, &mut unserved);
            drop(image);

            pause = match poll {
                Some(pause_min) => (pause * 2).clamp(pause_min, OPEN_POLL_MAX),
                None => Duration::ZERO,
            };
            tokio::select! {
                biased;
                Ok(()) = status.changed() => pause = Duration::ZERO,
                Ok(()) = images.changed() => pause = Duration::ZERO,
                true = any_needs_task(unserved) => pause = Duration::ZERO,
                () = tokio::time::sleep(pause), if poll.is_some() => {}
                else => std::future::pending().await,
            }
        }
    }

    /// Starts and stops tasks. If a partition is not open yet, returns how soon to check again.
    /// `unserved` gets the open partitions that need no task.
    fn reconcile(&mut self, image: &Image, unserved: &mut Vec<StateWatch>) -> Option<Duration> {
        // The tasks that are still in this map at the end are dropped, which stops them.
        let mut obsolete = std::mem::take(&mut self.running);
        if !self.shard.is_ready_leader() {
            return None;
        }

        let shard = self.shard.id();
        let mut poll = None;
        let mut new_tasks = Vec::new();
        for (partition, topic) in image.served_by(shard) {
            let arrived_by = topic.arrived.get(&partition.index).copied();
            let route = Route { topic: Arc::clone(topic), partition, shard, arrived_by };
            let Ok(handle) = route.find(&self.shard) else {
                if !topic.queues.is_empty() {
                    poll = Some(CATCH_UP_POLL);
                } else if poll.is_none() {
                    // The partition may arrive with the state of queues that were deleted during
                    // its move, which a task must remove.
                    poll = Some(OPEN_POLL_MAX);
                }
                continue;
            };

            if topic.queues.is_empty() && !needs_task(&handle.queues().borrow()) {
                unserved.push(handle.queues().clone());
                continue;
            }

            // A partition that was reopened has another channel, and needs a new task.
            let reusable = obsolete
                .remove(&partition)
                .filter(|running| running.led.handle.queues().same_channel(handle.queues()));
            let running = if let Some(running) = reusable {
                running
            } else {
                let running = self.register(handle, topic);
                new_tasks.push((running.tasks.clone(), running.task()));
                running
            };
            running.topic.send_if_modified(|known| {
                let previous = std::mem::replace(known, route.topic);
                !Arc::ptr_eq(&previous, topic)
            });
            self.running.insert(partition, running);
        }

        // Start the tasks only now that the entries of all partitions are counted. A task that
        // started earlier could admit records beyond the shard's limit.
        for (tasks, task) in new_tasks {
            tasks.spawn("queues", OnExit::StopNode, task);
        }
        poll
    }

    fn register(&self, handle: PartitionHandle, topic: &Arc<TopicRecord>) -> Running {
        let partition = handle.id();
        let topic = watch::Sender::new(Arc::clone(topic));
        let led = Arc::new(LedPartition {
            node: Arc::clone(&self.queues.node),
            shard: self.shard.clone(),
            handle,
            topic: topic.subscribe(),
            shard_entries: Arc::clone(&self.entries),
            scanned: <_>::default(),
            turns: <_>::default(),
            waiting: <_>::default(),
            stalls: <_>::default(),
            holders: <_>::default(),
            commit_time: Arc::default(),
            clock_wait: Deadline::after(&self.queues.node.clock, CLOCK_TIMEOUT),
        });
        self.queues.led.write().insert(partition, Arc::clone(&led));
        let tasks = self.tasks.child(&partition.to_string());
        Running { queues: Arc::clone(&self.queues), led, topic, tasks }
    }
}

fn needs_task(state: &quipu_delivery::Queues) -> bool {
    state.ids().next().is_some()
}

/// Waits until one of the partitions needs a task. Returns false if all are closed.
async fn any_needs_task(states: Vec<StateWatch>) -> bool {
    let waits = FuturesUnordered::new();
    for mut state in states {
        waits.push(async move { state.wait_for(|state| needs_task(state)).await.is_ok() });
    }
    waits.any(std::future::ready).await
}

impl Running {
    fn task(&self) -> impl Future<Output = ()> + use<> {
        let queues = Arc::clone(&self.queues);
        let led = Arc::clone(&self.led);
        let share = led.reserve_entries(led.state().entry_count());
        async move {
            futures::join!(
                metrics::count_losses(&queues, &led),
                wait::wake_receivers(&queues, &led),
                sync::run(&led),
                admission::run(&queues, &led, share),
                census::run(&queues, &led),
                stalls::run(&led),
            );
            // The loops end when the partition closes. A return would stop the node, so wait
            // until `reconcile` cancels this task.
            std::future::pending().await
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.tasks.cancel();

        let partition = self.led.handle.id();
        let mut led = self.queues.led.write();
        // Remove only this task's own registration. If the partition has moved to another shard
        // that this node leads, that shard's task has replaced it.
        if led.get(&partition).is_some_and(|current| Arc::ptr_eq(current, &self.led)) {
            led.remove(&partition);
        }
        drop(led);

        for queue in self.topic.borrow().queues.values() {
            self.queues.activity(queue.id).wake.notify_waiters();
        }
    }
}
