//! The calls by which a record leaves a queue.

use std::time::Duration;

use quipu_delivery::{Command, Reply, Settlement};
use quipu_node::error::RouteError;
use quipu_runtime::Deadline;
use quipu_shard::ControlError;
use quipu_types::limits::QUEUE_CALL_ITEMS_MAX;
use quipu_types::queue::{QueueSettings, SettleOutcome, Verdict};
use quipu_types::{Offset, PartitionId, PartitionIndex};

use crate::error::{QueueError, check_bounds};
use crate::led::LedPartition;
use crate::queues::{QueueRef, Queues};
use crate::reader::NO_READ_AHEAD;

impl Queues {
    /// Applies verdicts, and returns one outcome for each. Dropping the future may not cancel them.
    ///
    /// # Errors
    /// [`QueueError`].
    pub async fn settle(
        &self,
        queue: &QueueRef,
        partition: PartitionIndex,
        settlements: Vec<Settlement>,
        deadline: Deadline,
    ) -> Result<Vec<SettleOutcome>, QueueError> {
        check_bounds("the number of settlements", settlements.len(), 1..=QUEUE_CALL_ITEMS_MAX)?;

        let (led, queue) = self.route(queue, partition, deadline).await?;
        let now = self.node.cluster_time();
        let rules = led.rules(&limit_pauses(&led, &queue.settings, &settlements)?);
        let command = Command::Settle { queue: queue.id, now, rules, settlements };

        let Reply::Settled(outcomes) = led.propose(command, deadline).await? else {
            return Err(ControlError::Reply.into());
        };
        Ok(outcomes)
    }

    /// Withdraws a delayed record from all queues that its topic has, or from none. It may be
    /// repeated until the record is due.
    ///
    /// # Errors
    /// [`QueueError`].
    pub async fn cancel(
        &self,
        partition: PartitionId,
        offset: Offset,
        deadline: Deadline,
    ) -> Result<(), QueueError> {
        // The record must be withdrawn from every queue, so confirm the metadata. A stale image
        // could lack a new queue, which would then deliver the record.
        let route =
            self.confirmed_metadata(deadline).await?.route(partition.topic, partition.index)?;
        let handle = route.find(&self.node.led_shard(route.shard)?)?;
        if offset < handle.progress().log_start() {
            return Err(QueueError::TooLate { offset });
        }

        let Some(record) = self.reader.batch(&handle, offset, NO_READ_AHEAD).await?.get(offset)
        else {
            // The record was erased or cannot be decoded, so it has no due time.
            return Err(QueueError::NotDelayed { offset });
        };
        let due = quipu_delivery::due(&record).ok_or(QueueError::NotDelayed { offset })?;

        let mut queues = Vec::new();
        for (name, queue) in &route.topic.queues {
            if quipu_delivery::delivers(&record, name, &queue.settings) {
                queues.push(queue.id);
            }
        }
        // The record keeps its batch in memory, so it must not be held across an await.
        drop(record);
        if queues.is_empty() {
            return Ok(());
        }

        let led = self.wait_for_partition(partition, &queues, deadline).await?;
        if due <= self.node.cluster_time() {
            return Err(QueueError::TooLate { offset });
        }
        let needs_entry = |id| led.state().get(id).is_some_and(|queue| queue.cursor() <= offset);
        if led.shard_capacity() == 0 && queues.iter().copied().any(needs_entry) {
            return Err(QueueError::Full { offset });
        }

        match led.propose(Command::Cancel { queues, offset, due }, deadline).await? {
            Reply::Done => Ok(()),
            Reply::TooLate => Err(QueueError::TooLate { offset }),
            Reply::Full => Err(QueueError::Full { offset }),
            Reply::Stale | Reply::UnknownQueue => Err(RouteError::NotReady.into()),
            Reply::Received(_) | Reply::Settled(_) => Err(ControlError::Reply.into()),
        }
    }
}

/// Rejects a pause that could outlast its record. Returns the settings with the same limit on the
/// queue's own pauses, because the topic may have changed since they were set.
fn limit_pauses(
    led: &LedPartition,
    settings: &QueueSettings,
    settlements: &[Settlement],
) -> Result<QueueSettings, QueueError> {
    let mut settings = settings.clone();
    if settlements.iter().any(|it| it.verdict == Verdict::Nack || it.pause_ms.is_some()) {
        let lifetime = led.node.image().effective(&led.topic.borrow()).lifetime();
        lifetime.check_pause(settlements.iter().filter_map(|it| it.pause_ms).max().unwrap_or(0))?;

        let limit = Duration::from_millis(lifetime.pause_limit_ms());
        settings.longest_pause = settings.longest_pause.min(limit);
    }
    Ok(settings)
}
