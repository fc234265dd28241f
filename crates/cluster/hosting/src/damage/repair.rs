//! Repairs local corruption by fetching the data from another replica.
//!
//! For a topic that was never compacted, only the corrupt segment is fetched, because all replicas
//! have identical bytes. For a topic that is or was compacted, the whole log up to some offset is
//! fetched ([`super::replace`]). A corrupt active segment is first sealed, whether or not it is
//! being written to, and is repaired on the next attempt.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quipu_node::{Node, Payload, calls};
use quipu_partition::{PartitionHandle, ReadError, Repair, RepairError};
use quipu_runtime::{Deadline, run_blocking};
use quipu_shard::{HostedPartition, PartitionControl};
use quipu_types::record::ValidatedBatch;
use quipu_types::{NodeId, Offset, PartitionId, ShardId};

use super::replace::replace_with;
use super::{CompactionPause, Damages};

/// A failed repair is retried after this time.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// Limits the transfer of one piece, which ends earlier if the peer is lost.
pub(super) const PIECE_TIMEOUT: Duration = Duration::from_secs(300);
/// How long the command that seals a damaged segment is awaited.
const SEAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a piece, which covers a long round trip. A larger batch is sent as a piece of its
/// own.
pub(super) const PIECE_BYTES: usize = 4 << 20;
/// A read returns at least one batch whatever its limit, so this limit reads exactly one.
const ONE_BATCH: usize = 1;

/// The reason why a location was not repaired.
#[derive(Debug, thiserror::Error)]
pub(super) enum RepairFailure {
    #[error("the segment was still active; it is sealed now and will be repaired shortly")]
    SegmentActive,
    #[error(
        "the partition is moving to another shard: cancel the move so that it can be repaired in \
         place"
    )]
    Moving,
    #[error("the disk is too full to fetch a copy")]
    DiskFull,
    #[error("the copy needs {needed} bytes, but only {spare} bytes of disk space are available")]
    CopyTooLarge { needed: u64, spare: u64 },
    #[error("no other replica responds")]
    NoPeer,
    #[error("node {node}: {why}")]
    Peer { node: NodeId, why: String },
    #[error(transparent)]
    Copy(#[from] RepairError),
}

/// Repairs reported corruption until cancelled.
pub(super) async fn run(local: Arc<Node>, damages: Arc<Damages>) {
    loop {
        for (partition, offset) in damages.all() {
            if let Err(why) = repair_location(&local, &damages, partition, offset).await {
                tracing::warn!(%partition, %offset, %why, "damage is not repaired yet");
                damages.record_failure((partition, offset), why.to_string());
            }
        }

        let new_location = damages.new_location.notified();
        if damages.all().is_empty() {
            new_location.await;
        } else {
            // Both the timeout and a new location start the next attempt.
            let _ = tokio::time::timeout(RETRY_PAUSE, new_location).await;
        }
    }
}

async fn repair_location(
    local: &Node,
    damages: &Damages,
    partition: PartitionId,
    at: Offset,
) -> Result<(), RepairFailure> {
    let image = local.image();
    let shard = image.shard_of(partition).and_then(|id| local.shards.get(id));
    let hosted = shard.as_ref().and_then(|shard| shard.hosted_partition(partition));
    let (Some(shard), Some(HostedPartition { handle, .. })) = (shard, hosted) else {
        // The partition is no longer on this node, so there is nothing to repair.
        damages.forget(partition, Offset::ZERO..Offset::new(u64::MAX));
        return Ok(());
    };

    if let Some(page) = handle.take_damaged_page() {
        damages.report(partition, page);
    }

    let reader = handle.clone();
    let read = run_blocking(move || reader.read(at, ONE_BATCH)).await;
    let is_damaged = matches!(read, Ok(Err(ReadError::Corrupt(_))));
    let damaged_extent = if is_damaged { handle.extent_of(at) } else { None };
    let Some(extent) = damaged_extent else {
        // The data was trimmed or released, or has already been repaired.
        damages.forget(partition, at..at.plus(1));
        return Ok(());
    };
    if local.consensus.disk().full().is_some() {
        return Err(RepairFailure::DiskFull);
    }

    let is_live_peer = |node: &NodeId| *node != local.id && local.consensus.is_alive(*node);
    let peers = image.replica_nodes(shard.id()).into_iter().filter(is_live_peer);
    if image.topic_by_id(&partition.topic).is_none_or(|topic| topic.was_compacted) {
        // A partition move copies from the source shard's leader, which may be this replica. All
        // records that the move copies must come from one version of the log, so the log must not
        // be replaced during the move.
        if image.move_of(partition).is_some() {
            return Err(RepairFailure::Moving);
        }
        let result = repair_compacted(local, damages, &handle, at, peers).await;
        if matches!(result, Err(RepairFailure::SegmentActive)) {
            seal(local, shard.id(), &handle, at).await;
        }
        return result;
    }

    // Only one task at a time may rewrite segments.
    let _guard = damages.rewrite_lock.lock().await;
    let mut failure = RepairFailure::NoPeer;
    for node in peers {
        match repair_from(local, &handle, at, node).await {
            Ok(()) => {
                tracing::info!(%partition, %node, ?extent, "repaired a damaged segment");
                damages.forget(partition, extent.base..extent.next);
                return Ok(());
            }
            Err(RepairFailure::SegmentActive) => {
                seal(local, shard.id(), &handle, at).await;
                return Err(RepairFailure::SegmentActive);
            }
            Err(why) => failure = why,
        }
    }
    Err(failure)
}

