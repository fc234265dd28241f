//! Copies partitions from their source shards into a shard that this node leads (ADR
//! partitions-move-through-the-log).
//!
//! If both shards are on the same nodes, the existing segment files are handed over instead of
//! copied ([`hand_over`]). All records that are not handed over go through the log of the target
//! shard, while the source shard keeps serving. Then the partition is sealed in the source shard,
//! the remaining records are copied, and the metadata group is notified that the move is complete.
//! This module keeps no state: the current leader derives the next step from the replicated state.

mod copy;
mod hand_over;
mod piece;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use quipu_metadata::PartitionMove;
use quipu_node::{Node, calls, long_poll};
use quipu_runtime::Deadline;
use quipu_shard::Shard;
use quipu_types::PartitionId;

use copy::MoveError;

use crate::damage::Damages;

/// Maximum number of partitions that move to one shard concurrently.
const CONCURRENT_MAX: usize = 2;
/// Pause after a failed step.
const PAUSE: Duration = Duration::from_millis(100);
/// Interval at which unfinished moves are retried.
const INTERVAL: Duration = Duration::from_secs(1);

type IncomingMove = FuturesUnordered<BoxFuture<'static, (PartitionId, Result<(), MoveError>)>>;

/// Registers the call handlers with which target shards fetch moving partitions from this node.
pub(crate) fn serve(local: &Arc<Node>, damages: Arc<Damages>) {
    local.on_partition_call(calls::MOVING_PIECE, move |local, payload| {
        piece::answer_piece(local, Arc::clone(&damages), payload)
    });
    // Allows only one file handover at a time.
    let turn = Arc::default();
    local.on_partition_call(calls::HAND_OVER, move |local, payload| {
        hand_over::answer_hand_over(local, Arc::clone(&turn), payload)
    });
}

/// Watches the metadata image and the shard's leadership, and runs moves until cancelled.
pub(crate) async fn run(local: Arc<Node>, shard: Shard) {
    let mut images = local.metadata.watch();
    let mut status_watch = [shard.group().status()];
    let mut in_flight = BTreeSet::new();
    let mut in_progress = IncomingMove::new();
    let mut last: Option<PartitionId> = None;

    loop {
        status_watch[0].borrow_and_update();
        let image = Arc::clone(&images.borrow_and_update());

        if shard.is_ready_leader() {
            let free = CONCURRENT_MAX.saturating_sub(in_flight.len());
            let waiting = image.arriving_at(shard.id()).filter(|(id, _)| !in_flight.contains(id));
            let next: Vec<_> = in_turn(waiting, last).take(free).collect();
            for (partition, moving) in next {
                in_flight.insert(partition);
                last = Some(partition);
                in_progress.push(copy_in(Arc::clone(&local), shard.clone(), partition, moving));
            }
        } else {
            // This node is not the leader. The leader resumes the moves from the replicated state.
            in_progress.clear();
            in_flight.clear();
        }

        let clock = &local.clock;
        let deadline = Deadline::after(clock, INTERVAL);
        let news =
            long_poll::wait(std::iter::once(&mut images), &mut status_watch, clock, deadline);
        tokio::select! {
            _ = news => {}
            Some((partition, copied)) = in_progress.next(), if !in_progress.is_empty() => {
                in_flight.remove(&partition);
                if let Err(why) = copied {
                    tracing::info!(shard = %shard.id(), %partition, %why, "partition move is not complete yet");
                }
            }
        }
    }
}

fn copy_in(
    local: Arc<Node>,
    shard: Shard,
    partition: PartitionId,
    moving: PartitionMove,
) -> BoxFuture<'static, (PartitionId, Result<(), MoveError>)> {
    Box::pin(async move {
        let copied = copy::copy_in(&local, &shard, partition, moving).await;
        if copied.is_err() {
            tokio::time::sleep(PAUSE).await;
        }
        (partition, copied)
    })
}

/// Orders partitions round-robin, starting after `last`, so that a stuck move does not starve the
/// other moves.
fn in_turn<T>(
    waiting: impl Iterator<Item = (PartitionId, T)>,
    last: Option<PartitionId>,
) -> impl Iterator<Item = (PartitionId, T)> {
    let (before, behind): (Vec<_>, Vec<_>) =
        waiting.partition(|(partition, _)| last.is_some_and(|last| *partition <= last));
    behind.into_iter().chain(before)
}

#[cfg(test)]
mod tests {
    use quipu_types::{PartitionIndex, TopicId};

    use super::*;

    #[test]
    fn waiting_moves_are_served_round_robin() {
        let id = |index| PartitionId::new(TopicId::from_bytes([1; 16]), PartitionIndex::new(index));
        let turn = |last: Option<u32>| -> Vec<u32> {
            let waiting = [0, 1, 2].map(|index| (id(index), ()));
            let turn = in_turn(waiting.into_iter(), last.map(id));
            turn.map(|(partition, ())| partition.index.get()).collect()
        };
        assert_eq!(turn(None), [0, 1, 2]);
        assert_eq!(turn(Some(1)), [2, 0, 1]);
        assert_eq!(turn(Some(2)), [0, 1, 2]);
    }
}
