//! The request and response with which a target shard copies a moving partition from the source
//! shard.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quipu_metadata::Image;
use quipu_node::{Node, Payload};
use quipu_partition::archive::Section;
use quipu_shard::{HostedPartition, Ownership};
use quipu_types::record::ValidatedBatch;
use quipu_types::{NodeId, Offset, PartitionId, Progress, ShardId};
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
fn check_target_disks(
    image: &Image,
    partition: PartitionId,
    source: Ownership,
    is_unfit: impl Fn(NodeId) -> bool,
) -> Result<(), String> {
    // A sealed partition is unavailable until its move ends, so that move must not wait.
    if !source.is_open() {
        return Ok(());
    }

    let Some(moving) = image.move_of(partition) else { return Ok(()) };
    if image.topic_by_id(&partition.topic).is_none_or(|topic| !topic.config.is_archived) {
        return Ok(());
    }

    for node in image.replica_nodes(moving.to) {
        if is_unfit(node) {
            return Err(format!(
                "the copy waits for node {node}, which has a low or hung disk, or is stopping"
            ));
        }
    }
    Ok(())
}

/// The offsets of the source's replica that decide where a piece starts.
#[derive(Clone, Copy)]
struct SourceOffsets {
    local_start: Offset,
    archive_end: Offset,
    high_watermark: Offset,
}

impl SourceOffsets {
    /// Returns `from`, or the archive end if the copy skips to it. Fails if the copy has to wait
    /// for `disks`, the result of [`check_target_disks`].
    fn piece_start(self, from: Offset, disks: Result<(), String>) -> Result<Offset, String> {
        // A copy skips what is archived when it starts, and when a release has overtaken it.
        // Only a skip or the end of the move frees the copy's disk space, so neither waits for
        // space.
        if from < self.archive_end && (from <= self.local_start || disks.is_err()) {
            return Ok(self.archive_end);
        }
        if from < self.high_watermark {
            disks?;
        }
        Ok(from)
    }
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

    let is_unfit = |node| local.consensus.is_alive(node) && local.consensus.is_unfit_to_lead(node);
    let disks = check_target_disks(&local.image(), partition, ownership, is_unfit);

    // Read the section first, so that it fits the progress.
    let archive = handle.archive();
    let progress = handle.progress();
    let offsets = SourceOffsets {
        local_start: handle.local_start(),
        archive_end: archive.end(),
        high_watermark: progress.high_watermark(),
    };

    let requested = from.max(progress.log_start());
    let from = offsets.piece_start(requested, disks)?;
    let skipped = (from > requested).then(|| archive.encode().to_vec());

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
    use std::collections::{BTreeMap, BTreeSet};

    use quipu_metadata::{PartitionMove, ShardRecord, TopicConfig, TopicRecord};
    use quipu_shard::Stage;
    use quipu_types::{MoveId, PartitionIndex, ReplicaId, TopicId, TopicName};

    use super::*;

    const PARTITION: PartitionId =
        PartitionId::new(TopicId::from_bytes([1; 16]), PartitionIndex::new(0));
    const MOVE: PartitionMove = PartitionMove { id: MoveId::new(1), to: ShardId::new(2) };

    /// An image in which the partition moves from a shard on nodes 1 to 3 to one on nodes 2 to 4.
    fn image_with_move(is_archived: bool) -> Image {
        let source = ShardId::new(1);
        let mut image = Image::default();
        for (shard, nodes) in [(source, [1, 2, 3]), (MOVE.to, [2, 3, 4])] {
            let replicas = nodes.map(|node| (ReplicaId::new(node), NodeId::new(node)));
            image.insert_shard(shard, ShardRecord::new(replicas.to_vec(), 3));
        }

        image.insert_topic(Arc::new(TopicRecord {
            id: PARTITION.topic,
            name: TopicName::new("fees").expect("valid"),
            partitions: vec![source],
            partitions_first: 1,
            grown_to: Vec::new(),
            replication: 3,
            lacks_nodes: false,
            config: TopicConfig { is_archived, ..TopicConfig::default() },
            own: BTreeSet::new(),
            was_compacted: false,
            was_archived: is_archived,
            moves: BTreeMap::from([(PARTITION.index, MOVE)]),
            arrived: BTreeMap::new(),
            approval: None,
            queues: BTreeMap::new(),
            deleted_queues: Vec::new(),
            restoring: None,
            lineage: None,
        }));
        image
    }

    #[test]
    fn a_low_disk_of_the_target_pauses_the_move_of_an_archived_partition_until_it_is_sealed() {
        let open = Ownership::default();
        let sealed = Ownership { stage: Stage::Sealed(MOVE.id), ..open };
        let check = |is_archived: bool, source: Ownership, low_disk: u64| {
            let image = image_with_move(is_archived);
            check_target_disks(&image, PARTITION, source, |node| node.get() == low_disk)
        };

        let reason = check(true, open, 4).expect_err("node 4 has a replica of the target");
        assert!(reason.contains("waits for node 4"), "{reason}");

        assert_eq!(check(true, open, 1), Ok(()), "node 1 has only a replica of the source");
        assert_eq!(check(false, open, 4), Ok(()), "the topic is not archived");
        assert_eq!(check(true, sealed, 4), Ok(()), "the source is sealed");
    }

    #[test]
    fn a_paused_move_skips_to_the_archive_end_and_waits_only_if_it_lacks_later_records() {
        let offsets = SourceOffsets {
            local_start: Offset::new(10),
            archive_end: Offset::new(20),
            high_watermark: Offset::new(30),
        };
        let start = |from: u64, disks: Result<(), String>| {
            offsets.piece_start(Offset::new(from), disks).ok().map(Offset::get)
        };

        for (from, running, paused) in [
            (10, Some(20), Some(20)),
            (11, Some(11), Some(20)),
            (20, Some(20), None),
            (29, Some(29), None),
            (30, Some(30), Some(30)),
        ] {
            assert_eq!(start(from, Ok(())), running, "running, from {from}");
            assert_eq!(start(from, Err("low disk".to_owned())), paused, "paused, from {from}");
        }
    }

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
