//! Makes the queues of a partition match the metadata.
//!
//! Stale metadata would remove a new queue, whose settled records would return when it is created
//! again. The leader therefore reads the partition's counter first and confirms its metadata
//! afterwards: the command then applies only if no leader has acted on newer metadata.

use quipu_delivery::{Command, Reply};
use quipu_node::error::{RETRY_LATER, RouteError};
use quipu_runtime::Deadline;
use quipu_types::{Offset, QueueId};

use crate::error::QueueError;
use crate::led::LedPartition;

pub(crate) async fn run(led: &LedPartition) {
    let mut topic = led.topic.clone();
    let mut state = led.handle.queues().clone();

    loop {
        topic.mark_unchanged();
        let counter = led.state().counter();
        if queues_to_sync(led).is_some() {
            if let Err(error) = Box::pin(sync(led, counter)).await {
                let partition = led.handle.id();
                tracing::debug!(%partition, %error, "cannot create or remove queues; retrying");
                tokio::time::sleep(RETRY_LATER).await;
            }
            continue;
        }

        tokio::select! {
            biased;
            Ok(()) = topic.changed() => {}
            // Also compare again when the partition's queues change, because an earlier command
            // whose outcome was unknown may still be applied.
            true = async { state.wait_for(|state| state.counter() != counter).await.is_ok() } => {}
            else => return,
        }
    }
}

/// The queues that the partition should have according to the image, with their start offsets.
/// Returns `None` if it already has exactly those, or if the image lacks the topic.
fn queues_to_sync(led: &LedPartition) -> Option<Vec<(QueueId, Offset)>> {
    let image = led.node.image();
    let partition = led.handle.id();
    let topic = image.topic_by_id(&partition.topic)?;
    let mut queues = topic.queue_starts(partition.index);
    queues.sort_unstable();

    let is_in_sync = led.state().ids().eq(queues.iter().map(|(id, _)| *id));
    if is_in_sync { None } else { Some(queues) }
}

async fn sync(led: &LedPartition, counter: u64) -> Result<(), QueueError> {
    let deadline = led.node.commit_deadline();
    if !confirm_image(led, deadline).await {
        return Err(RouteError::MetadataUnavailable.into());
    }

    let Some(queues) = queues_to_sync(led) else { return Ok(()) };
    let reply = led.propose(Command::Sync { counter, queues }, deadline).await?;
    if reply == Reply::Done { Ok(()) } else { Err(RouteError::NotReady.into()) }
}

async fn confirm_image(led: &LedPartition, deadline: Deadline) -> bool {
    if quipu_failpoint::is_planted("plant.queues.sync-unconfirmed") {
        return true;
    }
    led.node.confirm_image_unpaced(deadline).await
}
