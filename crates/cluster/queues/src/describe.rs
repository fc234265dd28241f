//! The state of a queue, for operators.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quipu_delivery::{EntryState, EntryView, Summary};
use quipu_metadata::TopicRecord;
use quipu_types::queue::QueueRecord;
use quipu_types::{PartitionIndex, QueueId};

use crate::queues::Queues;

const OLDEST_SHOWN: usize = 10;

/// One queue in one partition.
#[derive(Debug)]
pub struct DescribedPartition {
    pub queue: QueueId,
    pub partition: PartitionIndex,
    pub summary: Summary,
    /// The backlog starts with a record of an open transaction.
    pub awaits_transaction: bool,
    /// The time since a receiver last waited or received at this node, if one has.
    pub idle: Option<Duration>,
    /// The entries with the lowest offsets, each with its holder if this leader granted the lock.
    pub oldest: Vec<(EntryView, Option<Arc<str>>)>,
}

impl Queues {
    /// Describes a queue in the partitions that this node leads. It scans their entries.
    #[must_use]
    pub fn describe(
        &self,
        topic: &TopicRecord,
        queue: &QueueRecord,
        with_oldest: bool,
    ) -> Vec<DescribedPartition> {
        let id = queue.id;
        let activity = self.activity(queue.id);
        let idle = if activity.waiters.load(Ordering::SeqCst) > 0 {
            Some(Duration::ZERO)
        } else {
            activity.called_at.lock().map(|at| self.node.clock.monotonic().saturating_sub(at))
        };

        let described = topic.placed().filter_map(|(partition, shard)| {
            let shard = self.node.shards.get(shard).filter(|shard| shard.is_ready_leader())?;
            let handle = shard.partition(partition)?;
            let led = self.led.read().get(&partition).cloned();
            let capacity = led.as_ref().map_or(usize::MAX, |led| led.shard_capacity());
            let holders = led.as_ref().map(|led| led.holders.lock());
            let log = handle.progress();
            let stable = handle.last_stable();
            let state = handle.queues().borrow();
            let now = self.node.cluster_time();

            let end = log.high_watermark();
            // A new queue is described as it will start.
            let summary = state.describe(id, now, end, capacity).unwrap_or_else(|| {
                let cursor = queue.start(partition.index).clamp(log.log_start(), end);
                Summary { cursor, backlog: end.get() - cursor.get(), ..Summary::default() }
            });

            let with_holder = |entry: EntryView| {
                let holders = holders.as_ref().filter(|_| entry.state == EntryState::Locked);
                (entry, holders.and_then(|it| it.by_lock.get(&(id, entry.lock)).cloned()))
            };
            let entries = state.get(id).filter(|_| with_oldest).map(|queue| queue.entries(now));
            let oldest =
                entries.into_iter().flatten().take(OLDEST_SHOWN).map(with_holder).collect();

            Some(DescribedPartition {
                queue: id,
                partition: partition.index,
                summary,
                awaits_transaction: summary.backlog > 0 && summary.cursor >= stable,
                idle,
                oldest,
            })
        });
        described.collect()
    }
}
