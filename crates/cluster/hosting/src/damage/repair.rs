//! Repairs local corruption by fetching the data from another replica.
//!
//! For a topic that was never compacted, only the corrupt segment is fetched, because all replicas
//! have identical bytes. For a topic that is or was compacted, the whole log up to some offset is
//! fetched ([`super::replace`]). A corrupt active segment is first sealed, whether or not it is
//! being written to, and is repaired on the next attempt.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quipu_node::{Node, Payload, calls};
use quipu_partition::{PartitionHandle, ReadError, Repair, RepairError};
use quipu_runtime::{Deadline, run_blocking};
use quipu_shard::PartitionControl;
use quipu_types::record::ValidatedBatch;
use quipu_types::{NodeId, Offset, PartitionId, ShardId};

use super::replace::replace_with;
use super::{CompactionPause, Damages};

/// A failed repair is retried after this time.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// Timeout for fetching one piece from a peer.
pub(super) const PIECE_WAIT: Duration = Duration::from_secs(10);
/// Maximum size of a piece. A larger batch is sent as a piece of its own.
pub(super) const PIECE_BYTES: usize = 1 << 20;

/// The reason why a location was not repaired.
#[derive(Debug, thiserror::Error)]
pub(super) enum RepairFailure {
    #[error("the segment was still active; it is sealed now and will be repaired shortly")]
    Growing,
    #[error(
        "the partition is moving to another shard: cancel the move so that it can be repaired in \
         place"
    )]
    Moving,
    #[error("the disk is too full to fetch a copy")]
    DiskFull,
    #[error("the copy needs {needed} bytes, but only {room} bytes of disk space are available")]
    NoRoom { needed: u64, room: u64 },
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
        let places = damages.all();
        for place in &places {
            if let Err(why) = repair_location(&local, &damages, *place).await {
                tracing::warn!(partition = %place.0, offset = %place.1, %why, "damage is not repaired yet");
                damages.keep(*place, why.to_string());
            }
        }

        let found = damages.found.notified();
        if damages.all().is_empty() {
            found.await;
        } else {
            let _ = tokio::time::timeout(RETRY_PAUSE, found).await;
        }
    }
}

