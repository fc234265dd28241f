//! Makes the partitions of each shard that this node leads match the metadata image.
//!
//! The image may be stale, and acting on a stale image could do harm. Opening a partition that has
//! already moved away would recreate it empty. Closing a partition deletes its data. Unsealing a
//! partition that is moving would let it accept appends that the target shard never receives. The
//! image is therefore confirmed with the metadata group before any of these commands. Only the
//! leader proposes the commands: they are never forwarded, so they cannot arrive late.

mod plan;

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quipu_metadata::Image;
use quipu_node::{Node, long_poll};
use quipu_runtime::{Deadline, grid};
use quipu_shard::{Outcome, PartitionControl, Shard};

use plan::Plan;
pub use plan::config;

/// Retry interval for failed commands and for topic deletions that could not be confirmed.
const INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of a command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of commands in flight. Concurrent commands share bundles.
const COMMANDS_MAX: usize = 512;

/// Watches the image and the shard's leadership until cancelled. Each shard has its own task, so
/// that a shard that lost its quorum does not block the other shards.
pub(crate) async fn run(local: Arc<Node>, shard: Shard) {
    let mut images = local.metadata.watch();
    let mut status_watch = [shard.group().status()];
    loop {
        status_watch[0].borrow_and_update();
        let image = Arc::clone(&images.borrow_and_update());
        if shard.is_ready_leader() {
            reconcile_once(&local, &image, &shard).await;
        }

        let clock = &local.clock;
        let deadline = Deadline::after(clock, grid::round(INTERVAL));
        long_poll::wait(std::iter::once(&mut images), &mut status_watch, clock, deadline).await;
    }
}

/// Reconciles one shard with the image.
async fn reconcile_once(local: &Node, image: &Image, shard: &Shard) {
    let id = shard.id();
    // Read the hosted partitions before the image is confirmed, so that the confirmed image is at
    // least as new as the list that it is compared with.
    let hosted = shard.hosted();
    let mut plan = Plan::make(image, id, &hosted);
    if plan.must_be_confirmed() {
        let deadline = Deadline::after(&local.clock, COMMAND_TIMEOUT);
        let is_confirmed = local.confirm_image(deadline).await;
        plan =
            if is_confirmed { Plan::make(&local.image(), id, &hosted) } else { plan.safe_part() };
    }

    let commands = plan.commands();
    let applied = send_commands(local, shard, commands).await;
    if !applied.is_empty() {
        tracing::info!(shard = %id, commands = applied.len(), "reconciled partitions");
    }
}

/// Sends commands concurrently and returns the applied commands. After a failure, it sends no
/// further command.
pub(crate) async fn send_commands(
    local: &Node,
    shard: &Shard,
    commands: Vec<PartitionControl>,
) -> Vec<PartitionControl> {
    let deadline = Deadline::after(&local.clock, COMMAND_TIMEOUT);
    let mut commands = commands.into_iter();
    let mut in_flight = FuturesUnordered::new();
    let mut applied = Vec::new();
    let mut has_failed = false;

    loop {
        while in_flight.len() < COMMANDS_MAX && !has_failed {
            let Some(command) = commands.next() else { break };
            in_flight.push(async move {
                let outcome = shard.control_as_leader(command.clone(), deadline).await;
                (command, outcome)
            });
        }

        let Some((command, outcome)) = in_flight.next().await else { break };
        match outcome {
            Ok(Outcome::Held(_)) => {}
            Ok(_) => applied.push(command),
            Err(error) => {
                has_failed = true;
                tracing::debug!(shard = %shard.id(), %error, "a partition command failed; retrying soon");
            }
        }
    }
    applied
}
