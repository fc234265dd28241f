//! Corrects the counts of a partition's delays from its index, and raises the floors.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quipu_delivery::{Census, CensusBasis};
use quipu_node::error::{RETRY_SOON, RouteError};
use quipu_types::{Offset, QueueId};

use crate::error::QueueError;
use crate::led::{LedPartition, stable_log, subject};
use crate::queues::Queues;
use crate::runner::Runner;

/// The shortest time between two censuses of a partition. Each may cost a command.
const INTERVAL: Duration = Duration::from_millis(250);
/// The time between censuses while delays end without being admitted, which changes only the counts.
const UNADMITTED_INTERVAL: Duration = Duration::from_secs(10);

/// Repeats the census when its result may differ, once the partition has had a delay or a marker.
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
        let basis = current_basis(led);
        let result = Box::pin(count(queues, led)).await;
        tokio::time::sleep(INTERVAL).await;
        let census = match result {
            Ok(census) => census,
            Err(error) => {
                let partition = led.handle.id();
                tracing::debug!(%partition, %error, "cannot count delays; retrying");
                continue;
            }
        };

        let sleep = until_outdated(led);
        tokio::select! {
            biased;
            changed = relevant_change(led, &basis, census.as_ref()) => if changed.is_err() {
                return;
            },
            Ok(()) = topic.changed() => {}
            () = tokio::time::sleep(sleep.unwrap_or_default()), if sleep.is_some() => {}
        }
    }
}

fn current_basis(led: &LedPartition) -> CensusBasis {
    let log = stable_log(&led.handle);
    led.state().census_basis(log)
}

/// Waits for a change after which another census may have another result.
async fn relevant_change(
    led: &LedPartition,
    basis: &CensusBasis,
    census: Option<&Census>,
) -> Result<(), RouteError> {
    let mut changes = led.changes();
    let is_floor_released = || census.is_some_and(|it| it.is_floor_released(&led.state()));
    while current_basis(led) == *basis && !is_floor_released() {
        changes.next().await?;
    }
    Ok(())
}

/// Waits until a queue is reset or purged, or the partition is closed.
async fn new_epoch(led: &LedPartition, epochs: &BTreeMap<QueueId, u64>) {
    let mut changes = led.changes();
    let is_same = |id: QueueId| led.state().get(id).is_none_or(|it| it.epoch() == epochs[&id]);
    while epochs.keys().copied().all(is_same) && changes.next().await.is_ok() {}
}

async fn count(queues: &Queues, led: &LedPartition) -> Result<Option<Census>, QueueError> {
    let Some((census, epochs)) = start(led) else {
        led.waiting.lock().clear();
        return Ok(None);
    };
    let is_urgent = census.is_urgent();
    let runner = Runner::new(queues, &led.handle, census);
    let runner = if is_urgent { runner } else { runner.paced() };
    let census = tokio::select! {
        biased;
        census = runner.finish() => census?,
        // An urgent census must not wait for a paced one.
        () = new_epoch(led, &epochs), if !is_urgent => return Err(RouteError::NotReady.into()),
    };

    let mut counts = BTreeMap::new();
    for (id, waiting) in census.counts() {
        counts.insert((id, epochs[&id]), waiting);
    }
    *led.waiting.lock() = counts;

    if let Some(command) = census.command() {
        led.propose(command, led.node.commit_deadline()).await?;
    }
    Ok(Some(census))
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
    let counts = led.waiting.lock().clone();
    let delaying = counts.into_iter().filter(|(_, waiting)| waiting.has_undue);
    let until_due =
        delaying.map(|((id, _), _)| led.until_due(id, now).unwrap_or_default()).min()?;
    Some(until_due.max(UNADMITTED_INTERVAL))
}
