//! Repairs a log that is or was compacted, by replacing it up to an offset with another replica's
//! log.
//!
//! Each replica compacts independently, so the replicas store different bytes. Copying a single
//! segment is therefore unsafe: it may contain a record whose tombstone this replica has already
//! removed. A replica's whole log from its start up to some offset is self-consistent, however. It
//! can be joined to the local records after that offset on two conditions. First, compaction has
//! removed none of those local records (`quipu_segment::PrefixCopy`). Second, this replica has
//! reached the other replica's high watermark. The other replica may have compacted a record away
//! because a newer one has the same key, and this replica must have that newer record.

use std::time::Duration;

use bytes::Bytes;
use quipu_node::{Node, Payload, calls};
use quipu_partition::{PartitionHandle, Prefix, PrefixCopy, RepairError};
use quipu_runtime::Deadline;
use quipu_types::record::ValidatedBatch;
use quipu_types::{NodeId, Offset};

use super::copy_lease::{CopyRequest, Piece};
use super::repair::{PIECE_WAIT, RepairFailure, blocking, split};

/// How long this replica may take to reach the other replica's high watermark.
const CATCH_UP_WAIT: Duration = Duration::from_secs(10);

/// Fetches the whole prefix from one node. If a segment to be replaced is still active, or no
/// durable checkpoint covers it yet, requests sealing and returns `None`.
pub(super) async fn replace_with(
    local: &Node,
    handle: &PartitionHandle,
    at: Offset,
    node: NodeId,
) -> Result<Option<Offset>, RepairFailure> {
    let reader = handle.clone();
    let mut copy = match blocking(move || reader.copy_prefix(at)).await? {
        Prefix::Copy(copy) => copy,
        Prefix::Growing(at) => {
            handle.want_seal(at);
            return Ok(None);
        }
    };

    let refused = |why: String| RepairFailure::Peer { node, why };
    let mut lease = 0;
    let mut reached = Offset::ZERO;
    while let Some((from, until)) = copy.missing() {
        let asked = CopyRequest { partition: handle.id(), lease, from, until };
        let deadline = Deadline::after(&local.clock, PIECE_WAIT);
        let payload = asked.encode();
        let answer = local.consensus.call(node, calls::COPY_LOG, payload, deadline).await;
        let answer = answer.map_err(|error| refused(error.to_string()))?;
        let (piece, batches) = Piece::decode_front(answer)
            .ok_or_else(|| refused("its response is malformed".into()))?;

        if lease == 0 {
            has_room(local, piece.bytes_left)?;
            copy = begin(handle, copy, &piece).await?.map_err(refused)?;
            tracing::info!(partition = %handle.id(), %node, until = %copy.end(),
                bytes = piece.bytes_left, "fetching a copy of a compacted log");
        }
        if local.consensus.disk().full().is_some() {
            return Err(RepairFailure::DiskFull);
        }

        lease = piece.lease;
        reached = reached.max(piece.high_watermark);
        let batches = checked(&asked, &piece, batches).map_err(refused)?;
        copy = blocking(move || {
            batches.iter().try_for_each(|batch| copy.put(batch))?;
            Ok(copy)
        })
        .await?;
    }

    let mut progress = handle.watch();
    let is_there = progress.wait_for(|progress| progress.high_watermark() >= reached);
    let deadline = Deadline::after(&local.clock, CATCH_UP_WAIT);
    match deadline.timeout(&local.clock, is_there).await {
        Ok(Ok(_)) => {}
        Ok(Err(_)) | Err(_) => return Err(refused("it is ahead of this replica".to_owned())),
    }

    let end = copy.end();
    blocking(move || copy.finish()).await?;
    Ok(Some(end))
}

/// Checks that the disk has `needed` bytes available beyond the reserve that must stay free.
fn has_room(local: &Node, needed: u64) -> Result<(), RepairFailure> {
    let room = local.consensus.disk().spare();
    if needed > room { Err(RepairFailure::NoRoom { needed, room }) } else { Ok(()) }
}

/// Fills the start of the copy from local data, because the other replica's files may begin later
/// than the local files. Fails if `first`, the first piece received, starts after this replica's
/// log start.
async fn begin(
    handle: &PartitionHandle,
    mut copy: Box<PrefixCopy>,
    first: &Piece,
) -> Result<Result<Box<PrefixCopy>, String>, RepairError> {
    let from = first.from;
    let log_start = handle.progress().log_start();
    if from > log_start {
        return Ok(Err(format!("its log starts at offset {from}, after this replica's log start")));
    }
    blocking(move || {
        copy.put_own(from)?;
        Ok(Ok(copy))
    })
    .await
}

/// Returns the batches of a piece, after checking that there is at least one and that the count
/// matches the header.
fn checked(
    asked: &CopyRequest,
    piece: &Piece,
    batches: Bytes,
) -> Result<Vec<ValidatedBatch>, String> {
    let count = piece.count;
    let batches = split(batches)?;
    if batches.is_empty() {
        return Err(format!("it has no records at or after offset {}", asked.from));
    }
    if u32::try_from(batches.len()) != Ok(count) {
        return Err(format!(
            "its response declares {count} batches but contains {}",
            batches.len()
        ));
    }
    Ok(batches)
}
