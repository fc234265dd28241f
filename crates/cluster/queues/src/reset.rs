//! The calls with which an operator replays or discards the records of a queue.

use quipu_delivery::{Command, Queue, Reply, Summary};
use quipu_node::error::RouteError;
use quipu_runtime::Deadline;
use quipu_types::queue::{Purge, PurgePreview};
use quipu_types::{Offset, PartitionIndex, QueueId};

use crate::error::QueueError;
use crate::led::LedPartition;
use crate::queues::{CATCH_UP_TIMEOUT, QueueRef, Queues};

impl Queues {
    /// Delivers the settled records from `start` on again. Returns an upper bound of their number.
    ///
    /// # Errors
    /// [`QueueError`].
    pub async fn reset(
        &self,
        queue: &QueueRef,
        partition: PartitionIndex,
        start: Offset,
        is_validate_only: bool,
        deadline: Deadline,
    ) -> Result<u64, QueueError> {
        let (led, _) = self.route(queue, partition, deadline).await?;
        let log = led.handle.progress();
        if start > log.high_watermark() {
            return Err(QueueError::out_of_range(start, log));
        }

        let to = start.max(log.log_start());
        let replayed = led.state().get(queue.id).map_or(0, |it| it.settled_max(to));
        if !is_validate_only {
            let epoch = epoch(&led, queue.id)?;
            let command =
                Command::Reset { queue: queue.id, epoch, now: self.node.cluster_time(), to };
            apply(&led, command, deadline).await?;
        }
        Ok(replayed)
    }

    /// Counts the records that a purge would drop. It waits only briefly for a census, because a
    /// purge needs no index.
    ///
    /// # Errors
    /// [`QueueError`].
    pub async fn preview_purge(
        &self,
        queue: &QueueRef,
        partition: PartitionIndex,
        deadline: Deadline,
    ) -> Result<PurgePreview, QueueError> {
        let (led, _) = self.route(queue, partition, deadline).await?;
        let clock = &self.node.clock;
        let deadline = deadline.earlier(Deadline::after(clock, CATCH_UP_TIMEOUT));
        let mut counts = led.waiting.subscribe();
        loop {
            let preview = preview(&led, queue.id).ok_or(RouteError::NotReady)?;
            if !preview.is_counting || deadline.timeout(clock, counts.changed()).await.is_err() {
                return Ok(preview);
            }
        }
    }

    /// Drops unsettled records, including locked ones. Those behind an open transaction stay.
    ///
    /// # Errors
    /// [`QueueError`].
    pub async fn purge(
        &self,
        queue: &QueueRef,
        partition: PartitionIndex,
        purge: Purge,
        deadline: Deadline,
    ) -> Result<(), QueueError> {
        let (led, _) = self.route(queue, partition, deadline).await?;
        let log = led.handle.progress();
        if purge.end > log.high_watermark() {
            return Err(QueueError::out_of_range(purge.end, log));
        }

        let command = Command::Purge {
            queue: queue.id,
            epoch: epoch(&led, queue.id)?,
            end: purge.end.min(led.end()),
            due_by: purge.due_by.map(|time| time.min(self.node.cluster_time())),
        };
        apply(&led, command, deadline).await
    }
}

fn epoch(led: &LedPartition, queue: QueueId) -> Result<u64, RouteError> {
    led.state().get(queue).map(Queue::epoch).ok_or(RouteError::NotReady)
}

/// A command that another reset or purge has overtaken has no effect, and may be retried.
async fn apply(led: &LedPartition, command: Command, deadline: Deadline) -> Result<(), QueueError> {
    let reply = led.propose(command, deadline).await?;
    if reply == Reply::Done { Ok(()) } else { Err(RouteError::NotReady.into()) }
}

fn preview(led: &LedPartition, queue: QueueId) -> Option<PurgePreview> {
    let end = led.end();
    let now = led.node.cluster_time();
    let state = led.state();
    let mut summary = state.describe(queue, now, end, led.shard_capacity())?;
    let waiting = led.counted(queue, state.get(queue)?);
    summary.add_waiting(waiting.unwrap_or_default(), now);

    let Summary { backlog, ready, locked, retrying, blocked, delayed, .. } = summary;
    let due = backlog + ready + locked + retrying + blocked;
    let is_counting = waiting.is_none_or(|it| it.is_outdated(summary.cursor, now));
    Some(PurgePreview { end, now, due, delayed, is_counting })
}
