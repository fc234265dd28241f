//! The state of a queue, for operators.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quipu_delivery::{EntryState, EntryView, Summary};
use quipu_metadata::TopicRecord;
use quipu_partition::Held;
use quipu_types::queue::QueueRecord;
use quipu_types::{PartitionIndex, QueueId};

use crate::queues::Queues;

const OLDEST_SHOWN: usize = 10;
/// How long a loss counts as recent.
const LOSS_RECENT: Duration = Duration::from_hours(24);

/// How much a description contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// [`DescribedPartition::oldest`] stays empty.
    Summary,
    WithOldest,
}

/// One queue in one partition.
#[derive(Debug)]
pub struct DescribedPartition {
    pub queue: QueueId,
    pub partition: PartitionIndex,
    pub summary: Summary,
    /// The partition has lost records, and this node has seen a loss of the queue within a day.
    pub is_loss_recent: bool,
    /// The backlog starts with a record of an open transaction.
    pub awaits_transaction: bool,
    /// What retention keeps because of this queue.
    pub held: Option<Held>,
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
        detail: Detail,
    ) -> Vec<DescribedPartition> {
        let id = queue.id;
        let activity = self.activity(queue.id);
        let idle = if activity.waiters.load(Ordering::SeqCst) > 0 {
            Some(Duration::ZERO)
        } else {
            activity.called_at.lock().map(|at| self.node.clock.monotonic().saturating_sub(at))
        };
        let lost_at = *activity.lost_at.lock();
        let is_loss_recent =
            lost_at.is_some_and(|at| self.node.clock.monotonic() < at + LOSS_RECENT);

        let mut descriptions = Vec::new();
        for (partition, shard_id) in topic.placed() {
            let Some(shard) = self.node.shards.get(shard_id) else { continue };
            if !shard.is_ready_leader() {
                continue;
            }
            let Some(handle) = shard.partition(partition) else { continue };

            let led = self.led.read().get(&partition).cloned();
            let capacity = led.as_ref().map_or(usize::MAX, |led| led.shard_capacity());
            let holders = led.as_ref().map(|led| led.holders.lock());
            let log = handle.progress();
            let gaps = handle.gaps();
            let last_stable = handle.last_stable();
            let state = handle.queues().borrow();
            let now = self.node.cluster_time();

            let end = log.high_watermark();
            // A new queue is described as it will start.
            let mut summary = state.describe(id, now, end, capacity, &gaps).unwrap_or_else(|| {
                let cursor = queue.start(partition.index).clamp(log.log_start(), end);
                Summary {
                    cursor,
                    floor: cursor,
                    backlog: gaps.count(cursor.get()..end.get()),
                    ..Summary::default()
                }
            });

            let awaits_transaction = summary.backlog > 0 && summary.cursor >= last_stable;
            let queue_state = state.get(id);
            if let Some(queue_state) = queue_state {
                let waiting = led.as_ref().and_then(|led| led.counted(id, queue_state));
                summary.add_delays(queue_state, waiting, now, log.log_start());
            }
            let stall =
                led.as_ref().and_then(|led| led.stalls.lock().get(&summary.cursor).copied());
            if let Some((queue_state, since)) = queue_state.zip(stall) {
                summary.add_unadmitted(queue_state, since, now);
            }

            let mut oldest = Vec::new();
            if detail == Detail::WithOldest
                && let Some(queue_state) = queue_state
            {
                for entry in queue_state.entries(now).take(OLDEST_SHOWN) {
                    let mut holder = None;
                    if entry.state == EntryState::Locked
                        && let Some(holders) = &holders
                    {
                        holder = holders.by_lock.get(&(id, entry.lock)).cloned();
                    }
                    oldest.push((entry, holder));
                }
            }

            descriptions.push(DescribedPartition {
                queue: id,
                partition: partition.index,
                summary,
                is_loss_recent: is_loss_recent && summary.lost > 0,
                awaits_transaction,
                held: handle.held().filter(|held| held.holder == id),
                idle,
                oldest,
            });
        }
        descriptions
    }
}
