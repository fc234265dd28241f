//! The request and response with which a target shard copies a moving partition from the source
//! shard.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quipu_node::{Node, Payload};
use quipu_partition::archive::Section;
use quipu_shard::HostedPartition;
use quipu_types::record::ValidatedBatch;
use quipu_types::{Offset, PartitionId, Progress, ShardId};
use serde::{Deserialize, Serialize};

use super::pacing::Pacing;
use crate::damage::{Damages, split_batches};

/// The lowest size limit of a piece, which is the run of batches in one response. A batch that
/// exceeds the limit is sent as a piece of its own.
pub(super) const PIECE_BYTES_MIN: usize = 256 << 10;
/// The highest size limit of a piece. A move holds two pieces in memory.
pub(super) const PIECE_BYTES_MAX: usize = 4 << 20;
/// Pieces are small enough that the rate limit admits this many per second, so that they cause no
/// long bursts, and no long waits for other transfers.
const PIECES_PER_SECOND_MIN: u64 = 8;
/// How long a response may wait for the rate limit that it shares with other bulk transfers.
const RATE_LIMIT_TIMEOUT: Duration = Duration::from_secs(120);

/// A range of a partition, as stored in the source shard.
#[derive(Debug)]
pub(super) struct Piece {
    /// The partition's bounds in the source shard.
    pub(super) progress: Progress,
    /// The source's archive, if the piece starts at its end instead of the requested offset.
    pub(super) skipped: Option<Arc<Section>>,
    /// Whole, validated batches.
    pub(super) batches: Vec<ValidatedBatch>,
}

/// The part of a response before its batches.
#[derive(Serialize, Deserialize)]
struct PieceHeader {
    progress: Progress,
    /// An encoded [`Section`].
    skipped: Option<Vec<u8>>,
}

/// A request for the batches of a partition from an offset on.
#[derive(Serialize, Deserialize)]
pub(super) struct PieceRequest {
    pub(super) partition: PartitionId,
    /// The source shard.
    pub(super) shard: ShardId,
    pub(super) from: Offset,
    pub(super) bytes_max: usize,
}

impl Piece {
    pub(super) fn bytes(&self) -> usize {
        self.batches.iter().map(|batch| batch.bytes().len()).sum()
    }
}

/// The size limit of a response, under a rate limit in bytes per second.
fn size_limit(requested: usize, rate: u64) -> usize {
    let admitted = usize::try_from(rate / PIECES_PER_SECOND_MIN).unwrap_or(usize::MAX);
    requested.min(admitted).clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX)
}

pub(super) fn decode_response(bytes: Bytes) -> Result<Piece, String> {
    let (header, batches) =
        PieceHeader::decode_front(bytes).ok_or("the response has an invalid header")?;
    let skipped = match header.skipped {
        Some(bytes) => Some(Section::decode(&bytes).ok_or("the response has an invalid archive")?),
        None => None,
    };

    let batches = split_batches(batches)?;
    Ok(Piece { progress: header.progress, skipped: skipped.map(Arc::new), batches })
}

/// Pauses the move of an archived partition before it fills the disk of a follower. That follower
/// would reject entries, and so not learn of the uploads that allow it to release segments.
fn check_target_disks(local: &Node, partition: PartitionId) -> Result<(), String> {
    let image = local.image();
    let Some(moving) = image.move_of(partition) else { return Ok(()) };
    if image.topic_by_id(&partition.topic).is_none_or(|topic| !topic.config.is_archived) {
        return Ok(());
    }

    for node in image.replica_nodes(moving.to) {
        if local.consensus.is_alive(node) && local.consensus.is_unfit_to_lead(node) {
            return Err(format!(
                "the copy waits for node {node}, which has a low or hung disk, or is stopping"
            ));
        }
    }
    Ok(())
}

