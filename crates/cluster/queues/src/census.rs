//! Counts the delays of a partition's queues in its index, and raises their floors.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quipu_delivery::Census;
use quipu_node::error::RETRY_SOON;
use quipu_types::{Offset, QueueId};

use crate::error::QueueError;
use crate::led::{LedPartition, stable_log, subject};
use crate::queues::Queues;
use crate::runner::Runner;

/// The shortest time between two censuses of a partition. Each may cost a command.
const INTERVAL: Duration = Duration::from_millis(250);
/// The time between censuses while delays end without being admitted, which changes only the counts.
const UNADMITTED_INTERVAL: Duration = Duration::from_secs(10);

/// Repeats the census after each change, once the partition has had a delay or a marker.
pub(crate) async fn run(queues: &Queues, led: &LedPartition) {
    let mut state = led.handle.queues().clone();
    if state.wait_for(|state| state.index_from(Offset::ZERO).is_some()).await.is_err() {
        return;
    }
    while !led.knows_time() {
        tokio::time::sleep(RETRY_SOON).await;
    }

    let mut topic = led.topic.clone();
    loop {
        topic.mark_unchanged();
        let mut changes = led.changes();
        let result = Box::pin(count(queues, led)).await;
        tokio::time::sleep(INTERVAL).await;
        if let Err(error) = result {
            let partition = led.handle.id();
            tracing::debug!(%partition, %error, "cannot count delays; retrying");
            continue;
        }

        let sleep = until_outdated(led);
        tokio::select! {
            biased;
            changed = changes.next() => if changed.is_err() {
                return;
            },
            Ok(()) = topic.changed() => {}
            () = tokio::time::sleep(sleep.unwrap_or_default()), if sleep.is_some() => {}
        }
    }
}

async fn count(queues: &Queues, led: &LedPartition) -> Result<(), QueueError> {
    let Some((census, epochs)) = start(led) else {
        led.waiting.send_replace(BTreeMap::new());
        return Ok(());
    };
    let census = Runner::new(queues, &led.handle, census).paced().finish().await?;

    let mut counts = BTreeMap::new();
    for (id, waiting) in census.counts() {
        counts.insert((id, epochs[&id]), waiting);
    }
    led.waiting.send_replace(counts);

    if let Some(command) = census.command() {
        led.propose(command, led.node.commit_deadline()).await?;
    }
    Ok(())
}

/// Returns a census, and the epoch of each queue at its start.
fn start(led: &LedPartition) -> Option<(Census, BTreeMap<QueueId, u64>)> {
    let topic = Arc::clone(&led.topic.borrow());
    let subjects: Vec<_> = topic.queues.iter().map(|(name, queue)| subject(name, queue)).collect();
    let log = stable_log(&led.handle);

    let state = led.state();
    let census = state.census(&subjects, led.node.cluster_time(), log)?;
    let epochs = state.ids().filter_map(|id| Some((id, state.get(id)?.epoch()))).collect();
    Some((census, epochs))
}

/// The time after which the counts must be renewed even if the partition does not change.
fn until_outdated(led: &LedPartition) -> Option<Duration> {
    let now = led.node.cluster_time();
    let counts = led.waiting.borrow().clone();
    let delaying = counts.into_iter().filter(|(_, waiting)| waiting.delayed > 0);
    let until_due =
        delaying.map(|((id, _), _)| led.until_due(id, now).unwrap_or_default()).min()?;
    Some(until_due.max(UNADMITTED_INTERVAL))
}
