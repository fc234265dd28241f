//! Applies the verdicts of receivers.

use std::time::Duration;

use quipu_delivery::{Command, Reply, Settlement};
use quipu_runtime::Deadline;
use quipu_shard::ControlError;
use quipu_types::PartitionIndex;
use quipu_types::limits::QUEUE_CALL_ITEMS_MAX;
use quipu_types::queue::{QueueSettings, SettleOutcome, Verdict};

use crate::error::{QueueError, check_bounds};
use crate::led::{LedPartition, stable_log, subject};
use crate::queues::{QueueRef, Queues};
use crate::runner::Runner;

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

        let (led, record) = self.route(queue, partition, deadline).await?;
        let now = self.node.cluster_time();
        let rules = led.rules(&limit_pauses(&led, &record.settings, &settlements)?);
        let offsets: Vec<_> = settlements.iter().map(|it| it.offset).collect();
        let command = Command::Settle { queue: record.id, now, rules, settlements };

        let Reply::Settled(outcomes) = led.propose(command, deadline).await? else {
            return Err(ControlError::Reply.into());
        };

        let log = stable_log(&led.handle);
        let check =
            led.state().settle_check(subject(&queue.name, &record), log, &offsets, &outcomes);
        let Some(check) = check else { return Ok(outcomes) };
        let runner = Runner::new(self, &led.handle, check);
        match Box::pin(runner.page(deadline, |_| false)).await {
            Ok(check) => Ok(check.into_outcomes()),
            Err(error) => Err(QueueError::SettledUnchecked { reason: error.to_string() }),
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