/// Returns the stored batches of a partition that is moving away, starting at an offset, and the
/// partition's bounds on this node.
pub(super) async fn serve_piece(
    local: Arc<Node>,
    damages: Arc<Damages>,
    pacing: Arc<Pacing>,
    payload: Bytes,
) -> Result<Bytes, String> {
    let PieceRequest { partition, shard, from, bytes_max } =
        PieceRequest::decode(payload).ok_or("payload is not a request for a partition piece")?;
    let shard = local.led_shard(shard).map_err(|error| error.to_string())?;
    let hosted = shard.hosted_partition(partition);
    let HostedPartition { handle, ownership, .. } =
        hosted.ok_or("the shard does not host the partition")?;

    // A sealed partition is unavailable until its move ends, so that move must not wait.
    let disks = if ownership.is_open() { check_target_disks(&local, partition) } else { Ok(()) };

    // Read the section first, so that it fits the progress.
    let archive = handle.archive();
    let progress = handle.progress();
    let from = from.max(progress.log_start());

    // A copy skips what is archived when it starts, and when a release has overtaken it.
    // Only a skip or the end of the move frees the copy's disk space, so neither waits for space.
    let skips = from < archive.end() && (from <= handle.local_start() || disks.is_err());
    if !skips && from < progress.high_watermark() {
        disks?;
    }

    let from = if skips { archive.end() } else { from };
    let skipped = skips.then(|| archive.encode().to_vec());

    let until = progress.high_watermark();
    let bytes_max = size_limit(bytes_max, local.consensus.bulk_rate());
    let batches = damages.read_range(&local, handle, from..until, bytes_max).await?;
    let response = PieceHeader { progress, skipped }.encode_with(&batches);

    // Share the node's rate limit with snapshots, to leave capacity for live traffic. Once the
    // partition is sealed, its remaining pieces bypass the limit, because the partition is
    // unavailable until they arrive.
    if ownership.is_open() {
        let is_admitted = local.consensus.admit_bulk(response.len(), RATE_LIMIT_TIMEOUT).await;
        if !is_admitted {
            return Err("the node has reached its rate limit for bulk transfers".to_owned());
        }
        if let Some(moving) = local.image().move_of(partition) {
            pacing.record_piece(&local.clock, (partition, moving.id), response.len());
        }
    }
    Ok(response)
}

#[cfg(test)]
mod tests {
    use quipu_types::{PartitionIndex, TopicId};

    use super::*;

    #[test]
    fn the_source_limits_a_piece_by_its_rate_and_its_memory() {
        let cases = [
            (1 << 20, 100 << 20, 1 << 20),
            (PIECE_BYTES_MAX, 8 << 20, 1 << 20),
            (PIECE_BYTES_MAX, 64 << 10, PIECE_BYTES_MIN),
            (usize::MAX, u64::MAX, PIECE_BYTES_MAX),
            (0, u64::MAX, PIECE_BYTES_MIN),
        ];
        for (requested, rate, expected) in cases {
            assert_eq!(size_limit(requested, rate), expected, "{requested} at {rate} per second");
        }
    }

    #[test]
    fn requests_and_responses_round_trip_and_other_bytes_are_rejected() {
        let partition = PartitionId::new(TopicId::from_bytes([7; 16]), PartitionIndex::new(2));
        let shard = ShardId::new(3);
        let from = Offset::new(900);
        let bytes_max = PIECE_BYTES_MIN;
        let bytes = PieceRequest { partition, shard, from, bytes_max }.encode();
        assert_eq!(Payload::decode(bytes.clone()), Some((partition, (shard, (from, bytes_max)))));
        assert!(PieceRequest::decode(bytes.slice(1..)).is_none());
        let progress = Progress::new(Offset::new(4), Offset::new(9));
        let skipped = Some(Section::default().encode().to_vec());
        let piece = decode_response(PieceHeader { progress, skipped }.encode()).expect("decode");
        assert_eq!(piece.skipped, Some(Arc::default()));
        assert_eq!((piece.progress, piece.batches.len()), (progress, 0));
        let reversed = (Offset::new(9), Offset::new(4), None::<u8>).encode();
        for wrong in [&[][..], &[1], &reversed, &[0; 20]] {
            assert!(decode_response(Bytes::copy_from_slice(wrong)).is_err(), "{wrong:?}");
        }
    }
}