/// Seals the segment that contains `at`, and takes a checkpoint that covers it. A failure is
/// retried with the next repair attempt.
async fn seal(local: &Node, shard: ShardId, handle: &PartitionHandle, at: Offset) {
    handle.want_seal(at);
    let deadline = Deadline::after(&local.clock, SEAL_TIMEOUT);
    let cut = PartitionControl::Cut { partition: handle.id() };
    if let Err(error) = local.control(shard, cut, deadline).await {
        tracing::debug!(partition = %handle.id(), %error, "a damaged segment is not sealed yet");
        return;
    }

    if let Some(group) = local.consensus.group(shard)
        && let Err(error) = group.checkpoint().await
    {
        tracing::debug!(%shard, %error, "no checkpoint covers a damaged segment yet");
    }
}

/// Replaces the log up to some offset with a copy from one of the nodes.
async fn repair_compacted(
    local: &Node,
    damages: &Damages,
    handle: &PartitionHandle,
    at: Offset,
    nodes: impl Iterator<Item = NodeId>,
) -> Result<(), RepairFailure> {
    let partition = handle.id();
    let _compaction_pause = CompactionPause::new(damages, partition);
    // Wait for any compaction round that is already running.
    drop(damages.rewrite_lock.lock().await);

    let mut failure = RepairFailure::NoPeer;
    for node in nodes {
        match replace_with(local, handle, at, node).await {
            Ok(end) => {
                tracing::info!(%partition, %node, until = %end, "repaired a damaged log");
                damages.forget(partition, Offset::ZERO..end);
                return Ok(());
            }
            // Another node would not help with these failures.
            Err(
                why @ (RepairFailure::SegmentActive
                | RepairFailure::DiskFull
                | RepairFailure::CopyTooLarge { .. }),
            ) => return Err(why),
            Err(why) => failure = why,
        }
    }
    Err(failure)
}

/// Fetches an intact copy from one node. Fails with `SegmentActive` if the segment cannot be
/// replaced yet.
async fn repair_from(
    local: &Node,
    handle: &PartitionHandle,
    at: Offset,
    node: NodeId,
) -> Result<(), RepairFailure> {
    let reader = handle.clone();
    let Some(mut repair) = blocking(move || reader.repair(at)).await? else {
        return Err(RepairFailure::SegmentActive);
    };
    while let Some(Range { start: from, end: until }) = repair.missing_offsets() {
        let deadline = Deadline::after(&local.clock, PIECE_TIMEOUT);
        let payload = (handle.id(), (from, until)).encode();
        let response = local.consensus.call_bulk(node, calls::COPY_RANGE, payload, deadline).await;
        let peer_failure = |why: String| RepairFailure::Peer { node, why };
        let piece = response.map_err(|error| peer_failure(error.to_string()))?;
        if piece.is_empty() {
            return Err(peer_failure(format!("it has no records at or after offset {from}")));
        }

        let batches = split_batches(piece).map_err(peer_failure)?;
        repair = blocking(move || put(repair, batches)).await?;
    }

    let is_replaced = blocking(move || repair.finish()).await?;
    if is_replaced { Ok(()) } else { Err(RepairFailure::SegmentActive) }
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, RepairError> + Send + 'static,
) -> Result<T, RepairError> {
    run_blocking(work).await.expect("a repair write does not panic")
}

fn put(mut repair: Repair, batches: Vec<ValidatedBatch>) -> Result<Repair, RepairError> {
    for batch in &batches {
        repair.put(batch)?;
    }
    Ok(repair)
}

/// Splits a piece into validated batches.
pub(crate) fn split_batches(mut piece: Bytes) -> Result<Vec<ValidatedBatch>, String> {
    let mut batches = Vec::new();
    while !piece.is_empty() {
        let batch = ValidatedBatch::split_first(&mut piece)
            .map_err(|error| format!("a batch in the response is corrupt: {error}"))?;
        batches.push(batch);
    }
    Ok(batches)
}

/// Returns stored batches, unchanged, for another replica that lost them.
pub(super) async fn serve_copy(
    local: Arc<Node>,
    damages: Arc<Damages>,
    payload: Bytes,
) -> Result<Bytes, String> {
    let (partition, (from, until)) =
        Payload::decode(payload).ok_or("payload is not a range of a partition")?;
    let handle =
        local.own_partition(partition).ok_or("this node has no replica of the partition")?;
    let batches = damages.read_range(&local, handle, from..until, PIECE_BYTES).await?;
    Ok(batches.concat().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_piece_is_whole_batches_or_empty() {
        assert!(split_batches(Bytes::from_static(b"nonsense")).is_err());
        assert!(split_batches(Bytes::new()).is_ok_and(|batches| batches.is_empty()));
    }
}
