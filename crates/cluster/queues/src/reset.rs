//! The calls with which an operator replays or discards the records of a queue.

use quipu_delivery::{Command, PurgeCount, Queue, Reply, Subject};
use quipu_node::error::{RETRY_SOON, RouteError};
use quipu_runtime::Deadline;
use quipu_types::queue::{Purge, PurgePreview};
use quipu_types::{Offset, PartitionIndex, QueueId};

use crate::error::QueueError;
use crate::led::{LedPartition, stable_log, subject};
use crate::queues::{CATCH_UP_TIMEOUT, QueueRef, Queues};
use crate::runner::Runner;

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
        let gaps = led.handle.gaps();
        let replayed = led.state().get(queue.id).map_or(0, |it| it.settled_max(to, &gaps));
        if !is_validate_only {
            let epoch = epoch(&led, queue.id)?;
            let command =
                Command::Reset { queue: queue.id, epoch, now: self.node.cluster_time(), to };
            apply(&led, command, deadline).await?;
        }
        Ok(replayed)
    }

    /// Counts the records that a purge would drop. It waits only briefly for a census and for the
    /// backlog, because a purge needs neither the index nor the log.
    ///
    /// # Errors
    /// [`QueueError`].
    pub async fn preview_purge(
        &self,
        queue: &QueueRef,
        partition: PartitionIndex,
        deadline: Deadline,
    ) -> Result<PurgePreview, QueueError> {
        let (led, record) = self.route(queue, partition, deadline).await?;
        let subject = subject(&queue.name, &record);
        let clock = &self.node.clock;
        let deadline = deadline.earlier(Deadline::after(clock, CATCH_UP_TIMEOUT));

        let mut count = purge_count(&led, subject)?;
        while count.awaits_census() && deadline.remaining(clock) > RETRY_SOON {
            tokio::time::sleep(RETRY_SOON).await;
            count = purge_count(&led, subject)?;
        }

        let mut runner = Runner::new(self, &led.handle, count);
        loop {
            let preview = runner.job().preview();
            let step = Box::pin(runner.step_for_call(deadline));
            let result = deadline.timeout(clock, step).await;
            // After a failure, the preview reports that it is incomplete.
            let Ok(Ok(has_ended)) = result else { return Ok(preview) };
            if has_ended || deadline.is_past(clock) {
                return Ok(runner.job().preview());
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

fn purge_count(led: &LedPartition, subject: Subject<'_>) -> Result<PurgeCount, RouteError> {
    let log = stable_log(&led.handle);
    let gaps = led.handle.gaps();
    let state = led.state();
    let waiting = state.get(subject.id).and_then(|queue| led.counted(subject.id, queue));
    state
        .purge_count(subject, led.node.cluster_time(), log, waiting, &gaps)
        .ok_or(RouteError::NotReady)
}