async fn repair_location(
    local: &Node,
    damages: &Damages,
    place: (PartitionId, Offset),
) -> Result<(), RepairFailure> {
    let (partition, at) = place;
    let image = local.image();
    let everything = (Offset::ZERO, Offset::new(u64::MAX));
    let open = image.shard_of(partition).and_then(|shard| local.shards.get(shard));
    let hosted = open.and_then(|it| Some((it.clone(), it.hosted_partition(partition)?.handle)));
    let Some((shard, handle)) = hosted else {
        // The partition is no longer on this node, so there is nothing to repair.
        damages.forget(partition, everything);
        return Ok(());
    };

    if let Some(page) = handle.take_damaged_page() {
        damages.note(partition, page);
    }

    let reader = handle.clone();
    let read = run_blocking(move || reader.read(at, 1)).await;
    let is_damaged = matches!(read, Ok(Err(ReadError::Corrupt(_))));
    let Some(extent) = handle.extent_of(at).filter(|_| is_damaged) else {
        // The data was trimmed, or has already been repaired.
        damages.forget(partition, (at, at.plus(1)));
        return Ok(());
    };
    if local.consensus.disk().full().is_some() {
        return Err(RepairFailure::DiskFull);
    }

    let is_elsewhere = |node: &NodeId| *node != local.id && local.consensus.is_alive(*node);
    let peers = image.replica_nodes(shard.id()).into_iter().filter(is_elsewhere);
    if image.topic_by_id(&partition.topic).is_none_or(|topic| topic.was_compacted) {
        // A partition move copies from the source shard's leader, which may be this replica. All
        // records that the move copies must come from one version of the log, so the log must not
        // be replaced during the move.
        if image.move_of(partition).is_some() {
            return Err(RepairFailure::Moving);
        }
        let repaired = repair_compacted(local, damages, &handle, at, peers).await;
        if matches!(repaired, Err(RepairFailure::Growing)) {
            seal(local, shard.id(), &handle, at).await;
        }
        return repaired;
    }

    // Only one task at a time may rewrite segments.
    let _turn = damages.compacting.lock().await;
    let mut failure = RepairFailure::NoPeer;
    for node in peers {
        match repair_from(local, &handle, at, node).await {
            Ok(true) => {
                tracing::info!(%partition, %node, ?extent, "repaired a damaged segment");
                damages.forget(partition, (extent.base, extent.next));
                return Ok(());
            }
            Ok(false) => {
                seal(local, shard.id(), &handle, at).await;
                return Err(RepairFailure::Growing);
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
    let deadline = Deadline::after(&local.clock, PIECE_WAIT);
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
    let _alone = CompactionPause::with(damages, partition);
    // Wait for any compaction round that is already running.
    drop(damages.compacting.lock().await);

    let mut failure = RepairFailure::NoPeer;
    for node in nodes {
        match replace_with(local, handle, at, node).await {
            Ok(Some(end)) => {
                tracing::info!(%partition, %node, until = %end, "repaired a damaged log");
                damages.forget(partition, (Offset::ZERO, end));
                return Ok(());
            }
            Ok(None) => return Err(RepairFailure::Growing),
            Err(why @ (RepairFailure::DiskFull | RepairFailure::NoRoom { .. })) => return Err(why),
            Err(why) => failure = why,
        }
    }
    Err(failure)
}

/// Fetches an intact copy from one node. Returns false if the segment cannot be replaced yet.
async fn repair_from(
    local: &Node,
    handle: &PartitionHandle,
    at: Offset,
    node: NodeId,
) -> Result<bool, RepairFailure> {
    let reader = handle.clone();
    let Some(mut repair) = blocking(move || reader.repair(at)).await? else { return Ok(false) };
    while let Some(range) = repair.missing() {
        let deadline = Deadline::after(&local.clock, PIECE_WAIT);
        let payload = (handle.id(), range).encode();
        let copied = local.consensus.call(node, calls::COPY_RANGE, payload, deadline).await;
        let refused = |why: String| RepairFailure::Peer { node, why };
        let piece = copied.map_err(|error| refused(error.to_string()))?;
        if piece.is_empty() {
            return Err(refused(format!("it has no records at or after offset {}", range.0)));
        }

        let batches = split(piece).map_err(refused)?;
        repair = blocking(move || put(repair, batches)).await?;
    }
    Ok(blocking(move || repair.finish()).await?)
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, RepairError> + Send + 'static,
) -> Result<T, RepairError> {
    run_blocking(work).await.expect("a repair write does not panic")
}

fn put(mut repair: Repair, batches: Vec<ValidatedBatch>) -> Result<Repair, RepairError> {
    batches.iter().try_for_each(|batch| repair.put(batch))?;
    Ok(repair)
}

/// Splits a piece into validated batches.
pub(crate) fn split(mut piece: Bytes) -> Result<Vec<ValidatedBatch>, String> {
    let mut batches = Vec::new();
    while !piece.is_empty() {
        let batch = ValidatedBatch::split_first(&mut piece)
            .map_err(|error| format!("a batch in the response is corrupt: {error}"))?;
        batches.push(batch);
    }
    Ok(batches)
}

/// Returns stored batches, unchanged, for another replica that lost them.
pub(super) async fn answer_copy(
    local: Arc<Node>,
    damages: Arc<Damages>,
    payload: Bytes,
) -> Result<Bytes, String> {
    let (partition, range) =
        Payload::decode(payload).ok_or("payload is not a range of a partition")?;
    let handle =
        local.own_partition(partition).ok_or("this node has no replica of the partition")?;
    let batches = damages.read_range(handle, range, PIECE_BYTES).await?;
    Ok(batches.concat().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_piece_is_whole_batches_or_empty() {
        assert!(split(Bytes::from_static(b"nonsense")).is_err());
        assert!(split(Bytes::new()).is_ok_and(|batches| batches.is_empty()));
    }
}
