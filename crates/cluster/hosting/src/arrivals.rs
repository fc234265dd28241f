//! Copies partitions from their source shards into a shard that this node leads (ADR
//! partitions-move-through-the-log).
//!
//! If both shards are on the same nodes, the existing segment files are handed over instead of
//! copied ([`hand_over`]). All records that are not handed over go through the log of the target
//! shard, while the source shard keeps serving. Then the partition is sealed in the source shard,
//! the remaining records are copied, and the metadata group is notified that the move is complete.
//! The target keeps no state: the current leader derives the next step from the replicated state.

mod copy;
mod hand_over;
mod pacing;
mod piece;
mod piece_size;
mod pipeline;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use quipu_metadata::PartitionMove;
use quipu_node::{Node, calls, long_poll};
use quipu_runtime::{Deadline, grid};
use quipu_shard::Shard;
use quipu_types::PartitionId;

use copy::MoveError;
pub(crate) use pacing::Pacing;

use crate::damage::Damages;

/// Maximum number of partitions that move to one shard concurrently.
const CONCURRENT_MAX: usize = 2;
/// Pause after a failed step.
const PAUSE: Duration = Duration::from_millis(100);
/// Interval at which unfinished moves are retried.
const INTERVAL: Duration = Duration::from_secs(1);

type RunningMoves = FuturesUnordered<BoxFuture<'static, (PartitionId, Result<(), MoveError>)>>;

/// Registers the call handlers with which target shards fetch moving partitions from this node.
pub(crate) fn serve(local: &Arc<Node>, damages: Arc<Damages>, pacing: Arc<Pacing>) {
    local.on_partition_call(calls::MOVING_PIECE, move |local, payload| {
        piece::serve_piece(local, Arc::clone(&damages), Arc::clone(&pacing), payload)
    });
    // Allows only one file handover at a time.
    let hand_over_lock = Arc::default();
    local.on_partition_call(calls::HAND_OVER, move |local, payload| {
        hand_over::serve_hand_over(local, Arc::clone(&hand_over_lock), payload)
    });
}

/// Watches the metadata image and the shard's leadership, and runs moves until cancelled.
pub(crate) async fn run(local: Arc<Node>, shard: Shard) {
    let mut images = local.metadata.watch();
    let mut status_watch = [shard.group().status()];
    let mut running_partitions = BTreeSet::new();
    let mut running_moves = RunningMoves::new();
    let mut last_started: Option<PartitionId> = None;

    loop {
        status_watch[0].borrow_and_update();
        let image = Arc::clone(&images.borrow_and_update());

        if shard.is_ready_leader() {
            let free_slots = CONCURRENT_MAX.saturating_sub(running_partitions.len());
            let waiting =
                image.arriving_at(shard.id()).filter(|(id, _)| !running_partitions.contains(id));
            let next: Vec<_> = round_robin(waiting, last_started).take(free_slots).collect();
            for (partition, moving) in next {
                running_partitions.insert(partition);
                last_started = Some(partition);
                running_moves.push(copy_in(Arc::clone(&local), shard.clone(), partition, moving));
            }
        } else {
            // This node is not the leader. The leader resumes the moves from the replicated state.
            running_moves.clear();
            running_partitions.clear();
        }

        let clock = &local.clock;
        let deadline = Deadline::after(clock, grid::round(INTERVAL));
        let change =
            long_poll::wait(std::iter::once(&mut images), &mut status_watch, clock, deadline);
        tokio::select! {
            _ = change => {}
            Some((partition, result)) = running_moves.next(), if !running_moves.is_empty() => {
                running_partitions.remove(&partition);
                if let Err(why) = result {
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
        let result = copy::copy_in(&local, &shard, partition, moving).await;
        if result.is_err() {
            tokio::time::sleep(PAUSE).await;
        }
        (partition, result)
    })
}

/// Orders partitions round-robin, starting after `last`, so that a stuck move does not starve the
/// other moves.
fn round_robin<T>(
    waiting: impl Iterator<Item = (PartitionId, T)>,
    last: Option<PartitionId>,
) -> impl Iterator<Item = (PartitionId, T)> {
    let (before, after): (Vec<_>, Vec<_>) =
        waiting.partition(|(partition, _)| last.is_some_and(|last| *partition <= last));
    after.into_iter().chain(before)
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
            let turn = round_robin(waiting.into_iter(), last.map(id));
            turn.map(|(partition, ())| partition.index.get()).collect()
        };
        assert_eq!(turn(None), [0, 1, 2]);
        assert_eq!(turn(Some(1)), [2, 0, 1]);
        assert_eq!(turn(Some(2)), [0, 1, 2]);
    }
}
